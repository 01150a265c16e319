"""Measures what an app lives through that acts when a user leaves.

Each site has such an app. It *acts* when a user whom it has seen present becomes `offline` without
a mark, and undoes that when it sees her present again. It ignores all doubt.

`measure_detector` gives the measures of Chen, Toueg and Aguilera, "On the Quality of Service of
Failure Detectors" (2002): the rate of mistakes, and the time to detect. It leaves out the user's
own site, which needs no detector. `measure_app` includes it, since the app there acts too.
"""

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from statistics import fmean
from typing import Final

from presence_actors.lab.experiments.definition import Experiment
from presence_actors.lab.experiments.losses import VANISHES_MS
from presence_actors.lab.experiments.results import Leave
from presence_actors.lab.experiments.schedule import DeviceKey, Schedule, SiteFault, Status, Verb
from presence_actors.lab.experiments.truth import Period, Span, Truth, View, overlap_ms, without

_HOUR_MS: Final = 3_600_000


def measure_app(
    experiment: Experiment, schedule: Schedule, truths: list[Truth], views: list[list[View]]
) -> tuple[dict[str, float | None], list[int | None]]:
    """Return the app's measures by their keys, and the wait of each site for each leave.

    The leaves follow from the schedule, so they are the same for all systems.
    """
    during = range(schedule.fault_ms, experiment.fault_end_ms)
    exposed = Span(schedule.fault_ms, schedule.end_ms)
    stood_s: list[float] = []
    waits: list[tuple[Period, int | None]] = []
    present_ms = leaves = 0
    for truth, sites in zip(truths, views, strict=True):
        own = [leave for leave in _leaves(truth) if leave.start_ms in during]
        leaves += len(own)
        present = (Span(*one[:2]) for one in truth.periods if one.status is not Status.OFFLINE)
        present_ms += len(sites) * sum(overlap_ms(span, exposed) for span in present)
        for view in sites:
            actions = list(_actions(view))
            wrong = [one for one in actions if _is_wrong(one, truth)]
            stood_s += [_stood_ms(one, truth) / 1_000 for one in wrong]
            # An app that has wrongly acted before the leave need not wait.
            waits += [
                (leave, 0 if _covers(wrong, leave.start_ms) else _wait_ms(leave, actions, truth))
                for leave in own
            ]
    reported_s = sorted(wait_ms / 1_000 for _, wait_ms in waits if wait_ms is not None)
    unaware_ms = [one.end_ms - one.start_ms if wait is None else wait for one, wait in waits]
    measures = {
        "wrong_actions": len(stood_s),
        "wrong_action_s": fmean(stood_s) if stood_s else None,
        "mistake_rate": len(stood_s) * _HOUR_MS / present_ms if present_ms else None,
        "leaves": leaves,
        "wait_s": fmean(unaware_ms) / 1_000 if waits else None,
        "leave_s": fmean(reported_s) if reported_s else None,
        "median_leave_s": quantile(reported_s, 0.5),
        "p90_leave_s": quantile(reported_s, 0.9),
        "longest_leave_s": max(reported_s, default=None),
        "unreported_share": 100 * (1 - len(reported_s) / len(waits)) if waits else None,
    }
    losses = [fault for fault in schedule.faults if fault.kind.is_loss_of_site]
    kinds = [_kind_of(leave, losses) for leave, _ in waits]
    for kind in Leave:
        kind_ms = [wait for wait, other in zip(unaware_ms, kinds, strict=True) if other is kind]
        measures[kind.count_key] = len(kind_ms) // len(schedule.watched_sites)
        measures[kind.wait_key] = fmean(kind_ms) / 1_000 if kind_ms else None
    return measures, [wait_ms for _, wait_ms in waits]


def measure_detector(
    experiment: Experiment, schedule: Schedule, truths: list[Truth], views: list[list[View]]
) -> dict[str, float | None]:
    """Return the measures of a failure detector during the fault, by their keys."""
    during, stays = Span(schedule.fault_ms, experiment.fault_end_ms), _stays(schedule)
    losses = [fault for fault in schedule.faults if fault.kind.is_loss_of_site]
    mistakes = watched_ms = 0
    detections_s: list[float] = []
    for truth, sites in zip(truths, views, strict=True):
        absences = [
            Span(_gone_ms(one, losses), one.end_ms)
            for one in truth.periods
            if one.status is Status.OFFLINE
        ]
        leaves = [leave for leave in _leaves(truth) if leave.start_ms in range(*during)]
        for view in sites:
            down = [
                Span(x.start_ms, x.end_ms or view.end_ms) for x in losses if x.site == view.site
            ]
            watched = without(during, [*absences, *stays[truth.user, view.site], *down])
            watched_ms += sum(end_ms - start_ms for start_ms, end_ms in watched)
            actions = list(_actions(view))
            mistakes += sum(
                _covers(watched, one.start_ms) and _is_wrong(one, truth) for one in actions
            )
            for leave in leaves:
                gone_ms = _gone_ms(leave, losses)
                acted_ms = next((at for at, undone in actions if undone > leave.start_ms), math.inf)
                is_remote = leave.sites[0] != view.site and not _covers(down, gone_ms)
                if is_remote and acted_ms < leave.end_ms + truth.fresh_ms:
                    detections_s.append(max(0, acted_ms - gone_ms) / 1_000)
    return {
        "remote_mistake_rate": mistakes * _HOUR_MS / watched_ms if watched_ms else None,
        "detection_s": fmean(detections_s) if detections_s else None,
        "longest_detection_s": max(detections_s, default=None),
    }


def _stays(schedule: Schedule) -> dict[tuple[int, int], list[Span]]:
    """Return {(user, site): when she had a device there}."""
    stays: dict[tuple[int, int], list[Span]] = defaultdict(list)
    places: dict[DeviceKey, tuple[int, int]] = {
        (user, 0): (site, 0) for user, site in enumerate(schedule.initial) if site is not None
    }
    for action in schedule.actions:
        if (place := places.pop(action.key, None)) is not None:
            stays[action.user, place[0]].append(Span(place[1], action.at_ms))
        if action.status is not Status.OFFLINE:
            places[action.key] = action.site, action.at_ms
    for (user, _), (site, since_ms) in places.items():
        stays[user, site].append(Span(since_ms, schedule.end_ms))
    return stays


def _gone_ms(absence: Period, losses: Sequence[SiteFault]) -> int:
    """Return the start of an absence, or of the loss of the site with which the user vanished."""
    action, lost_ms = absence.action, absence.start_ms - VANISHES_MS
    if action is None or action.verb is not Verb.CRASH:
        return absence.start_ms
    has_vanished = any((one.site, one.start_ms) == (action.site, lost_ms) for one in losses)
    return lost_ms if has_vanished else absence.start_ms


def _kind_of(leave: Period, losses: Sequence[SiteFault]) -> Leave:
    if leave.action and leave.action.verb is Verb.SIGN_OFF:
        return Leave.SIGNED_OFF
    return Leave.BROKEN if _gone_ms(leave, losses) == leave.start_ms else Leave.VANISHED


def quantile[Number: (int, float)](ordered: Sequence[Number], share: float) -> Number | None:
    """Return the least value that this share of the values does not exceed."""
    return ordered[math.ceil(share * len(ordered)) - 1] if ordered else None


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
