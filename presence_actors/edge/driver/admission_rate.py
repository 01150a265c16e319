"""Limits the rate at which clients are admitted, and spreads the retries of the rest.

After a gateway dies or a network recovers, thousands of clients connect at once. Each costs a few
tenths of a millisecond in which the gateway serves no other client. So the gateway admits a burst,
and then a fixed number per second. Every further client gets its own retry slot, spaced at the same
rate. Otherwise the retries would form the next storm.

This module is pure: the caller passes the time.
"""

from __future__ import annotations

from collections import deque
from typing import Final

__all__ = ["AdmissionRate"]

_MS_PER_S: Final = 1_000


class AdmissionRate:
    """A token bucket that assigns retry slots while it is empty.

    Args:
        per_s: Admissions per second, and retry slots per second.
        burst: The capacity of the bucket.
        wait_ms_max: The longest retry delay, after which the slots wrap around. A client would
            treat a longer delay as a refusal.

    >>> slots = AdmissionRate(per_s=10, burst=2, wait_ms_max=60_000)
    >>> [slots.take(0) for _ in range(5)], slots.take(1_000)
    ([0, 0, 100, 200, 300], 0)
    """

    def __init__(self, *, per_s: int, burst: int, wait_ms_max: int) -> None:
        self._per_s = per_s
        self._burst = burst
        self._wait_ms_max = wait_ms_max
        self._tokens = float(burst)
        self._filled_at: float | None = None
        #: The time of the last assigned slot.
        self._last_slot = 0.0
        #: The admission times of the clients that wait after `reserve`.
        self._reserved: deque[float] = deque()

    def take(self, now_ms: float) -> int:
        """Admit a client and return 0, or return its retry delay in milliseconds."""
        self._fill(now_ms)
        if self._tokens >= 1:
            self._tokens -= 1
            return 0
        return self.assign_retry(now_ms)

    def reserve(self, now_ms: float, *, wait_ms_max: int) -> int | None:
        """Return how many ms a client must wait for admission; None if over `wait_ms_max`.

        A token is reserved for that time, so later clients queue behind this one.

        >>> slots = AdmissionRate(per_s=10, burst=1, wait_ms_max=60_000)
        >>> [slots.reserve(0, wait_ms_max=200) for _ in range(4)], slots.take(0), slots.take(300)
        ([0, 100, 200, None], 300, 0)
        """
        self._fill(now_ms)
        if self._tokens >= 1:
            self._tokens -= 1
            return 0
        slot = max(self._last_slot, now_ms) + _MS_PER_S / self._per_s
        if slot - now_ms > wait_ms_max:
            return None
        self._last_slot = slot
        self._reserved.append(slot)
        return round(slot - now_ms)

    def _fill(self, now_ms: float) -> None:
        # A reserved token is taken at its admission time. Otherwise the bucket would have refilled
        # by then, and would admit a second client in the same slot.
        while self._reserved and self._reserved[0] <= now_ms:
            self._gain(self._reserved.popleft())
            self._tokens -= 1
        self._gain(now_ms)

    def _gain(self, until_ms: float) -> None:
        if self._filled_at is not None:
            gained = (until_ms - self._filled_at) * self._per_s / _MS_PER_S
            self._tokens = min(self._burst, self._tokens + gained)
        self._filled_at = until_ms

    def assign_retry(self, now_ms: float) -> int:
        """Assign a retry slot to a client refused for any reason, and return the delay in ms."""
        self._last_slot = max(self._last_slot, now_ms) + _MS_PER_S / self._per_s
        if self._last_slot > now_ms + self._wait_ms_max:
            self._last_slot = now_ms + _MS_PER_S / self._per_s
        return max(1, round(self._last_slot - now_ms))
