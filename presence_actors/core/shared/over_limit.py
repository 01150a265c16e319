"""Words the refusal for each of the `AbuseLimits`."""

from __future__ import annotations

from typing import Final, NamedTuple

from presence_actors.config import AbuseLimits
from presence_actors.core.vocabulary import Err, ErrorCode

__all__ = ["FULL_RETRY_MS", "OverLimit"]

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
