"""Counts delays in fixed buckets, for metrics."""

from bisect import bisect_left
from typing import Final

import msgspec

#: The inclusive upper bounds of the buckets. One more bucket takes all longer delays.
BOUNDS_MS: Final = (2, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 60_000)


class Histogram(msgspec.Struct):
    """The number of delays in each bucket, and their sum.

    >>> delays = Histogram()
    >>> for delay_ms in (-3, 2, 3):
    ...     delays.add(delay_ms)
    >>> delays.counts[:3], delays.sum_ms
    ([2, 1, 0], 5)
    """

    counts: list[int] = msgspec.field(default_factory=lambda: [0] * (len(BOUNDS_MS) + 1))
    sum_ms: int = 0

    def add(self, delay_ms: int) -> None:
        """Count a delay. A negative one, which clocks that differ can cause, counts as 0."""
        self.counts[bisect_left(BOUNDS_MS, delay_ms)] += 1
        self.sum_ms += max(0, delay_ms)
