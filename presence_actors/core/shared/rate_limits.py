"""Limits rates with token buckets that need no timer, and words the refusals.

A `TokenBucket` limits one sender. Broadcasts, which share sockets and links with presence, have one
per client on the way in and one per node on the way out, so that they cannot crowd out presence.

A `RateLimiter` limits many users or addresses. `MinuteQuota` applies it to one of the
`AbuseLimits`, and `OverLimit` is the refusal.
"""

import math
from collections.abc import Iterable
from typing import Final, NamedTuple

from presence_actors.config import AbuseLimits
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Said
from presence_actors.core.vocabulary import Err, ErrorCode

#: The size of a broadcast beyond its strings: a frame and a list item.
_OVERHEAD_BYTES = 32
#: Shorter waits are rounding errors, which would refuse the last request of a burst.
_ROUNDING_S = 1e-6
#: Fewer buckets are not worth a search for the full ones.
_SWEEP_FROM = 1_024
#: The retry delay at a limit of open connections, where the real wait is unknown.
FULL_RETRY_MS: Final = 10_000

_RULES: Final = {
    "user_connections": "a user may have {} connections",
    "user_connects": "a user may connect {} times a minute",
    "user_requests": "a user may send {} requests a minute",
    "user_reads": "a user may send {} HTTP reads a minute",
    "user_broadcasts": "a user may send {} broadcasts a minute",
    "user_watched": "a user may watch {} different users a day",
    "address_connections": "an address may have {} connections",
    "address_connects": "an address may connect {} times a minute",
    "address_requests": "an address may send {} HTTP requests a minute",
    "address_frames": "an address may send {} frames a minute",
}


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


class RateLimiter:
    """Keeps a token bucket for each name.

    A bucket is stored as the time at which it is full again (the generic cell rate algorithm).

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


class OverLimit(NamedTuple):
    """An exceeded limit, and the error for the client."""

    name: str
    err: Err

    @classmethod
    def of(cls, limits: AbuseLimits, name: str, wait_ms: int) -> OverLimit:
        """Return the refusal for the limit with this name.

        >>> OverLimit.of(AbuseLimits(user_connections=2), "user_connections", 5).err.message
        'a user may have 2 connections (limit user_connections)'
        """
        message = f"{_RULES[name].format(getattr(limits, name))} (limit {name})"
        return cls(name, Err(code=ErrorCode.RATE_LIMITED, message=message, retry_after_ms=wait_ms))
