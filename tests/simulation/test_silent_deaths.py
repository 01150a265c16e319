"""Process deaths that cause no presence event at any watcher."""

from __future__ import annotations

import pytest

from presence_actors.core.effects import (
    JoinHappened,
    LeaveHappened,
    Presence,
    StatusHappened,
    UpdateHappened,
)
from presence_actors.lab.sim.cluster.world import Client
from tests.long_runs import seeds
from tests.simulation.steering import W, arrive, in_room, place, small_world, watch

pytestmark = pytest.mark.simulation


def _changes(client: Client, since: int) -> list[Presence]:
    kinds = (JoinHappened, LeaveHappened, UpdateHappened, StatusHappened)
    return [event for _, event in client.told[since:] if isinstance(event, kinds)]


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
    for watcher, since in zip(watchers, told, strict=True):
        assert _changes(watcher, since) == []
        assert in_room(watcher) == sorted(person.name for person in people)
