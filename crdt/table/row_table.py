"""Allocates the columns of a map, and tracks which rows are free.

Here a *row* is a number: the index of one entry in every column, stable while the entry is stored.
Row 0 is reserved. A failed lookup returns it, and it is older than every version. Freed rows are
reused.

The fields that a merge compares form a record (`crdt.arrays`), the row's *head*: the two
words of the key's hash, the stamp and the epoch. The other fields that a merge replaces share one
word, the *mark*: holder number, origin number and status.

Origins and holders are few, so they are stored as numbers. Full keys and values are Python objects.
Their columns are allocated on first use, so a map without them pays nothing.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np

from crdt.arrays import Field, places_where, records_of, run_of

if TYPE_CHECKING:
    from numpy.typing import NDArray

    from crdt.arrays import Objects
    from crdt.rows import Key


_CAPACITY_MIN: Final = 24
#: A table grows by half. Unused capacity costs nothing, while copying blocks the process.
_GROWTH: Final = 1.5
#: The number of words in a head, and the index of the stamp.
HEAD_WORDS: Final = 4
STAMP_WORD: Final = 2
#: A mark is ``holder << 32 | origin << 16 | status``.
HOLDER_SHIFT: Final = 32
ORIGIN_SHIFT: Final = 16


class RowTable:
    """Holds columns of equal capacity and allocates rows in them.

    >>> table = RowTable(capacity=8)
    >>> rows = table.take(2)
    >>> table.free(rows[:1])
    >>> rows.tolist(), table.take_one(), len(table)
    ([1, 2], 1, 2)

    Attributes:
        heads: uint64[capacity, 4]: two words of hashed key, stamp, epoch.
        marks: uint64[capacity]: numbers of holder and origin, and the status.
        stamps: uint64 of the heads; 0 if the row is free.
        epochs: uint64 of the heads.
        origins: uint16 of the marks, numbers of origins; 0 if the row is free.
        statuses: uint8 of the marks.
        holders: uint32 of the marks, numbers of holders; 0 for no holder.
        topics: uint32[capacity], numbers of topics.
        births: uint32[capacity]: the log position at insertion, divided by 1024 and rounded up.
        ids: The full keys, None where unknown. The column is None until a key is stored.
        values: The values, None where empty. The column is None until a value is stored.

    The attributes that end in ``_at`` are memoryviews of the columns, for access to single items.
    """

    __slots__ = (
        "_free",
        "_free_count",
        "births",
        "capacity",
        "end",
        "epochs",
        "epochs_at",
        "head_at",
        "heads",
        "holders",
        "holders_at",
        "ids",
        "marks",
        "origins",
        "origins_at",
        "stamps",
        "stamps_at",
        "statuses",
        "statuses_at",
        "topics",
        "values",
    )

    stamps: Field[np.uint64]
    epochs: Field[np.uint64]
    origins: Field[np.uint16]
    statuses: Field[np.uint8]
    holders: Field[np.uint32]
    topics: NDArray[np.uint32]
    births: NDArray[np.uint32]
    head_at: memoryview
    stamps_at: memoryview
    epochs_at: memoryview
    origins_at: memoryview
    statuses_at: memoryview
    holders_at: memoryview

    def __init__(self, *, capacity: int = 0) -> None:
        self.capacity = max(capacity + 1, _CAPACITY_MIN)
        self.heads = records_of(self.capacity, HEAD_WORDS)
        # Give row 0 a hash that is never looked up.
        self.heads[0, :STAMP_WORD] = np.iinfo(np.uint64).max
        self.marks: NDArray[np.uint64] = np.zeros(self.capacity, dtype="<u8")
        self.topics, self.births = np.zeros(self.capacity, "u4"), np.zeros(self.capacity, "u4")
        self.ids: Objects | None = None
        self.values: Objects | None = None
        #: Rows below this have been used; row 0 is reserved.
        self.end = 1
        #: A stack of freed rows. Only the first `_free_count` items are valid.
        self._free: NDArray[np.uint32] = np.empty(16, dtype=np.uint32)
        self._free_count = 0
        self._view()

    def __len__(self) -> int:
        return self.end - 1 - self._free_count

    @property
    def nbytes(self) -> int:
        """The size of the columns in bytes, excluding referenced objects."""
        columns = (self.heads, self.marks, self.topics, self.births, self.ids, self.values)
        return self._free.nbytes + sum(column.nbytes for column in columns if column is not None)

    def rows(self) -> NDArray[np.int64]:
        """Return the rows in use, ascending."""
        return places_where(self.marks[: self.end])

    def live_rows(self) -> NDArray[np.int64]:
        """Return the rows in use that are not tombstones, ascending."""
        return places_where(self.statuses[: self.end])

    def ended_rows(self) -> NDArray[np.int64]:
        """Return the tombstones, ascending."""
        ended = self.statuses[: self.end] == 0
        ended &= self.marks[: self.end] > 0
        return places_where(ended)

    def reserve(self, count: int) -> bool:
        """Make room for ``count`` more rows. Return whether the columns were reallocated."""
        needed = self.end + count - self._free_count
        if needed <= self.capacity:
            return False
        self._grow(max(needed, int(self.capacity * _GROWTH)))
        return True

    def take(self, count: int) -> NDArray[np.int64]:
        """Allocate ``count`` rows. Room must have been reserved."""
        reused = min(count, self._free_count)
        self._free_count -= reused
        rows = np.empty(count, dtype=np.int64)
        rows[:reused] = self._free[self._free_count : self._free_count + reused]
        rows[reused:] = np.arange(self.end, self.end + count - reused)
        self.end += count - reused
        return rows

    def take_one(self) -> int:
        """Allocate one row. Room must have been reserved."""
        if self._free_count:
            self._free_count -= 1
            return int(self._free[self._free_count])
        self.end += 1
        return self.end - 1

    def free(self, rows: NDArray[np.int64]) -> None:
        """Release rows."""
        self.topics[rows] = self.births[rows] = 0
        self.stamps[rows] = self.epochs[rows] = self.marks[rows] = 0
        for objects in (self.ids, self.values):
            if objects is not None:
                objects[rows] = None
        count = self._free_count + len(rows)
        if count > len(self._free):
            longer = np.empty(2 * count, dtype=np.uint32)
            longer[: self._free_count] = self._free[: self._free_count]
            self._free = longer
        # Put the lowest row on top of the stack.
        self._free[self._free_count : count] = rows[::-1]
        self._free_count = count

    def keys_of(self, rows: NDArray[np.int64]) -> NDArray[np.uint64]:
        """Return the hashed keys of rows as uint64[n, 2]."""
        return self.heads.take(rows, axis=0, mode="clip")[:, :STAMP_WORD].copy()

    def put_keys(self, rows: NDArray[np.int64], keys: NDArray[np.uint64]) -> None:
        """Store the hashed keys of rows, given as uint64[n, 2]."""
        run = run_of(rows)
        where = rows * 2 if run is None else slice(2 * run.start, 2 * run.stop, 2)
        _pairs(self.heads)[where] = _pairs(keys)

    def put_versions(
        self, rows: NDArray[np.int64], stamps: NDArray[np.uint64], epochs: NDArray[np.uint64]
    ) -> None:
        """Store the stamps and epochs of rows."""
        run = run_of(rows)
        if run is not None:
            self.heads[run, STAMP_WORD] = stamps
            self.heads[run, STAMP_WORD + 1] = epochs
        else:
            versions = np.empty((len(rows), 2), dtype=np.uint64)
            versions[:, 0], versions[:, 1] = stamps, epochs
            _pairs(self.heads)[rows * 2 + 1] = _pairs(versions)

    # Objects.

    def set_id(self, row: int, key: Key) -> None:
        """Store the full key of a row."""
        if self.ids is None:
            self.ids = _no_objects(self.capacity)
        self.ids[row] = key

    def set_value(self, row: int, value: bytes) -> None:
        """Store the value of a row."""
        if self.values is not None:
            self.values[row] = value or None
        elif value:
            self.values = _no_objects(self.capacity)
            self.values[row] = value

    def set_ids(self, rows: NDArray[np.int64], keys: Objects) -> None:
        """Store the full keys of rows."""
        if self.ids is None:
            self.ids = _no_objects(self.capacity)
        self.ids[rows] = keys

    def set_values(self, rows: NDArray[np.int64], values: Objects | None) -> None:
        """Store the values of rows. None means that all are empty."""
        if values is None and self.values is None:
            return
        if self.values is None:
            self.values = _no_objects(self.capacity)
        self.values[rows] = values

    def values_of(self, rows: NDArray[np.int64]) -> list[bytes]:
        """Return the values of rows."""
        if self.values is None:
            return [b""] * len(rows)
        return [value or b"" for value in self.values.take(rows).tolist()]

    # Internals.

    def _grow(self, capacity: int) -> None:
        heads = records_of(capacity, HEAD_WORDS)
        heads[: self.end] = self.heads[: self.end]
        self.heads = heads
        self.marks = _widened(self.marks[: self.end], capacity)
        self.topics = _widened(self.topics[: self.end], capacity)
        self.births = _widened(self.births[: self.end], capacity)
        self.ids = _longer(self.ids, capacity)
        self.values = _longer(self.values, capacity)
        self.capacity = capacity
        self._view()

    def _view(self) -> None:
        words = self.heads.reshape(-1)
        self.head_at = words.data
        self.stamps = Field(words, HEAD_WORDS, STAMP_WORD)
        self.epochs = Field(words, HEAD_WORDS, STAMP_WORD + 1)
        self.statuses = Field(self.marks.view("u1"), 8, 0)
        self.origins = Field(self.marks.view("<u2"), 4, ORIGIN_SHIFT // 16)
        self.holders = Field(self.marks.view("<u4"), 2, HOLDER_SHIFT // 32)
        self.stamps_at = self.stamps.column.data
        self.epochs_at = self.epochs.column.data
        self.origins_at = self.origins.column.data
        self.statuses_at = self.statuses.column.data
        self.holders_at = self.holders.column.data


def _pairs(words: NDArray[np.uint64]) -> NDArray[np.complex128]:
    """View each pair of words as one number, which numpy copies in one step."""
    return words.view(np.complex128).reshape(-1)


def _no_objects(count: int) -> Objects:
    return np.full(count, None, dtype=np.object_)


def _longer(column: Objects | None, capacity: int) -> Objects | None:
    if column is None:
        return None
    longer = _no_objects(capacity)
    longer[: len(column)] = column
    return longer


def _widened[Number: (np.uint32, np.uint64)](
    used: NDArray[Number], capacity: int
) -> NDArray[Number]:
    # The OS supplies zeroed pages lazily. Writing the zeros would cause a pause.
    column = np.zeros(capacity, used.dtype)
    column[: len(used)] = used
    return column


def absent(column: Objects) -> NDArray[np.bool_]:
    """Return a mask of the items that are None."""
    return np.fromiter((item is None for item in column.tolist()), np.bool_, len(column))
