"""Scripted scenarios about users: intents, last-seen times, leave reasons and moving sessions.

Timelines read from left to right; `X` marks a loss or a failure.
"""

import pytest

from presence_actors.core.ids import Topic, user_topic
from presence_actors.core.messages import DURABLE
from presence_actors.core.session.interface import InterruptionHappened
from presence_actors.core.shared.placement import shard_of
from presence_actors.core.values import INTENT_KEY, decode_intent
from presence_actors.core.vocabulary import Bye, Intent, Ok, Quality, Set, Unset, UserStatus
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.shape import SimConfig
from tests.simulation.short_knobs import ALL_OVER_MS, KNOBS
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
    status_frames,
    statuses,
    watch,
)

pytestmark = pytest.mark.simulation


# ------------------------------------------------------------------------------------------ intents


def _intents(world: World, worker: int) -> list[str]:
    return [
        decode_intent(row.value).status
        for row in replicas(world)[worker].maps()[DURABLE].live_rows()
        if row.key[2] == INTENT_KEY
    ]


def test_of_two_intents_across_a_partition_the_private_one_wins() -> None:
    """`invisible` increments the epoch, so a later `dnd` based on the old epoch loses.

    ```
    w0  --invisible-->      (heal)  invisible
    w1       --dnd (later)-->       invisible
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [1], users=["alice"])
    desktop = arrive(world, "alice", [0])
    mobile = arrive(world, "alice", [1], device="mobile")
    world.cut([W[0], G[0]], [W[1], G[1]])
    world.run(500)
    assert isinstance(asks(world, desktop, Intent(id=1, status="invisible")), Ok)
    assert isinstance(asks(world, mobile, Intent(id=1, status="dnd")), Ok)
    world.heal()
    world.run(1_000)
    assert _intents(world, 0) == _intents(world, 1) == ["invisible"]
    assert in_room(watcher) == []
    assert statuses(watcher, "alice")[-1] == UserStatus.OFFLINE
    # An intent that is set after `invisible` has arrived can replace it.
    asks(world, mobile, Intent(id=2, status="dnd"))
    world.run(500)
    assert statuses(watcher, "alice")[-1] == UserStatus.DND
    assert in_room(watcher) == ["alice", "alice"]


@pytest.mark.slow
def test_an_invisible_user_stays_invisible_through_faults() -> None:
    """Neither a change of gateway, a second device nor a worker's death reveals the user.

    ```
    alice  --invisible--  g0 dies -- comes back at g1 -- w0 dies -- joins with a telephone
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watchers = [watch(world, [index], users=["alice"], name=f"watcher{index}") for index in (0, 1)]
    alice = world.client("alice", gateways=[0, 1])
    asks(world, alice, Intent(id=1, status="invisible"))
    told = [len(watcher.told) for watcher in watchers]
    alice.ask(Set(topic=ROOM))
    world.run(200)
    world.drop(alice)
    world.cut([G[0]], [W[0], W[1]])
    world.run(1_000)
    world.heal()
    world.kill(W[0], restart_after_ms=100)
    world.run(500)
    arrive(world, "alice", [0], device="mobile")
    world.run(2_000)
    for watcher, count in zip(watchers, told, strict=True):
        assert joins(watcher) == []
        assert [
            frame.status
            for frame in status_frames(watcher, "alice", after=count)
            if frame.status not in (UserStatus.OFFLINE, UserStatus.UNKNOWN)
        ] == []


def test_a_pending_invisible_intent_applies_to_a_second_device() -> None:
    """The intent waits for the user's unreachable shard, but applies at once on other shards.

    ```
    g0  --X-- the shard of alice      alice (desktop) --invisible-->  (waits)
    g0  ----- the shard of the room   alice (telephone) --joins-->     not seen
    ```
    """
    config = SimConfig(workers=2, gateways=2, shards=2, replicas=1, knobs=KNOBS)
    world = World(config, seed=1)
    world.run(600)
    shard = shard_of(user_topic("default", "alice"), shards=2)
    room = next(
        name
        for name in ("room:a", "room:b", "room:c", "room:d")
        if shard_of(Topic(f"default/{name}"), shards=2) != shard
    )
    watcher = watch(world, [1], topics=[room])
    alice = arrive(world, "alice", [0], "room:unwatched")
    attachment = world.gateway(0).inspect().attachments[shard]
    assert attachment.worker is not None
    world.cut([G[0]], [attachment.worker])
    world.run(KNOBS.peer_silence_ms + 200)
    alice.ask(Intent(id=1, status="invisible"))
    world.run(100)
    arrive(world, "alice", [0], room, device="mobile")
    world.run(300)
    world.heal()
    world.run(1_500)
    assert joins(watcher) == []


# ------------------------------------------------------------------------------------- last seen


def test_last_seen_is_the_later_of_two_leaves_across_a_partition() -> None:
    """Neither replica can determine that its device is the last, yet the merged time is right.

    ```
    w0  desktop leaves --X    (heal)   offline, last seen at the later of both
    w1      telephone leaves --X
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    desktop = arrive(world, "alice", [0])
    mobile = arrive(world, "alice", [1], device="mobile")
    world.cut([W[0], G[0]], [W[1], G[1]])
    world.run(100)
    desktop.ask(Bye())
    world.run(700)
    mobile.ask(Bye())
    world.run(50)
    late = world.now.wall
    world.heal()
    world.run(1_500)
    answer = world.query(0, topics=[], users=["alice"])
    assert answer is not None
    (status,) = answer.users
    assert status.status == UserStatus.OFFLINE
    assert status.last_seen is not None
    assert late - 60 <= status.last_seen <= late


def test_leaving_while_invisible_does_not_update_last_seen() -> None:
    """`last_seen` stays at the last visible moment, even after the intent has expired."""
    world = small_world()
    alice = arrive(world, "alice", [0])
    seen = world.now.wall
    asks(world, alice, Intent(id=1, status="invisible", until=world.now.wall + 3_000))
    world.run(1_000)
    alice.ask(Bye())
    world.run(4_000)
    answer = world.query(1, topics=[], users=["alice"])
    assert answer is not None
    (status,) = answer.users
    assert status.status == UserStatus.OFFLINE
    assert status.last_seen is not None
    assert seen <= status.last_seen < seen + 100


# --------------------------------------------------------------------------------- leave reasons


def test_a_leave_reason_survives_an_unanswered_announcement() -> None:
    """The next announcement repeats the tombstone, including its reason.

    ```
    g0  (no replica)  alice times out   --attach w0--X   --attach w1--> `timeout`
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [1])
    alice = arrive(world, "alice", [0])
    world.cut([G[0]], [W[0], W[1]])
    world.run(400)
    alice.vanish()
    world.run(KNOBS.grace_connection_ms + 200)
    before = world.gateway(0).inspect().attachments[0].number
    world.heal_between([W[0]], [G[0]])
    while world.gateway(0).inspect().attachments[0].number == before:
        world.run(1)
    world.kill(W[0], restart_after_ms=None)
    world.heal()
    world.run(2_000)
    assert home(world, 0) == W[1]
    assert leaves(watcher) == [("alice", "timeout")]


# --------------------------------------------------------------------------------- moving sessions


@pytest.mark.slow
def test_a_room_that_was_left_elsewhere_does_not_come_back_with_its_session() -> None:
    """The old gateway still holds the room's entry when the client returns without that room.

    ```
    g0  alice in the lobby  X                          hello resume=3 --> not in the lobby
    g1                        hello resume=2, unset  X
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [1])
    alice = arrive(world, "alice", [0, 1], ROOM, "room:kept")
    world.cut([G[0], W[0]], [G[1], W[1]])
    world.drop(alice)
    world.run(250)
    assert alice.link is not None
    assert alice.link[0] == G[1]
    alice.ask(Unset(topic=ROOM))
    world.run(100)
    world.drop(alice)
    world.run(500)
    assert alice.link is not None
    assert alice.link[0] == G[0]
    world.heal()
    world.run(ALL_OVER_MS)
    assert in_room(watcher) == []
    assert live_rows(world, 0, ROOM) == []
    assert [row.key[1] for row in live_rows(world, 1, "room:kept")] == ["alice"]
    assert alice.machine.inspect().rooms == ["room:kept"]


@pytest.mark.slow
def test_a_session_that_moves_during_a_partition_has_one_holder_after_the_heal() -> None:
    """The old gateway misses the move. After the heal the last hello wins, without a leave.

    ```
    g0/w0  alice  X drop                     (heal) gives her up
    g1/w1             --hello resume=1-->           keeps her
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watchers = [watch(world, [index], users=["alice"], name=f"watcher{index}") for index in (0, 1)]
    alice = arrive(world, "alice", [0, 1])
    world.cut([G[0], W[0]], [G[1], W[1]])
    world.drop(alice)
    world.run(600)
    world.heal()
    world.run(ALL_OVER_MS)
    assert alice.link is not None
    assert alice.link[0] == G[1]
    assert world.gateway(0).inspect().sessions == 1  # The watcher's.
    for watcher in watchers:
        assert leaves(watcher) == []
        assert in_room(watcher) == ["alice"]
        assert statuses(watcher, "alice")[-1] == UserStatus.ONLINE
    assert agree(world)


@pytest.mark.slow
def test_an_old_holder_does_not_refute_the_end_of_a_session_that_was_resumed_elsewhere() -> None:
    """A row with a greater resume number, live or tombstone, supersedes the holder.

    ```
    g0 (cut off)  alice (in grace)--------------------------- (heal) writes nothing
    g1                 --hello resume=1-- alice says bye -->   stays gone
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [1], users=["alice"])
    alice = arrive(world, "alice", [0, 1])
    world.cut([G[0]], [W[0], W[1]])
    world.drop(alice)
    world.run(400)
    assert alice.link is not None
    assert alice.link[0] == G[1]
    alice.ask(Bye())
    world.run(300)
    world.heal()
    world.run(ALL_OVER_MS)
    assert in_room(watcher) == []
    assert statuses(watcher, "alice")[-1] == UserStatus.OFFLINE
    assert joins(watcher) == ["alice"]
    assert leaves(watcher) == [("alice", "left")]


@pytest.mark.slow
def test_a_gateway_cut_off_for_long_is_unreachable_then_lost_and_comes_back_as_it_was() -> None:
    """A live holder refutes the tombstones that were written on its behalf.

    ```
    g0  alice ----X (cut off)                                (heal) --attach--> alice again
    w0         silent -- unreachable -- ended: gateway_lost
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [1], users=["alice"])
    alice = arrive(world, "alice", [0])
    world.cut([G[0]], [W[0], W[1]])
    world.run(KNOBS.gateway_lease_ms + KNOBS.grace_gateway_ms + 600)
    assert statuses(watcher, "alice")[-1] == UserStatus.UNREACHABLE
    assert leaves(watcher) == []
    world.run(KNOBS.unreachable_ms_max)
    assert leaves(watcher) == [("alice", "gateway_lost")]
    assert not [event for _, event in alice.told if isinstance(event, InterruptionHappened)]
    world.heal()
    world.run(1_000)
    assert in_room(watcher) == ["alice"]
    assert statuses(watcher, "alice")[-1] == UserStatus.ONLINE
    assert agree(world)


@pytest.mark.slow
def test_clients_of_an_isolated_gateway_see_remote_users_unreachable_and_no_leave() -> None:
    """Users at the same gateway stay online."""
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [0], users=["alice", "bob"])
    arrive(world, "alice", [0])
    arrive(world, "bob", [1])
    world.cut([G[0]], [W[0], W[1]])
    world.run(3_000)
    assert statuses(watcher, "bob")[-1] == UserStatus.UNREACHABLE
    assert statuses(watcher, "alice")[-1] == UserStatus.ONLINE
    assert watcher.machine.view(ROOM).quality == Quality.PARTIAL
    assert leaves(watcher) == []
    world.heal()
    world.run(1_000)
    assert statuses(watcher, "bob")[-1] == UserStatus.ONLINE
    assert watcher.machine.view(ROOM).quality == Quality.COMPLETE


@pytest.mark.slow
def test_closing_one_device_never_turns_a_user_off() -> None:
    """The user is online while any device is present. The room gets a leave for each device."""
    world = small_world()
    watcher = watch(world, [0], users=["alice"])
    devices = [
        arrive(world, "alice", [index], device=device)
        for index, device in ((0, "desktop"), (1, "mobile"), (0, "web"))
    ]
    for device in devices[:2]:
        device.ask(Bye())
        world.run(ALL_OVER_MS)
    assert UserStatus.OFFLINE not in statuses(watcher, "alice")[1:]
    assert leaves(watcher) == [("alice", "left")] * 2
    devices[2].vanish()
    world.run(ALL_OVER_MS)
    assert statuses(watcher, "alice")[-1] == UserStatus.OFFLINE
    assert leaves(watcher)[-1] == ("alice", "timeout")


@pytest.mark.slow
def test_no_user_appears_offline_when_all_workers_die_together() -> None:
    """Statuses are unknown until the gateways have announced; then all entries are back.

    ```
    w0, w1  X X      w0' w1' (empty) --starting-- grace -- ready
    g0, g1              --attach, attach-->
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [0], users=["alice", "bob"])
    arrive(world, "alice", [0])
    arrive(world, "bob", [1])
    count = len(watcher.told)
    for worker in W[:2]:
        world.kill(worker, restart_after_ms=300)
    world.run(700)
    answer = world.query(1, topics=[], users=["carol"])
    assert answer is not None
    assert answer.users[0].status == UserStatus.UNKNOWN
    world.run(4_000)
    assert leaves(watcher) == []
    for name in ("alice", "bob"):
        told = [frame.status for frame in status_frames(watcher, name, after=count)]
        assert UserStatus.OFFLINE not in told
        assert statuses(watcher, name)[-1] == UserStatus.ONLINE
    answer = world.query(1, topics=[], users=["carol"])
    assert answer is not None
    assert answer.users[0].status == UserStatus.OFFLINE
    assert agree(world)


@pytest.mark.slow
def test_an_entry_stored_only_at_a_watching_gateway_ends_after_its_holder_dies() -> None:
    """The watcher's gateway has the only copy, and forwards it to its next replica.

    ```
    g1  alice --> w0 --> g0 (watcher sees her)      X g1, X w0, both before w0 gossips
    w1     never received her entry
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 0})
    watcher = watch(world, [0])
    world.cut([W[0]], [W[1]])
    alice = arrive(world, "alice", [1])
    assert in_room(watcher) == ["alice"]
    alice.vanish()
    world.kill(G[1], restart_after_ms=50)
    world.kill(W[0], restart_after_ms=50)
    world.run(100)
    world.heal()
    world.run(3 * ALL_OVER_MS)
    assert in_room(watcher) == []


@pytest.mark.slow
def test_an_intent_set_while_all_replicas_are_down_is_not_superseded_by_an_older_one() -> None:
    """The first replica to restart has neither intent, and receives the newer one first.

    ```
    alice --invisible, then not--> g0 --> w0, w1 X  both empty again
          --invisible-------------> g0 waits -----> invisible, and bob sees her offline
    ```
    """
    world = small_world()
    alice = arrive(world, "alice", [0])
    bob = watch(world, [1], users=["alice"], name="bob")
    for status in ("invisible", "away", "invisible", "away"):
        assert isinstance(asks(world, alice, Intent(status=status)), Ok)
        world.run(300)
    for worker in W[:2]:
        world.kill(worker, restart_after_ms=600)
    world.run(100)
    alice.ask(Intent(status="invisible"))
    world.run(ALL_OVER_MS)
    for replica in replicas(world):
        row = replica.maps()[DURABLE].get(("default/user:alice", "alice", INTENT_KEY))
        assert row is not None
        assert decode_intent(row.value).status == "invisible"
    assert statuses(bob, "alice")[-1] == "offline"


@pytest.mark.slow
def test_an_intent_outlives_its_only_replica_if_a_gateway_received_it() -> None:
    """A gateway forwards intents to its next replica, as it does entries.

    Otherwise only that gateway would ever apply the intent.

    ```
    alice --invisible--> g0 --> w0 --X (cut)  X (w0 dies)
                         g0 ----------------------> w1   bob sees alice offline
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    alice = arrive(world, "alice", [0])
    bob = watch(world, [1], users=["alice"], name="bob")
    assert statuses(bob, "alice")[-1] == "online"
    world.cut([W[0]], [W[1]])
    assert isinstance(asks(world, alice, Intent(status="invisible"), within_ms=600), Ok)
    world.kill(W[0], restart_after_ms=None)
    world.heal()
    world.run(KNOBS.unreachable_after_ms + 1_000)
    assert statuses(bob, "alice")[-1] == "offline"
    durable = replicas(world)[1].maps()[DURABLE]
    row = durable.get(("default/user:alice", "alice", INTENT_KEY))
    assert row is not None
    assert decode_intent(row.value).status == "invisible"
