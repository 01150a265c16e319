"""Measures agreement, latency and traffic."""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np
import numpy.typing as npt

from presence_actors.experiments.history import History
from presence_actors.experiments.judge.truth import Period, Truth
from presence_actors.experiments.judge.views import View
from presence_actors.experiments.results import PHASES, Latency
from presence_actors.experiments.schedule import Schedule, Verb

__all__ = ["agreement_of", "bytes_until", "latency_of"]


def agreement_of(heal_ms: int, truths: list[Truth], views: list[list[View]]) -> list[int]:
    """Return the time from the heal until the sites agreed on 0, 1, ... 100 % of the users.

    The sites agree on a user at the first moment at which all show the true status. Later changes
    do not undo that, so the workload can continue. The list ends where agreement was never reached.
    """
    times = (_agreed_ms(heal_ms, truth, sites) for truth, sites in zip(truths, views, strict=True))
    waits = [0, *sorted(at_ms - heal_ms for at_ms in times if at_ms is not None)]
    ranks = (-(-percent * len(truths) // 100) for percent in range(101))
    return [waits[rank] for rank in ranks if rank < len(waits)]


def _agreed_ms(heal_ms: int, truth: Truth, sites: list[View]) -> int | None:
    moments = {belief.at_ms for view in sites for belief in view.beliefs}
    moments.update(period.start_ms for period in truth.periods)
    for at_ms in [heal_ms, *sorted(at_ms for at_ms in moments if at_ms > heal_ms)]:
        first, *others = (view.shown_at(at_ms) for view in sites)
        if all(other is first for other in others) and truth.is_current(first, at_ms):
            return at_ms
    return None


def latency_of(
    schedule: Schedule, truths: list[Truth], views: list[list[View]]
) -> dict[str, Latency]:
    """Return, by phase, the time from a change until each other site showed it.

    A crash is left out, since the grace period decides when it shows. So is a site to which the
    device moves, since the device brings its status along.
    """
    starts = (schedule.fault_ms, schedule.heal_ms or math.inf)
    waits: dict[str, list[int | None]] = {phase: [] for phase in PHASES}
    for truth, sites in zip(truths, views, strict=True):
        for period in truth.periods:
            action = period.action
            if action is None or action.verb is Verb.CRASH:
                continue
            phase = PHASES[sum(action.at_ms >= start for start in starts)]
            waits[phase] += [
                _wait_ms(period, view)
                for site, view in enumerate(sites)
                # A site that shows the new status beforehand has missed an earlier change.
                if site not in period.sites
                and view.shown_at(max(0, action.at_ms - 1)) != period.status
            ]
    return {phase: _latency(found) for phase, found in waits.items()}


def _wait_ms(period: Period, view: View) -> int | None:
    later = view.beliefs[view.index_at(period.start_ms) : view.index_at(period.end_ms - 1) + 1]
    shown = next((belief for belief in later if belief.shown is period.status), None)
    return None if shown is None else shown.at_ms - period.start_ms


def _latency(waits: list[int | None]) -> Latency:
    shown = sorted(wait for wait in waits if wait is not None)

    def quantile(share: float) -> int | None:
        return shown[math.ceil(share * len(shown)) - 1] if shown else None

    missed = len(waits) - len(shown)
    return Latency(shown=len(shown), missed=missed, p50_ms=quantile(0.5), p99_ms=quantile(0.99))


def bytes_until(history: History, times_ms: Sequence[int]) -> npt.NDArray[np.int64]:
    """Return the bytes that sites had sent at each time, by the first sample at or after it."""
    sampled_ms, totals = np.array([(0, 0), *history.traffic], dtype=np.int64).T
    found = np.searchsorted(sampled_ms, times_ms).clip(max=len(totals) - 1)
    return np.asarray(totals[found])
