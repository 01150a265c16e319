"""Keeps rows in the order of their latest change.

Every change takes the next *position*; a row that changes again gives up its old one. The changes
since a position are therefore the tail of the log, whatever the size of the map. Positions are
local to one map and never decrease.

The log has two columns: the position of each row, and the rows in position order. A row that moves
leaves a *gap* in the second column: a stale item that does not match the row's position. That
column has room for two items per row, and is compacted when full. After the compacted part, a
position follows from the index. Within it, sampled positions are kept as *marks* for binary search.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import TYPE_CHECKING, Final

import numpy as np

from crdt.arrays import run_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from numpy.typing import NDArray

#: Fewer gaps than this are not worth a compaction.
_GAPS_MIN: Final = 64
_MARK_EVERY: Final = 256
#: The position of a row that is not in the log.
_NOWHERE: Final = (1 << 64) - 1
#: Rows scanned in one pass.
_PASS: Final = 1 << 16


class ChangeLog:
    """Orders row numbers by the position of their latest change.

    >>> log = ChangeLog(rows=4)
    >>> noted = log.append(np.array([1, 2]))
    >>> log.append_one(1)
    >>> log.position, [rows.tolist() for rows in log.beyond(0)]
    (3, [[2, 1]])
    """

    __slots__ = (
        "_compacted",
        "_compacted_position",
        "_count",
        "_length",
        "_marks",
        "_position_at",
        "_positions",
        "_row_at",
        "_rows",
        "position",
    )

    _position_at: memoryview
    _row_at: memoryview

    def __init__(self, *, rows: int) -> None:
        #: The position of the last change, or 0 before the first. It only grows.
        self.position = 0
        #: uint64[rows]: the current position of each row.
        self._positions: NDArray[np.uint64] = np.full(rows, _NOWHERE, dtype=np.uint64)
        self._position_at = self._positions.data
        #: Rows in position order, with gaps. Only the first `_length` items are valid.
        self._rows: NDArray[np.uint32] = np.empty(2 * rows + _GAPS_MIN, dtype=np.uint32)
        self._row_at = self._rows.data
        self._length = 0
        #: The number of rows in the log.
        self._count = 0
        #: The length of the compacted part, and the log position at the last compaction.
        self._compacted = 0
        self._compacted_position = 0
        #: Every `_MARK_EVERY`th position of the compacted part.
        self._marks: list[int] = []

    def __len__(self) -> int:
        return self._count

    @property
    def capacity(self) -> int:
        """The exclusive upper bound on row numbers."""
        return len(self._positions)

    @property
    def nbytes(self) -> int:
        """The size of the columns in bytes."""
        return self._positions.nbytes + self._rows.nbytes

    def reserve(self, rows: int) -> None:
        """Make room for row numbers below ``rows``."""
        longer = np.full(rows, _NOWHERE, dtype=np.uint64)
        longer[: len(self._positions)] = self._positions
        self._positions = longer
        self._position_at = longer.data
        order = np.empty(2 * rows + _GAPS_MIN, dtype=np.uint32)
        order[: self._length] = self._rows[: self._length]
        self._rows = order
        self._row_at = order.data

    def position_of(self, row: int) -> int:
        """Return the position of a row that is in the log."""
        return int(self._position_at[row])

    def positions_of(self, rows: NDArray[np.int64]) -> NDArray[np.uint64]:
        """Return the positions of rows that are in the log."""
        return self._positions.take(rows)

    def append(self, rows: NDArray[np.int64], *, new_count: int | None = None) -> bool:
        """Record changes in the given order. Return False if a row occurs twice.

        After False, the caller must append the same rows without duplicates, because their old
        positions are lost.

        Args:
            rows: The changed rows, which give up their old positions.
            new_count: How many of them were not in the log; computed if omitted.
        """
        count = len(rows)
        if new_count is None:
            new_count = int(np.count_nonzero(self._positions.take(rows) == _NOWHERE))
        if self._length + count > len(self._rows):
            self._compact()
        first = self.position + 1
        fresh = np.arange(first, first + count, dtype=np.uint64)
        run = run_of(rows)
        if run is not None:
            # Consecutive rows contain no duplicates.
            self._positions[run] = fresh
        else:
            self._positions[rows] = fresh
            if not (self._positions.take(rows, mode="clip") == fresh).all():
                # Otherwise these positions would be mistaken for those of the next attempt.
                self._positions[rows] = self.position
                return False
        self._rows[self._length : self._length + count] = rows
        self._length += count
        self.position += count
        self._count += new_count
        return True

    def append_one(self, row: int) -> None:
        """Record a change to one row."""
        if self._length == len(self._rows):
            self._compact()
        if self._position_at[row] == _NOWHERE:
            self._count += 1
        self.position += 1
        self._position_at[row] = self.position
        self._row_at[self._length] = row
        self._length += 1

    def discard(self, rows: NDArray[np.int64]) -> None:
        """Remove rows that are in the log."""
        self._positions[rows] = _NOWHERE
        self._count -= len(rows)

    def beyond(self, position: int) -> Iterator[NDArray[np.int64]]:
        """Yield the rows last changed after ``position``, oldest first, in chunks.

        Do not modify the log while iterating.
        """
        start = self._scan_start(position)
        while start < self._length:
            end = min(start + _PASS, self._length)
            if start < self._compacted:
                end = min(end, self._compacted)
            rows = self._rows[start:end].astype(np.int64)
            positions = self._positions.take(rows, mode="clip")
            if start < self._compacted:
                current = (positions <= self._compacted_position) & (positions > position)
            else:
                first = self._compacted_position + 1 + start - self._compacted
                current = positions == np.arange(first, first + len(rows), dtype=np.uint64)
            yield rows if current.all() else rows[current]
            start = end

    def few_beyond(self, position: int, *, most: int) -> list[int] | None:
        """Return the rows of `beyond` as a list, which is faster for a few rows.

        Return None if there was a compaction, or more than ``most`` changes, since ``position``.
        """
        if position < self._compacted_position or self.position - position > most:
            return None
        rows = self._row_at[self._scan_start(position) : self._length]
        return [row for at, row in enumerate(rows, position + 1) if self._position_at[row] == at]

    def _scan_start(self, position: int) -> int:
        """Return an index at or before the first change after ``position``."""
        if position >= self._compacted_position:
            return min(self._compacted + position - self._compacted_position, self._length)
        return max(bisect_right(self._marks, position) - 1, 0) * _MARK_EVERY

    def _compact(self) -> None:
        """Remove the gaps, leaving at most one item per row."""
        rows = np.concatenate([np.empty(0, dtype=np.int64), *self.beyond(0)])
        self._rows[: len(rows)] = rows
        self._length = self._compacted = len(rows)
        self._compacted_position = self.position
        self._marks = self._positions.take(rows[::_MARK_EVERY]).tolist()
