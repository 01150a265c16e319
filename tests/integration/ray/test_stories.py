"""Runs the scenarios of tests/stories on real Ray, with real processes."""

import asyncio
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

import pytest

from presence_actors.actors.cluster import Cluster
from presence_actors.client.events import Interrupted
from presence_actors.config import ClusterConfig
from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until
from tests.integration.ray.conftest import wait_until_healthy
from tests.integration.ray.exposure import Exposure
from tests.integration.ray.ray_stage import RayStage
from tests.stories.node_stories import NODE_STORIES, a_node_is_killed
from tests.stories.stage import REAL_KNOBS
from tests.stories.stories import STORIES

pytestmark = [pytest.mark.ray]

_TOKEN_KEY = b"thirty-two bytes that guard none"
#: These inject no fault and mostly wait for leases, so they share a cluster at the same time.
_SIDE_BY_SIDE: Final = (
    "people_meet",
    "many_devices",
    "silence_is_not_leaving_at_once",
    "back_within_the_grace",
)
_ALL: Final = {
    **STORIES,
    **NODE_STORIES,
    "a_node_is_killed": partial(a_node_is_killed, may_be_late=True),
}
#: These run one after another. The cut comes first, since its marks would linger after another
#: fault. `a_node_is_killed` contains all of `a_gateway_is_killed`.
_ALONE: Final = [
    name
    for name in {"two_sides_of_a_cut": 0} | STORIES | NODE_STORIES
    if name not in (*_SIDE_BY_SIDE, "a_gateway_is_killed")
]
#: The first scenario of each quick case. All other cases are long.
_QUICK: Final = {
    "people_meet",
    "a_worker_is_killed_by_signal",
    "a_restarted_worker_says_unknown",
    "two_sides_of_a_cut",
}


@pytest.fixture(scope="module")
def scenario_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Yield a cluster that allows faults and uses short leases."""
    state_dir = tmp_path_factory.mktemp("stories")
    config = ClusterConfig(
        homes=False,
        shards=8,
        port=first_of_free_ports(2),
        faults=True,
        open=True,
        knobs=REAL_KNOBS,
    )
    cluster = Cluster.start(config, state_dir=state_dir, token_key=_TOKEN_KEY, tied=True)
    try:
        yield cluster
    finally:
        cluster.stop()


def _run(cluster: Cluster, names: list[str]) -> None:
    """Run scenarios concurrently, each in its own namespace."""

    async def scenario(name: str) -> None:
        async with RayStage(cluster, _TOKEN_KEY, namespace=name) as stage:
            await _ALL[name](stage)

    async def scenarios() -> None:
        await asyncio.gather(*map(scenario, names))

    wait_until_healthy(cluster)
    cluster.wait_ready()
    asyncio.run(scenarios())


@pytest.mark.parametrize(
    "names",
    [
        pytest.param(
            names, id="-".join(names), marks=() if names[0] in _QUICK else pytest.mark.long
        )
        for names in [list(_SIDE_BY_SIDE), *([name] for name in _ALONE)]
    ],
)
def test_the_story_holds(scenario_cluster: Cluster, names: list[str]) -> None:
    _run(scenario_cluster, names)


def test_a_client_that_stalls_within_the_lease_keeps_its_connection(
    scenario_cluster: Cluster,
) -> None:
    """A stalled client does not answer pings either. Only the lease may close its connection."""

    async def scenario() -> None:
        async with RayStage(scenario_cluster, _TOKEN_KEY, namespace="still") as stage:
            people = [await stage.person(f"p{number}", gateway=number) for number in range(2)]
            for _ in range(3):
                time.sleep(2.2 * REAL_KNOBS.heartbeat_ms / 1_000)  # noqa: ASYNC251  # stall the process
                await asyncio.sleep(0.5)
            heard = [event for person in people for event in person.heard]
            assert not [event for event in heard if isinstance(event, Interrupted)]

    scenario_cluster.wait_ready()
    asyncio.run(scenario())


# The threats of docs/security.md that need a real Ray share the cluster of the scenarios.


def test_s_ray_exp_ray_listens_on_loopback_and_requires_its_token(
    scenario_cluster: Cluster, tmp_path: Path
) -> None:
    exposure = Exposure(scenario_cluster)
    assert {host for host, _port in exposure.listeners()} <= {"127.0.0.1", "::ffff:127.0.0.1"}
    assert "AuthenticationError" in exposure.connect_without_token(home=tmp_path)


def test_s_ray_web_no_port_of_ray_serves_a_web_page(scenario_cluster: Cluster) -> None:
    """There is no dashboard. An agent that speaks HTTP asks for the token."""
    statuses = Exposure(scenario_cluster).http_statuses("/api/jobs/", host="rebound.example")
    assert statuses
    assert set(statuses) <= {None, 401, 403}


def test_s_token_only_the_owner_reads_the_token_and_the_folder_of_ray(
    scenario_cluster: Cluster,
) -> None:
    exposure = Exposure(scenario_cluster)
    for path in (exposure.token_file, exposure.ray_folder.parent):
        assert path.stat().st_mode & 0o077 == 0, path
    assert exposure.places_with(exposure.token_file.read_bytes()) == []


def test_s_secrets_are_in_no_log_argument_variable_or_status(scenario_cluster: Cluster) -> None:
    settings = scenario_cluster.settings()
    secrets = [_TOKEN_KEY, settings.link_secret.value]
    spellings = [
        spelling
        for secret in secrets
        for spelling in (secret, secret.hex().encode(), repr(secret)[2:-1].encode())
    ]
    assert Exposure(scenario_cluster).places_with(*spellings) == []


def test_s_pii_a_user_is_in_no_log_or_status(scenario_cluster: Cluster) -> None:
    async def scenario() -> None:
        async with RayStage(scenario_cluster, _TOKEN_KEY, namespace="private") as stage:
            person = await stage.person("canary-user", gateway=0)
            await person.join("canary-room", note="canary-meta")
            await person.set_intent("dnd", text="canary-text")
            places = await asyncio.to_thread(Exposure(scenario_cluster).places_with, b"canary-")
            assert places == []

    scenario_cluster.wait_ready()
    asyncio.run(scenario())


def test_s_admin_an_injected_fault_is_logged(scenario_cluster: Cluster) -> None:
    scenario_cluster.faults.inject("delay", "w0", "w1", delay_ms=3)
    scenario_cluster.heal()
    line = b"FaultsInjected faults=\"[Fault(kind='delay', source='a/w0', target='a/w1', delay_ms=3,"
    exposure = Exposure(scenario_cluster)
    until(lambda: exposure.places_with(line) or None, within_s=5, what="a thread writes the line")
