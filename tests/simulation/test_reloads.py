"""A page that is left: its session lingers, and the next page may resume it at any gateway."""

import pytest

from presence_actors.config import Knobs
from presence_actors.core.vocabulary import Bye, Set
from presence_actors.lab.sim.cluster.world import Client, World
from presence_actors.wire.native import encode_client
from tests.simulation.steering import ROOM, arrive, in_room, leaves, small_world, watch

pytestmark = pytest.mark.simulation

LINGER_MS = 1_800


@pytest.fixture
def scene() -> tuple[World, Client, Client]:
    world = small_world(knobs=Knobs())
    world.run(3_000)
    return world, arrive(world, "ann", [0]), watch(world, [1], users=["ann"])


def leave(world: World, page: Client, linger_ms: int = LINGER_MS) -> None:
    world.say(page, encode_client(Bye(linger_ms=linger_ms)), bye=True)
    page.closed = True


def reload(world: World, page: Client, gateway: int) -> Client:
    leave(world, page)
    world.run(LINGER_MS - 200)
    fresh = world.client("ann", gateways=[gateway])
    old, new = page.machine._handshake, fresh.machine._handshake
    new.session, new.resume = old.session, old.resume + 1
    return fresh


def statuses(watcher: Client) -> set[str]:
    return {event.status.status for _, event in watcher.told if hasattr(event, "status")}


@pytest.mark.parametrize(("linger_ms", "stays_ms"), [(LINGER_MS, LINGER_MS), (10**9, 15_000)])
def test_a_closed_tab_leaves_when_it_has_lingered(scene, linger_ms, stays_ms):
    world, page, watcher = scene
    leave(world, page, linger_ms)
    world.run(stays_ms - 10)
    assert in_room(watcher) == ["ann"]
    world.run(200)
    status = watcher.machine.status("ann")
    assert (in_room(watcher), status.status, status.reason) == ([], "offline", "left")


def test_reloads_at_any_gateway_stay_one_device_with_its_whole_grace_period(scene):
    world, page, watcher = scene
    for gateway in (0, 0, 1, 1, 0, 1, 0, 0):
        page = reload(world, page, gateway)
        page.ask(Set(topic=ROOM))
        world.run(300)
        assert len(watcher.machine.entries(ROOM)) == 1
    world.hang_up(page)
    page.closed = True
    world.run(14_000)
    assert (leaves(watcher), statuses(watcher)) == ([], {"online"})


@pytest.mark.parametrize("gateway", [0, 1])
def test_the_next_page_leaves_the_rooms_that_it_does_not_join(scene, gateway):
    world, page, watcher = scene
    reload(world, page, gateway)
    world.run(LINGER_MS + 400)
    assert (in_room(watcher), statuses(watcher)) == ([], {"online"})
