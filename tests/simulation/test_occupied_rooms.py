"""The list of occupied rooms shows whom the rooms show, also while hidden users have entries."""

import pytest

from presence_actors.core.commands import FindHidden, FindSources, WalkCommand
from presence_actors.core.effects import CommandResult
from presence_actors.core.ids import Namespace, NodeName, Topic
from presence_actors.core.online import RoomsPage, RoomWalk
from presence_actors.core.shared.placement import members_of, shard_of
from presence_actors.core.vocabulary import Bye, Intent, Set
from presence_actors.lab.sim.cluster.world import World
from tests.simulation.test_settled_intents import (
    KNOBS,
    SETTLED_MS,
    hide_and_leave,
    restart,
    started,
    zone,
)

pytestmark = pytest.mark.simulation


def enters(world: World, user: str, *rooms: str, at: str = "a") -> None:
    client = world.client(user, gateways=[0], zone=at)
    for room in rooms:
        client.ask(Set(topic=f"room:{room}"))
    world.run(300)


def page_at(world: World, gateway: str, *, after: str | None = None, limit: int = 9) -> RoomsPage:
    """Walk as `edge.http.online` does, with links that take no time."""

    def run(command: WalkCommand) -> CommandResult:
        request = world.act(NodeName(gateway), command)
        assert world.run_until(lambda: request in world.acted, 2_000)
        return world.acted[request]

    after = after and f"room:{after}"
    sources = run(FindSources(after_room=after)).sources
    walk = RoomWalk(sources, Namespace("default"), prefix="room:", after=after, limit=limit)
    while not walk.is_done:
        while asked := walk.question():
            walk.take(asked[0], world.processes[asked[0]].machine.occupants(asked[1]))
        walk.count(run(FindHidden(walk.occupants())).hidden)
    return walk.page()


def listed(world: World, gateway: str) -> tuple[dict[str, int], bool]:
    page = page_at(world, gateway)
    return {one.room: one.users for one in page.rooms}, page.complete


def test_any_gateway_continues_a_list_over_several_shards() -> None:
    world, rooms = started(shards=4, disks=False), [f"r{n}" for n in range(10)]
    enters(world, "ann", *rooms)
    pages = [page_at(world, "a/g0", limit=3)]
    while pages[-1].next and len(pages) < 9:
        pages.append(page_at(world, f"a/g{len(pages) % 2}", after=pages[-1].next, limit=3))
    assert sorted(one.room for page in pages for one in page.rooms) == rooms


@pytest.mark.slow
def test_s_invis_the_entries_of_a_hidden_user_behind_a_cut_are_not_counted() -> None:
    world = started("ab", workers=1, replicas=1, disks=False)
    enters(world, "ann", "shared", "alone", at="b")
    enters(world, "bob", "shared", "far", at="b")
    world.run(KNOBS.unreachable_after_ms)
    assert listed(world, "a/g1") == ({"shared": 2, "alone": 1, "far": 1}, True)

    # Her holder never gets the intent, so her entries stay in the replicas.
    world.cut(zone(world, "a"), zone(world, "b"))
    world.client("ann", gateways=[0]).ask(Intent(status="invisible"))
    world.run(300)
    assert listed(world, "a/g1")[0] == {"shared": 1, "far": 1}
    world.run(KNOBS.unreachable_after_ms + 500)
    assert listed(world, "a/g1") == ({"shared": 1, "far": 1}, False)

    world.heal()
    world.run(3_000)
    assert listed(world, "a/g1") == listed(world, "b/g0") == ({"shared": 1, "far": 1}, True)


@pytest.mark.slow
def test_s_invis_a_gateway_that_may_lack_an_intent_does_not_count_a_silent_entry() -> None:
    """Only the room's shard is cut, so the intent settles while her entry cannot end."""
    world = started("ab", shards=4, replicas=1)

    def hosts(topic: str) -> list[NodeName]:
        shard = shard_of(Topic(f"default/{topic}"), shards=4)
        return [name for one in "ab" for name in members_of(shard, world.directory(one).layout)]

    apart = hosts("room:lobby")
    user = next(one for n in range(50) if hosts(f"user:{(one := f'ann{n}')}") != apart)
    enters(world, user, "lobby", at="b")
    world.cut(apart[:1], apart[1:])
    hide_and_leave(world, [user])
    for client in world.clients:
        client.ask(Bye())
    world.run(SETTLED_MS)
    restart(world, NodeName("a/g1"))
    assert listed(world, "a/g0") == listed(world, "a/g1") == ({}, False)
