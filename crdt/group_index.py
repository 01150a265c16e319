"""Indexes rows by a shared value, using doubly linked lists stored in columns.

Each row links to the next and the previous row of its group, and each group has a head. That takes
8 bytes per row, 4 per group, and no Python objects. Row 0 is reserved and terminates a list.

A batch is linked at once: it is sorted by group, and each run is prepended to its group's list.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np

from crdt.aligned_records import passes, places_where
from crdt.sorting import order_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from numpy.typing import NDArray

_FIRST: Final = np.zeros(1, dtype=np.int64)


class GroupIndex:
    """Maps a group number to its rows, newest first.

    >>> index = GroupIndex(rows=8, groups=4)
    >>> index.add(np.array([3, 5, 6]), np.array([1, 2, 1]))
    >>> index.rows_of(1), index.rows_of(3)
    ([3, 6], [])
    >>> index.remove_one(3, 1)
    >>> index.rows_of(1)
    [6]
    """

    __slots__ = ("_head", "_head_at", "_next", "_next_at", "_previous", "_previous_at")

    _head_at: memoryview
    _next_at: memoryview
    _previous_at: memoryview

    def __init__(self, *, rows: int, groups: int) -> None:
        self._next: NDArray[np.uint32] = np.zeros(0, dtype=np.uint32)
        self._previous = self._next
        self._head = self._next
        self.reserve(rows=rows, groups=groups)

    @property
    def capacity(self) -> int:
        """The exclusive upper bound on row numbers."""
        return len(self._next)

    @property
    def nbytes(self) -> int:
        """The size of the columns in bytes."""
        return self._next.nbytes + self._previous.nbytes + self._head.nbytes

    def reserve(self, *, rows: int = 0, groups: int = 0) -> None:
        """Make room for row numbers below ``rows`` and group numbers below ``groups``."""
        if rows > len(self._next):
            self._next = _longer(self._next, rows)
            self._previous = _longer(self._previous, rows)
            self._next_at, self._previous_at = self._next.data, self._previous.data
        if groups > len(self._head):
            self._head = _longer(self._head, groups)
            self._head_at = self._head.data

    def is_empty(self, group: int) -> bool:
        """Return whether the group has no rows."""
        return not self._head_at[group]

    def empty_of(self, groups: NDArray[np.int64]) -> NDArray[np.int64]:
        """Return the distinct empty groups among ``groups``, ascending."""
        return np.unique(groups[self._head.take(groups) == 0])

    def rows_of(self, group: int) -> list[int]:
        """Return the rows of a group, most recently linked first."""
        rows: list[int] = []
        following = self._next_at
        row = self._head_at[group]
        while row:
            rows.append(row)
            row = following[row]
        return rows

    def walk(self, group: int) -> Iterator[int]:
        """Yield the rows of `rows_of`, for a caller that may stop early."""
        row = self._head_at[group]
        while row:
            yield row
            row = self._next_at[row]

    # Batches. The rows of a batch must be distinct.

    def add(self, rows: NDArray[np.int64], groups: NDArray[np.int64]) -> None:
        """Add rows to the given groups. No row may be in a group yet."""
        for part in passes(len(rows)):
            self._link(rows[part], groups[part])

    def _link(self, rows: NDArray[np.int64], groups: NDArray[np.int64]) -> None:
        """Add one pass of rows, small enough to be sorted and linked within the CPU cache."""
        order = order_of(groups)
        places, of_group = rows.take(order), groups.take(order)
        end = places_where(of_group[1:] != of_group[:-1])
        start = np.concatenate([_FIRST, end + 1])
        end = np.concatenate([end, np.array([len(rows) - 1])])
        of_group = of_group.take(end)
        heads = self._head.take(of_group)
        links = places.astype(np.uint32)
        neighbours = np.empty(len(rows), dtype=np.uint32)
        neighbours[:-1] = links[1:]
        neighbours[end] = heads
        self._next[places] = neighbours
        neighbours[1:] = links[:-1]
        neighbours[start] = 0
        self._previous[places] = neighbours
        # For an empty group this writes to row 0, which is never read.
        self._previous[heads] = links.take(end)
        self._head[of_group] = links.take(start)

    def remove(self, rows: NDArray[np.int64], groups: NDArray[np.int64]) -> None:
        """Remove rows from their groups."""
        following = self._nearest_remaining(self._next, rows)
        before = self._nearest_remaining(self._previous, rows)
        self._next[before] = following
        self._previous[following] = before
        first = before == 0
        self._head[groups[first]] = following[first]

    # One row.

    def add_one(self, row: int, group: int) -> None:
        """Add a row to a group. The row must not be in a group yet."""
        head = self._head_at[group]
        self._next_at[row] = head
        self._previous_at[row] = 0
        self._previous_at[head] = row
        self._head_at[group] = row

    def remove_one(self, row: int, group: int) -> None:
        """Remove a row from its group."""
        following, before = self._next_at[row], self._previous_at[row]
        self._previous_at[following] = before
        if before:
            self._next_at[before] = following
        else:
            self._head_at[group] = following

    def _nearest_remaining(
        self, links: NDArray[np.uint32], rows: NDArray[np.int64]
    ) -> NDArray[np.uint32]:
        """Return, for each row being removed, the nearest remaining row along ``links``.

        Neighbours may be removed together. Each round doubles the reach of a link, so a run of n
        rows takes log n rounds.
        """
        removed = np.zeros(len(links), dtype=np.bool_)
        removed[rows] = True
        links[0] = 0
        while True:
            ahead = links.take(rows)
            jumps = removed.take(ahead)
            if not jumps.any():
                return ahead
            links[rows[jumps]] = links.take(ahead[jumps])


def _longer(column: NDArray[np.uint32], count: int) -> NDArray[np.uint32]:
    longer = np.zeros(count, dtype=np.uint32)
    longer[: len(column)] = column
    return longer
