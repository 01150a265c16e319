"""Limits the number and lifetime of unauthenticated connections, and queues their frames."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Final

from presence_actors.edge.driver.client import Client
from presence_actors.edge.driver.fair_queue import FairQueue
from presence_actors.edge.driver.limits import EdgeLimits

__all__ = ["UnauthenticatedClients"]

#: Queued frames per connection. At this many, they are handled at once.
_QUEUED_FRAMES_MAX: Final = 16
#: Frames behind a `hello` that waits for admission. At this many, the client is refused.
_HELD_FRAMES_MAX: Final = 32


class UnauthenticatedClients:
    """Tracks connections that are not yet registered with the machine.

    Args:
        fair_queue: Schedules the handling of their frames.
        handle_frame: Called with each frame that leaves the queue.
    """

    def __init__(
        self, fair_queue: FairQueue, handle_frame: Callable[[Client, str | bytes], None]
    ) -> None:
        self._fair_queue = fair_queue
        self._handle_frame = handle_frame
        self._per_address: Counter[str] = Counter()
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def refusal(self, address: str, limits: EdgeLimits) -> str | None:
        """Return why a new connection is refused, or None."""
        if self.is_crowded(address, limits):
            return "too many connections from this address have not sent hello yet"
        if len(self) >= limits.unauthenticated_max:
            return "too many connections have not sent hello yet"
        return None

    def is_crowded(self, address: str, limits: EdgeLimits) -> bool:
        """Return whether an address is at its limit. An empty one is unknown, and exempt."""
        limit = limits.unauthenticated_per_address_max
        return bool(address) and self._per_address[address] >= limit

    def note(self, client: Client) -> None:
        """Count a new connection if it is unauthenticated."""
        if client.pending:
            self._per_address[client.address] += 1
            self._count += 1

    def expect(self, client: Client, within_ms: int, missed: Callable[[Client], None]) -> None:
        """Start a timeout that calls `missed` after `within_ms`, unless `settle` cancels it.

        If frames are still queued when it expires, it restarts, because they arrived in time.
        """
        if client.deadline is not None:
            client.deadline.cancel()
        client.deadline = asyncio.get_running_loop().call_later(
            within_ms / 1_000, self._missed, client, within_ms, missed
        )

    def settle(self, client: Client) -> None:
        """Cancel the connection's timeout and stop counting it. Idempotent."""
        if client.deadline is not None:
            client.deadline.cancel()
            client.deadline = None
        if client.pending:
            client.pending = False
            self._per_address[client.address] -= 1
            self._count -= 1
            if self._per_address[client.address] <= 0:
                del self._per_address[client.address]
            # The address was needed only for the count.
            client.address = ""

    def received(self, client: Client, frame: str | bytes) -> None:
        """Queue a frame behind the connection's earlier frames."""
        if client.queued_frames:
            client.queued_frames.append(frame)
            if len(client.queued_frames) >= _QUEUED_FRAMES_MAX:
                self.handle_queued(client)
        else:
            client.queued_frames = [frame]
            self._fair_queue.add(partial(self.handle_queued, client))

    def is_overflowing(self, client: Client) -> bool:
        """Return whether a client has sent too many frames without waiting for its `welcome`."""
        return len(client.queued_frames or ()) >= _HELD_FRAMES_MAX

    def handle_queued(self, client: Client) -> None:
        """Handle a connection's queued frames, up to a `hello` that has to wait."""
        frames, client.queued_frames = client.queued_frames or [], None
        for index, frame in enumerate(frames):
            if client.awaits_admission:
                client.queued_frames = frames[index:]
                return
            self._handle_frame(client, frame)

    def _missed(self, client: Client, within_ms: int, missed: Callable[[Client], None]) -> None:
        client.deadline = None
        if client.queued_frames:
            self.expect(client, within_ms, missed)
        else:
            missed(client)
