"""Runs the two-zone scenarios on two Ray clusters that are connected only by peer links."""

import asyncio
from collections.abc import Iterator
from functools import partial

import pytest

from presence_actors.core.views import WorkerView
from tests.integration.ray.ray_stage import RayStage
from tests.integration.two_zones import TwoZones, two_zones
from tests.stories.telling import is_back, until_true
from tests.stories.zone_stories import ZONE_STORIES

pytestmark = [pytest.mark.ray, pytest.mark.long]

_TOKEN_KEY = b"thirty-two bytes that guard none"


@pytest.fixture(scope="module")
def zones(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TwoZones]:
    """Yield two Ray clusters on this machine."""
    with two_zones(tmp_path_factory.mktemp("zones"), token_key=_TOKEN_KEY) as zones:
        yield zones


@pytest.mark.parametrize("name", ["a/w0", "b/w0"])
def test_a_worker_that_has_moved_is_found_by_the_other_zone(name: str, zones: TwoZones) -> None:
    """The restarted worker listens on a new port, so the original join address is useless."""

    async def scenario() -> None:
        others = {"b": (zones.b, zones.states / "b")}
        async with RayStage(zones.a, _TOKEN_KEY, namespace=name, others=others) as stage:
            old = await stage.incarnation(name)
            await stage.kill(name, hard=True)
            await until_true(stage, "it is back", partial(is_back, stage, name, old))
            await until_true(stage, "contact", stage.in_contact)

    asyncio.run(scenario())


def test_workers_that_all_restart_in_a_partition_keep_their_remote_peers(zones: TwoZones) -> None:
    """The supervisor's directory lists the zone that they cannot reach."""

    async def knows_both() -> bool:
        return zones.a.other_zones() == ["b"]

    async def scenario() -> None:
        others = {"b": (zones.b, zones.states / "b")}
        async with RayStage(zones.a, _TOKEN_KEY, namespace="restart", others=others) as stage:
            await until_true(stage, "the directory names b", knows_both)
            await stage.cut(["w0", "w1"], ["b/w0", "b/w1"])
            before = {name: await stage.incarnation(name) for name in ("w0", "w1")}
            for name in before:
                await stage.kill(name, hard=True)
            for name, old in before.items():
                await until_true(stage, f"{name} is back", partial(is_back, stage, name, old))
            views = [one.view for one in zones.a.inspect().values() if one is not None]
            known = {
                peer.name
                for view in views
                if isinstance(view, WorkerView)
                for replica in view.replicas
                for peer in replica.peers
            }
            assert {"b/w0", "b/w1"} <= known
            await stage.heal()
            await until_true(stage, "contact", stage.in_contact)

    asyncio.run(scenario())


# The last scenario kills zone b, so the order matters.
@pytest.mark.parametrize("name", ZONE_STORIES)
def test_the_story_of_two_zones_holds(name: str, zones: TwoZones) -> None:
    """Also checks that a zone loses no process unless the scenario kills that zone."""

    async def scenario() -> None:
        others = {"b": (zones.b, zones.states / "b")}
        async with RayStage(zones.a, _TOKEN_KEY, namespace=name, others=others) as stage:
            await ZONE_STORIES[name](stage)

    zones.a.wait_ready()
    zones.b.wait_ready()
    before = zones.incarnations("a"), zones.incarnations("b")
    asyncio.run(scenario())
    assert zones.incarnations("a") == before[0]
    if name != "a_zone_killed_for_good":
        assert zones.incarnations("b") == before[1]
