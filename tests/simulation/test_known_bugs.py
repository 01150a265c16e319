"""Scripted scenarios for known bugs of other presence systems and stores.

`git grep -p 'Known bug' tests` also finds those that are tested elsewhere.
Timelines read from left to right; `X` marks a loss or a failure.
"""

from functools import partial
from typing import Final

import pytest
from msgspec.structs import replace

from crdt import Row
from crdt.hlc import stamp_wall
from presence_actors.core.ids import NodeName
from presence_actors.core.instants import Instant
from presence_actors.core.messages import (
    PRESENCE,
    Beat,
    BeatAck,
    GossipAck,
    GossipDelta,
    GossipPromise,
    PeerMessage,
    Segment,
)
from presence_actors.core.replica.peers import repair
from presence_actors.core.vocabulary import (
    Bye,
    Intent,
    Ok,
    Patch,
    Quality,
    Set,
    Sub,
    Unset,
    UserStatus,
)
from presence_actors.lab.sim.cluster.network import Clog, TrafficMeter
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.forgeries import send_poison
from presence_actors.lab.sim.shape import SimConfig
from tests.long_runs import variants
from tests.simulation.short_knobs import ALL_OVER_MS, HORIZON_KNOBS, KNOBS, RETENTION_MS
from tests.simulation.steering import (
    ROOM,
    G,
    W,
    agree,
    arrive,
    asks,
    home,
    in_room,
    joins,
    leaves,
    live_rows,
    place,
    replicas,
    small_world,
    statuses,
    watch,
)

pytestmark = pytest.mark.simulation

PART: int = 6


@pytest.mark.slow
@pytest.mark.parametrize("left", [PART - 1, PART, PART + 1])
@pytest.mark.parametrize("right", [PART - 1, PART, PART + 1])
def test_two_replicas_exchange_all_rows_at_first_contact(
    left: int, right: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each replica's row count is just below, at, or just above the size of one part.

    Known bug: two populated nodes had different counts after their first contact.

    ```
    w0  --left users--   (first contact) --parts--> left + right
    w1  --right users--                  --parts--> left + right
    ```
    """
    monkeypatch.setattr(repair, "GOSSIP_ROWS_MAX", PART)
    config = SimConfig(workers=2, gateways=2, shards=1, replicas=2, knobs=KNOBS)
    world = World(config, seed=1)
    world.cut([W[0], G[0]], [W[1], G[1]])
    world.run(KNOBS.peer_silence_ms + 600)
    for number in range(left):
        arrive(world, f"left{number}", [0])
    for number in range(right):
        arrive(world, f"right{number}", [1])
    world.run(1_000)
    counts = [len(live_rows(world, worker, ROOM)) for worker in (0, 1)]
    assert counts == [left, right]
    first, second = (replica.maps()[PRESENCE].vector for replica in replicas(world))
    assert not {origin for origin, _ in first.items()} & {origin for origin, _ in second.items()}
    world.heal()
    world.run(2_000)
    assert [len(live_rows(world, worker, ROOM)) for worker in (0, 1)] == [left + right] * 2
    assert agree(world)


@pytest.mark.slow
def test_every_join_and_leave_crosses_a_triangle_with_one_broken_link() -> None:
    """Each change at one end of the broken link appears at the other, step by step.

    Known bug: a third node relayed joins but not leaves.

    ```
    w0 --X-- w2        w0 -- w1 -- w2: + user0, + user1, - user0, + user2, - user1 ...
    ```
    """
    world = small_world(workers=3, gateways=3)
    place(world, {0: 0, 1: 1, 2: 2})
    watcher = watch(world, [0])
    world.cut([W[0]], [W[2]])
    world.run(KNOBS.unreachable_after_ms)
    last = arrive(world, "user0", [2])
    for number in range(1, 6):
        client = arrive(world, f"user{number}", [2])
        world.run(300)
        assert in_room(watcher) == [f"user{number - 1}", f"user{number}"]
        last.ask(Bye())
        world.run(300)
        assert in_room(watcher) == [f"user{number}"]
        last = client
    assert watcher.machine.view(ROOM).quality == Quality.COMPLETE
    world.heal()
    world.run(1_000)
    assert leaves(watcher) == [(f"user{number}", "left") for number in range(5)]
    assert in_room(watcher) == ["user5"]
    assert agree(world)


@pytest.mark.slow
def test_a_user_of_dead_servers_leaves_once() -> None:
    """A gateway and its worker die together. Restarting the worker alone ends the entry.

    Known bug: a dead node's entries stayed. Not tested: a worker that is never replaced. Its
    entries stay `unreachable` until the supervisor restarts it.

    ```
    w0, g0, alice   X (both for ever)            w0' (empty)
    w1, g1  alice is there -- unreachable, no leave -----> alice leaves, once
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [1], users=["alice"])
    alice = arrive(world, "alice", [0])
    arrive(world, "bob", [1])
    assert in_room(watcher) == ["alice", "bob"]
    world.kill(G[0], restart_after_ms=None)
    world.kill(W[0], restart_after_ms=None)
    alice.vanish()
    world.run(2 * ALL_OVER_MS)
    assert leaves(watcher) == []
    assert statuses(watcher, "alice")[-1] == UserStatus.UNREACHABLE
    assert watcher.machine.view(ROOM).quality == Quality.PARTIAL
    world.start(W[0])
    world.run(2 * ALL_OVER_MS)
    assert [user for user, _ in leaves(watcher)] == ["alice"]
    assert in_room(watcher) == ["bob"]
    assert agree(world)


@pytest.mark.slow
def test_an_expiry_on_one_side_loses_against_a_return_on_the_other() -> None:
    """The tombstone has a later stamp than the resumed entry, but a lower resume number.

    ```
    g0/w0  alice  X drop ----- grace is over: timeout ---- (heal)  is there again
    g1/w1            --hello resume=1--> is there ----------------- is there
    ```
    """
    world = small_world(knobs=replace(KNOBS, grace_silence_ms=1))
    place(world, {0: 0, 1: 1})
    watchers = [watch(world, [index], users=["alice"], name=f"watcher{index}") for index in (0, 1)]
    alice = arrive(world, "alice", [0, 1])
    world.cut([G[0], W[0]], [G[1], W[1]])
    world.drop(alice)
    world.run(KNOBS.grace_connection_ms + 1_000)
    assert leaves(watchers[0]) == [("alice", "timeout")]
    assert leaves(watchers[1]) == []
    world.heal()
    world.run(ALL_OVER_MS)
    for watcher in watchers:
        assert in_room(watcher) == ["alice"]
        assert statuses(watcher, "alice")[-1] == UserStatus.ONLINE
    assert leaves(watchers[1]) == []
    assert agree(world)


@pytest.mark.slow
@pytest.mark.parametrize("goes", ["first", "after the row"])
def test_rows_in_flight_from_a_retired_zone_do_not_stay(goes: str) -> None:
    """The last row of a retired replica arrives late through a third one, and must end too.

    Known bug: entries in flight survived the removal of their node.

    ```
    b  bob arrives --> b/w0 --X (cut from a/w0)   retired by an operator
       row --> a/w1 --(clog)----------------> a/w0     bob does not stay
    ```
    """
    config = SimConfig(workers=2, gateways=2, shards=1, replicas=2, knobs=KNOBS)
    world = World(config, seed=1, zones=("a", "b"))
    world.run(2_000)
    watcher = watch(world, [0], users=["bob"])
    bob = world.client("bob", gateways=[0, 1], zone="b")
    far = [name for name in world.processes if name.startswith("b/")]
    near = [name for name in world.processes if name.startswith("a/")]
    clog = Clog()
    world.network.impair(clog, [(one, other) for one in near[:2] for other in near[:2]])
    bob.ask(Set(topic=ROOM, meta={}))
    world.run(400)
    world.cut(far, near)
    assert sorted(len(live_rows(world, index, ROOM)) for index in (0, 1)) == [0, 1]
    if goes == "first":
        world.retire("b")
    world.network.repair(clog)
    for arrive_late in clog.held:
        world.at(Instant(world.instant + 50), arrive_late)
    world.run(100)
    if goes != "first":
        world.retire("b")
    world.run(2 * ALL_OVER_MS)
    assert in_room(watcher) == []
    assert statuses(watcher, "bob")[-1] == UserStatus.OFFLINE
    assert [len(live_rows(world, index, ROOM)) for index in (0, 1)] == [0, 0]
    # When the zone is restored, its user reappears once.
    world.heal()
    world.restore("b")
    world.run(ALL_OVER_MS)
    assert in_room(watcher) == ["bob"]


def test_rows_that_a_lagging_replica_omitted_come_from_the_next_replica() -> None:
    """A gateway that is ahead of its replica gets an incomplete copy of a new topic.

    ```
    w1   + bob          (cut off from w0 and g0)                          g0 comes
    g0   is up to date, but lacks the room     asks w0 for the room
    w0                  restarts, empty                         dies
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    arrive(world, "bob", [1])
    watch(world, [0], topics=["room:side"], name="other")
    arrive(world, "carol", [0], "room:side")
    world.cut([W[0], G[0]], [W[1]])
    world.kill(W[0], restart_after_ms=100)
    world.run(KNOBS.unreachable_after_ms)
    watcher = watch(world, [0])
    world.run(KNOBS.unreachable_after_ms)
    assert (home(world, 0), in_room(watcher)) == (W[0], [])
    world.kill(W[0], restart_after_ms=None)
    world.heal()
    world.run(KNOBS.unreachable_after_ms)
    assert (home(world, 0), in_room(watcher)) == (W[1], ["bob"])


_DOUBLED: Final = (Beat, BeatAck, Segment, GossipDelta, GossipPromise, GossipAck)


@pytest.mark.slow
@pytest.mark.parametrize(
    "kind", variants(None, *_DOUBLED), ids=lambda kind: getattr(kind, "__name__", "all")
)
def test_duplicated_messages_have_no_further_effect(kind: type[PeerMessage] | None) -> None:
    """An immediate or late duplicate ends no entry twice and crashes no process.

    Known bug: a duplicate removal crashed the process.

    ```
    alice joins, changes, leaves a room, says goodbye; bob vanishes; g0 moves; w1 restarts
    each message of one kind arrives twice: at once, and again 200 ms later
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})

    class Twice(TrafficMeter):
        def note(
            self, now: Instant, sender: NodeName, to: NodeName, messages: list[PeerMessage]
        ) -> None:
            again = [one for one in messages if kind is None or isinstance(one, kind)]
            if again:
                for span in (2, 200):
                    world.at(Instant(now + span), partial(world.inject, sender, to, again))

    world.network.meter = Twice(frozenset())
    watcher = watch(world, [1], users=["alice", "bob"])
    alice = arrive(world, "alice", [0], ROOM, "room:side")
    bob = arrive(world, "bob", [0])
    asks(world, alice, Patch(id=1, topic=ROOM, meta={"n": 1}))
    asks(world, alice, Unset(id=2, topic="room:side"))
    asks(world, alice, Intent(id=3, status="dnd"))
    assert in_room(watcher) == ["alice", "bob"]
    world.cut([G[0]], [W[0]])
    world.run(KNOBS.unreachable_after_ms)
    world.heal()
    world.kill(W[1], restart_after_ms=100)
    world.run(2_000)
    assert in_room(watcher) == ["alice", "bob"]
    alice.ask(Bye())
    bob.vanish()
    world.run(ALL_OVER_MS)
    assert sorted(leaves(watcher)) == [("alice", "left"), ("bob", "timeout")]
    assert joins(watcher) == ["alice", "bob"]
    assert in_room(watcher) == []
    assert agree(world)
    world.check()


@pytest.mark.slow
@pytest.mark.parametrize("forgotten", [False, True], ids=["kept", "forgotten"])
def test_a_late_tombstone_does_not_remove_a_newer_entry(*, forgotten: bool) -> None:
    """A copy of the tombstone arrives after a rejoin, with the original kept or dropped.

    Known bug: an old removal hit a recreated entry.

    ```
    w0   - alice --(clog: to w1)--     (retention)   + alice        - alice arrives at w1
    ```
    """
    world = small_world(knobs=HORIZON_KNOBS)
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [1])
    alice = arrive(world, "alice", [0])
    held: list[PeerMessage] = []

    class Copies(TrafficMeter):
        def note(
            self, now: Instant, sender: NodeName, to: NodeName, messages: list[PeerMessage]
        ) -> None:
            del now
            if (sender, to) == (W[0], W[1]):
                held.extend(one for one in messages if isinstance(one, GossipDelta))

    world.network.meter = Copies(frozenset())
    asks(world, alice, Unset(id=1, topic=ROOM))
    world.network.meter = None
    assert any(isinstance(one, GossipDelta) and one.rows for one in held)
    world.run(RETENTION_MS + 3_000 if forgotten else 200)
    asks(world, alice, Set(id=2, topic=ROOM, meta={"anew": True}))
    assert in_room(watcher) == ["alice"]
    for message in held:
        world.inject(W[0], W[1], [message])
    world.run(2_000)
    assert in_room(watcher) == ["alice"]
    assert leaves(watcher) == [("alice", "left")]
    assert agree(world)


@pytest.mark.slow
def test_concurrent_incarnations_never_share_an_origin_and_stamp() -> None:
    """An old incarnation keeps running beside the new one, and both write.

    Known bug: a node that had lost its state reused its name. Not tested: two live processes with
    one origin, since an origin contains 64 random bits.

    ```
    w0   (old) --- carol ---X          w0' (new) --- dave ---
    ```
    """
    world = small_world(workers=3, gateways=3)
    world.split_life(W[0])
    people = [arrive(world, f"user{index}", [index % 3]) for index in range(9)]
    world.run(2_000)
    for client in people:
        client.ask(Patch(topic=ROOM, meta={"n": 2}))
    world.run(1_000)
    world.end_zombie(W[0])
    world.run(2 * ALL_OVER_MS)
    dots: dict[tuple[str, int], Row] = {}
    for replica in replicas(world):
        for row in replica.maps()[PRESENCE].all_rows():
            assert dots.setdefault((row.origin, row.stamp), row) == row
    watcher = watch(world, [1])
    assert in_room(watcher) == sorted(f"user{index}" for index in range(9))
    assert agree(world)


@pytest.mark.parametrize("ahead_ms", [KNOBS.drift_ms_max + 50, 3_600_000, 315_360_000_000, None])
def test_a_stamp_from_the_future_wins_nothing_and_leaves_nothing(ahead_ms) -> None:
    """Replicas refuse an entry from the future, although its epoch would supersede all.

    Known bug: a stamp from the future won forever.

    ```
    w0 --{poison, from the future}--> w1: refused whole; alice's next change is seen at once
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [1])
    alice = arrive(world, "alice", [0], "room:a")
    before = world.worker(1).inspect().replicas[0].deltas_refused
    send_poison(world, W[0], W[1], ahead_ms)
    world.run(300)
    assert world.worker(1).inspect().replicas[0].deltas_refused > before
    for index, replica in enumerate(replicas(world)):
        assert [row.key[1] for row in live_rows(world, index, "room:a")] == ["alice"]
        newest = max(stamp for _, stamp in replica.maps()[PRESENCE].vector.items())
        assert stamp_wall(newest) <= world.now.wall + KNOBS.drift_ms_max
    watcher.ask(Sub(topics=["room:a"]))
    assert isinstance(asks(world, alice, Patch(id=1, topic="room:a", meta={"n": 2})), Ok)
    (entry,) = watcher.machine.entries("room:a").values()
    assert entry.meta["n"] == 2
    assert agree(world)
