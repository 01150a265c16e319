"""Gateways drop the intents of invisible users once these have settled, and reveal nobody by it."""

from typing import Final

import msgspec
import pytest

from presence_actors.core.gateway.topics.rooms import RoomView
from presence_actors.core.ids import NodeName, Topic
from presence_actors.core.shared.placement import members_of, shard_of
from presence_actors.core.vocabulary import Bye, Intent, Set
from presence_actors.lab.sim.cluster.world import Client, World
from presence_actors.lab.sim.shape import SimConfig
from tests.simulation.short_knobs import HORIZON_KNOBS
from tests.simulation.steering import ROOM, G, W, in_room, joins, watch
from tests.simulation.test_disks import until_ready

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

KNOBS: Final = msgspec.structs.replace(
    HORIZON_KNOBS,
    grace_connection_ms=500,
    grace_gateway_ms=1_000,
    unreachable_ms_max=1_500,
    drift_ms_max=100,
    horizon_ms=6_000,
).check()
#: The retention of tombstones, and a few rounds.
SETTLED_MS: Final = KNOBS.horizon.retention_ms + KNOBS.horizon_ms // 3
USERS: Final = [f"user{number}" for number in range(6)]


def started(zones: str = "a", *, disks: bool = True, **options) -> World:
    config = SimConfig(**{"workers": 2, "gateways": 2, "shards": 2, "knobs": KNOBS, **options})
    world = World(config, seed=1, zones=tuple(zones), disks=disks, check_every=100)
    until_ready(world)
    return world


def kept(world: World) -> list[int]:
    """Return the number of intents at each gateway."""
    gateways = (one.gateway for name, one in world.processes.items() if "/g" in name)
    return [len([*one._gateway.subscriptions.invisible.intents]) for one in gateways]


def hide_and_leave(world: World, users: list[str] = USERS) -> None:
    clients = [world.client(user, gateways=[n % 2]) for n, user in enumerate(users)]
    for message in (Intent(status="invisible"), Bye()):
        for client in clients:
            client.ask(message)
        world.run(500)


def join(world: World, user: str, gateway: int = 0, zone: str = "a") -> Client:
    client = world.client(user, gateways=[gateway], zone=zone)
    client.ask(Set(topic=ROOM))
    return client


def seen_on_return(world: World, users: list[str] = USERS) -> set[str]:
    """Connect a new device of each user, and of bob. Return whom a watcher was ever shown."""
    watcher = watch(world, [0], users=users)
    for number, user in enumerate([*users, "bob"]):
        join(world, user, number % 2)
    world.run(2_500)
    statuses = watcher.machine.statuses.values()
    online = {one.user for one in statuses if one.status not in ("offline", "unknown")}
    return online | set(joins(watcher))


def restart(world: World, *names: NodeName) -> None:
    for name in names:
        world.kill(name, restart_after_ms=100)
    world.run(200)
    until_ready(world)


def zone(world: World, name: str) -> list[NodeName]:
    return [one for one in world.processes if one.startswith(name)]


def test_departed_users_are_gone_from_all_gateways_and_return_hidden() -> None:
    world, users = started(), [f"user{number}" for number in range(200)]
    hide_and_leave(world, users)
    world.run(KNOBS.horizon_ms)
    assert kept(world) == [200, 200]
    world.run(SETTLED_MS - KNOBS.horizon_ms)
    assert kept(world) == [0, 0]
    assert seen_on_return(world, users) == {"bob"}


@pytest.mark.parametrize("how", ["one by one", "all at once"])
def test_a_restart_brings_no_settled_intent_back_and_reveals_nobody(how: str) -> None:
    world = started(nodes=2)
    hide_and_leave(world)
    world.run(SETTLED_MS)
    hide_and_leave(world, ["recent"])
    for names in [G[:1], G[1:2]] if how == "one by one" else [G[:2]]:
        restart(world, *names)
    assert kept(world) == [1, 1]
    assert seen_on_return(world, [*USERS, "recent"]) == {"bob"}


@pytest.mark.parametrize("disks", ["lost", "none", "full"])
def test_users_stay_hidden_after_the_loss_of_all_replicas(disks: str) -> None:
    """A shard without its files stays closed. Otherwise the gateways restore the intents."""
    world = started(disks=disks != "none")
    world.run(2_000)
    world.disks.full.update(W if disks == "full" else ())
    world.run(11_000 * (disks == "full"))  # A file counts as current for two periods of promises.
    hide_and_leave(world)
    world.run(SETTLED_MS)
    for name in G[:2]:
        restart(world, name)
        assert kept(world) == [0 if disks == "lost" else len(USERS)] * 2
    for name in W[:2]:
        world.kill(name, restart_after_ms=100)
    if disks == "lost":
        world.disks.files.clear()
    world.run(3_000)
    assert seen_on_return(world) == (set() if disks == "lost" else {"bob"})


@pytest.mark.parametrize("cut", ["both ways", "one way"])
def test_a_device_behind_a_long_partition_stays_hidden(cut: str) -> None:
    """Its gateway lacks the intent. One watcher's gateway is older than the cut, and one is new."""
    world = started("ab", workers=1, replicas=1, shards=1)
    device = join(world, "ann", zone="b")
    world.run(500)
    world.cut(zone(world, "b"), zone(world, "a"), one_way=cut == "one way")
    hide_and_leave(world, ["ann"])
    device.ask(Set(topic="room:yard"))
    world.run(SETTLED_MS + 10_000 * (cut == "one way"))
    restart(world, G[1])
    watchers = [watch(world, [index], topics=[ROOM, "room:yard"]) for index in (0, 1)]
    world.heal()
    world.run(SETTLED_MS + 2_000)
    assert [joins(one) for one in watchers] == [[], []]
    assert kept(world)[:2] == [0, 0]


def test_a_new_gateway_omits_entries_that_are_silent_for_longer_than_it_has_intents() -> None:
    """Only the room's shard is cut, so the intent settles while ann's entry cannot end."""
    world = started("ab", shards=4, replicas=1)
    layout, remote = (world.directory(zone).layout for zone in "ab")

    def hosts(topic: str) -> set[NodeName]:
        shard = shard_of(Topic(f"default/{topic}"), shards=4)
        return {*members_of(shard, layout), *members_of(shard, remote)}

    apart = sorted(hosts(ROOM))
    user = next(one for n in range(50) if hosts(f"user:{(one := f'ann{n}')}") != {*apart})
    join(world, user, zone="b")
    world.run(500)
    world.cut(apart[:1], apart[1:])
    hide_and_leave(world, [user])
    for client in world.clients:
        client.ask(Bye())
    world.run(SETTLED_MS)
    restart(world, G[1])
    watchers = [watch(world, [index]) for index in (0, 1)]
    world.run(500)
    assert kept(world)[:2] == [1, 0]
    assert [in_room(one) for one in watchers] == [[], []]


def test_a_switch_visits_only_the_rooms_of_its_user(monkeypatch) -> None:
    world = started()
    join(world, "ann")
    watcher = watch(world, [1], topics=[ROOM, *(f"room:{number}" for number in range(20))])
    world.run(1_000)
    visited, mark = [], RoomView.mark
    monkeypatch.setattr(RoomView, "mark", lambda *both: (visited.append(both[1][0]), mark(*both)))
    world.cut([G[0]], W[:2])
    hide_and_leave(world, ["other", "ann"])
    assert (visited, in_room(watcher)) == ([f"default/{ROOM}"], [])


def test_views_drop_a_tombstone_when_replicas_do() -> None:
    world = started()
    watch(world, [1])
    ann = join(world, "ann")
    world.run(500)
    ann.ask(Bye())
    world.run(KNOBS.horizon.retention_ms - 500)
    view = world.gateway(1)._gateway.subscriptions.get(Topic(f"default/{ROOM}"))
    assert len(view.rows[0]) == 1
    world.run(2_500)
    assert not view.rows[0]


def test_closed_rooms_leave_no_entry_in_the_index() -> None:
    world = started()
    join(world, "ann")
    watcher = watch(world, [1])
    index = world.gateway(1)._gateway.subscriptions.invisible
    assert index.entries_of("default/user:ann")
    watcher.ask(Bye())
    world.run(2 * KNOBS.interest_linger_ms)
    assert not index.entries_of("default/user:ann")
