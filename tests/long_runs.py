"""Counts and seeds of the long run.

*Fresh* seeds are for tests that must pass with any seed. They are the same in every run, unless
`SEED` in the environment sets the first one, as `make test-fresh` does. `SOAK` multiplies every
count.
"""

import os
from typing import Final

import pytest

__all__ = ["examples_of_a_machine", "fresh_seeds", "long_cases", "repeats", "seeds", "variants"]

#: Above nearly all seeds that tests name. `.ci/long` has the same number.
_FRESH_MIN: Final = 1_000_000
#: Hypothesis keeps a record of every example in a run, and some records take 1 MB.
_PART_MAX: Final = 1_000


def repeats(count: int) -> int:
    """Return `count` times `SOAK`."""
    return count * int(os.environ.get("SOAK") or 1)


def fresh_seeds(count: int) -> range:
    """Return `repeats(count)` seeds, for a test that must pass with any seed."""
    first = int(os.environ.get("SEED") or _FRESH_MIN)
    return range(first, first + repeats(count))


def long_cases(*values: object) -> list[object]:
    """Return values for `parametrize` that only the long run has."""
    return [pytest.param(value, marks=pytest.mark.long) for value in values]


def variants(first: object, *others: object) -> list[object]:
    """Return values for `parametrize`: the first in the test's own tier, the others long."""
    return [first, *long_cases(*others)]


def seeds(first: int, *further: int, fresh: int = 0) -> list[object]:
    """Return the `variants` of these seeds, and `fresh` fresh ones for the long run."""
    return variants(first, *further, *fresh_seeds(fresh))


def examples_of_a_machine(usual: int, *, long: int) -> list[int]:
    """Return the examples for a state machine of Hypothesis, in parts that fit in memory.

    The long run's stage `properties` has `long` of them, and all other runs have `usual`.
    """
    is_long = os.environ.get("HYPOTHESIS_PROFILE") == "long"
    examples = max(repeats(long), usual) if is_long else usual
    parts = -(-examples // _PART_MAX)
    return [examples // parts] * parts
