"""Workers with a wall clock that is wrong by more than `drift_ms_max`."""

import pytest

from presence_actors.core.vocabulary import Bye
from tests.simulation.short_knobs import KNOBS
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
    small_world,
    watch,
)

pytestmark = pytest.mark.simulation


@pytest.mark.slow
def test_a_worker_with_a_slow_clock_does_not_end_sessions_that_moved_to_another_worker() -> None:
    """The worker refuses its peer's rows, but still accepts the report that the gateway is alive.

    ```
    w0      clock 2 s behind: refuses what w1 stamps .................. right again
    alice   g0 at w0 -> g0 at w1 .....................................................
    bob     looks at g1, at w0 ............ > unreachable_ms_max ..... alice never left
    ```
    """
    world = small_world()
    place(world, {0: 0})
    arrive(world, "alice", [0])
    world.run(500)
    world.set_clock(W[0], ahead_ms=-2_000)
    assert world.run_until(lambda: home(world, 0) == W[1], KNOBS.unreachable_ms_max)
    world.run(2_000)
    world.cut([G[1]], [W[1]])
    bob = watch(world, [1])
    assert world.run_until(lambda: home(world, 1) == W[0], KNOBS.unreachable_ms_max)
    world.run(2 * KNOBS.unreachable_ms_max)
    assert home(world, 0) == W[1]
    assert in_room(bob) == ["alice"]
    world.set_clock(W[0], ahead_ms=0)
    world.heal()
    assert world.run_until(lambda: agree(world), KNOBS.unreachable_ms_max)
    assert (joins(bob), leaves(bob)) == (["alice"], [])


@pytest.mark.slow
def test_a_leave_stamped_by_a_very_slow_clock_reaches_the_peer_after_the_correction() -> None:
    """The tombstone has expired by then, so it must not supersede the peer's row only at w0.

    ```
    w0   alice  X  restarts, a day behind: alice leaves .... right again, and hears w1
    w1   alice ............................................. hears w0 only after its cleanup
    ```
    """
    world = small_world()
    place(world, {0: 0})
    alice = arrive(world, "alice", [0])
    world.cut([G[0]], [W[1]])
    world.set_clock(W[0], ahead_ms=-86_400_000)
    world.kill(W[0], restart_after_ms=100)
    world.run(2_000)
    alice.ask(Bye())
    world.run(200)
    world.set_clock(W[0], ahead_ms=0)
    world.cut([W[1]], [W[0]], one_way=True)
    world.run(KNOBS.forget_interval_ms)
    world.heal()
    world.run(1_000)
    assert live_rows(world, 1, ROOM) == []
    assert agree(world)


@pytest.mark.slow
def test_a_user_at_a_worker_with_a_fast_clock_stays_until_the_clock_is_corrected() -> None:
    """Peers refuse all rows from that worker, with the same effect as a partition.

    ```
    w1      clock far ahead: w0 refuses what it stamps ............ right again
    alice   g0 at w0 --X  g1 at w1 ................................................
    bob     looks at g0, at w0 ........ > grace: alice unreachable ...... reachable
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    bob = watch(world, [0])
    alice = arrive(world, "alice", [0, 1])
    world.set_clock(W[1], ahead_ms=2 * KNOBS.drift_ms_max)
    world.run(500)
    world.drop(alice)
    world.run(2 * KNOBS.grace_connection_ms)
    assert alice.link is not None
    assert alice.link[0] == G[1]
    assert (in_room(bob), leaves(bob)) == (["alice"], [])
    assert bob.machine.view(ROOM).unreachable
    world.set_clock(W[1], ahead_ms=0)
    assert world.run_until(lambda: not bob.machine.view(ROOM).unreachable, 2 * KNOBS.drift_ms_max)
    assert world.run_until(lambda: agree(world), KNOBS.unreachable_ms_max)
    assert leaves(bob) == []
