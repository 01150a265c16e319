"""Shutdown of a gateway with many clients: when they reconnect, and what watchers receive."""

import pytest

from presence_actors.config import Knobs
from presence_actors.core.events import DrainRequested
from presence_actors.core.limits import RECONNECTS_PER_SECOND
from presence_actors.core.session.interface import InterruptionHappened
from presence_actors.core.vocabulary import Set
from tests.simulation.steering import ROOM, G, in_room, joins, leaves, small_world, watch

pytestmark = pytest.mark.simulation

#: The maximum jitter that a client adds after a lost connection.
_QUICK_MS = 1_000


@pytest.mark.slow
def test_clients_of_a_stopping_gateway_reconnect_in_their_slots_without_an_event() -> None:
    """Each client is assigned a delay, and all are back within the grace period.

    ```
    g0      300 clients X
    g1                   20 20 20 20 ... in every 50 ms, plus jitter
    watcher (nothing) ------------------>
    ```
    """
    count = RECONNECTS_PER_SECOND * 3 // 4
    world = small_world(seed=11, knobs=Knobs())
    clients = [world.client(f"user{number:03}", gateways=[0, 1]) for number in range(count)]
    for client in clients:
        client.ask(Set(topic=ROOM, meta={}))
    watcher = watch(world, [1])
    assert world.run_until(lambda: len(in_room(watcher)) == count, 10_000)
    told = len(watcher.told)

    world._post(world.processes[G[0]], DrainRequested("stop", 0))
    assert world.run_until(
        lambda: all(client.link is not None and client.link[0] == G[1] for client in clients),
        10_000,
    )
    waits = [
        event.retry_ms
        for client in clients
        for _, event in client.told
        if isinstance(event, InterruptionHappened)
    ]
    assert len(waits) == count
    for index, wait_ms in enumerate(waits):
        slot_ms = index * 1_000 // RECONNECTS_PER_SECOND
        assert slot_ms - 50 <= wait_ms <= slot_ms + _QUICK_MS + 50
    world.run(Knobs().grace_gateway_ms)
    assert len(in_room(watcher)) == count
    assert joins(watcher)[count:] == []
    assert leaves(watcher) == []
    assert len(watcher.told) - told <= 1
