"""Samples a run at equal intervals, for the plots."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import numpy as np

from presence_actors.experiments.history import TRAFFIC_STEP_MS, History
from presence_actors.experiments.judge.measures import bytes_until
from presence_actors.experiments.judge.mistakes import Kind, Mistake
from presence_actors.experiments.judge.truth import Span, Truth
from presence_actors.experiments.judge.views import View
from presence_actors.experiments.results import Series
from presence_actors.experiments.schedule import Schedule, Status

__all__ = ["series_of"]

_STEPS_MAX: Final = 500
_PRESENT: Final = (Status.ONLINE, Status.AWAY, Status.DND)
_DOUBTS: Final = tuple(status for status in Status if status.is_doubt)


def series_of(
    schedule: Schedule,
    history: History,
    truths: list[Truth],
    views: list[list[View]],
    mistakes: list[Mistake],
) -> Series:
    """Return the run over time."""
    step_ms = TRAFFIC_STEP_MS * -(-schedule.end_ms // (_STEPS_MAX * TRAFFIC_STEP_MS))
    times = range(0, schedule.end_ms + 1, step_ms)
    sites = range(schedule.layout.sites)

    def until(moments: Iterable[int]) -> np.ndarray:
        return np.searchsorted(sorted(moments), times, side="right")

    def covering(spans: list[Span]) -> list[int]:
        begun, ended = until(span.start_ms for span in spans), until(span.end_ms for span in spans)
        return [int(count) for count in begun - ended]

    def showing(site: int, statuses: tuple[Status, ...]) -> list[int]:
        spans = (pair for user in views for pair in user[site].spans())
        return covering([span for belief, span in spans if belief.shown in statuses])

    def wrong(*kinds: Kind) -> list[int]:
        return covering([mistake.span for mistake in mistakes if mistake.kind in kinds])

    def steps(totals: np.ndarray) -> list[int]:
        return [int(count) for count in np.diff(totals, prepend=0)]

    periods = [period for truth in truths for period in truth.periods]
    events = (belief.at_ms for user in views for view in user for belief in view.beliefs[1:])
    return Series(
        step_ms=step_ms,
        truth=covering(
            [Span(one.start_ms, one.end_ms) for one in periods if one.status in _PRESENT]
        ),
        present=[showing(site, _PRESENT) for site in sites],
        doubted=[showing(site, _DOUBTS) for site in sites],
        false_offline=wrong(Kind.FALSE_OFFLINE),
        ghosts=wrong(Kind.GHOST),
        stale=wrong(Kind.MISSED_ARRIVAL, Kind.STALE),
        changes=steps(until(period.start_ms for period in periods if period.action is not None)),
        events=[round(count / len(sites), 2) for count in steps(until(events))],
        traffic=steps(bytes_until(history, times)),
    )
