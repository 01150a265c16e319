"""Flushes the connections that have buffered frames."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from time import monotonic
from typing import Final

from presence_actors.edge.driver.client import Client
from presence_actors.edge.driver.io_uring import ARENA_BYTES, SendRing, find_ring

__all__ = ["WriteQueue"]

_log = logging.getLogger(__name__)

#: Connections per slice. Flushing one connection takes about 5 us.
_SLICE_SIZE: Final = 250
#: The time budget per iteration of the event loop, so that heartbeats and peer links are served
#: during a large fan-out. It is a time, not a count: a busy gateway has long iterations, and at a
#: few hundred connections in each it would fall behind despite spare capacity.
_BUDGET_S: Final = 0.004
#: After a long wait, the budget is this share of it, up to a limit. Otherwise a series of long
#: ticks would delay every frame by seconds.
_SHARE: Final = 0.5
_BUDGET_S_MAX: Final = 0.05
#: For fewer connections, io_uring costs more than it saves.
_RING_CLIENTS_MIN: Final = 32


class WriteQueue:
    """Flushes each queued connection once, in slices over the next iterations of the event loop.

    Args:
        counts: The counters, for `sent_together`.
        rings: Whether to send a slice through io_uring where it is available.
    """

    def __init__(self, counts: Counter[str], *, rings: bool) -> None:
        self._counts = counts
        self._dirty: list[Client] = []
        self._flushing = False
        self._rings = rings
        self._ring: SendRing | None = None

    def __len__(self) -> int:
        return len(self._dirty)

    @property
    def is_long(self) -> bool:
        """Whether a connection that is added now may have to wait for later iterations."""
        return len(self._dirty) > _SLICE_SIZE

    def add(self, client: Client) -> None:
        """Queue a connection. Call this for the first frame buffered since its last flush."""
        client.dirty = True
        self._dirty.append(client)
        if not self._flushing:
            self._flushing = True
            asyncio.get_running_loop().call_soon(self._flush)

    def close(self) -> None:
        """Release the ring. Later flushes use ordinary sends."""
        self._rings = False
        if self._ring is not None:
            self._ring.close()
            self._ring = None

    def _flush(self, paused_at: float | None = None) -> None:
        now = monotonic()
        waited_s = 0 if paused_at is None else now - paused_at
        until = now + min(max(_BUDGET_S, _SHARE * waited_s), _BUDGET_S_MAX)
        while self._dirty:
            slice_, self._dirty = self._dirty[:_SLICE_SIZE], self._dirty[_SLICE_SIZE:]
            self._flush_slice(slice_)
            if monotonic() >= until:
                break
        if self._dirty:
            asyncio.get_running_loop().call_soon(self._flush, monotonic())
        else:
            self._flushing = False

    def _flush_slice(self, clients: list[Client]) -> None:
        ring = self._ring_for(len(clients))
        if ring is not None:
            self._flush_through_ring(clients, ring)
            return
        for client in clients:
            client.dirty = False
            client.conn.flush()

    def _ring_for(self, count: int) -> SendRing | None:
        if count < _RING_CLIENTS_MIN or not self._rings:
            return None
        if self._ring is None:
            # Created lazily, because a ring belongs to the thread that first uses it.
            self._ring = find_ring()
            self._rings = self._ring is not None
        return self._ring

    def _flush_through_ring(self, clients: list[Client], ring: SendRing) -> None:
        """Flush through the ring. Most clients get the same frame, and share one copy of it."""
        batch = _Batch(ring)
        last, offset = b"", 0
        for client in clients:
            client.dirty = False
            frame = client.conn.take()
            if frame is None:
                client.conn.flush()
                continue
            if frame is not last:
                last, offset = frame, batch.place(frame)
            batch.clients.append(client)
            batch.offsets.append(offset)
            batch.lengths.append(len(frame))
        batch.send()
        self._counts["sent_together"] += batch.sent
        if ring.broken is not None:
            _log.warning("IoUringFailed reason=%s", ring.broken)
            self.close()


class _Batch:
    """The sends of one system call."""

    def __init__(self, ring: SendRing) -> None:
        self._ring = ring
        self._used = 0
        #: Parallel lists: each recipient, and the position of its frame in the arena.
        self.clients: list[Client] = []
        self.offsets: list[int] = []
        self.lengths: list[int] = []
        #: The number of frames sent.
        self.sent = 0

    def place(self, frame: bytes) -> int:
        """Copy a frame into the arena and return its offset. Send first if the arena is full."""
        if self._used + len(frame) > ARENA_BYTES:
            self.send()
        offset, self._used = self._used, self._used + len(frame)
        self._ring.arena[offset : self._used] = frame
        return offset

    def send(self) -> None:
        """Send the batch. Bytes that a socket does not accept are buffered by its transport."""
        if not self.clients:
            return
        descriptors = [client.conn.descriptor for client in self.clients]
        results = self._ring.send(descriptors, self.offsets, self.lengths)
        if results != self.lengths:
            sends = zip(self.clients, self.offsets, self.lengths, results, strict=True)
            for client, offset, length, taken in sends:
                if taken != length:
                    rest = self._ring.arena[offset + max(0, taken) : offset + length]
                    client.conn.send_rest(bytes(rest))
        self.sent += len(results)
        self.clients, self.offsets, self.lengths, self._used = [], [], [], 0
