"""Replays counterexamples from the model of the horizon (`tests/model`) with real replicas.

Each scenario is the history in `tests/model/histories.py` for one of the `Rules` in
`tests/model/parts.py`.
"""

import pytest

from presence_actors.core.messages import PRESENCE
from presence_actors.core.replica.peers import repair
from presence_actors.core.vocabulary import Bye, Set
from presence_actors.lab.sim.cluster.client import Client
from presence_actors.lab.sim.cluster.world import World
from tests.simulation.short_knobs import HORIZON_KNOBS, RETENTION_MS
from tests.simulation.steering import (
    ROOM,
    W,
    agree,
    arrive,
    joins,
    leaves,
    live_rows,
    place,
    replicas,
    small_world,
    watch,
)

pytestmark = pytest.mark.simulation

GUESTS = [f"guest{number}" for number in range(6)]


@pytest.fixture(autouse=True)
def _small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Split a transfer of even a few rows into parts."""
    monkeypatch.setattr(repair, "GOSSIP_ROWS_MAX", 2)


def users(world: World, worker: int) -> list[str]:
    """Return the users with a live row in the room at a worker."""
    return sorted(row.key[1] for row in live_rows(world, worker, ROOM))


def stored_rows(world: World, worker: int) -> int:
    """Return the number of rows that a worker stores."""
    return len(replicas(world)[worker].maps()[PRESENCE])


def cut_within_a_transfer(
    world: World, receiver: int, *, sender: int, before: int, acked: bool
) -> None:
    """Isolate a worker after the first part of a transfer. Its ack arrives only if `acked`."""
    others = [name for name in world.processes if name != W[receiver]]

    def has_begun() -> bool:
        return world.processes[W[receiver]].alive and stored_rows(world, receiver) > before

    assert world.run_until(has_begun, 3_000)
    if acked:
        world.run(2)
    world.cut([W[receiver]], others)
    assert before < stored_rows(world, receiver) < stored_rows(world, sender)


def leave(world: World, guests: list[Client]) -> None:
    """Send `Bye` from every client."""
    for guest in guests:
        guest.ask(Bye())
    world.run(500)


#: Partition lengths in ms. With the third, the partitioned replica drops an origin from its vector
#: during the transfer after the heal, so the sender scans its log again.
AWAY: list[int] = [
    2_000,
    HORIZON_KNOBS.horizon_ms + 500,
    HORIZON_KNOBS.horizon_ms + 552,
    RETENTION_MS + 3_000,
]


@pytest.mark.long
@pytest.mark.parametrize("acked", [False, True])
@pytest.mark.parametrize("away_ms", AWAY)
def test_rows_of_an_origin_never_heard_from_are_replaced_with_the_others(
    away_ms: int, acked: bool
) -> None:
    """Rule `count_rows`: w1 stores rows of the first part's origin, but no vector component.

    ```
    w1  (restarted) <--part--  X---------- longer than tombstones are kept ---- X  <-- all rows
    w0              guests leave, their tombstones are dropped
    ```
    """
    world = small_world(knobs=HORIZON_KNOBS)
    place(world, {0: 0, 1: 0})
    guests = [arrive(world, name, [0]) for name in GUESTS]
    arrive(world, "alice", [0])
    world.kill(W[1], restart_after_ms=100)
    cut_within_a_transfer(world, 1, sender=0, before=0, acked=acked)
    leave(world, guests)
    world.run(away_ms)
    world.heal()
    world.run(3_000)
    assert (users(world, 0), users(world, 1)) == (["alice"], ["alice"])
    assert agree(world)


@pytest.mark.long
@pytest.mark.parametrize("acked", [False, True])
@pytest.mark.parametrize("away_ms", AWAY)
def test_rows_of_an_interrupted_transfer_are_replaced_too(away_ms: int, acked: bool) -> None:
    """Rule `by_transfer`: the next transfer spares only the rows of its own parts.

    ```
    w1  X-- horizon --X  <--part--  X----- longer than tombstones are kept ---- X  <-- all rows
    w0  guests come                 they leave, their tombstones are dropped
    ```
    """
    world = small_world(knobs=HORIZON_KNOBS)
    place(world, {0: 0, 1: 0})
    world.cut([W[1]], [name for name in world.processes if name != W[1]])
    guests = [arrive(world, name, [0]) for name in GUESTS]
    arrive(world, "alice", [0])
    world.run(HORIZON_KNOBS.horizon_ms + 500)
    before = stored_rows(world, 1)
    world.heal()
    cut_within_a_transfer(world, 1, sender=0, before=before, acked=acked)
    leave(world, guests)
    world.run(away_ms)
    world.heal()
    world.run(3_000)
    assert (users(world, 0), users(world, 1)) == (["alice"], ["alice"])
    assert agree(world)


@pytest.mark.slow
def test_a_returning_replica_does_not_resurrect_a_user_that_left() -> None:
    """Rule `move_ends`: a row that the isolated replica stamped with a fast clock does not win.

    ```
    w0      (clock ahead) bob is here  X------------------------------X  healed
    g0      bob leaves                 X  --tombstone--> w1
    w2, g1                                 <-- bob has left --            nothing of bob
    ```
    """
    world = small_world(workers=3, knobs=HORIZON_KNOBS)
    place(world, {0: 0, 1: 2})
    watcher = watch(world, [1])
    world.set_clock(W[0], ahead_ms=HORIZON_KNOBS.drift_ms_max - 20)
    world.run(1_000)
    bob = arrive(world, "bob", [0])
    told = world.elapsed_ms
    bob.ask(Set(topic=ROOM, meta={"n": 2}))
    world.run(10)
    assert world.elapsed_ms - told < HORIZON_KNOBS.gossip_interval_ms
    world.cut([W[0]], [name for name in world.processes if name != W[0]])
    bob.ask(Bye())
    assert world.run_until(lambda: leaves(watcher) != [], 2_000)
    world.heal()
    world.run(3_000)
    assert (joins(watcher), leaves(watcher)) == (["bob"], [("bob", "left")])
    assert agree(world)
