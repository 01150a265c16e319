"""Finds rows by key, by a shared value and by topic, for whole batches at once.

`KeyIndex` is a hash table, and `GroupIndex` a set of doubly linked lists stored in columns.
`TopicIndex` combines the two: a topic is stored as just an 8-byte hash and the head of its list.
"""

from __future__ import annotations

from struct import Struct
from typing import TYPE_CHECKING, Final

import numpy as np

from crdt.arrays import leaders, order_of, passes, places_where, records_of

if TYPE_CHECKING:
    from collections.abc import Iterator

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
#: Reads the tags of one bucket. Each slot is two halves: the row, then the tag.
_TAGS: Final = Struct("4xI" * _SLOTS)
#: This multiplier and shift pack four bytes of 0 or 1 into a 4-bit number.
_PACK_MULTIPLIER: Final = np.uint32(0x01020408)
_PACK_SHIFT: Final = np.uint32(24)
#: The index of the lowest set bit of a 4-bit number; -1 for zero.
_FIRST: Final[NDArray[np.int64]] = np.array([-1, 0, 1, 0, 2, 0, 1, 0, 3, 0, 1, 0, 2, 0, 1, 0])


class KeyIndex:
    """Maps hashed keys to row numbers.

    It uses open addressing with buckets of four slots, so one gather of 32 bytes resolves almost
    every lookup. A slot is ``tag << 32 | row``. The tag is the upper half of the key's last word
    and is never zero. An empty slot (0) therefore matches nothing, and a slot XOR the wanted tag is
    a row number exactly when the tags are equal. Matches are verified against the key column.

    If a bucket is full, the key overflows to the next one, and the full bucket counts it in
    ``_over``. A lookup continues only past buckets with a nonzero count. A deletion clears the slot
    and decrements the counts. Deletion markers would instead fill every bucket under churn, until a
    miss scanned the whole table. With counts, the table is rebuilt only to grow.

    Row 0 is reserved and means "not found". The load factor is at most 9/16.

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
        tag, bucket = last >> 32 | 1, last & self._mask_one
        while True:
            if tag in _TAGS.unpack_from(self._half_at, bucket * _TAGS.size):
                for row in self._half_at[bucket * _HALVES : (bucket + 1) * _HALVES : 2]:
                    if row and self._last_at[row] == last and self._first_at[row] == first:
                        return row
            if not self._over_at[bucket]:
                return 0
            bucket = (bucket + 1) & self._mask_one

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
    bits: NDArray[np.uint32] = marked.view("<u4").reshape(-1) * _PACK_MULTIPLIER >> _PACK_SHIFT
    return _FIRST.take(bits, mode="clip")


def _buckets_for(count: int) -> int:
    buckets = _BUCKETS_MIN
    while _capacity_of(buckets) < count:
        buckets *= 2
    return buckets


def _capacity_of(buckets: int) -> int:
    """Return the key limit for this many buckets. Above it, too many keys overflow."""
    return buckets * 9 // 4


_FIRST_START: Final = np.zeros(1, dtype=np.int64)


class GroupIndex:
    """Maps a group number to its rows, newest first.

    Each row links to the next and the previous row of its group, and each group has a head. That
    takes 8 bytes per row, 4 per group, and no Python objects. Row 0 is reserved and terminates a
    list.

    A batch is linked at once: it is sorted by group, and each run is prepended to its group's list.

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
        start = np.concatenate([_FIRST_START, end + 1])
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


_TOPICS_MIN: Final = 16


class TopicIndex:
    """Maps the hash of a topic to its rows. Topics without rows take no space.

    Two topics may have the same hash, so the caller compares names where they are stored.

    >>> topics = TopicIndex(rows=8)
    >>> numbers = topics.add(np.array([1, 2, 3]), np.array([70, 80, 70], dtype=np.uint64))
    >>> topics.rows_of(70), len(topics)
    ([1, 3], 2)
    >>> topics.remove(np.array([1, 3]), numbers[[0, 2]])
    >>> topics.rows_of(70), len(topics)
    ([], 1)
    """

    __slots__ = ("_free", "_groups", "_index", "_used", "_words")

    def __init__(self, *, rows: int, topics: int = 0) -> None:
        capacity = max(topics + 1, _TOPICS_MIN)
        #: uint64[topics, 1]: the hash of each topic. Number 0 is reserved.
        self._words: NDArray[np.uint64] = np.zeros((capacity, 1), dtype=np.uint64)
        self._index = KeyIndex(self._words, capacity=topics)
        self._groups = GroupIndex(rows=rows, groups=capacity)
        self._used = 1
        self._free: list[int] = []

    def __len__(self) -> int:
        return len(self._index)

    @property
    def capacity(self) -> int:
        """The exclusive upper bound on row numbers."""
        return self._groups.capacity

    @property
    def nbytes(self) -> int:
        """The size of the columns in bytes."""
        return self._words.nbytes + self._index.nbytes + self._groups.nbytes

    def reserve(self, rows: int) -> None:
        """Make room for row numbers below ``rows``."""
        self._groups.reserve(rows=rows)

    def has(self, word: int) -> bool:
        """Return whether a topic has rows."""
        return self._index.find_one(word, word) > 0

    def rows_of(self, word: int) -> list[int]:
        """Return the rows of a topic, most recently added first."""
        number = self._index.find_one(word, word)
        return self._groups.rows_of(number) if number else []

    def add(self, rows: NDArray[np.int64], words: NDArray[np.uint64]) -> NDArray[np.int64]:
        """Add rows to topics, and return the topic number of each row."""
        query = words.reshape(-1, 1)
        numbers = self._index.find(query)
        missing = places_where(numbers == 0)
        if len(missing):
            unknown = query.take(missing, axis=0)
            numbers[missing] = self._add_topics(unknown)
        self._groups.add(rows, numbers)
        return numbers

    def _add_topics(self, unknown: NDArray[np.uint64]) -> NDArray[np.int64]:
        """Add new topics, which may contain duplicates, and return the number of each."""
        leading = leaders(unknown.reshape(-1))
        each = places_where(leading == np.arange(len(leading)))
        fresh = unknown.take(each, axis=0)
        numbers = np.empty(len(leading), dtype=np.int64)
        numbers[each] = given = self._take(fresh.reshape(-1))
        self._index.insert(fresh, given)
        return numbers.take(leading)

    def remove(self, rows: NDArray[np.int64], numbers: NDArray[np.int64]) -> None:
        """Remove rows from their topics."""
        self._groups.remove(rows, numbers)
        empty = self._groups.empty_of(numbers)
        self._index.delete(self._words.take(empty, axis=0), empty)
        self._free.extend(empty.tolist())

    def add_one(self, row: int, word: int) -> int:
        """Add a row to a topic, and return the topic's number."""
        number = self._index.find_one(word, word)
        if not number:
            number = self._free.pop() if self._free else self._grow(1)
            self._words[number, 0] = word
            self._index.insert_one(word, number)
        self._groups.add_one(row, number)
        return number

    def _take(self, words: NDArray[np.uint64]) -> NDArray[np.int64]:
        """Allocate numbers for distinct new topics."""
        count = len(words)
        reused = [self._free.pop() for _ in range(min(count, len(self._free)))]
        fresh = count - len(reused)
        numbers = np.empty(count, dtype=np.int64)
        numbers[: len(reused)] = reused
        numbers[len(reused) :] = np.arange(self._used, self._used + fresh)
        self._grow(fresh)
        self._words[numbers, 0] = words
        return numbers

    def _grow(self, fresh: int) -> int:
        """Allocate numbers that were never used, and return the first."""
        self._used += fresh
        if self._used > len(self._words):
            longer = np.zeros((max(self._used, len(self._words) * 3 // 2), 1), dtype=np.uint64)
            longer[: len(self._words)] = self._words
            self._words = longer
            self._index.use(longer)
            self._groups.reserve(groups=len(longer))
        return self._used - fresh
