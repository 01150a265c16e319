"""Array operations for large batches: records aligned to cache lines, and linear-time sorting."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, overload

import numpy as np

if TYPE_CHECKING:
    from collections.abc import Iterator

    from numpy.typing import ArrayLike, NDArray

type Part = slice[int | None, int | None, None]
type Objects = NDArray[np.object_[object]]

# Records of 64-bit words, which keep fields that are read together in one cache line.
#
# With one column per field, a row touches one cache line per column, and those misses dominate a
# batch of scattered rows. So the fields that a merge compares form one 32-byte record, which never
# straddles two lines. A `Field` presents one field of all records as a column.


#: The size of a cache line, in words.
_LINE: Final = 8
#: Rows per pass, so that the data of a pass stays in a core's cache until it is written.
_PASS: Final = 10 << 10


def records_of(count: int, words: int) -> NDArray[np.uint64]:
    """Return a zeroed uint64[count, words], aligned to a cache line.

    >>> records_of(3, 4).shape
    (3, 4)
    """
    # The OS supplies zeroed pages lazily. Writing the zeros would cause a pause.
    buffer: NDArray[np.uint64] = np.zeros(count * words + _LINE - 1, dtype=np.uint64)
    address: int = buffer.__array_interface__["data"][0]
    start = -(address // buffer.itemsize) % _LINE
    return buffer[start : start + count * words].reshape(count, words)


def passes(count: int) -> Iterator[slice[int, int, None]]:
    """Yield slices of about equal length that cover ``range(count)`` in order.

    >>> [part.stop for part in passes(20_000)], list(passes(0))
    ([10000, 20000], [])
    """
    if count:
        size = -(-count // -(-count // _PASS))
        for start in range(0, count, size):
            yield slice(start, min(start + size, count))


def run_of(rows: NDArray[np.int64]) -> slice[int, int, None] | None:
    """Return the rows as a slice if consecutive, else None. Slices are written 3 times as fast.

    >>> run_of(np.array([4, 5, 6])), run_of(np.array([4, 6, 5, 7]))
    (slice(4, 7, None), None)
    """
    if not len(rows):
        return None
    first, last = int(rows[0]), int(rows[-1])
    if last - first != len(rows) - 1 or not (rows[1:] > rows[:-1]).all():
        return None
    return slice(first, last + 1)


def places_where[Number: (np.uint64, np.uint32, np.uint16, np.uint8)](
    marked: NDArray[Number | np.int64 | np.bool_],
) -> NDArray[np.int64]:
    """Return the indices of nonzero items, a microsecond faster than `np.flatnonzero`.

    >>> places_where(np.array([False, True, True])).tolist()
    [1, 2]
    """
    places: NDArray[np.int64] = marked.nonzero()[0]
    return places


def taken_at[Item: (np.int64, np.uint64)](
    column: NDArray[Item], places: NDArray[np.int64]
) -> NDArray[Item]:
    """Return the items at ascending indices, or the column itself if all are selected."""
    return column if len(places) == len(column) else column.take(places, axis=0)


class Field[Number: (np.uint64, np.uint32, np.uint16, np.uint8)]:
    """One field of all records, read and written by row number.

    >>> table = records_of(3, 4)
    >>> stamps = Field(table.reshape(-1), 4, 2)
    >>> stamps[np.array([0, 2])] = 7
    >>> stamps.take(np.array([1, 2])).tolist(), stamps[:].tolist(), int(table[2, 2])
    ([0, 7], [7, 0, 7], 7)

    Attributes:
        column: A strided view for full scans. Never `take` from it, since that copies it first.
    """

    __slots__ = ("_at", "_flat", "_step", "column")

    def __init__(self, flat: NDArray[Number], step: int, at: int) -> None:
        self._flat: NDArray[Number] = flat
        self._step = step
        self._at = at
        self.column: NDArray[Number] = flat[at::step]

    def take(self, rows: NDArray[np.int64]) -> NDArray[Number]:
        """Return the field's values for these rows."""
        places = rows * self._step
        places += self._at
        # Rows are always in range, and bounds checks would take a third longer.
        taken: NDArray[Number] = self._flat.take(places, mode="clip")
        return taken

    @overload
    def __getitem__(self, where: int) -> int: ...

    @overload
    def __getitem__(self, where: Part) -> NDArray[Number]: ...

    def __getitem__(self, where: int | Part) -> int | NDArray[Number]:
        return self.column[where] if isinstance(where, slice) else int(self.column[where])

    def __setitem__(self, where: int | Part | NDArray[np.int64], value: ArrayLike) -> None:
        if isinstance(where, np.ndarray):
            self._flat[where * self._step + self._at] = value
        else:
            self.column[where] = value


# Sorting integers and finding duplicates in linear time.
#
# For ten thousand or more 64-bit words, numpy's sort takes 25 to 35 ns per word. These functions
# take 2 to 15 ns, and a bootstrap passes each row through them three times.

#: numpy's stable sort is a radix sort for 16-bit numbers.
_DIGIT: Final = 16
_DIGIT_MASK: Final = (1 << _DIGIT) - 1
#: Hash table slots per word. More slots mean fewer collisions.
_SLOTS_PER_WORD: Final = 4
#: Fewer words than this are sorted, which is cheaper than another round of hashing.
_FEW: Final = 64
#: Up to this many words, `repeats` simply sorts.
_SORTED_MAX: Final = 2000


def order_of(numbers: NDArray[np.int64]) -> NDArray[np.int64]:
    """Return the indices of a stable ascending sort of numbers from 0 to 2**32 - 1.

    >>> order_of(np.array([7, 100_000, 3, 7])).tolist()
    [2, 0, 3, 1]
    """
    order = numbers.astype(np.uint16).argsort(kind="stable")
    if int(numbers.max(initial=0)) > _DIGIT_MASK:
        upper = (numbers >> _DIGIT).astype(np.uint16)
        order = order.take(upper.take(order).argsort(kind="stable"))
    return order


def leaders(words: NDArray[np.uint64]) -> NDArray[np.int64]:
    """Return, for each word, the index of its *leader*: one representative of all equal words.

    >>> places = leaders(np.array([5, 9, 5, 9, 7], dtype=np.uint64))
    >>> int(places[0]) == int(places[2]) in (0, 2), int(places[4])
    (True, 4)
    """
    leading, _, collided = _lead(words, words)
    for shift in (_DIGIT, 2 * _DIGIT, 3 * _DIGIT):
        if len(collided) < _FEW:
            break
        # These words lost their slots to different words. Retry with other bits.
        rest = words.take(collided)
        again, _, left = _lead(rest, rest >> np.uint64(shift))
        leading[collided] = collided.take(again)
        collided = collided.take(left)
    if len(collided):
        _, first, which = np.unique(words.take(collided), return_index=True, return_inverse=True)
        leading[collided] = collided.take(first).take(which)
    return leading


def repeats(words: NDArray[np.uint64]) -> bool:
    """Return whether any word occurs twice.

    >>> repeats(np.array([1, 2, 1], dtype=np.uint64)), repeats(np.array([1, 2], dtype=np.uint64))
    (True, False)
    """
    candidates = words
    if len(words) > _SORTED_MAX:
        _, losers, collided = _lead(words, words)
        if len(collided) < len(losers):
            return True
        # Two losers may equal each other without being equal to the winner.
        candidates = words.take(collided)
    candidates = np.sort(candidates)
    return bool((candidates[1:] == candidates[:-1]).any())


def _lead(
    words: NDArray[np.uint64], bits: NDArray[np.uint64]
) -> tuple[NDArray[np.int64], NDArray[np.int64], NDArray[np.int64]]:
    """Pick one leader for each set of words with the same low ``bits``.

    Returns:
        The index of each word's leader, the indices of the words that are not leaders, and the
        subset of those that differ from their leader.
    """
    count = len(words)
    size = 1 << (_SLOTS_PER_WORD * count - 1).bit_length()
    places = (bits & np.uint64(size - 1)).view(np.int64)
    number = np.arange(count, dtype=np.uint16 if count <= _DIGIT_MASK + 1 else np.uint32)
    # Equal words map to the same slot. If several words write to a slot, one wins.
    table = np.empty(size, dtype=number.dtype)
    table[places] = number
    leading = table.take(places, mode="clip").astype(np.int64)
    losers = places_where(leading != number)
    collided = losers[words.take(losers) != words.take(leading.take(losers))]
    return leading, losers, collided
