"""A hash table from hashed keys to rows that handles whole batches at once.

It uses open addressing with buckets of four slots, so one gather of 32 bytes resolves almost every
lookup. A slot is ``tag << 32 | row``. The tag is the upper half of the key's last word and is never
zero. An empty slot (0) therefore matches nothing, and a slot XOR the wanted tag is a row number
exactly when the tags are equal. Matches are verified against the key column.

If a bucket is full, the key overflows to the next one, and the full bucket counts it in ``_over``.
A lookup continues only past buckets with a nonzero count. A deletion clears the slot and decrements
the counts. Deletion markers would instead fill every bucket under churn, until a miss scanned the
whole table. With counts, the table is rebuilt only to grow.

Row 0 is reserved and means "not found". The load factor is at most 9/16.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np

from crdt.aligned_records import passes, places_where, records_of

if TYPE_CHECKING:
    from numpy.typing import NDArray

_SLOTS: Final = 4
_ROW_MASK: Final = (1 << 32) - 1
_TAG_MASK: Final = _ROW_MASK << 32
_TAG_BIT: Final = 1 << 32
#: Fewer keys than this are handled one by one, which is cheaper than a vectorised round.
_ONE_BY_ONE: Final = 16
#: Keys per pass when the table grows, so that a pass stays in the CPU cache.
_PASS: Final = 1 << 15
_BUCKETS_MIN: Final = 4
_HALVES: Final = 2 * _SLOTS
#: This multiplier and shift pack four bytes of 0 or 1 into a 4-bit number.
_PACK_MULTIPLIER: Final = np.uint32(0x01020408)
_PACK_SHIFT: Final = np.uint32(24)
#: The index of the lowest set bit of a 4-bit number; -1 for zero.
_FIRST: Final = np.array([-1, 0, 1, 0, 2, 0, 1, 0, 3, 0, 1, 0, 2, 0, 1, 0])


class KeyIndex:
    """Maps hashed keys to row numbers.

    The index does not copy keys. It reads them from the first words of the owner's records,
    uint64[rows, width]. The owner calls `use` when it reallocates the records.

    >>> keys = np.array([[0, 0], [7, 1 << 40], [7, 2 << 40]], dtype=np.uint64)
    >>> index = KeyIndex(keys, capacity=2)
    >>> index.insert(keys[1:], np.array([1, 2]))
    >>> index.find(keys[[2, 1, 0]]).tolist(), index.find_one(7, 2 << 40)
    ([2, 1, 0], 2)
    """

    __slots__ = (
        "_buckets",
        "_count",
        "_first_at",
        "_half_at",
        "_keys",
        "_last_at",
        "_mask",
        "_mask_one",
        "_over",
        "_over_at",
        "_slot_at",
        "_slots",
        "_width",
        "_words",
    )

    _slot_at: memoryview
    _half_at: memoryview
    _over_at: memoryview
    _first_at: memoryview
    _last_at: memoryview

    def __init__(
        self, keys: NDArray[np.uint64], *, words: int | None = None, capacity: int = 0
    ) -> None:
        self._width = keys.shape[1]
        self._words = words or self._width
        self._count = 0
        self.use(keys)
        self._allocate(_buckets_for(capacity))

    def __len__(self) -> int:
        return self._count

    @property
    def nbytes(self) -> int:
        """The size of the table in bytes."""
        return self._slots.nbytes + self._over.nbytes

    def use(self, keys: NDArray[np.uint64]) -> None:
        """Switch to a new array of records, which has the same keys at the same rows."""
        self._keys = keys
        self._first_at, self._last_at = keys[:, 0].data, keys[:, self._words - 1].data

    def reserve(self, count: int) -> None:
        """Make room for ``count`` keys in total."""
        if count > _capacity_of(len(self._buckets)):
            self._grow(_buckets_for(count))

    # Batches.

    def find(self, query: NDArray[np.uint64]) -> NDArray[np.int64]:
        """Return the row of each key in uint64[n, words], or 0 for an unknown key."""
        return self._find(query, None)

    def find_records(
        self, query: NDArray[np.uint64]
    ) -> tuple[NDArray[np.int64], NDArray[np.uint64]]:
        """Return the rows as `find` does, and their non-key words, uint64[width - words, n]."""
        rest = np.empty((self._width - self._words, len(query)), dtype=np.uint64)
        return self._find(query, rest), rest

    def _find(
        self, query: NDArray[np.uint64], rest: NDArray[np.uint64] | None
    ) -> NDArray[np.int64]:
        rows = np.empty(len(query), dtype=np.int64)
        if len(query) < _ONE_BY_ONE:
            further = np.arange(len(query))
            rows[:] = self._find_each(query)
        else:
            further = np.concatenate(
                [
                    self._probe(query[part], 0, rows[part], None if rest is None else rest[:, part])
                    + part.start
                    for part in passes(len(query))
                ]
            )
            rows[further] = self._find_further(query.take(further, axis=0))
        self._read_rest(rest, rows, further)
        return rows

    def _find_further(self, query: NDArray[np.uint64]) -> NDArray[np.int64]:
        """Return the rows of keys that were not found in their first bucket."""
        rows = np.empty(len(query), dtype=np.int64)
        at = np.arange(len(query))
        step = 0
        while len(at) >= _ONE_BY_ONE:
            step += 1
            found = np.empty(len(at), dtype=np.int64)
            further = self._probe(query, step, found, None)
            rows[at] = found
            at, query = at.take(further), query.take(further, axis=0)
        rows[at] = self._find_each(query)
        return rows

    def _read_rest(
        self, rest: NDArray[np.uint64] | None, rows: NDArray[np.int64], places: NDArray[np.int64]
    ) -> None:
        """Fill ``rest`` with the non-key words of the records, at these query indices."""
        if rest is not None and len(places):
            stored = self._keys.take(rows.take(places), axis=0)
            for at, column in enumerate(rest, self._words):
                column[places] = stored[:, at]

    def insert(self, query: NDArray[np.uint64], rows: NDArray[np.int64]) -> None:
        """Insert distinct new keys with their rows.

        The key column must already contain the keys.
        """
        self.reserve(self._count + len(rows))
        self._count += len(rows)
        last = np.ascontiguousarray(query[:, -1])
        for part in passes(len(rows)):
            self._place(last[part], rows[part])

    def delete(self, query: NDArray[np.uint64], rows: NDArray[np.int64]) -> None:
        """Delete existing keys, each given with its row."""
        self._count -= len(rows)
        last = np.ascontiguousarray(query[:, -1])
        wanted = _tags(last) | rows.view(np.uint64)
        buckets = (last & self._mask).view(np.int64)
        while len(wanted):
            column = _first_of(self._buckets.take(buckets, axis=0) == wanted[:, None])
            here = column >= 0
            self._slots[buckets[here] * _SLOTS + column[here]] = 0
            elsewhere = places_where(~here)
            wanted, buckets = wanted.take(elsewhere), buckets.take(elsewhere)
            np.subtract.at(self._over, buckets, np.uint32(1))
            buckets = self._next(buckets)

    # One key, given as separate words.

    def find_one(self, first: int, last: int) -> int:
        """Return the row of a key of one or two words, or 0 if it is unknown."""
        # Read each slot as two halves, row then tag, to keep the Python integers small.
        tag = last >> 32 | 1
        half_at, mask = self._half_at, self._mask_one
        bucket = last & mask
        while True:
            start = bucket * _HALVES + 1
            for place in range(start, start + _HALVES, 2):
                if half_at[place] == tag:
                    row: int = half_at[place - 1]
                    if self._last_at[row] == last and self._first_at[row] == first:
                        return row
            if not self._over_at[bucket]:
                return 0
            bucket = (bucket + 1) & mask

    def _find_each(self, query: NDArray[np.uint64]) -> list[int]:
        return [self.find_one(key[0], key[-1]) for key in query.tolist()]

    def insert_one(self, last: int, row: int) -> None:
        """Insert a new key, given its last word and its row."""
        if self._count >= _capacity_of(len(self._buckets)):
            self._grow(2 * len(self._buckets))
        self._count += 1
        self._place_one(last & self._mask_one, (last | _TAG_BIT) & _TAG_MASK | row)

    # Internals.

    def _probe(
        self,
        query: NDArray[np.uint64],
        step: int,
        rows: NDArray[np.int64],
        rest: NDArray[np.uint64] | None,
    ) -> NDArray[np.intp]:
        """Probe one bucket per key, ``step`` buckets after the key's first bucket.

        Fills in ``rows`` (0 if not found) and ``rest`` (the non-key words of each record).

        Returns:
            The indices of keys that may be in a later bucket. All others are found or absent.
        """
        last = np.ascontiguousarray(query[:, -1])
        buckets = (last + np.uint64(step) & self._mask).view(np.int64)
        tags = _tags(last)
        slots = self._buckets.take(buckets, axis=0, mode="clip")
        # Go slot by slot. Reducing per bucket would make numpy run 10,000 loops of four items.
        low = rows.view(np.uint64)
        np.bitwise_xor(slots[:, 0], tags, out=low)
        other = np.empty_like(low)
        for slot in (1, 2, 3):
            np.bitwise_xor(slots[:, slot], tags, out=other)
            np.minimum(low, other, out=low)
        tagged = low <= _ROW_MASK
        hits = np.count_nonzero(tagged)
        if not hits:
            # A batch of new entries: there is nothing to verify.
            rows[:] = 0
            if rest is not None:
                rest[:] = 0
            return places_where(self._over.take(buckets, mode="clip"))
        # Without a matching tag the row number is invalid. It is clipped here and masked below.
        stored = self._keys.take(rows, axis=0, mode="clip")
        found = stored[:, 0] == query[:, 0]
        if self._words > 1:
            found &= stored[:, 1] == query[:, 1]
        found &= tagged
        if rest is not None:
            rest[:] = stored[:, self._words :].T
        missed = places_where(~found)
        if not len(missed):
            return missed
        rows[missed] = 0
        if rest is not None:
            for column in rest:
                column[missed] = 0
        if hits + len(missed) > len(rows):
            # Another key with the same tag may hide the wanted key in the same bucket.
            same_tag = tagged.take(missed)
            clashes, missed = missed[same_tag], missed[~same_tag]
            rows[clashes] = self._find_each(query.take(clashes, axis=0))
            self._read_rest(rest, rows, clashes)
        return missed[self._over.take(buckets.take(missed)) > 0]

    def _next(self, buckets: NDArray[np.int64]) -> NDArray[np.int64]:
        return (buckets + 1) & self._mask_one

    def _place(self, last: NDArray[np.uint64], rows: NDArray[np.int64]) -> None:
        buckets = (last & self._mask).view(np.int64)
        wanted = _tags(last)
        wanted |= rows.view(np.uint64)
        while len(wanted) >= _ONE_BY_ONE:
            places = _first_of(self._buckets.take(buckets, axis=0, mode="clip") == 0)
            full = places_where(places < 0)
            places += buckets * _SLOTS
            # Keys with a full bucket write to a spare slot after the table, which is then cleared.
            places[full] = len(self._slots) - 1
            self._slots[places] = wanted
            self._slots[-1] = 0
            # If several keys write to one slot, one wins and the others retry.
            left = places_where(self._slots.take(places, mode="clip") != wanted)
            self._overflow(buckets, full)
            wanted, buckets = wanted.take(left), buckets.take(left)
        for bucket, slot in zip(buckets.tolist(), wanted.tolist(), strict=True):
            self._place_one(bucket, slot)

    def _overflow(self, buckets: NDArray[np.int64], places: NDArray[np.intp]) -> None:
        """Move the keys at these indices to their next buckets, and count the overflows."""
        if len(places):
            left = buckets.take(places)
            np.add.at(self._over, left, np.uint32(1))
            buckets[places] = self._next(left)

    def _place_one(self, bucket: int, slot: int) -> None:
        while True:
            for place in range(bucket * _SLOTS, bucket * _SLOTS + _SLOTS):
                if not self._slot_at[place]:
                    self._slot_at[place] = slot
                    return
            self._over_at[bucket] += 1
            bucket = (bucket + 1) & self._mask_one

    def _allocate(self, buckets: int) -> None:
        room = records_of(buckets + 1, _SLOTS)
        self._buckets = room[:buckets]
        #: All slots, plus a spare one at the end that stays empty.
        self._slots = room.reshape(-1)[: buckets * _SLOTS + 1]
        self._over: NDArray[np.uint32] = np.zeros(buckets, dtype=np.uint32)
        self._mask = np.uint64(buckets - 1)
        self._mask_one = buckets - 1
        self._slot_at = self._slots.data
        self._half_at = self._slots.view("<u4").data
        self._over_at = self._over.data

    def _grow(self, buckets: int) -> None:
        used = self._slots[self._slots != 0]
        self._allocate(buckets)
        for start in range(0, len(used), _PASS):
            rows = (used[start : start + _PASS] & _ROW_MASK).view(np.int64)
            # Take whole records for one word, since `take` on a strided column copies all of it.
            self._place(self._keys.take(rows, axis=0)[:, self._words - 1], rows)


def _tags(last: NDArray[np.uint64]) -> NDArray[np.uint64]:
    tags = last | np.uint64(_TAG_BIT)
    tags &= np.uint64(_TAG_MASK)
    return tags


def _first_of(marked: NDArray[np.bool_]) -> NDArray[np.int64]:
    """Return the index of the first true item in each row of bool[n, 4], or -1."""
    return _FIRST.take(
        marked.view("<u4").reshape(-1) * _PACK_MULTIPLIER >> _PACK_SHIFT, mode="clip"
    )


def _buckets_for(count: int) -> int:
    buckets = _BUCKETS_MIN
    while _capacity_of(buckets) < count:
        buckets *= 2
    return buckets


def _capacity_of(buckets: int) -> int:
    """Return the key limit for this many buckets. Above it, too many keys overflow."""
    return buckets * 9 // 4
