"""Batches the heartbeats of a moment into one event.

Nearly all incoming frames are heartbeats, and they carry no data. A batch is recorded, timed and
handled once, by `core.gateway.heartbeats`. A lease ends up to `_GATHER_SECONDS` later for it.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Final

from presence_actors.core.events import HeartbeatsReceived
from presence_actors.core.ids import ConnectionId

__all__ = ["HeartbeatBatch"]

_GATHER_SECONDS: Final = 0.5


class HeartbeatBatch:
    """Collects heartbeats until the next tick, or for a moment.

    Args:
        post: Posts an event to the machine.
        counts: The counters, for `frames_in`.
    """

    def __init__(self, post: Callable[[HeartbeatsReceived], None], counts: Counter[str]) -> None:
        self._post = post
        self._counts = counts
        self._connections: list[ConnectionId] = []
        self._is_armed = False

    def add(self, connection: ConnectionId) -> None:
        """Record a heartbeat that needs no reply."""
        self._connections.append(connection)
        if not self._is_armed:
            self._is_armed = True
            asyncio.get_running_loop().call_later(_GATHER_SECONDS, self._on_timer)

    def _on_timer(self) -> None:
        self._is_armed = False
        self.flush()

    def flush(self) -> None:
        """Post the heartbeats so far. Call this before a tick, which may expire their leases."""
        if self._connections:
            connections, self._connections = self._connections, []
            self._counts["frames_in"] += len(connections)
            self._post(HeartbeatsReceived(connections))
