"""Limits what each user or address does in a minute."""

from __future__ import annotations

import math

from presence_actors.core.shared.rate_limit import RateLimiter

__all__ = ["MinuteQuota"]


class MinuteQuota:
    """Allows each name `per_minute` in a burst, and refills at that rate. None allows everything.

    >>> quota = MinuteQuota(2)
    >>> [quota.wait_ms("alice", now_ms) for now_ms in (0, 0, 0, 30_000)]
    [0, 0, 30000, 0]
    """

    __slots__ = ("_per_minute", "_rates")

    def __init__(self, per_minute: int | None) -> None:
        self._per_minute = per_minute or 0
        self._rates = (
            RateLimiter(per_second=per_minute / 60, burst=per_minute) if per_minute else None
        )

    def wait_ms(self, name: str, now_ms: float, *, count: int = 1) -> int:
        """Take `count`, or all of a smaller quota, and return 0; or return how long to wait."""
        if self._rates is None:
            return 0
        wait_s = self._rates.wait_s(name, now_ms / 1_000, count=min(count, self._per_minute))
        return math.ceil(wait_s * 1_000)
