"""Splits long runs of Hypothesis state machines to bound their memory use."""

from typing import Final

__all__ = ["parts_of"]

#: Hypothesis keeps a record of every example in a run, and some records take 1 MB.
_PART_MAX: Final = 1_000


def parts_of(examples: int) -> list[int]:
    """Split a number of examples into parts that fit in memory, and return their sizes."""
    parts = -(-examples // _PART_MAX)
    return [examples // parts] * parts
