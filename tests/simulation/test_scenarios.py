"""Scripted scenarios with one fault each, checked by what clients see.

Timelines read from left to right; `X` marks a loss or a failure.
"""

import pytest

from crdt import epoch_resume
from presence_actors.core.messages import PRESENCE
from presence_actors.core.replica.peers import repair
from presence_actors.core.session.interface import (
    JoinHappened,
    LeaveHappened,
    StatusHappened,
    UpdateHappened,
)
from presence_actors.core.vocabulary import Bye, Quality, Set, UserStatus
from presence_actors.lab.sim.cluster.network import Faults
from tests.long_runs import long_cases, seeds
from tests.simulation.short_knobs import ALL_OVER_MS, KNOBS
from tests.simulation.steering import (
    ROOM,
    G,
    W,
    agree,
    arrive,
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

# ---------------------------------------------------------------------------------------- gossip


@pytest.mark.slow
def test_a_delta_in_parts_claims_nothing_before_its_last_part(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The parts of a delta advance the vector together, even if the link breaks between them.

    ```
    w0  --p1--p2--X      (breaks)      --parts again--last-->
    w1  equal vectors always mean equal rows ----------------> equal
    ```
    """
    monkeypatch.setattr(repair, "GOSSIP_ROWS_MAX", 3)
    world = small_world(seed=3)
    place(world, {0: 0, 1: 1})
    world.cut([W[0], G[0]], [W[1], G[1]])
    people = [arrive(world, f"user{number}", [0], ROOM, "room:side") for number in range(8)]
    for span in (25, 3, 40, 7, 61, 11):
        world.heal()
        world.run(span)
        people[0].ask(Set(topic=ROOM, meta={"after": span}))
        people[span % 8].ask(Set(topic="room:side", meta={"after": span}))
        world.run(3)
        world.cut([W[0], G[0]], [W[1], G[1]])
        first, second = (replica.maps()[PRESENCE] for replica in replicas(world))
        if first.vector == second.vector:
            assert first.canonical_bytes() == second.canonical_bytes()
        world.run(KNOBS.peer_silence_ms + 50)
    world.heal()
    world.run(1_500)
    assert agree(world)
    assert len(live_rows(world, 1, ROOM)) == 8


def test_a_restarted_replica_gets_back_even_what_it_wrote_itself() -> None:
    """Rows that came from a peer are sent back to its next incarnation, which starts empty.

    ```
    w0  --put-->              X (dies)   w0' --empty-->  has all
    w1         --has it--                    --all of it-->
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    arrive(world, "alice", [0])
    arrive(world, "bob", [1])
    world.kill(W[0], restart_after_ms=100)
    world.run(1_000)
    assert agree(world)
    assert {row.key[1] for row in live_rows(world, 0, ROOM)} == {"alice", "bob"}


@pytest.mark.slow
def test_a_clock_far_ahead_is_refused_and_moves_nothing() -> None:
    """Peers refuse stamps beyond the drift bound, and converge once the clock is corrected.

    ```
    w0  (clock ahead) --put alice-->        (clock right) ---------> alice everywhere
    w1                   refused, bob's writes go on unharmed
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [1])
    world.set_clock(W[0], ahead_ms=KNOBS.drift_ms_max + 700)
    before = replicas(world)[1].maps()[PRESENCE].vector
    arrive(world, "alice", [0])
    arrive(world, "bob", [1])
    after = replicas(world)[1].maps()[PRESENCE].vector
    moved = [origin for origin, stamp in after.items() if stamp > before[origin]]
    assert [origin.startswith(W[1]) for origin in moved] == [True]
    assert in_room(watcher) == ["bob"]
    assert replicas(world)[1].inspect().deltas_refused > 0
    world.set_clock(W[0], ahead_ms=0)
    world.run(KNOBS.drift_ms_max + 2_000)
    assert in_room(watcher) == ["alice", "bob"]
    assert agree(world)


@pytest.mark.slow
def test_a_clock_far_behind_does_not_keep_its_gateways_waiting() -> None:
    """A worker must not stamp after its clock jumps back, so another one serves its gateways.

    ```
    w0  (clock falls back) refuses to stamp
    g0  --join alice-->X   --join alice--> w1 ---> seen by all
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [1])
    world.set_clock(W[0], ahead_ms=-60_000)
    world.run(200)
    arrive(world, "alice", [0])
    world.run(1_500)
    assert in_room(watcher) == ["alice"]


@pytest.mark.slow
@pytest.mark.parametrize("deaf", [0, 1])
def test_a_one_way_link_turns_no_user_offline(deaf: int) -> None:
    """A side that receives nothing reports `unreachable`, and both sides agree after the heal.

    ```
    w0 --X--> w1    w0 <----- w1     (or the reverse)
    ```

    Invariant A10.
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    arrive(world, "alice", [0])
    arrive(world, "bob", [1])
    watchers = [
        watch(world, [index], users=["alice", "bob"], name=f"watcher{index}") for index in (0, 1)
    ]
    world.cut([W[deaf]], [W[1 - deaf]], one_way=True)
    world.run(2_500)
    arrive(world, "carol", [deaf])
    world.run(500)
    world.heal()
    world.run(1_000)
    for watcher in watchers:
        assert leaves(watcher) == []
        assert UserStatus.OFFLINE not in statuses(watcher, "alice") + statuses(watcher, "bob")
        assert in_room(watcher) == ["alice", "bob", "carol"]
        assert watcher.machine.view(ROOM).quality == Quality.COMPLETE
    assert agree(world)


def test_the_silence_of_a_replica_without_known_users_is_reported() -> None:
    """A partitioned replica may have accepted new users, so the view is partial.

    ```
    w0  (no rows of w1) --X--  w1 <- bob joins
    g0  partial, not complete
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [0], users=["bob"])
    world.cut([W[0], G[0]], [W[1], G[1]])
    world.run(2_000)
    arrive(world, "bob", [1])
    view = watcher.machine.view(ROOM)
    assert view.quality == Quality.PARTIAL
    assert view.silent == [G[1], W[1]]
    world.heal()
    world.run(1_000)
    assert watcher.machine.view(ROOM).quality == Quality.COMPLETE
    assert in_room(watcher) == ["bob"]


@pytest.mark.slow
def test_any_loss_repetition_and_reordering_still_ends_in_agreement() -> None:
    """Machines resend unacknowledged messages, and apply each message once and in order."""
    world = small_world(workers=3)
    watcher = watch(world, [0])
    world.set_faults(Faults(loss=0.2, duplication=0.3, delay=0.3, delay_ms=80))
    people = [arrive(world, f"user{number}", [number % 2]) for number in range(6)]
    for client in people[::2]:
        client.ask(Bye())
    world.run(2_000)
    world.set_faults(Faults())
    world.run(3_000)
    assert in_room(watcher) == ["user1", "user3", "user5"]
    assert agree(world)


# ------------------------------------------------------------------------- what a watcher can see


def test_a_tombstone_is_written_even_at_a_replica_that_lacks_the_entry() -> None:
    """A worker dies before it gossips an entry. The later tombstone still reaches all watchers.

    ```
    w0  --put alice--> X (dies, unsent)   w0'
    g1     saw it                                 -- end --> leaves
    g0                       --end alice--> w0'
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 0})
    watcher = watch(world, [1])
    world.cut([W[0]], [W[1]])
    alice = arrive(world, "alice", [0])
    assert in_room(watcher) == ["alice"]
    world.cut([G[0]], [W[0], W[1]])
    alice.ask(Bye())
    world.run(20)
    world.kill(W[0], restart_after_ms=50)
    world.run(100)
    world.heal()
    world.run(2_000)
    assert leaves(watcher) == [("alice", "left")]
    assert agree(world)


@pytest.mark.slow
def test_a_watcher_that_crosses_a_partition_gets_the_leaves_of_the_other_side() -> None:
    """A cursor may be ahead of its new gateway. Entries from the old gateway must still end.

    ```
    g1/w1   alice joins  -- watcher sees her         alice leaves --X
    g0/w0                     watcher hops here --->  (heal) ----------> leave
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [1, 0])
    world.cut([W[0], G[0]], [W[1], G[1]])
    alice = arrive(world, "alice", [1])
    world.run(1_200)
    bob = arrive(world, "bob", [1])  # A diff with a fresh cursor.
    carol = arrive(world, "carol", [1])  # A diff without: cursors are sent once per second.
    assert in_room(watcher) == ["alice", "bob", "carol"]
    world.kill(G[1], restart_after_ms=None)
    alice.vanish()
    bob.vanish()
    carol.vanish()
    world.run(ALL_OVER_MS)
    world.heal()
    world.run(ALL_OVER_MS)
    assert in_room(watcher) == []
    assert agree(world)


def test_a_starting_view_is_reported_when_it_becomes_complete() -> None:
    """A subscriber at an isolated gateway receives `starting`, and `complete` after the heal.

    ```
    g0 --X-- w0, w1        watcher -- starting -- (heal) -- snapshot, complete
    ```
    """
    world = small_world()
    world.kill(G[0], restart_after_ms=50)
    world.cut([G[0]], [W[0], W[1]])
    world.run(200)
    watcher = watch(world, [0])
    world.run(1_500)
    assert watcher.machine.view(ROOM).quality == Quality.STARTING
    world.heal()
    world.run(1_000)
    assert watcher.machine.view(ROOM).quality == Quality.COMPLETE


# ---------------------------------------------------------------------------------------- epochs


@pytest.mark.slow
def test_a_cut_off_holder_that_moved_often_loses_against_the_client_that_resumed() -> None:
    """`resume` outranks `move` in an epoch, however often the old holder has attached.

    ```
    g0  --attaches 1, 2, 3, 4 ...-- (client gone, does not know)
    g1           --hello resume=1-->  wins everywhere
    ```

    Invariant A8.
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [1])
    alice = arrive(world, "alice", [0, 1])
    for _ in range(3):
        world.cut([G[0]], [W[0]])
        world.run(500)
        world.heal()
        world.cut([G[0]], [W[1]])
        world.run(500)
        world.heal()
    assert world.gateway(0).inspect().attachments[0].number > 4
    world.cut([G[0]], [W[0], W[1]])
    world.drop(alice)
    world.run(1_000)
    assert alice.link is not None
    assert alice.link[0] == G[1]
    world.heal()
    world.run(1_000)
    (row,) = live_rows(world, 0, ROOM)
    assert epoch_resume(row.epoch) == 1
    assert leaves(watcher) == []
    assert joins(watcher) == ["alice"]


@pytest.mark.slow
def test_a_late_announcement_ends_nothing_that_was_written_elsewhere_since() -> None:
    """An announcement is delayed until its gateway has attached to another worker.

    ```
    g0  --attach n-------- (slow) ----------------------> w0: too late, no leave
    g0        --attach n+1--> w1 --gossip--> w0
    ```
    """
    world = small_world(seed=5)
    place(world, {0: 1, 1: 0})
    watcher = watch(world, [1], users=["alice"])
    arrive(world, "alice", [0])
    world.cut([G[0]], [W[1]])
    before = world.gateway(0).inspect().attachments[0].number
    while world.gateway(0).inspect().attachments[0].number == before:
        world.set_faults(Faults(delay=1.0, delay_ms=6_000))
        world.run(1)
        if world.gateway(0).inspect().attachments[0].number == before:
            world.set_faults(Faults())
    world.set_faults(Faults())
    world.heal()
    # The gateway gets no answer from w0 and returns to w1.
    world.cut([G[0]], [W[0]], one_way=True)
    world.run(1_000)
    assert home(world, 0) == W[1]
    arrive(world, "bob", [0])
    world.heal()
    world.run(6_000)
    assert leaves(watcher) == []
    assert UserStatus.OFFLINE not in statuses(watcher, "alice")[1:]
    assert agree(world)


# ------------------------------------------------------------------------------------------ pauses


def test_a_gateway_that_wakes_up_reads_its_input_before_expiring_sessions() -> None:
    """The grace period ends during the gateway's stall, but the client has reconnected in time.

    ```
    g0     --|  stalled: beats, hello wait |-- reads them, then checks leases and grace periods
    alice  X drop  --hello-->
    bob    beat beat beat beat beat beat
    ```

    Invariant A16.
    """
    world = small_world(gateways=1)
    watcher = watch(world, [0])
    alice = arrive(world, "alice", [0])
    arrive(world, "bob", [0])
    world.drop(alice)
    world.pause(G[0])
    world.run(KNOBS.grace_connection_ms + 200)
    world.resume(G[0])
    world.run(3_000)
    assert in_room(watcher) == ["alice", "bob"]
    assert leaves(watcher) == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(*range(5)))
def test_the_death_of_a_worker_causes_no_event(seed: int) -> None:
    """The worker's gateways attach elsewhere before its silence is reported.

    ```
    w0  serves g0 --X         (restarts)
    w1  serves g1 ----------- serves both
    ```
    """
    world = small_world(seed=seed)
    place(world, {0: 0, 1: 1})
    people = [arrive(world, f"p{index}", [index % 2, 1 - index % 2]) for index in range(6)]
    watchers = [
        watch(world, [index], users=[f"p{n}" for n in range(6)], name=f"watcher{index}")
        for index in (0, 1)
    ]
    told = [len(watcher.told) for watcher in watchers]
    world.kill(W[0], restart_after_ms=1_500)
    world.run(10_000)
    changes = (JoinHappened, LeaveHappened, UpdateHappened, StatusHappened)
    for watcher, since in zip(watchers, told, strict=True):
        assert not any(isinstance(event, changes) for _, event in watcher.told[since:])
        assert in_room(watcher) == sorted(person.name for person in people)


def test_a_worker_that_wakes_up_reads_its_input_before_marking_peers_silent() -> None:
    """The other replica's messages are waiting unread, so no user becomes unreachable."""
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [0], users=["bob"])
    arrive(world, "bob", [1])
    count = len(watcher.told)
    world.cut([G[0]], [W[1]])
    world.pause(W[0])
    world.run(KNOBS.unreachable_after_ms + 100)
    world.resume(W[0])
    world.run(1_000)
    assert home(world, 0) == W[0]
    # The gateway itself had no replica for that long, which makes the room partial.
    assert [event.unreachable for _, event in watcher.told[count:]] == [[], []]


@pytest.mark.slow
@pytest.mark.parametrize("beats", [0, 4, *long_cases(1, 2, 3, 5, 6, 7)])
def test_a_brief_stall_of_the_whole_host_causes_no_event(beats: int) -> None:
    """All processes stall together, and each must count its unread messages as signs of life.

    When the stall begins, the last message from each process is up to one heartbeat old.
    """
    world = small_world(seed=beats)
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [0], users=["bob"])
    arrive(world, "bob", [1])
    before = [world.gateway(index).inspect().attachments for index in (0, 1)]
    count = len(watcher.told)
    for span in range(KNOBS.gateway_beat_ms // 2, KNOBS.client_lease_ms - KNOBS.heartbeat_ms, 60):
        world.run(1_000 + 13 * beats)
        world.stall(span)
        world.run(1_000)
        assert [world.gateway(index).inspect().attachments for index in (0, 1)] == before, span
    assert [event for _, event in watcher.told[count:]] == []


@pytest.mark.slow
def test_a_new_life_with_a_slower_clock_still_replaces_the_old_one() -> None:
    """A worker restarts at once on a host with a slightly slower clock, and peers accept it.

    ```
    w0 (clock +400) X      w0' (clock -0, so its name sorts before the old one)
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    world.set_clock(W[0], ahead_ms=KNOBS.drift_ms_max - 50)
    world.kill(W[0], restart_after_ms=50)
    world.run(250)
    before = world.worker(0).node
    bob = arrive(world, "bob", [0])
    world.set_clock(W[0], ahead_ms=0)
    world.cut([G[0]], [W[0], W[1]])
    bob.vanish()
    world.kill(G[0], restart_after_ms=None)
    world.kill(W[0], restart_after_ms=50)
    arrive(world, "alice", [1])
    world.run(ALL_OVER_MS)
    assert world.worker(0).node < before
    assert [row.key[1] for row in live_rows(world, 0, ROOM)] == ["alice"]
    assert world.worker(0).inspect().ready
    assert agree(world)
