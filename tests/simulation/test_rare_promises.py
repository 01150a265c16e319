"""Idle replicas that rarely gossip do not treat each other as silent."""

import msgspec
import pytest

from presence_actors.core.vocabulary import UserStatus
from tests.simulation.short_knobs import KNOBS
from tests.simulation.steering import arrive, place, small_world, statuses, watch

pytestmark = pytest.mark.simulation


@pytest.mark.slow
def test_the_idle_gossip_interval_may_exceed_the_peer_silence_timeout() -> None:
    """Otherwise each replica would find the other silent in every round, and only greet it.

    ```
    w0  promise ........ (silent for too long?) ........ promise
    w1  promise ........ (silent for too long?) ........ promise
    ```
    """
    rare = msgspec.structs.replace(KNOBS, gossip_idle_ms=320, unreachable_after_ms=1_300).check()
    assert rare.gossip_idle_ms > rare.peer_silence_ms
    world = small_world(knobs=rare)
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [1], users=["alice"])
    arrive(world, "alice", [0])
    world.run(10 * rare.unreachable_after_ms)
    assert statuses(watcher, "alice")[-1] == UserStatus.ONLINE
