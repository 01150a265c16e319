"""Limits rates and bursts with a token bucket that needs no timer.

Broadcasts share sockets and links with presence. They are limited per client on the way in and per
node on the way out, so that they cannot crowd out presence.
"""

from __future__ import annotations

from collections.abc import Iterable

from presence_actors.core.instants import Instant
from presence_actors.core.messages import Said

__all__ = ["TokenBucket", "size_of"]

#: The size of a broadcast beyond its strings: a frame and a list item.
_OVERHEAD_BYTES = 32


def size_of(broadcasts: Iterable[Said]) -> int:
    """Return the approximate size of these broadcasts on a link, in bytes."""
    return sum(
        _OVERHEAD_BYTES + len(one.topic) + len(one.event) + len(one.payload) + len(one.whole)
        for one in broadcasts
    )


class TokenBucket:
    """Limits the amount that can be taken per second.

    Args:
        per_second: The refill rate, which is also the largest burst.
        rest_ms: How long to refuse everything after a refusal. Refused requests that are retried
            after this time keep their order.
    """

    __slots__ = ("_at", "_per_second", "_rest_ms", "_rests_until", "_spent")

    def __init__(self, per_second: int, *, rest_ms: int = 0) -> None:
        self._per_second = per_second
        self._rest_ms = rest_ms
        self._rests_until = Instant(0)
        #: The tokens spent, in thousandths, as of `_at`.
        self._spent = 0
        self._at = Instant(0)

    def take(self, amount: int, now: Instant) -> bool:
        """Take `amount` tokens if all are available, and return whether they were."""
        if now < self._rests_until:
            return False
        spent = max(0, self._spent - (now - self._at) * self._per_second)
        self._at = now
        self._spent = spent
        if spent + amount * 1_000 > self._per_second * 1_000:
            self._rests_until = Instant(now + self._rest_ms)
            return False
        self._spent += amount * 1_000
        return True
