"""Scripted scenarios with faulty links and large crowds, checked by what clients see.

Timelines read from left to right; `X` marks a loss or a failure.
"""

import pytest

from presence_actors.core.session.interface import (
    JoinHappened,
    LeaveHappened,
    StatusHappened,
    UpdateHappened,
)
from presence_actors.core.vocabulary import Bye, Ok, Patch, Set, UserStatus
from presence_actors.lab.sim.cluster.network import Clog, Disturbed, Faults, Throttle
from tests.simulation.short_knobs import ALL_OVER_MS, KNOBS
from tests.simulation.steering import (
    ROOM,
    G,
    W,
    agree,
    arrive,
    asks,
    in_room,
    joins,
    leaves,
    place,
    small_world,
    statuses,
    watch,
)

pytestmark = pytest.mark.simulation


def drop_all(world):
    for client in world.clients:
        world.drop(client)


@pytest.mark.slow
@pytest.mark.parametrize("period", [200, 800, 2_000])
def test_a_flapping_link_ends_no_session_and_duplicates_no_change(period: int) -> None:
    """The link fails and recovers repeatedly, faster and slower than leases and timeouts.

    ```
    w0, g0 --X--  --X--  --X-- w1, g1     alice changes n = 1, 2, 3 ...    at last: n, no leave
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [1], users=["alice"])
    alice = arrive(world, "alice", [0])
    for at_ms in range(0, 8_000, period):
        world.after(at_ms, lambda: world.cut([W[0], G[0]], [W[1], G[1]]))
        world.after(at_ms + period // 2, world.heal)
    world.after(8_000, lambda: world.relink(*world.processes))
    for number in range(16):
        alice.ask(Patch(topic=ROOM, meta={"n": number}))
        world.run(500)
    world.run(2_000)
    assert leaves(watcher) == []
    assert joins(watcher) == ["alice"]
    (entry,) = watcher.machine.entries(ROOM).values()
    assert entry.meta["n"] == 15
    assert statuses(watcher, "alice")[-1] == UserStatus.ONLINE
    assert UserStatus.OFFLINE not in statuses(watcher, "alice")[1:]
    assert agree(world)


SLOW = [
    pytest.param(Disturbed(Faults(delay=1.0, delay_ms=200)), id="late"),
    pytest.param(Disturbed(Faults(delay=1.0, delay_ms=1_500)), id="later than silence"),
    pytest.param(Throttle(20_000), id="narrow"),
    pytest.param(Clog(), id="clogged"),
]


@pytest.mark.slow
@pytest.mark.parametrize("impairment", SLOW)
def test_slow_links_only_delay_changes(impairment) -> None:
    """A replica's links deliver everything late. No false leave occurs, and all changes arrive.

    ```
    w0 ---- (late, in any order) ---- all others      alice joins, changes; bob says goodbye
    ```
    """
    world = small_world(workers=3)
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [1], users=["alice", "bob"])
    alice = arrive(world, "alice", [0])
    bob = arrive(world, "bob", [0])
    pairs = [(W[0], other) for other in world.processes if other != W[0]]
    world.network.impair(impairment, [*pairs, *(pair[::-1] for pair in pairs)])
    for number in range(5):
        alice.ask(Patch(topic=ROOM, meta={"n": number}))
        world.run(500)
    bob.ask(Bye())
    world.run(500)
    world.heal()
    for arrive_late in [*getattr(impairment, "held", ())]:
        world.after(1, arrive_late)
    world.run(ALL_OVER_MS)
    assert impairment.hits
    assert leaves(watcher) == [("bob", "left")]
    assert in_room(watcher) == ["alice"]
    (entry,) = watcher.machine.entries(ROOM).values()
    assert entry.meta["n"] == 4
    assert UserStatus.OFFLINE not in statuses(watcher, "alice")[1:]
    assert agree(world)


@pytest.mark.slow
def test_a_reconnect_storm_causes_no_event() -> None:
    """All clients lose their connections at once, and reconnect within the grace period.

    ```
    g0, g1  40 users, X all at once --- back, at any gateway        0 leaves, 0 joins
    ```
    """
    world = small_world(workers=3)
    watcher = watch(world, [0, 1], users=["user0", "user39"])
    people = [arrive(world, f"user{number}", [number % 2, 1 - number % 2]) for number in range(40)]
    told = len(watcher.told)
    assert len(in_room(watcher)) == 40
    drop_all(world)
    world.run(ALL_OVER_MS)
    changes = (JoinHappened, LeaveHappened, UpdateHappened, StatusHappened)
    assert [event for _, event in watcher.told[told:] if isinstance(event, changes)] == []
    assert all(client.machine.inspect().pending == 0 for client in people)
    assert len(in_room(watcher)) == 40
    assert agree(world)


@pytest.mark.slow
def test_a_reconnect_storm_during_a_heal_causes_no_event() -> None:
    """All clients reconnect while the replicas are catching up with each other.

    ```
    w0, g0 --X-- w1, g1       (heal, and X all clients)     all users present, no leave
    ```
    """
    world = small_world(workers=2)
    place(world, {0: 0, 1: 1})
    watchers = [watch(world, [index], name=f"watcher{index}") for index in (0, 1)]
    world.cut([W[0], G[0]], [W[1], G[1]])
    for number in range(20):
        arrive(world, f"user{number}", [number % 2, 1 - number % 2])
    world.run(2_000)
    world.heal()
    drop_all(world)
    world.run(ALL_OVER_MS)
    for watcher in watchers:
        assert len(in_room(watcher)) == 20
        assert leaves(watcher) == []
        assert sorted(joins(watcher)) == sorted({f"user{number}" for number in range(20)})
    assert agree(world)


@pytest.mark.slow
def test_all_leases_that_run_out_at_a_heal_end_once() -> None:
    """Clients vanish during a partition, and their sessions expire as it heals.

    ```
    w0, g0  ten users vanish --X-- w1, g1 (unreachable)   (lease and grace over, heal)  ten leaves
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [1])
    people = [arrive(world, f"user{number}", [0]) for number in range(10)]
    world.cut([W[0], G[0]], [W[1], G[1]])
    for client in people:
        client.vanish()
    world.run(KNOBS.grace_connection_ms - 20)
    assert leaves(watcher) == []
    world.heal()
    world.run(2_000)
    assert sorted(leaves(watcher)) == sorted((f"user{n}", "timeout") for n in range(10))
    assert in_room(watcher) == []
    assert agree(world)


@pytest.mark.slow
def test_a_user_with_many_watchers_costs_one_message_per_gateway() -> None:
    """A hot key: traffic between processes does not grow with the number of watchers.

    ```
    celebrity changes --> one Changed for g0, one for g1 --> 60 watchers
    ```
    """

    def carried(watchers: int) -> tuple[int, int]:
        world = small_world()
        star = arrive(world, "celebrity", [0])
        fans = [
            watch(world, [number % 2], users=["celebrity"], topics=[], name=f"fan{number}")
            for number in range(watchers)
        ]
        world.run(2_000)
        frames = world.frames_carried
        for number in range(10):
            assert isinstance(asks(world, star, Set(id=number, status="away")), Ok)
            assert isinstance(asks(world, star, Set(id=number, status="online")), Ok)
        heard = {len(list(statuses(fan, "celebrity"))) for fan in fans}
        return world.frames_carried - frames, min(heard)

    few, many = carried(2), carried(60)
    assert min(few[1], many[1]) >= 20
    assert many[0] < few[0] * 1.1


@pytest.mark.slow
def test_a_large_room_gets_only_the_net_change_after_a_heal() -> None:
    """Half of the room's users are on each side of a partition, and no leave occurs.

    ```
    w0, g0  100 users --X-- w1, g1  100 users       (heal)  200 on both sides, 0 leaves
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watchers = [watch(world, [index], name=f"watcher{index}") for index in (0, 1)]
    world.cut([W[0], G[0]], [W[1], G[1]])
    world.run(KNOBS.unreachable_after_ms)
    for number in range(200):
        client = world.client(f"user{number}", gateways=[number % 2])
        client.ask(Set(topic=ROOM, meta={"n": number}))
    world.run(1_000)
    assert [len(in_room(watcher)) for watcher in watchers] == [100, 100]
    world.heal()
    world.run(2_000)
    for watcher in watchers:
        assert len(in_room(watcher)) == 200
        assert len(joins(watcher)) == 200
        assert leaves(watcher) == []
    assert agree(world)
