"""Measures whether devices were served, since a system can avoid mistakes by refusing everybody."""

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from presence_actors.lab.experiments.definition import Experiment
from presence_actors.lab.experiments.schedule import (
    DeviceKey,
    History,
    Schedule,
    Served,
    Status,
    Verb,
)
from presence_actors.lab.experiments.truth import Span, overlap_ms, without

_KEYS: Final = ("logins", "served_share", "unserved_s")


def measure_service(
    experiment: Experiment, schedule: Schedule, history: History
) -> dict[str, float | None]:
    """Return the measures of service, which are None if the system does not report it."""
    if history.service is None:
        return dict.fromkeys(_KEYS)
    during, fresh_ms = Span(schedule.fault_ms, experiment.fault_end_ms), experiment.fresh_ms
    logins: list[bool] = []
    unserved_ms: dict[DeviceKey, int] = defaultdict(int)
    for key, visit, gaps in _visits(schedule, history):
        if overlap_ms(visit, during):
            unserved_ms[key] += sum(overlap_ms(gap, during) for gap in gaps)
        first = Span(visit.start_ms, visit.start_ms + fresh_ms)
        if visit.start_ms in range(*during) and first.end_ms <= visit.end_ms:
            logins.append(bool(without(first, gaps)))
    return {
        "logins": len(logins),
        "served_share": 100 * sum(logins) / len(logins) if logins else None,
        "unserved_s": sum(unserved_ms.values()) / len(unserved_ms) / 1_000 if unserved_ms else None,
    }


def held_back(
    experiment: Experiment, schedule: Schedule, history: History
) -> dict[DeviceKey, list[Span]]:
    """Return when the experiment itself kept devices away for longer than ours promises to wait.

    A device may be too slow to notice a stopped site. And one that is pinned to a site that refuses
    it during a fault is as one without a network. No system can tell either from a leave.
    """
    if history.patience_ms is None:
        return {}
    stranded = (*schedule.stranded, *history.stranded)
    spans = [(one.key, one.start_ms + history.patience_ms, one.end_ms) for one in stranded]
    if experiment.pinned and history.service is not None:
        first_ms, heal_ms = schedule.fault_ms, schedule.heal_ms or schedule.end_ms
        last_ms = max([heal_ms, *(end_ms for _, end_ms in schedule.starting)])
        spans += [
            (key, max(gap.start_ms, first_ms) + experiment.fresh_ms, min(gap.end_ms, last_ms))
            for key, _, gaps in _visits(schedule, history)
            for gap in gaps
            if gap.start_ms < heal_ms
        ]
    found: dict[DeviceKey, list[Span]] = {}
    for key, start_ms, end_ms in spans:
        if start_ms < end_ms:
            found.setdefault(key, []).append(Span(start_ms, end_ms + experiment.fresh_ms))
    return found


def _visits(schedule: Schedule, history: History) -> Iterator[tuple[DeviceKey, Span, list[Span]]]:
    """Yield each time that a device was present, with the parts in which it had no service."""
    reports: dict[DeviceKey, list[Served]] = defaultdict(list)
    for one in history.service or ():
        reports[one.user, one.device].append(one)
    stranded: dict[DeviceKey, list[Span]] = defaultdict(list)
    for lost in (*schedule.stranded, *history.stranded):
        stranded[lost.key].append(Span(lost.start_ms, lost.end_ms))
    stops = {(fault.site, fault.start_ms) for fault in schedule.faults}

    def stranded_after(report: Served) -> list[Span]:
        # The schedule also strands a device that its site has sent to one that runs.
        spans = stranded[report.user, report.device]
        return [one for one in spans if report.site is None or (report.site, one.start_ms) in stops]

    for key, visit in _presences(schedule):
        own = [one for one in reports[key] if one.at_ms in range(*visit)]
        ends = [*(one.at_ms for one in own[1:]), visit.end_ms]
        served = [
            part
            for one, end_ms in zip(own, ends, strict=False)
            if one.is_served
            for part in without(Span(one.at_ms, end_ms), stranded_after(one))
        ]
        yield key, visit, without(visit, served)


def _presences(schedule: Schedule) -> Iterator[tuple[DeviceKey, Span]]:
    since = {(user, 0): 0 for user, site in enumerate(schedule.initial) if site is not None}
    for action in schedule.actions:
        if action.verb is Verb.SIGN_IN:
            since[action.key] = action.at_ms
        elif action.status is Status.OFFLINE:
            yield action.key, Span(since.pop(action.key), action.at_ms)
    for key, start_ms in since.items():
        yield key, Span(start_ms, schedule.end_ms)
