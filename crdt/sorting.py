"""Sorts integers and finds duplicates in linear time.

For ten thousand or more 64-bit words, numpy's sort takes 25 to 35 ns per word. These functions take
2 to 15 ns, and a bootstrap passes each row through them three times.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np

from crdt.aligned_records import places_where

if TYPE_CHECKING:
    from numpy.typing import NDArray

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
