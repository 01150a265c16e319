"""Counts and seeds of the long run. `python -m tests.long_runs` prints the first fresh seed.

Fresh seeds come from the commit, so each commit tries new ones, and a failure can be replayed.
`SEED` in the environment sets the first one instead, and `SOAK` multiplies every count.
"""

import os
import subprocess
from functools import cache
from pathlib import Path
from typing import Final

import pytest

__all__ = ["fresh_seeds", "long_cases", "parts_of", "repeats", "seeds", "variants"]

#: Above every fixed seed. It is also the first fresh seed where there is no commit.
_FRESH_MIN: Final = 1_000_000
#: Hypothesis keeps a record of every example in a run, and some records take 1 MB.
_PART_MAX: Final = 1_000


def repeats(count: int) -> int:
    """Return `count` times `SOAK`."""
    return count * int(os.environ.get("SOAK") or 1)


@cache
def _seed_of_commit() -> int:
    try:
        commit = subprocess.check_output(
            ["git", "rev-parse", "HEAD"],  # noqa: S607
            cwd=Path(__file__).parent,
            stderr=subprocess.DEVNULL,
        )
    except (OSError, subprocess.CalledProcessError):
        return _FRESH_MIN
    return _FRESH_MIN + int(commit[:7], 16)


def fresh_seeds(count: int) -> range:
    """Return `repeats(count)` seeds, for a test that must pass with any seed."""
    first = int(os.environ.get("SEED") or _seed_of_commit())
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


def parts_of(examples: int) -> list[int]:
    """Split a number of examples into parts that fit in memory, and return their sizes."""
    parts = -(-examples // _PART_MAX)
    return [examples // parts] * parts


if __name__ == "__main__":
    print(fresh_seeds(1).start)  # noqa: T201
