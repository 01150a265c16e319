"""A subscriber that repeatedly loses its connection and resumes at any gateway.

The random trials are in `resuming`. The scenarios here cover cases that the trials do not.
"""

from typing import Final

import pytest

from crdt import Origin, VersionVector
from presence_actors.core.messages import PRESENCE
from presence_actors.core.session.interface import JoinHappened, UpdateHappened
from presence_actors.core.shared.cursors import read_cursor, write_cursor
from presence_actors.core.shared.placement import shard_of
from presence_actors.core.vocabulary import Intent, Ok, Patch, Set, Sub, Unset
from presence_actors.lab.sim.cluster.network import Disturbed, Faults
from presence_actors.lab.sim.cluster.world import Client, World
from presence_actors.lab.sim.shape import SimConfig
from tests.long_runs import fresh_seeds, long_cases
from tests.simulation import resuming
from tests.simulation.short_knobs import ALL_OVER_MS, HORIZON_KNOBS, KNOBS
from tests.simulation.steering import (
    ROOM,
    G,
    W,
    arrive,
    frames_to,
    in_room,
    joins,
    leaves,
    place,
    replicas,
    small_world,
    watch,
)

pytestmark = pytest.mark.simulation

#: The time for all changes to arrive: replicas reconnect, and idle ones send a promise.
_QUIET_MS: Final = 2 * KNOBS.drift_ms_max + 1_500


# The fixed seeds catch mutants.
@pytest.mark.slow
@pytest.mark.parametrize("seed", [2, 4, 18, *long_cases(264655052, *fresh_seeds(20))])
def test_a_subscriber_that_resumes_anywhere_misses_nothing_and_gets_no_duplicates(
    seed: int,
) -> None:
    """About 120 resumes, each at a random gateway with the same or another replica."""
    assert resuming.run(seed).count > 0


def test_a_cursor_from_an_unknown_zone_is_answered_by_a_snapshot() -> None:
    """Otherwise the gateway would wait in vain to reach the cursor, and withhold the checksum.

    ```
    g0  reader X                      reader at g1, with a cursor of zone b --> bob is gone
    bob          --invisible-->
    ```
    """
    world = small_world(seed=7)
    place(world, {0: 0, 1: 1})
    reader = world.client("reader", gateways=[0, 1])
    reader.ask(Sub(topics=[ROOM]))
    bob = world.client("bob", gateways=[1])
    bob.ask(Set(topic=ROOM, meta={"n": 1}))
    world.run(400)
    assert in_room(reader) == ["bob"]
    world.tear(reader, noticed_after_ms=0)
    state = reader.machine._presence._rooms[ROOM]
    assert state.cursor is not None
    state.cursor = resuming.renamed(state.cursor, zone="b")
    bob.ask(Intent(status="invisible"))
    assert world.run_until(lambda: in_room(reader) == [], _QUIET_MS)


@pytest.mark.slow
def test_a_resume_reveals_nothing_about_an_invisible_user() -> None:
    """No frame names the user, neither in a join nor in a leave.

    ```
    g0  reader X                                reader again
    eve    invisible --joins-- --changes-- --leaves-->
    ```
    """
    world = small_world(seed=5)
    place(world, {0: 0, 1: 1})
    reader = world.client("reader", gateways=[0, 1])
    reader.ask(Sub(topics=[ROOM]))
    eve = world.client("eve", gateways=[1])
    eve.ask(Intent(status="invisible"))
    world.run(400)
    eve.ask(Set(topic=ROOM, meta={"n": 1}))
    world.run(400)
    frames = frames_to(world, reader)
    for step in (Patch(topic=ROOM, meta={"n": 2}), Unset(topic=ROOM), Set(topic=ROOM, meta={})):
        world.drop(reader)
        eve.ask(step)
        world.run(_QUIET_MS)
    assert any('"resumed":true' in frame for frame in frames)
    assert not [frame for frame in frames if "eve" in frame or '"leaves"' in frame]
    assert in_room(reader) == []


def test_a_leave_while_disconnected_takes_effect_on_reconnect() -> None:
    """The next gateway ends the entry before the grace period does, though it never held it.

    ```
    g0  eve X --leaves-->
    g1                   eve again --> leave, with reason `left`
    ```
    """
    world = small_world(seed=8)
    place(world, {0: 0, 1: 1})
    reader = watch(world, [1], name="reader")
    eve = arrive(world, "eve", [0, 1])
    world.run(400)
    world.tear(eve, noticed_after_ms=30)
    asked = eve.ask(Unset(topic=ROOM))
    assert world.run_until(lambda: in_room(reader) == [], KNOBS.grace_connection_ms // 2)
    assert leaves(reader) == [("eve", "left")]
    assert isinstance(eve.answers[asked], Ok)


def test_a_join_repeated_after_a_reconnect_appears_once_with_one_join_time() -> None:
    """The next gateway has not received the join, and must not date it by its own clock.

    ```
    g0  eve --joins--> (the answer is lost) X
    g1                                       eve again --joins-->
    ```
    """
    world = small_world(seed=8)
    place(world, {0: 0, 1: 1})
    reader = watch(world, [1], name="reader")
    eve = world.client("eve", gateways=[0, 1])
    world.run(400)
    eve.ask(Set(topic=ROOM, meta={}))
    world.run(1)
    world.tear(eve, noticed_after_ms=300)
    world.run(_QUIET_MS)
    told = [event for _, event in reader.told if isinstance(event, JoinHappened | UpdateHappened)]
    assert [event.entry.key for event in told] == ["eve"]


@pytest.mark.slow
def test_resuming_at_a_gateway_with_a_slow_clock_keeps_the_join_time() -> None:
    """Within the drift bound the resume causes no event, for the room or for the user.

    ```
    g0  eve --joins-- X        its clock is 400 ms ahead
    g1                 eve again, before that time by its own clock
    ```
    """
    world = small_world(seed=8)
    place(world, {0: 0, 1: 1})
    world.set_clock(G[0], ahead_ms=400)
    reader = watch(world, [1], name="reader", users=["eve"])
    eve = arrive(world, "eve", [0, 1])
    told = len(reader.told)
    world.drop(eve)
    world.run(_QUIET_MS)
    assert eve.link is not None
    assert eve.link[0] == G[1]
    assert len(reader.told) == told


@pytest.mark.slow
def test_a_reader_that_saw_a_session_on_both_sides_of_a_partition_converges() -> None:
    """During the partition the reader shows the state of the side that it is connected to.

    ```
    w1, g1  eve --joins, leaves-- X                reader --> eve has left
    w0, g0                          eve --joins--  reader --> eve is there     reader again
    ```
    """
    world = small_world(seed=9)
    place(world, {0: 0, 1: 1})
    reader = watch(world, [0, 1], name="reader")
    eve = arrive(world, "eve", [1, 0])
    world.cut([W[0], G[0]], [W[1], G[1]])
    eve.ask(Unset(topic=ROOM))
    world.run(50)
    world.drop(eve)
    world.run(200)
    eve.ask(Set(topic=ROOM, meta={"n": 1}))
    world.run(50)
    assert in_room(reader) == ["eve"]
    for side in (1, 0):
        world.drop(reader)
        world.run(250)
        assert reader.link is not None
        assert reader.link[0] == G[side]
        assert in_room(reader) == ([] if side == 1 else ["eve"])
    world.heal()
    world.run(_QUIET_MS)
    assert in_room(reader) == ["eve"]


@pytest.mark.parametrize("returns", [[1], [1, 0], [1, 0, 1]])
def test_a_reader_sent_an_older_change_across_a_partition_ends_with_the_newer_one(
    returns: list[int],
) -> None:
    """The reader's cursor covers the newer change, although the reader shows the older one.

    ```
    w1, g1  eve 1, 2 X                    reader --> 2           heal --> 3
    w0, g0              eve 3  reader --> 3         reader again
    ```
    """
    world = small_world(seed=9)
    place(world, {0: 0, 1: 1})
    reader = watch(world, [0, 1], name="reader")
    eve = arrive(world, "eve", [1, 0])
    world.cut([W[0], G[0]], [W[1], G[1]])
    eve.ask(Set(topic=ROOM, meta={"n": 2}))
    world.run(50)
    world.drop(eve)
    world.run(200)
    eve.ask(Set(topic=ROOM, meta={"n": 3}))
    world.run(50)
    assert shown(reader) == [3]
    for number, side in enumerate(returns):
        world.drop(reader)
        world.run(250)
        assert reader.link is not None
        assert reader.link[0] == G[side]
        # On the second visit the cursor covers the older change too.
        assert shown(reader) == [2 if number == 0 else 3]
    world.heal()
    assert world.run_until(lambda: shown(reader) == [3], _QUIET_MS)


def shown(watcher: Client) -> list[object]:
    """Return the version numbers that a watcher shows for the entries in the room."""
    return [entry.meta.get("n") for entry in watcher.machine.entries(ROOM).values()]


@pytest.mark.slow
def test_a_reader_from_a_permanently_lost_side_sees_the_present_users() -> None:
    """The reader's cursor covers a tombstone that will never reach this side.

    ```
    w0, g0           alice is unreachable, and ended at last  X  for good
    w1, g1  alice is there all the time -------------------------------->
    reader  at g1            at g0 --> she left                at g1 --> she is there
    ```
    """
    world = small_world(seed=9)
    place(world, {0: 0, 1: 0})
    reader = watch(world, [1, 0], name="reader")
    alice = arrive(world, "alice", [1])
    world.cut([W[0], G[0]], [W[1], G[1]])
    world.run(ALL_OVER_MS)
    alice.ask(Patch(topic=ROOM, meta={"n": 1}))
    world.run(400)
    world.drop(reader)
    assert world.run_until(lambda: in_room(reader) == [], ALL_OVER_MS)
    world.kill(G[0], restart_after_ms=None)
    assert world.run_until(lambda: in_room(reader) == ["alice"], ALL_OVER_MS)
    world.run(ALL_OVER_MS)
    assert leaves(reader) == [("alice", "gateway_lost")]
    assert joins(reader) == ["alice", "alice"]


@pytest.mark.slow
def test_a_reader_that_changes_sides_keeps_remote_users_for_unreachable_ms_max() -> None:
    """The age of the partition is irrelevant: this side cannot have received the later joins.

    ```
    w0, g0 --x-- w1, g1   (longer than unreachable_ms_max)   dave comes to g1
    reader at g1, which sees him --> at g0 --> he is there ------------> dropped by the reader
    ```
    """
    world = small_world(seed=9)
    place(world, {0: 0, 1: 1})
    reader = watch(world, [1, 0], name="reader")
    world.cut([W[0], G[0]], [W[1], G[1]])
    world.run(KNOBS.unreachable_after_ms + 2 * KNOBS.unreachable_ms_max)
    arrive(world, "dave", [1])
    world.run(400)
    world.drop(reader)
    world.run(KNOBS.unreachable_ms_max - 500)
    assert reader.link is not None
    assert reader.link[0] == G[0]
    assert in_room(reader) == ["dave"]
    assert world.run_until(lambda: in_room(reader) == [], 3_000)


@pytest.mark.slow
def test_a_forgotten_incarnation_in_a_cursor_causes_no_leaves_on_a_lagging_side() -> None:
    """A cursor that names a forgotten incarnation stays valid for its other origins.

    ```
    w2 X again     (horizon)   w0, g0 --x-- w1, w2, g1     dave comes to g1
    reader at g1, which sees him --> at g0, which cannot know of him --> he is still there
    ```
    """
    world = small_world(workers=3, seed=3, knobs=HORIZON_KNOBS)
    place(world, {0: 0, 1: 1})
    reader = watch(world, [1, 0], name="reader")
    arrive(world, "carol", [1])
    dead = Origin(world.processes[W[2]].node)
    world.kill(W[2], restart_after_ms=100)
    world.run(HORIZON_KNOBS.horizon_ms - 1_000)
    world.cut([W[0], G[0]], [W[1], W[2], G[1]])
    arrive(world, "dave", [1])
    assert in_room(reader) == ["carol", "dave"]
    source = replicas(world)[0].maps()[PRESENCE]
    assert dead in source.vector
    assert world.run_until(lambda: dead not in source.vector, 3_000)
    world.run(HORIZON_KNOBS.gossip_idle_ms)
    world.drop(reader)
    world.run(HORIZON_KNOBS.unreachable_after_ms)
    assert reader.link is not None
    assert reader.link[0] == G[0]
    assert in_room(reader) == ["carol", "dave"]
    assert leaves(reader) == []


@pytest.mark.slow
def test_a_dead_incarnation_missing_from_a_cursor_does_not_roll_the_reader_back() -> None:
    """The cursor's source has forgotten the incarnation, so the reader lacks none of its rows.

    ```
    w2 X again     (horizon)     alice 1 --> w1, g1, reader       alice 2 --> w1, g1, reader
                                       '---> w0, g0                     '---> w0 - - - > g0
    reader comes to g0, which still has the dead incarnation of w2, and alice 1
    ```
    """
    world = small_world(workers=3, seed=3, knobs=HORIZON_KNOBS)
    place(world, {0: 0, 1: 1})
    reader, other = watch(world, [1, 0], name="reader"), watch(world, [0], name="other")
    alice = arrive(world, "alice", [1])
    dead = Origin(world.processes[W[2]].node)
    world.kill(W[2], restart_after_ms=100)
    world.run(HORIZON_KNOBS.horizon_ms - 1_000)
    alice.ask(Set(topic=ROOM, meta={"n": 1}))
    source = replicas(world)[1].maps()[PRESENCE]
    slow = Disturbed(Faults(delay=1.0, delay_ms=3 * HORIZON_KNOBS.gateway_lease_ms // 4))
    world.network.impair(slow, [(W[0], G[0])])
    assert world.run_until(lambda: dead not in source.vector, 3_000)
    world.cut([G[0]], W[:3], one_way=True)  # Otherwise a detour may bring the change.
    alice.ask(Set(topic=ROOM, meta={"n": 2}))
    assert world.run_until(lambda: numbers(reader) == [1, 2], 200)
    world.drop(reader)
    assert world.run_until(lambda: reader.link is not None and reader.link[0] == G[0], 200)
    assert numbers(other) == [1]
    assert dead in world.gateway(0)._gateway.upstreams.by_shard[0].progress.vectors[PRESENCE]
    world.run(50)
    world.heal()
    world.run(_QUIET_MS)
    assert [numbers(client) for client in (reader, other)] == [[1, 2], [1, 2]]


@pytest.mark.slow
def test_a_cursor_with_rows_that_died_with_a_replica_causes_no_leaves_on_a_lagging_side() -> None:
    """A snapshot would remove those rows, but also the users of whom this side has not heard yet.

    ```
    w2 X again, and w0 lacks its last stamp    w0, g0 --x-- w1, w2, g1    dave comes to g1
    reader at g1, which sees him --> at g0, which has not noticed the cut --> he is still there
    ```
    """
    world = small_world(workers=3, seed=3)
    place(world, {0: 0, 1: 1})
    reader = watch(world, [1, 0], name="reader")
    dead = Origin(world.processes[W[2]].node)
    world.kill(W[2], restart_after_ms=100)
    world.run(3 * KNOBS.unreachable_after_ms)
    world.cut([W[0], G[0]], [W[1], W[2], G[1]])
    world.client("dave", gateways=[1]).ask(Set(topic=ROOM))
    assert world.run_until(lambda: in_room(reader) == ["dave"], 200)
    world.drop(reader)
    state = reader.machine._presence._rooms[ROOM]
    ((shard, seen),) = read_cursor(state.cursor).items()
    state.cursor = write_cursor({shard: seen.merge(VersionVector({dead: seen[dead] + 1}))})
    world.run(2 * KNOBS.unreachable_after_ms)
    assert reader.link[0] == G[0]
    assert (in_room(reader), leaves(reader)) == (["dave"], [])


@pytest.mark.slow
def test_a_late_change_on_a_lagging_side_does_not_roll_the_reader_back() -> None:
    """The reader's cursor shows that it has received a newer version elsewhere.

    ```
    w0 g0  alice 1, 2, 3   watcher sees 3 -> g1
    w2     alice 1, 2 X ------ heal -> w1    g1 receives 2, which the watcher already has
    w1 g1  alice 1 X
    ```
    """
    world = small_world(workers=3)
    place(world, {0: 0, 1: 1})
    alice = arrive(world, "alice", [0])
    watcher, other = watch(world, [0, 1]), watch(world, [1], name="other")

    def change(number: int) -> None:
        alice.ask(Set(topic=ROOM, meta={"n": number}))
        world.run(100)

    change(1)
    world.cut([W[1], G[1]], [W[0], W[2], G[0]])
    change(2)
    world.cut([W[2]], [W[0], G[0]])
    change(3)
    world.drop(watcher)
    world.run_until(lambda: watcher.link is not None and watcher.link[0] == G[1], 2_000)
    world.heal_between([W[1]], [W[2]])
    world.run(500)
    assert [numbers(client) for client in (watcher, other)] == [[1, 2, 3], [1, 2]]
    world.heal()
    world.run(_QUIET_MS)
    assert [numbers(client) for client in (watcher, other)] == [[1, 2, 3], [1, 2, 3]]


def numbers(watcher: Client) -> list[object]:
    """Return the version numbers that a watcher has received, in order."""
    return [
        event.entry.meta["n"]
        for _, event in watcher.told
        if isinstance(event, JoinHappened | UpdateHappened) and "n" in event.entry.meta
    ]


@pytest.mark.slow
def test_a_restarted_gateway_that_still_lacks_a_shard_causes_no_leave_by_its_checksum() -> None:
    """It withholds the entry of Bob, who is on his way back, until it has his intent."""
    world = World(SimConfig(workers=2, gateways=1, shards=2, replicas=1), seed=1)
    world.run(2_000)
    ours = shard_of(f"default/{ROOM}", shards=2)
    users = {shard_of(f"default/user:u{n}", shards=2) == ours: f"u{n}" for n in range(20)}
    bob, reader = arrive(world, users[False], [0]), watch(world, [0], name=users[True])
    his_worker = world.gateway(0).inspect().attachments[1 - ours].worker
    bob.freeze()
    world.kill(G[0], restart_after_ms=4_000)
    world.cut([G[0]], [his_worker])
    world.run(25_000)
    assert in_room(reader) == [users[False]]
    assert len(reader.machine._presence.view(ROOM).unreachable) == 1
    frames = frames_to(world, reader)
    world.heal()
    bob.thaw()
    world.run(15_000)
    assert any('"check"' in frame for frame in frames)
    assert (leaves(reader), reader.machine._presence.view(ROOM).unreachable) == ([], [])
