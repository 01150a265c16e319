"""Stores a map's rows in columns, with their indexes and the change log.

This module resolves no conflicts: `crdt.lww_map` defines which version wins.

Origins and holders are few, but appear in every row, so `Names` interns them as numbers.
"""

from __future__ import annotations

from itertools import repeat
from typing import TYPE_CHECKING, Final

import numpy as np

from crdt.arrays import passes, places_where, run_of, taken_at
from crdt.delta import Replaced
from crdt.errors import CrdtError, DecodeError, KeyCollision
from crdt.hlc import Origin
from crdt.packed_rows import PackedRows
from crdt.rows import REMOVED, Key, Row, Rows
from crdt.table.change_log import ChangeLog
from crdt.table.indexes import GroupIndex, KeyIndex, TopicIndex
from crdt.table.row_table import HEAD_WORDS, HOLDER_SHIFT, ORIGIN_SHIFT, STAMP_WORD, RowTable

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from numpy.typing import NDArray

    from crdt.arrays import Objects
    from crdt.key_hash import KeyHasher, Words


#: The limit of the 16-bit origin column.
ORIGINS_MAX: Final = (1 << 16) - 1
#: A row's *birth* is the log position at which it was added, shifted right by this many bits. It is
#: rounded up, so an entry never appears older than it is.
BIRTH_SHIFT: Final = 10
_HOLDER_MASK: Final = np.uint64((1 << 64) - (1 << HOLDER_SHIFT))
_BELOW_HOLDER: Final = ~_HOLDER_MASK
_HOLDER_SHIFT: Final = np.uint64(HOLDER_SHIFT)
#: Up to this many rows are read one by one, since a gather has a fixed cost of a microsecond.
_FEW: Final = 64


class Entries:
    """Indexes rows by key, by topic, by holder, and by order of change.

    Attributes:
        table: The columns.
        log: All and only the rows in use.
        topics: The rows by the hash of their topic.
        origins: The interned origins.
        holders: The interned holders.
        live_count: The number of rows that are not tombstones.
    """

    __slots__ = (
        "_by_holder",
        "_hasher",
        "_index",
        "holders",
        "live_count",
        "log",
        "origins",
        "table",
        "topics",
    )

    def __init__(self, hasher: KeyHasher, *, capacity: int = 0) -> None:
        self._hasher = hasher
        self.table = RowTable(capacity=capacity)
        rows = self.table.capacity
        self.log = ChangeLog(rows=rows * 9 // 8)
        self.origins = Names[Origin](Origin(""))
        self.holders = Names[str]("")
        self.live_count = 0
        self._index = KeyIndex(self.table.heads, words=STAMP_WORD, capacity=capacity)
        self.topics = TopicIndex(rows=rows * 5 // 4)
        self._by_holder = GroupIndex(rows=rows * 11 // 8, groups=16)

    def __len__(self) -> int:
        return len(self.table)

    @property
    def nbytes(self) -> int:
        """The size of all columns and indexes in bytes, excluding referenced objects."""
        parts = (self.table, self.log, self._index, self.topics, self._by_holder)
        return sum(part.nbytes for part in parts)

    def reserve(self, count: int) -> None:
        """Make room for ``count`` more rows."""
        if self.table.reserve(count):
            self._index.use(self.table.heads)
        # Size the indexes by need rather than by the table's capacity. They start at different
        # sizes, so they do not all grow in the same call.
        rows = self.table.end + count
        if rows > self.log.capacity:
            self.log.reserve(rows * 3 // 2)
        if rows > self.topics.capacity:
            self.topics.reserve(rows * 3 // 2)
        if rows > self._by_holder.capacity:
            self._by_holder.reserve(rows=rows * 3 // 2)

    # Lookups.

    def find(self, keys: NDArray[np.uint64]) -> NDArray[np.int64]:
        """Return the row of each hashed key, or 0 for an unknown key."""
        return self._index.find(keys)

    def look_up(
        self, keys: NDArray[np.uint64]
    ) -> tuple[NDArray[np.int64], NDArray[np.uint64], NDArray[np.uint64]]:
        """Return the row, stamp and epoch of each hashed key, or zeros for an unknown key."""
        rows, (stamps, epochs) = self._index.find_records(keys)
        return rows, stamps, epochs

    def find_words(self, words: Words) -> int:
        """Return the row of one hashed key, or 0 if it is unknown."""
        return self._index.find_one(*words)

    def find_key(self, key: Key) -> int:
        """Return the row of a key, or 0 if it is unknown or only a colliding key is stored."""
        first, last = self._hasher.words_of(key)
        row = self._index.find_one(first, last)
        ids = self.table.ids
        if ids is None or not row:
            return row
        stored = ids[row]
        return row if stored is None or stored == key else 0

    def require_same(self, row: int, key: Key) -> None:
        """Raise `KeyCollision` if the row belongs to another key with the same hash."""
        stored: Key | None = None if self.table.ids is None else self.table.ids[row]
        if stored is not None and stored != key:
            raise KeyCollision(stored, key)

    def topic_rows(self, topic: str) -> list[int]:
        """Return the rows of a topic, including tombstones, unordered."""
        rows = self.topics.rows_of(self._hasher.topic_word(topic))
        ids = self.table.ids
        if ids is None or not rows:
            return rows
        # Another topic may have the same hash.
        return [row for row in rows if ids[row] is None or ids[row][0] == topic]

    def holder_rows(self, holder: str) -> list[int]:
        """Return the live rows of a holder, unordered."""
        return self.live_of(self._by_holder.rows_of(self.holders.find(holder)))

    def holds_any(self, holder: str) -> bool:
        """Return whether a holder has a live row. This stops at the first."""
        rows = self._by_holder.walk(self.holders.find(holder))
        return any(self.table.statuses_at[row] != REMOVED for row in rows)

    def live_of(self, rows: list[int]) -> list[int]:
        """Return ``rows`` without the tombstones."""
        statuses = self.table.statuses_at
        return [row for row in rows if statuses[row] != REMOVED]

    # Reading.

    def row(self, row: int, fallback_key: Key | None = None) -> Row:
        """Return one row. ``fallback_key`` is used if its full key is not stored."""
        table = self.table
        key: Key | None = None if table.ids is None else table.ids[row]
        if key is None:
            key = fallback_key
        if key is None:
            raise _id_missing()
        values = table.values
        # Bypass the constructor of `Row`, which takes a sixth of the time of a read.
        return tuple.__new__(
            Row,
            (
                key,
                table.stamps_at[row],
                self.origins.names[table.origins_at[row]],
                table.epochs_at[row],
                table.statuses_at[row],
                self.holders.names[table.holders_at[row]],
                b"" if values is None else values[row] or b"",
            ),
        )

    def rows(self, rows: NDArray[np.int64]) -> Rows:
        """Return these rows with their full keys."""
        table = self.table
        if len(rows) <= _FEW:
            return Rows.of(map(self.row, rows.tolist()))
        keys = [] if table.ids is None else table.ids.take(rows).tolist()
        if len(keys) < len(rows) or None in keys:
            raise _id_missing()
        return Rows(
            keys=keys,
            stamps=table.stamps.take(rows),
            origins=[self.origins[number] for number in table.origins.take(rows).tolist()],
            epochs=table.epochs.take(rows),
            statuses=table.statuses.take(rows),
            holders=[self.holders[number] for number in table.holders.take(rows).tolist()],
            values=table.values_of(rows),
        )

    def sorted_rows(self, rows: list[int]) -> Rows:
        """Return these rows sorted by key."""
        ids = self.table.ids
        if ids is not None and len(rows) > 1:
            keys = {row: ids[row] for row in rows}
            if None in keys.values():
                raise _id_missing()
            rows = sorted(rows, key=keys.__getitem__)
        return self.rows(np.array(rows, dtype=np.int64))

    def packed(self, rows: NDArray[np.int64], *, known: int) -> PackedRows:
        """Pack these rows for a receiver that has the entries added up to position ``known``.

        The full keys of those entries are omitted.
        """
        if not len(rows):
            return PackedRows.empty()
        table = self.table
        heads = table.heads.take(rows, axis=0, mode="clip")
        statuses, origins, origin_of, holders, holder_of = self._split_marks(rows)
        ids: Objects | None = None
        if table.ids is not None:
            needs_key = table.births.take(rows) > known >> BIRTH_SHIFT
            if needs_key.any():
                ids = table.ids.take(rows)
                ids[~needs_key] = None
        # Copy into contiguous columns, since later steps scan each one several times.
        keys = heads.view(np.complex128)[:, 0].copy()
        return PackedRows(
            keys=keys.view(np.uint64).reshape(len(rows), STAMP_WORD),
            stamps=heads[:, STAMP_WORD].copy(),
            origins=origins,
            origin_of=origin_of,
            epochs=heads[:, STAMP_WORD + 1].copy(),
            statuses=statuses,
            holders=holders,
            holder_of=holder_of,
            ids=ids,
            values=None if table.values is None else table.values.take(rows),
            fingerprint=self._hasher.fingerprint,
        )

    def to_be_replaced(self, rows: NDArray[np.int64]) -> Replaced:
        """Return the status, origin and holder of rows that are about to change."""
        return Replaced(*self._split_marks(rows))

    def _split_marks(
        self, rows: NDArray[np.int64]
    ) -> tuple[
        NDArray[np.uint8], tuple[str, ...], NDArray[np.int64], tuple[str, ...], NDArray[np.int64]
    ]:
        """Split the marks of rows into statuses, origins and holders, as in `PackedRows`."""
        marks = self.table.marks.take(rows, mode="clip")
        of_origins = marks.view("<u2")[ORIGIN_SHIFT // 16 :: 4].astype(np.int64)
        of_holders = marks.view("<u4")[HOLDER_SHIFT // 32 :: 2].astype(np.int64)
        return (
            marks.astype(np.uint8),
            *_numbered(self.origins, of_origins),
            *_numbered(self.holders, of_holders),
        )

    def require_own_hashes(self, keys: NDArray[np.uint64], ids: Objects) -> None:
        """Raise `DecodeError` if a full key does not match its hash."""
        mismatched = places_where((self._hasher.hash_many(ids.tolist()) != keys).any(axis=1))
        if len(mismatched):
            raise DecodeError(
                "packed.ids", f"{ids[mismatched[0]]} came with the hash of another key"
            )

    # One row.

    def put_one(self, row: int, words: Words, written: Row, origin: int) -> int:
        """Store a version in ``row``, or in a new row if ``row`` is 0. Return the row."""
        if not row:
            row = self._add_one(words, written.key)
        table = self.table
        holder = self.holders.number(written.holder) if written.holder else 0
        old_holder = table.holders_at[row]
        if holder != old_holder:
            if old_holder:
                self._by_holder.remove_one(row, old_holder)
            if holder:
                if holder >= len(self.holders) - 1:
                    self._by_holder.reserve(groups=2 * len(self.holders))
                self._by_holder.add_one(row, holder)
            table.holders_at[row] = holder
            if old_holder and self._by_holder.is_empty(old_holder):
                self.holders.forget(old_holder)
        self.live_count += (written.status != REMOVED) - (table.statuses_at[row] != REMOVED)
        table.stamps_at[row] = written.stamp
        table.epochs_at[row] = written.epoch
        table.origins_at[row] = origin
        table.statuses_at[row] = written.status
        table.set_value(row, written.value)
        self.log.append_one(row)
        return row

    def _add_one(self, words: Words, key: Key) -> int:
        self.reserve(1)
        table = self.table
        row = table.take_one()
        place = HEAD_WORDS * row
        table.head_at[place], table.head_at[place + 1] = words
        self._index.insert_one(words[1], row)
        table.topics[row] = self.topics.add_one(row, words[0])
        self.note_birth(row, 1)
        table.set_id(row, key)
        return row

    # Batches.

    def add(self, keys: NDArray[np.uint64], ids: Objects | None) -> NDArray[np.int64]:
        """Allocate and return rows for distinct new keys. Call `put` next."""
        count = len(keys)
        self.reserve(count)
        table = self.table
        rows = table.take(count)
        table.put_keys(rows, keys)
        self._index.insert(keys, rows)
        where = run_of(rows) or rows
        table.topics[where] = self.topics.add(rows, np.ascontiguousarray(keys[:, 0]))
        self.note_birth(where, count)
        if ids is not None:
            table.set_ids(rows, ids)
        return rows

    def note_birth(self, rows: int | slice[int, int, None] | NDArray[np.int64], count: int) -> None:
        """Mark rows as new to every peer. They must take the next ``count`` log positions."""
        self.table.births[rows] = (self.log.position + count >> BIRTH_SHIFT) + 1

    def put(
        self,
        rows: NDArray[np.int64],
        stamps: NDArray[np.uint64],
        epochs: NDArray[np.uint64],
        marks: NDArray[np.uint64],
    ) -> None:
        """Store versions of distinct rows, and update the holder index and the live count."""
        table = self.table
        stored = np.empty(len(rows), dtype=np.uint64)
        for part in passes(len(rows)):
            places = rows[part]
            table.put_versions(places, stamps[part], epochs[part])
            table.marks.take(places, mode="clip", out=stored[part])
            table.marks[run_of(places) or places] = marks[part]
        # The lowest byte of a mark is the status.
        self.live_count += int(np.count_nonzero(marks.astype(np.uint8)))
        self.live_count -= int(np.count_nonzero(stored.astype(np.uint8)))
        changed = places_where((stored ^ marks) > _BELOW_HOLDER)
        if len(changed):
            stored, marks = taken_at(stored, changed), taken_at(marks, changed)
            self._change_holders(
                taken_at(rows, changed),
                (stored >> _HOLDER_SHIFT).view(np.int64),
                (marks >> _HOLDER_SHIFT).view(np.int64),
            )

    def _change_holders(
        self, rows: NDArray[np.int64], stored: NDArray[np.int64], holders: NDArray[np.int64]
    ) -> None:
        """Move rows from their stored holders to new ones in the index; 0 means no holder."""
        self._by_holder.reserve(groups=len(self.holders) + 1)
        left = places_where(stored)
        if len(left):
            self._leave_holders(rows.take(left), stored.take(left), keep=holders)
        taken = places_where(holders)
        if len(taken) < len(rows):
            rows, holders = rows.take(taken), holders.take(taken)
        self._by_holder.add(rows, holders)

    def _leave_holders(
        self, rows: NDArray[np.int64], groups: NDArray[np.int64], *, keep: NDArray[np.int64]
    ) -> None:
        self._by_holder.remove(rows, groups)
        for number in np.setdiff1d(self._by_holder.empty_of(groups), keep).tolist():
            self.holders.forget(number)

    def forget_unused_holders(self, numbers: list[int]) -> None:
        """Release holder numbers that were assigned for rows which then lost the merge."""
        self._by_holder.reserve(groups=len(self.holders) + 1)
        for number in numbers:
            if number and self.holders[number] and self._by_holder.is_empty(number):
                self.holders.forget(number)

    def drop(self, rows: NDArray[np.int64]) -> None:
        """Remove rows from the table, the indexes and the log."""
        if not len(rows):
            return
        table = self.table
        self.live_count -= int(np.count_nonzero(table.statuses.take(rows)))
        stored = table.holders.take(rows).astype(np.int64)
        taken = places_where(stored)
        if len(taken):
            no_holders = np.empty(0, dtype=np.int64)
            self._leave_holders(rows.take(taken), stored.take(taken), keep=no_holders)
        self.topics.remove(rows, table.topics.take(rows).astype(np.int64))
        self._index.delete(table.keys_of(rows), rows)
        self.log.discard(rows)
        table.free(rows)


def _numbered(
    names: Names[Origin] | Names[str], numbers: NDArray[np.int64]
) -> tuple[tuple[str, ...], NDArray[np.int64]]:
    """Return the distinct names of ``numbers``, and an index into them for each number."""
    if not len(numbers):
        return (), numbers
    used = places_where(np.bincount(numbers))
    named = names.names
    found = tuple([named[number] for number in used.tolist()])
    first, last = int(used[0]), int(used[-1])
    if last == first + len(used) - 1:
        # The numbers in use are consecutive, the common case.
        return found, numbers - first
    place = np.zeros(last + 1, dtype=np.int64)
    place[used] = np.arange(len(used))
    return found, place.take(numbers)


def _id_missing() -> CrdtError:
    return CrdtError(
        "LWWMap",
        "the full key of a row is not known here, only its hash",
        "read such rows in columns, or give full keys with the rows",
    )


class Names[Name: str]:
    """Maps names to numbers and back. Number 0 is reserved for the *null* name.

    >>> names = Names[str]("")
    >>> names.number("b"), names.number("a"), names.number("b"), names[2]
    (1, 2, 1, 'a')
    >>> names.forget(1)
    >>> names.find("b"), names.used_count, names.number("c"), list(names)
    (0, 1, 1, ['a', 'c'])
    """

    __slots__ = ("_free", "_numbers", "names")

    def __init__(self, null: Name) -> None:
        #: The name of each number; the null name for a released number. Read-only.
        self.names: list[Name] = [null]
        self._numbers: dict[Name, int] = {}
        self._free: list[int] = []

    def __len__(self) -> int:
        """Return how many numbers are allocated, including released ones and 0."""
        return len(self.names)

    @property
    def used_count(self) -> int:
        """The count of names that have a number."""
        return len(self._numbers)

    def __iter__(self) -> Iterator[Name]:
        return iter(self._numbers)

    def __getitem__(self, number: int) -> Name:
        return self.names[number]

    def find(self, name: Name) -> int:
        """Return the number of a name, or 0 if it has none."""
        return self._numbers.get(name, 0)

    def number(self, name: Name) -> int:
        """Return the number of a name, assigning one if needed."""
        number = self._numbers.get(name)
        if number is None:
            if self._free:
                number = self._free.pop()
                self.names[number] = name
            else:
                number = len(self.names)
                self.names.append(name)
            self._numbers[name] = number
        return number

    def numbers(self, names: Sequence[Name]) -> tuple[list[int], list[int]]:
        """Return the number of each name (0 for the null name), and the newly assigned numbers."""
        found = list(map(self._numbers.get, names, repeat(0)))
        assigned: list[int] = []
        if 0 in found:
            for place, name in enumerate(names):
                if not found[place] and name != self.names[0]:
                    found[place] = self.number(name)
                    assigned.append(found[place])
        return found, assigned

    def forget(self, number: int) -> None:
        """Release a number. Nothing may still refer to it."""
        del self._numbers[self.names[number]]
        self.names[number] = self.names[0]
        self._free.append(number)
