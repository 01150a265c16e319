"""Detects clients that fall behind with reading, and when they have caught up.

One batch of frames, such as a large room's snapshot, can be any size, and a client that is still
reading it is not lagging. So lag is the growth of the backlog above its smallest size after that
batch. A client that keeps up with changes never reaches the limit, however large its snapshot was.
A client that reads nothing reaches it after a fixed number of bytes, at any rate of change.

The byte limits in `EdgeLimits` may be tuned: they trade memory against early snapshots.
`core.gateway.slow_reader_policy` decides what a lagging client receives.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable

from presence_actors.core.events import ClientCaughtUp, ClientLagging
from presence_actors.core.ids import ConnectionId
from presence_actors.edge.driver.client import Client
from presence_actors.edge.driver.limits import EdgeLimits

__all__ = ["SlowReaderDetector"]


class SlowReaderDetector:
    """Monitors backlogs and reports lagging clients to `core.gateway.slow_reader_policy`.

    Only the hard limit, `unsent_bytes_max`, disconnects a client without asking the machine.

    Args:
        post: Posts an event to the machine.
    """

    def __init__(self, post: Callable[[ClientLagging | ClientCaughtUp], None]) -> None:
        self._post = post
        self._lagging: dict[ConnectionId, Client] = {}
        self._check_timer: asyncio.TimerHandle | None = None

    def is_too_slow(self, client: Client, limits: EdgeLimits) -> bool:
        """Return whether to disconnect the client. Notify the machine when it starts to lag."""
        unsent = client.conn.unsent_bytes
        if unsent == 0:
            client.backlog_min = None
            return False
        if client.backlog_min is None or unsent < client.backlog_min:
            client.backlog_min = unsent
        behind = unsent - client.backlog_min
        if behind <= min(limits.lag_bytes_max, limits.unsent_bytes_max):
            return False
        if client.lagging or not client.registered:
            return behind > limits.unsent_bytes_max
        client.lagging = True
        self._lagging[client.id] = client
        self._post(ClientLagging(client.id))
        self._schedule_check(limits.lag_look_ms)
        return False

    def excuse(self, clients: Iterable[Client | None], limits: EdgeLimits) -> None:
        """Exempt a snapshot of any size from lag, unless the backlog is already over the limit."""
        for client in clients:
            if client is not None and client.conn.unsent_bytes <= limits.unsent_bytes_max:
                client.backlog_min = None

    def stop(self) -> None:
        """Stop the periodic check."""
        if self._check_timer is not None:
            self._check_timer.cancel()
            self._check_timer = None

    def _schedule_check(self, after_ms: int) -> None:
        if self._check_timer is None:
            loop = asyncio.get_running_loop()
            self._check_timer = loop.call_later(after_ms / 1_000, self._check_caught_up, after_ms)

    def _check_caught_up(self, after_ms: int) -> None:
        self._check_timer = None
        for client in list(self._lagging.values()):
            if not client.registered:
                del self._lagging[client.id]
            elif client.conn.unsent_bytes == 0:
                del self._lagging[client.id]
                client.lagging, client.backlog_min = False, None
                self._post(ClientCaughtUp(client.id))
        if self._lagging:
            self._schedule_check(after_ms)
