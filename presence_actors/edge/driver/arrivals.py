"""Keeps connections that come, go or have no token yet from crowding out the open ones."""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Callable
from functools import partial
from time import perf_counter
from typing import Final

from presence_actors.edge.driver.connection import Client
from presence_actors.edge.driver.limits import EdgeLimits

__all__ = ["FairQueue", "UnauthenticatedClients"]

#: The queue's time budget, as a fraction of the previous iteration's duration.
_SHARE: Final = 0.5
#: The largest budget. Otherwise the queue would prolong a stall.
_BUDGET_S_MAX: Final = 0.03
#: How long a handshake may wait. Our clients give one of two gateways 3.75 s.
_HANDSHAKE_S_MAX: Final = 3.0
#: With more handshakes than this in the queue, it is a third. They have also waited in the kernel's
#: queue then, their `hello` will wait too, and a client that gives up first gets no retry slot.
_CROWD: Final = 200
#: The time between two looks at handshakes that are held.
_HELD_S: Final = 0.002

#: Queued frames per connection. At this many, they are handled at once.
_QUEUED_FRAMES_MAX: Final = 16
#: Frames behind a `hello` that waits for admission. At this many, the client is refused.
_HELD_FRAMES_MAX: Final = 32


class FairQueue:
    """Runs a limited number of callbacks per iteration, immediately while none is queued.

    A handshake, a hello or a disconnect costs a few tenths of a millisecond, and after a network
    outage thousands arrive in one iteration. Each iteration runs only some, in order of arrival, so
    that open connections are still served.

    The budget depends on time. Under light load iterations are short, and one callback in each is
    enough. Under heavy load that would be far too few, so the queue gets a share of the time.

    Handshakes come last, and expire. Otherwise a storm would fill the queue until every client had
    given up before its turn, and the gateway would do nothing but greet them.

    Args:
        per_turn: Callbacks allowed in even the shortest iteration. More run if they fit in
            half of the time.
        clock: Returns the time in seconds.
    """

    def __init__(self, per_turn: int, *, clock: Callable[[], float] = perf_counter) -> None:
        self._per_turn = per_turn
        self._clock = clock
        #: When the current iteration began.
        self._began = 0.0
        #: How many more callbacks may run in this iteration.
        self._left = per_turn
        self._waiting: deque[Callable[[], None]] = deque()
        #: Each with its arrival, its callback, and the callback for after its expiry.
        self._handshakes: deque[tuple[float, Callable[[], None], Callable[[], None]]] = deque()
        self._scheduled = False
        #: Says whether handshakes have to wait, even if there is time for them.
        self.holds_handshakes: Callable[[], bool] = lambda: False

    def __len__(self) -> int:
        return len(self._waiting) + len(self._handshakes)

    def add(self, callback: Callable[[], None]) -> None:
        """Run a callback after all that are already queued, except handshakes."""
        if self._take_turn():
            callback()
        else:
            self._waiting.append(callback)

    def add_handshake(self, callback: Callable[[], None], expired: Callable[[], None]) -> None:
        """Run a callback when no other is queued, or `expired` if that takes too long."""
        if self._take_turn() and not self.holds_handshakes():
            callback()
        else:
            self._handshakes.append((self._clock(), callback, expired))

    def _take_turn(self) -> bool:
        if not self._scheduled:
            self._scheduled = True
            self._began = self._clock()
            asyncio.get_running_loop().call_soon(self._run_batch)
        is_free = self._left > 0 and not len(self)
        self._left -= is_free
        return is_free

    def _run_batch(self) -> None:
        if self._left == self._per_turn and not len(self):
            # No callback ran in the last iteration.
            self._scheduled = False
            return
        if self._handshakes and not self._has_work:
            asyncio.get_running_loop().call_later(_HELD_S, self._run_batch)
        else:
            asyncio.get_running_loop().call_soon(self._run_batch)
        now = self._clock()
        until, self._began = now + min(_SHARE * (now - self._began), _BUDGET_S_MAX), now
        self._left = self._per_turn
        while self._handshakes and self._is_overdue(now):
            self._handshakes.popleft()[2]()
        while self._has_work and (self._left or self._clock() < until):
            self._left = max(0, self._left - 1)
            (self._waiting.popleft() if self._waiting else self._next_handshake(now))()

    @property
    def _has_work(self) -> bool:
        return bool(self._waiting or (self._handshakes and not self.holds_handshakes()))

    def _is_overdue(self, now: float, share: float = 1.0) -> bool:
        """Return whether the oldest handshake has waited for this share of its time."""
        wait_s_max = _HANDSHAKE_S_MAX / (3 if len(self._handshakes) > _CROWD else 1)
        return now - self._handshakes[0][0] >= share * wait_s_max

    def _next_handshake(self, now: float) -> Callable[[], None]:
        """Take the oldest. In a long queue take the newest, whose client is sure to wait."""
        is_long = self._is_overdue(now, share=0.5)
        return (self._handshakes.pop() if is_long else self._handshakes.popleft())[1]


class UnauthenticatedClients:
    """Limits the number and lifetime of unauthenticated connections, and queues their frames.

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
