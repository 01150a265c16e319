"""Buffers the newest version of each unsent row, and releases the rows in a safe order.

The receiver of a large update sees the state between its parts. A user who switched devices must
not appear offline there. So live rows go first, in the order in which they changed, and tombstones
wait until no live row is left.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from crdt import Key, Row

__all__ = ["Outbox"]


class Outbox:
    """Buffers the newest version of each unsent row."""

    __slots__ = ("_live", "_tombstones")

    def __init__(self) -> None:
        self._live: dict[Key, Row] = {}
        self._tombstones: dict[Key, Row] = {}

    def __len__(self) -> int:
        return len(self._live) + len(self._tombstones)

    def __iter__(self) -> Iterator[Row]:
        yield from self._live.values()
        yield from self._tombstones.values()

    def get(self, key: Key) -> Row | None:
        """Return the buffered row of a key, if any."""
        return self._live.get(key) or self._tombstones.get(key)

    def put(self, row: Row) -> None:
        """Append a row, replacing any buffered version."""
        self._live.pop(row.key, None)
        self._tombstones.pop(row.key, None)
        (self._live if row.status else self._tombstones)[row.key] = row

    def put_back(self, row: Row) -> None:
        """Requeue an undelivered row, unless a version that may be newer is buffered."""
        if row.key not in self._live and row.key not in self._tombstones:
            self.put(row)

    def discard(self, key: Key) -> None:
        """Remove the buffered row of a key, if any."""
        self._live.pop(key, None)
        self._tombstones.pop(key, None)

    def take_live(self, limit: int) -> list[Row]:
        """Remove and return up to `limit` live rows."""
        return _take(self._live, limit)

    def take(self, limit: int) -> list[Row]:
        """Remove and return up to `limit` rows: live rows first, then tombstones."""
        taken = _take(self._live, limit) if self._live else []
        if not self._tombstones:
            return taken
        return taken if self._live else taken + _take(self._tombstones, limit - len(taken))


def _take(rows: dict[Key, Row], limit: int) -> list[Row]:
    if len(rows) <= limit:
        taken = list(rows.values())
        rows.clear()
        return taken
    taken = list(islice(rows.values(), max(0, limit)))
    for row in taken:
        del rows[row.key]
    return taken
