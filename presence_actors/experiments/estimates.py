"""Estimates a median from repeated runs, assuming nothing about their distribution."""

from __future__ import annotations

import statistics
from collections.abc import Iterable
from math import comb
from typing import Final

from presence_actors.experiments.results import Estimate

__all__ = ["estimate"]

_CONFIDENCE: Final = 0.95


def estimate(values: Iterable[float | None]) -> Estimate | None:
    """Return the median of the values that exist, or None if there are none.

    The interval runs from the k-th smallest to the k-th largest value, for the largest k that gives
    95 % confidence. Below six values no k does, and it is the whole range: 94 % for five.
    """
    ordered = sorted(value for value in values if value is not None)
    count = len(ordered)
    if not count:
        return None

    def confidence(rank: int) -> float:
        # The interval misses if fewer than `rank` values fall on one side of the true median.
        return 1 - 2 * sum(comb(count, fewer) for fewer in range(rank)) / (1 << count)

    rank = 1
    while confidence(rank + 1) >= _CONFIDENCE:
        rank += 1
    return Estimate(
        median=round(statistics.median(ordered), 3),
        low=ordered[rank - 1],
        high=ordered[-rank],
        confidence=round(confidence(rank), 3),
        runs=count,
    )
