"""Heartbeats of one turn of the loop, of which the machine hears together.

They are nearly all that ever comes in, and each says the same: this client lives. As one event they
are recorded, timed and handled once.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable

from presence_actors.core.events import HeartbeatsReceived
from presence_actors.core.ids import ConnectionId

__all__ = ["HeartbeatBatch"]


class HeartbeatBatch:
    """Gathers them until the next turn.

    Args:
        post: Tells the machine.
        counts: Where frames are counted.
    """

    def __init__(self, post: Callable[[HeartbeatsReceived], None], counts: Counter[str]) -> None:
        self._post = post
        self._counts = counts
        self._connections: list[ConnectionId] = []

    def add(self, connection: ConnectionId) -> None:
        """This client lives, and wants no answer."""
        if not self._connections:
            asyncio.get_running_loop().call_soon(self._tell)
        self._connections.append(connection)

    def _tell(self) -> None:
        connections, self._connections = self._connections, []
        self._counts["frames_in"] += len(connections)
        self._post(HeartbeatsReceived(connections))
