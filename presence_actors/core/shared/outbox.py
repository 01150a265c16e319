"""Rows that wait to be told, the newest version of each, and parts of them that mislead nobody.

Who hears much in parts sees a moment between two of them. Whoever left one device for another must
not look gone then. So live rows go first, in the order in which they changed, and no end is told
while a live row waits.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from crdt import Key, Row

__all__ = ["Outbox"]


class Outbox:
    """The newest version of each row that waits."""

    __slots__ = ("_ends", "_lives")

    def __init__(self) -> None:
        self._lives: dict[Key, Row] = {}
        self._ends: dict[Key, Row] = {}

    def __len__(self) -> int:
        return len(self._lives) + len(self._ends)

    def __iter__(self) -> Iterator[Row]:
        yield from self._lives.values()
        yield from self._ends.values()

    def get(self, key: Key) -> Row | None:
        """The version that waits, if one does."""
        return self._lives.get(key) or self._ends.get(key)

    def put(self, row: Row) -> None:
        """A newer version came up: it goes behind the others."""
        self._lives.pop(row.key, None)
        self._ends.pop(row.key, None)
        (self._lives if row.live else self._ends)[row.key] = row

    def put_back(self, row: Row) -> None:
        """It was not heard, and may be older than what waits."""
        if row.key not in self._lives and row.key not in self._ends:
            self.put(row)

    def discard(self, key: Key) -> None:
        """Nothing of it waits any more."""
        self._lives.pop(key, None)
        self._ends.pop(key, None)

    def take_lives(self, most: int) -> list[Row]:
        """Live rows that go next."""
        return _take(self._lives, most)

    def take(self, most: int) -> list[Row]:
        """What goes next: live rows, then ends."""
        taken = _take(self._lives, most)
        return taken if self._lives else taken + _take(self._ends, most - len(taken))


def _take(rows: dict[Key, Row], most: int) -> list[Row]:
    if len(rows) <= most:
        taken = list(rows.values())
        rows.clear()
        return taken
    taken = list(islice(rows.values(), max(0, most)))
    for row in taken:
        del rows[row.key]
    return taken
