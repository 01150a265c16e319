"""Batches the heartbeats of one iteration of the event loop into one event.

Nearly all incoming frames are heartbeats, and they carry no data. A batch is recorded, timed and
handled once, by `core.gateway.heartbeats`. Batching affects speed only.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable

from presence_actors.core.events import HeartbeatsReceived
from presence_actors.core.ids import ConnectionId

__all__ = ["HeartbeatBatch"]


class HeartbeatBatch:
    """Collects heartbeats until the next iteration of the event loop.

    Args:
        post: Posts an event to the machine.
        counts: The counters, for `frames_in`.
    """

    def __init__(self, post: Callable[[HeartbeatsReceived], None], counts: Counter[str]) -> None:
        self._post = post
        self._counts = counts
        self._connections: list[ConnectionId] = []

    def add(self, connection: ConnectionId) -> None:
        """Record a heartbeat that needs no reply."""
        if not self._connections:
            asyncio.get_running_loop().call_soon(self._flush)
        self._connections.append(connection)

    def _flush(self) -> None:
        connections, self._connections = self._connections, []
        self._counts["frames_in"] += len(connections)
        self._post(HeartbeatsReceived(connections))
