"""Runs the scenarios of tests/stories on real Ray, with real processes and sockets."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from presence_actors.actors.cluster import Cluster
from presence_actors.client.events import Interrupted
from presence_actors.config import ClusterConfig
from tests.integration.free_ports import first_of_free_ports
from tests.integration.ray.ray_stage import RayStage
from tests.stories.stage import REAL_KNOBS
from tests.stories.stories import STORIES

pytestmark = [pytest.mark.ray]

_TOKEN_KEY = b"thirty-two bytes that guard none"


@pytest.fixture(scope="module")
def scenario_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Yield a cluster that allows faults and uses the scenarios' short leases."""
    state_dir: Path = tmp_path_factory.mktemp("stories")
    port = first_of_free_ports(2)
    config = ClusterConfig(shards=8, port=port, faults=True, knobs=REAL_KNOBS)
    cluster = Cluster.start(config, state_dir=state_dir, token_key=_TOKEN_KEY, tied=True)
    try:
        yield cluster
    finally:
        cluster.stop()


@pytest.mark.parametrize("name", STORIES)
def test_the_story_holds(name: str, scenario_cluster: Cluster) -> None:

    async def scenario() -> None:
        async with RayStage(scenario_cluster, _TOKEN_KEY, namespace=name) as stage:
            await STORIES[name](stage)

    scenario_cluster.wait_ready()
    asyncio.run(scenario())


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
