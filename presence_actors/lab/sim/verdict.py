"""Describes the result of a run: `valid`, `invalid` or `unknown`, and what the run covered.

A verdict is `unknown` if faults were planned and none took effect, because such a run proves
nothing.
"""

import enum
from typing import Final

import msgspec

from presence_actors.lab.sim.history import CallOutcome, Op

__all__ = [
    "Outcome",
    "Side",
    "Tallies",
    "Tally",
    "Verdict",
    "Violation",
    "merge_tallies",
    "tally_lines",
]


class Violation(msgspec.Struct, frozen=True, kw_only=True):
    """A violated invariant, with the time and the checker's messages."""

    invariant: str
    at_ms: int
    what: list[str]

    def __str__(self) -> str:
        return f"{self.invariant} at {self.at_ms} ms: " + "\n    ".join(self.what)


class Outcome(enum.StrEnum):
    """The overall result of a run."""

    VALID = "valid"
    INVALID = "invalid"
    UNKNOWN = "unknown"


class Side(enum.StrEnum):
    """A gateway's connectivity at the time of a request."""

    CALM = "calm"
    #: During a fault, the gateway reached most of its workers, some, or none that could answer.
    MOST = "most workers in reach"
    FEW = "few workers in reach"
    NONE = "no replica in reach"


class Tally(msgspec.Struct):
    """Counts of requests and answers, with a latency histogram."""

    asked: int = 0
    answered: int = 0
    #: {latency in milliseconds: number of answers}.
    times: dict[int, int] = {}

    def add(self, op: Op) -> None:
        """Count one operation."""
        self.asked += 1
        if op.outcome is CallOutcome.OK and op.took_ms is not None:
            self.answered += 1
            self.times[op.took_ms] = self.times.get(op.took_ms, 0) + 1

    def merge(self, other: Tally) -> None:
        """Add the counts of another tally."""
        self.asked += other.asked
        self.answered += other.answered
        for took_ms, count in other.times.items():
            self.times[took_ms] = self.times.get(took_ms, 0) + count

    def percentile(self, share: float) -> int | None:
        """Return the latency in ms that covers this share of the answers; None without answers.

        >>> Tally(2, 2, {5: 1, 9: 1}).percentile(0.5), Tally(2, 2, {5: 1, 9: 1}).percentile(0.99)
        (5, 9)
        """
        passed = 0
        for took_ms, count in sorted(self.times.items()):
            passed += count
            if passed >= share * self.answered:
                return took_ms
        return None

    def as_json(self) -> dict[str, object]:
        """Return the counts and percentiles for JSON output."""
        return {
            "asked": self.asked,
            "answered": self.answered,
            **{f"p{name}_ms": self.percentile(share) for name, share in _SHARES.items()},
        }

    def __str__(self) -> str:
        counts = f"{self.answered:,} of {self.asked:,} answered"
        parts = [f"p{name} {self.percentile(share)} ms" for name, share in _SHARES.items()]
        return ", ".join([counts, *(parts if self.answered else [])])


#: {kind of request: {side: tally}}.
Tallies = dict[str, dict[str, Tally]]
_SHARES: Final = {"50": 0.5, "99": 0.99, "99.9": 0.999}


def merge_tallies(into: Tallies, other: Tallies) -> None:
    """Add the tallies of another run."""
    for what, sides in other.items():
        for side, tally in sides.items():
            into.setdefault(what, {}).setdefault(side, Tally(times={})).merge(tally)


def tally_lines(tallies: Tallies) -> list[str]:
    """Format the tallies as human-readable lines."""
    return [
        f"{what}, {side}: {sides[side]}"
        for what, sides in sorted(tallies.items())
        for side in Side
        if side in sides
    ]


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of a run, with its coverage statistics."""

    seed: int
    outcome: Outcome
    violation: Violation | None
    virtual_ms: int
    #: {kind: number of faults that took effect}, and the total number planned.
    faults: dict[str, int]
    planned: int
    #: Covered cells of the fault matrix: (row that took effect, column that was checked).
    cells: list[tuple[str, str]]
    trace_hash: str
    #: {invariant: how often a checker had something to evaluate}.
    looked: dict[str, int]
    #: Answer counts and latencies (I16).
    operations: Tallies
    #: For how long in faults connected users were shown without a mark, and were connected at all.
    shown_ms: tuple[int, int] = (0, 0)
