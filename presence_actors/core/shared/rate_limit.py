"""Limits request rates with one token bucket per name. Full buckets are discarded.

A bucket is stored as the time at which it is full again (the generic cell rate algorithm).
"""

from __future__ import annotations

__all__ = ["RateLimiter"]

#: Shorter waits are rounding errors, which would refuse the last request of a burst.
_ROUNDING_S = 1e-6
#: Fewer buckets are not worth a search for the full ones.
_SWEEP_FROM = 1_024


class RateLimiter:
    """Keeps a token bucket for each name.

    >>> rates = RateLimiter(per_second=2, burst=2)
    >>> [rates.wait_s("alice", now) for now in (0.0, 0.0, 0.0, 0.5)]
    [0.0, 0.0, 0.5, 0.0]

    Args:
        per_second: The sustained rate.
        burst: The capacity of a bucket.
    """

    def __init__(self, *, per_second: float, burst: int) -> None:
        self._interval = 1 / per_second
        self._tolerance = (burst - 1) / per_second
        self._full_at: dict[str, float] = {}
        self._sweep_at = _SWEEP_FROM

    def wait_s(self, name: str, now: float, *, count: int = 1) -> float:
        """Take `count` tokens and return 0, or take none and return the seconds to wait."""
        full_at = max(self._full_at.get(name, now), now) + (count - 1) * self._interval
        wait = full_at - now - self._tolerance
        if wait > _ROUNDING_S:
            return wait
        self._full_at[name] = full_at + self._interval
        if len(self._full_at) >= self._sweep_at:
            self._full_at = {one: at for one, at in self._full_at.items() if at > now}
            self._sweep_at = max(_SWEEP_FROM, 2 * len(self._full_at))
        return 0.0
