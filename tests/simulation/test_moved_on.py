"""Sessions that resume at another gateway while replicas are partitioned or restarted."""

from __future__ import annotations

import pytest

from presence_actors.core.vocabulary import Bye, UserStatus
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
    small_world,
    status_frames,
    watch,
)

pytestmark = pytest.mark.simulation


def test_a_resumed_session_does_not_leave_at_a_replica_that_missed_the_resume() -> None:
    """The old gateway forwards the superseding row before its announcement ends missing entries.

    ```
    w0, w1  ------ cut ------------------------------------------- heal
    alice   g0 -> g2 (resumed; known to w0 only)
    g0      given up ......... w0 lost -> attaches to w1 .......... no leave
    ```
    """
    world = small_world(gateways=3)
    place(world, {0: 0, 1: 1, 2: 0})
    watcher = watch(world, [1])
    alice = arrive(world, "alice", [0, 2])
    world.run(500)
    assert in_room(watcher) == ["alice"]
    world.cut([W[0]], [W[1]])
    world.drop(alice)
    world.run(1_000)
    assert world.gateway(0).inspect().sessions == 0
    assert world.gateway(2).inspect().sessions == 1
    world.cut([G[0]], [W[0]])
    assert world.run_until(lambda: home(world, 0) == W[1], 9_000)
    world.run(500)
    assert in_room(watcher) == ["alice"]
    # w1 got the newer entry from the gateway that gave up the older one.
    (row,) = live_rows(world, 1, ROOM)
    assert row.holder.startswith(G[2])
    world.heal()
    assert world.run_until(lambda: agree(world), KNOBS.unreachable_ms_max)
    assert (joins(watcher), leaves(watcher)) == (["alice"], [])


@pytest.mark.parametrize("is_lost", [False, True], ids=["gateway stays", "gateway restarts"])
def test_a_session_that_resumed_and_left_does_not_reappear_at_new_replicas(
    is_lost: bool,
) -> None:
    """The superseding entry has ended by then, but the old gateway never received its tombstone.

    ```
    alice   g0 -> g2 (resumed) ... goodbye
    w0, w1                                  both restart; g0 attaches ... no join
    ```
    """
    world = small_world(gateways=3)
    alice = arrive(world, "alice", [0, 2])
    world.drop(alice)
    world.run(1_000)
    assert world.gateway(2).inspect().sessions == 1
    alice.ask(Bye())
    world.run(ALL_OVER_MS)
    if is_lost:
        world.kill(G[2], restart_after_ms=100)
        world.run(ALL_OVER_MS)
    for worker in W[:2]:
        world.kill(worker, restart_after_ms=100)
    watcher = watch(world, [1], users=["alice"])
    world.run(ALL_OVER_MS)
    assert (joins(watcher), in_room(watcher)) == ([], [])
    seen = [(frame.status, frame.last_seen) for frame in status_frames(watcher, "alice")]
    assert [*dict.fromkeys(seen)] == [(UserStatus.UNKNOWN, None), (UserStatus.OFFLINE, None)]
