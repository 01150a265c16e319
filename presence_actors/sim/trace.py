"""Hashes the time, receiver and content of all deliveries, so that runs can be compared."""

from __future__ import annotations

import hashlib
from typing import Final

__all__ = ["Trace"]

_NOTES_MAX: Final = 256


class Trace:
    """Computes an order-dependent hash of the recorded deliveries.

    >>> one, other = Trace(), Trace()
    >>> one.note(5, "a/g0", b"frame")
    >>> one.hexdigest() == other.hexdigest()
    False
    >>> other.note(5, "a/g0", b"frame")
    >>> one.hexdigest() == other.hexdigest()
    True
    """

    def __init__(self) -> None:
        self._hash = hashlib.blake2b(digest_size=16)
        #: Records not hashed yet. Batching is cheaper than hashing each one.
        self._notes: list[str] = []

    def note(self, at_ms: int, name: str, what: bytes | str | int) -> None:
        """Record a delivery to `name`."""
        self._notes.append(repr((at_ms, name, what)))
        if len(self._notes) >= _NOTES_MAX:
            self._flush()

    def hexdigest(self) -> str:
        """Return the hash of all records so far."""
        self._flush()
        return self._hash.hexdigest()

    def _flush(self) -> None:
        self._hash.update("".join(self._notes).encode())
        self._notes.clear()
