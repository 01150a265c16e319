"""Limits how many connects and disconnects one iteration of the event loop handles.

A handshake, a hello or a disconnect costs a few tenths of a millisecond, and after a network outage
thousands arrive in one iteration. Each iteration runs only some, in order of arrival, so that open
connections are still served.

The budget depends on time. Under light load iterations are short, and one callback in each is
enough. Under heavy load that would be far too few, so the queue gets a share of the time.

Handshakes come last, and expire. Otherwise a storm would fill the queue until every client had
given up before its turn, and the gateway would do nothing but greet them.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from time import perf_counter
from typing import Final

__all__ = ["FairQueue"]

#: The queue's time budget, as a fraction of the previous iteration's duration.
_SHARE: Final = 0.5
#: The largest budget. Otherwise the queue would prolong a stall.
_BUDGET_S_MAX: Final = 0.03
#: How long a handshake may wait. Our clients give one of two gateways 3.75 s.
_HANDSHAKE_S_MAX: Final = 3.0
#: The time between two looks at handshakes that are held.
_HELD_S: Final = 0.002


class FairQueue:
    """Runs a limited number of callbacks per iteration, immediately while none is queued.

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
        #: Each with its expiry, its callback, and the callback for after the expiry.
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
            self._handshakes.append((self._clock() + _HANDSHAKE_S_MAX, callback, expired))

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
        while self._handshakes and self._handshakes[0][0] <= now:
            self._handshakes.popleft()[2]()
        while self._has_work and (self._left or self._clock() < until):
            self._left = max(0, self._left - 1)
            (self._waiting.popleft() if self._waiting else self._next_handshake(now))()

    @property
    def _has_work(self) -> bool:
        return bool(self._waiting or (self._handshakes and not self.holds_handshakes()))

    def _next_handshake(self, now: float) -> Callable[[], None]:
        """Take the oldest. In a long queue take the newest, whose client is sure to wait."""
        is_long = self._handshakes[0][0] - now < _HANDSHAKE_S_MAX / 2
        return (self._handshakes.pop() if is_long else self._handshakes.popleft())[1]
