"""Describes the result of a run: `valid`, `invalid` or `unknown`, and what the run covered."""

import enum

import msgspec


class Violation(msgspec.Struct, frozen=True, kw_only=True):
    """A broken rule, with the time and the checker's messages."""

    invariant: str
    at_ms: int
    what: list[str]

    def __str__(self) -> str:
        return f"{self.invariant} at {self.at_ms} ms: " + "\n    ".join(self.what[:5])


class Outcome(enum.StrEnum):
    """The overall result of a run."""

    VALID = "valid"
    INVALID = "invalid"
    #: Faults were planned and none took effect, so the run proves nothing.
    UNKNOWN = "unknown"


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of a run, with its coverage statistics."""

    seed: int
    outcome: Outcome
    violation: Violation | None
    virtual_ms: int
    #: {verb: the number of its lines that took effect}.
    faults: dict[str, int]
    trace_hash: str
    #: {rule: how often a checker had something to evaluate}.
    looked: dict[str, int]
    #: For how long in faults connected users were shown without a mark, and were connected at all.
    shown_ms: tuple[int, int] = (0, 0)
