"""Connections that stay open but carry nothing: clients detect and report it, and reconnect."""

import pytest

from presence_actors.config import Knobs
from presence_actors.core.vocabulary import Quality, Sub
from presence_actors.lab.sim.cluster.world import Client, World
from tests.simulation.steering import ROOM, G, arrive, in_room, leaves, small_world, watch

pytestmark = pytest.mark.simulation

#: The longest silence before a ping, the timeout for its answer, and the time to change gateways.
ASKED_MS, ANSWER_MS, TURN_MS = 25_000, 5_000, 10_000
SOON_MS = 1_000


@pytest.fixture
def world() -> World:
    world = small_world(knobs=Knobs())
    world.run(3_000)
    return world


def company(world: World) -> list[Client]:
    """Connect ten clients to the first gateway, each joining and watching the room."""
    people = [arrive(world, f"p{index}", [0, 1]) for index in range(10)]
    for person in people:
        person.ask(Sub(topics=[ROOM]))
    world.run(100)
    return people


def gateway_of(client: Client) -> str | None:
    return client.link and client.link[0]


@pytest.mark.slow
def test_clients_of_a_hung_gateway_move_to_another_one_without_a_leave(world):
    """Their views are partial, at first for want of a gateway and then because that one is silent.

    ```
    g0  p0 ... p9 --(hangs for 40 s)--------------
    g1  watcher ----------------- p0 ... p9 ------
    ```
    """
    people = company(world)
    watcher = watch(world, [1], users=[person.name for person in people])
    since = world.now.wall
    world.pause(G[0])
    world.run(ASKED_MS + ANSWER_MS)
    for person in people:
        view = person.machine.view(ROOM)
        assert view.quality is Quality.PARTIAL
        assert view.as_of is not None
        assert view.as_of <= since
    world.run(TURN_MS + SOON_MS)
    assert {gateway_of(person) for person in people} == {G[1]}
    assert {tuple(person.machine.view(ROOM).silent) for person in people} == {(G[0],)}
    world.resume(G[0])
    world.run(200_000)
    assert {gateway_of(person) for person in people} == {G[1]}
    assert leaves(watcher) == []
    assert in_room(watcher) == [person.name for person in people]


@pytest.mark.slow
def test_a_gateway_that_is_busy_for_a_while_keeps_its_clients(world):
    people = company(world)
    before = [person.link for person in people]
    for _ in range(5):
        world.pause(G[0])
        world.run(2 * ANSWER_MS - SOON_MS)
        world.resume(G[0])
        world.run(7_000)
    assert [person.link for person in people] == before


@pytest.mark.slow
def test_a_client_without_a_network_marks_its_view_stale_and_catches_up_later(world):
    alice, bob = arrive(world, "alice", [0, 1]), arrive(world, "bob", [1, 0])
    watcher = watch(world, [0], users=["alice"])
    world.run(60_000)
    since = world.now.wall
    watcher.unplug()
    world.run(10_000)
    bob.vanish()
    world.run(60_000)
    assert in_room(watcher) == ["alice", "bob"]
    assert watcher.machine.view(ROOM).quality is Quality.PARTIAL
    assert (watcher.machine.statuses["alice"].as_of or since) < since
    watcher.plug_in()
    machine = watcher.machine
    assert world.run_until(lambda: machine.view(ROOM).quality is Quality.COMPLETE, 60_000)
    world.run(SOON_MS)
    assert in_room(watcher) == ["alice"]
    assert watcher.machine.statuses["alice"].as_of is None
    assert [user for user, _ in leaves(watcher)] == ["bob"]
    assert alice.machine.phase == "standing"
