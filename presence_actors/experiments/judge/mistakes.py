"""Finds the spans in which a site showed a status that the truth does not accept."""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum, auto
from itertools import groupby
from typing import NamedTuple

from presence_actors.experiments.history import Belief
from presence_actors.experiments.judge.truth import Period, Span, Truth, without
from presence_actors.experiments.judge.views import View
from presence_actors.experiments.schedule import Status

__all__ = ["Kind", "Mistake", "mistakes_in"]


class Kind(Enum):
    """The way in which a shown status is wrong."""

    #: The site showed the user as present, then as offline, and the user had stayed all that time.
    FALSE_OFFLINE = auto()
    #: The site shows a user who is offline as present.
    GHOST = auto()
    #: The site shows a present user as offline in any other way, as after a sign-in behind a cut.
    MISSED_ARRIVAL = auto()
    #: The site has missed a change of status.
    STALE = auto()


class Mistake(NamedTuple):
    """A span in which one belief was wrong in one way."""

    kind: Kind
    belief: Belief
    span: Span
    #: The truth at the start of the span.
    period: Period

    @property
    def age_ms(self) -> int:
        """The time from when the truth was evident until the mistake ended."""
        return self.span.end_ms - self.period.evident_ms


def mistakes_in(view: View, truth: Truth) -> Iterator[Mistake]:
    """Yield the mistakes of a view in order of time.

    An offline is tested in the same way with a mark and without one. No other doubt is a mistake.
    """
    # When the site last began to show the user as present. `DOUBT` does not end that.
    present_ms: int | None = None
    # The forms of offline shown since then. Each reports the leave once, so a marked leave does
    # not excuse the unmarked one that follows it.
    reported: set[Status] = set()
    for belief, span in view.spans():
        if belief.shown is Status.DOUBT:
            continue
        if belief.shown.is_offline:
            since_ms = None if belief.shown in reported else present_ms
            for wrong in without(span, truth.accepted(Status.OFFLINE)):
                yield _of_offline(belief, wrong, truth, since_ms)
            reported.add(belief.shown)
            continue
        for wrong in without(span, truth.accepted(belief.shown)):
            yield from _of_present(belief, wrong, truth)
        if present_ms is None or reported:
            present_ms = belief.at_ms
            reported.clear()


def _of_offline(belief: Belief, wrong: Span, truth: Truth, present_ms: int | None) -> Mistake:
    """Classify a wrong offline. `present_ms` is None unless the belief reports a leave."""
    is_invented = present_ms is not None and truth.stayed(present_ms, wrong.start_ms)
    # A leave during a client cut is right, so only its correction can be late.
    is_excused = any(start <= belief.at_ms < end for start, end in truth.cut_off)
    kind = Kind.FALSE_OFFLINE if is_invented and not is_excused else Kind.MISSED_ARRIVAL
    return Mistake(kind, belief, wrong, truth.periods[truth.index_at(wrong.start_ms)])


def _of_present(belief: Belief, wrong: Span, truth: Truth) -> Iterator[Mistake]:
    """Split a wrong span by whether the user had evidently left."""
    periods = truth.periods[truth.index_at(wrong.start_ms) : truth.index_at(wrong.end_ms - 1) + 1]
    for is_gone, group in groupby(periods, lambda period: period.status is Status.OFFLINE):
        same = list(group)
        span = Span(max(wrong.start_ms, same[0].start_ms), min(wrong.end_ms, same[-1].end_ms))
        # Until a leave is overdue, only the earlier status that the site missed is wrong.
        overdue_ms = same[0].evident_ms + truth.fresh_ms
        kind = Kind.GHOST if is_gone and span.end_ms > overdue_ms else Kind.STALE
        yield Mistake(kind, belief, span, same[0])
