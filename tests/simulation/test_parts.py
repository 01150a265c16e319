"""Worlds in which a few rows fill a message: state sent in parts causes no false events."""

import pytest

from presence_actors.core.gateway.upstream import shard
from presence_actors.core.replica.gateways import attachments
from presence_actors.core.vocabulary import Sub, Unset
from presence_actors.lab.sim.draw import Options
from presence_actors.lab.sim.seeds import run_seed
from tests.long_runs import seeds
from tests.simulation.short_knobs import KNOBS
from tests.simulation.steering import (
    ROOM,
    W,
    arrive,
    home,
    in_room,
    joins,
    leaves,
    place,
    small_world,
    statuses,
    watch,
)

pytestmark = pytest.mark.simulation


@pytest.fixture(autouse=True)
def short(monkeypatch: pytest.MonkeyPatch) -> None:
    """Limit a message to two rows or two topics."""
    for module in (attachments, shard):
        monkeypatch.setattr(module, "ROWS_PER_SEGMENT_MAX", 2)
        monkeypatch.setattr(module, "TOPICS_PER_SEGMENT_MAX", 2)


@pytest.mark.slow
def test_a_crowd_outlives_its_worker_without_false_leaves() -> None:
    """A gateway with many users loses the worker that it is attached to.

    ```
    g0 (7 users)   --> w0 X
                   --> w1  2 rows, 2 rows, ... the last part completes the announcement
    g1 (watcher)   --> w1  receives only the one join and the one leave that happened meanwhile
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    people = [arrive(world, f"user-{number}", [0]) for number in range(7)]
    watcher = watch(world, [1])
    names = [f"user-{number}" for number in range(7)]
    assert in_room(watcher) == names
    world.kill(W[0], restart_after_ms=None)
    world.run(KNOBS.peer_silence_ms)
    people[0].ask(Unset(topic=ROOM))
    arrive(world, "late", [0])
    world.run(KNOBS.unreachable_ms_max + KNOBS.gateway_lease_ms)
    assert home(world, 0) == W[1]
    assert in_room(watcher) == ["late", *names[1:]]
    assert leaves(watcher) == [("user-0", "left")]
    assert sorted(joins(watcher)) == ["late", *names]


@pytest.mark.slow
def test_the_first_parts_of_an_unsynced_replica_show_nobody_as_offline() -> None:
    """The gateway has so many topics that it loads new ones before its failover is complete."""
    world = small_world()
    place(world, {0: 0, 1: 0})
    arrive(world, "ann", [0])
    watcher = watch(world, [1])
    watcher.ask(Sub(users=[f"friend-{number}" for number in range(100)]))
    world.run(1_000)
    world.network.cut(W[0], W[1])
    world.kill(W[1], restart_after_ms=1)
    world.network.cut(W[0], "a/g1")
    assert world.run_until(lambda: home(world, 1) == W[1], 5_000)
    watcher.ask(Sub(users=["ann"]))
    world.run(100)
    assert statuses(watcher, "ann") == ["unknown"]


@pytest.mark.long
@pytest.mark.parametrize("seed", seeds(0, fresh=2))
def test_invariants_hold_when_everything_is_sent_in_parts(seed: int) -> None:
    """Faults can strike between any two parts."""
    verdict = run_seed(seed, Options())
    assert verdict.violation is None, verdict.violation
