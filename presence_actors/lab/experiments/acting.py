"""Measures what an app lives through that acts when a user leaves.

Each site has such an app. It *acts* when a user whom it has seen present becomes `offline` without
a mark, and undoes that when it sees her present again. It ignores all doubt.

The measures follow those for failure detectors in Chen, Toueg and Aguilera, "On the Quality of
Service of Failure Detectors" (2002): mistakes, their duration, and the time to detect.
"""

from __future__ import annotations

from collections.abc import Iterator
from statistics import fmean

from presence_actors.lab.experiments.definition import Experiment
from presence_actors.lab.experiments.schedule import Schedule, Status
from presence_actors.lab.experiments.truth import Period, Span, Truth, View

__all__ = ["measure_app"]


def measure_app(
    experiment: Experiment, schedule: Schedule, truths: list[Truth], views: list[list[View]]
) -> dict[str, float | None]:
    """Return the app's measures, by their keys in `MEASURES`."""
    during = range(schedule.fault_ms, experiment.warm_up_ms + experiment.duration_ms)
    stood_s: list[float] = []
    waits_ms: list[int | None] = []
    for truth, sites in zip(truths, views, strict=True):
        for view in sites:
            actions = list(_actions(view))
            wrong = [one for one in actions if _is_wrong(one, truth)]
            stood_s += [_stood_ms(one, truth) / 1_000 for one in wrong]
            waits_ms += [
                _wait_ms(leave, actions, truth)
                for leave in _leaves(truth)
                # An app that has wrongly acted before the leave neither waits for it nor misses it.
                if leave.start_ms in during and not _covers(wrong, leave.start_ms)
            ]
    reported_s = [wait_ms / 1_000 for wait_ms in waits_ms if wait_ms is not None]
    return {
        "wrong_actions": len(stood_s),
        "wrong_action_s": fmean(stood_s) if stood_s else None,
        "leave_s": fmean(reported_s) if reported_s else None,
        "longest_leave_s": max(reported_s, default=None),
        "unreported_share": 100 * waits_ms.count(None) / len(waits_ms) if waits_ms else None,
    }


def _actions(view: View) -> Iterator[Span]:
    """Yield each action, from its time until it was undone or the run ended."""
    is_present, acted_ms = False, None
    for belief in view.beliefs:
        if belief.shown is Status.OFFLINE:
            is_present, acted_ms = False, belief.at_ms if is_present else acted_ms
        elif not belief.shown.is_doubt:
            if acted_ms is not None:
                yield Span(acted_ms, belief.at_ms)
            is_present, acted_ms = True, None
    if acted_ms is not None:
        yield Span(acted_ms, view.end_ms)


def _covers(spans: list[Span], at_ms: int) -> bool:
    return any(start_ms <= at_ms < end_ms for start_ms, end_ms in spans)


def _is_wrong(action: Span, truth: Truth) -> bool:
    return not _covers(truth.accepted(Status.OFFLINE), action.start_ms)


def _stood_ms(action: Span, truth: Truth) -> int:
    """Return the time until a wrong action was undone, or the user really left."""
    later = truth.periods[truth.index_at(action.start_ms) :]
    leaves = (period.start_ms for period in later if period.status is Status.OFFLINE)
    return min(action.end_ms, next(leaves, action.end_ms)) - action.start_ms


def _leaves(truth: Truth) -> Iterator[Period]:
    """Yield the absences that lasted long enough to be reported without a fault."""
    for period in truth.periods[1:]:
        if period.status is Status.OFFLINE and period.end_ms > period.evident_ms + truth.fresh_ms:
            yield period


def _wait_ms(leave: Period, actions: list[Span], truth: Truth) -> int | None:
    """Return the time until the app acted, or None if the user's return or the end came first."""
    in_time = range(leave.start_ms, leave.end_ms + truth.fresh_ms)
    return next((at_ms - leave.start_ms for at_ms, _ in actions if at_ms in in_time), None)
