"""Judges a history against its schedule, by the same rules for every strategy and target.

Start with `judge`, at the end. The *truth* is what a site may show and when, and comes from the
schedule. A *mistake* is a span in which a site showed something else. The *rules* decide which
mistakes make a run invalid.

No strategy can show the other side of a partition. So a site may be outdated during a fault, and
may say at any time that it cannot tell. It may not invent a leave, keep a ghost for long, or stay
wrong or in doubt once the network is whole. An invented leave with a mark is reported, and allowed.
"""

import math
from collections.abc import Iterable, Iterator, Sequence
from enum import Enum, auto
from itertools import groupby
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from presence_actors.lab.experiments.acting import measure_app, measure_detector, quantile
from presence_actors.lab.experiments.definition import Experiment
from presence_actors.lab.experiments.results import (
    PHASES,
    Finding,
    Latency,
    Rule,
    RunResult,
    Series,
    Verdict,
    right_share,
)
from presence_actors.lab.experiments.schedule import (
    SETTLED_MS,
    TRAFFIC_STEP_MS,
    Belief,
    History,
    Schedule,
    Status,
    Verb,
    site_name,
    user_name,
)
from presence_actors.lab.experiments.service import held_back, measure_service
from presence_actors.lab.experiments.truth import (
    Period,
    Span,
    Truth,
    View,
    overlap_ms,
    truths_of,
    views_of,
    without,
)

# Mistakes.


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

    @property
    def shown_ms(self) -> int:
        """The part of that time in which the site had this belief."""
        return self.span.end_ms - max(self.period.evident_ms, self.belief.at_ms)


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


# Rules.

_DID: Final = {
    Verb.SIGN_IN: "signed in",
    Verb.SIGN_OFF: "signed off",
    Verb.CRASH: "crashed",
    Verb.SET: "changed to {status}",
}


class _Violation(NamedTuple):
    rule: Rule
    belief: Belief
    #: None for a doubt.
    mistake: Mistake | None


def findings_of(
    experiment: Experiment,
    schedule: Schedule,
    views: list[list[View]],
    mistakes: list[Mistake],
    bulk_lost: int,
) -> list[Finding]:
    """Return the broken rules, the most frequent cause first."""
    findings = _by_cause(_violations(experiment, schedule, views, mistakes), schedule)
    if bulk_lost and schedule.heal_ms is not None:
        findings.append(
            Finding(
                rule=Rule.LOST_UPDATE,
                count=bulk_lost,
                cause="users who were loaded in bulk were missing at the end",
                example=f"A site lacked {bulk_lost:,} of these {schedule.bulk_users:,} users.",
            )
        )
    return sorted(findings, key=lambda finding: -finding.count)


def marked_findings_of(schedule: Schedule, marked: list[Mistake]) -> list[Finding]:
    """Return the false offlines that only their mark excuses, the most frequent cause first."""
    excused = (
        _Violation(Rule.FALSE_OFFLINE, mistake.belief, mistake)
        for mistake in marked
        if mistake.kind is Kind.FALSE_OFFLINE
    )
    return sorted(_by_cause(excused, schedule), key=lambda finding: -finding.count)


def _by_cause(violations: Iterable[_Violation], schedule: Schedule) -> list[Finding]:
    groups: dict[tuple[Rule, str], list[_Violation]] = {}
    for violation in violations:
        groups.setdefault((violation.rule, violation.belief.why), []).append(violation)
    return [
        Finding(rule=rule, count=len(group), cause=cause, example=_example(group, schedule))
        for (rule, cause), group in groups.items()
    ]


def _violations(
    experiment: Experiment, schedule: Schedule, views: list[list[View]], mistakes: list[Mistake]
) -> Iterator[_Violation]:
    # A fault excuses an outdated status until the repair and the freshness have both had time.
    excused = [
        Span(fault.start_ms, (fault.end_ms or schedule.end_ms) + 2 * experiment.fresh_ms)
        for fault in schedule.faults
    ]
    starting = [Span(*one) for one in schedule.starting]
    for mistake in sorted(mistakes, key=lambda mistake: mistake.span):
        if mistake.kind is Kind.FALSE_OFFLINE:
            yield _Violation(Rule.FALSE_OFFLINE, mistake.belief, mistake)
            continue
        if mistake.kind is Kind.GHOST and mistake.age_ms > experiment.ghost_limit_ms:
            yield _Violation(Rule.GHOST, mistake.belief, mistake)
        if without(mistake.span, excused + starting):
            yield _Violation(Rule.LOST_UPDATE, mistake.belief, mistake)
    if schedule.heal_ms is not None and all(one.end_ms <= schedule.end_ms for one in starting):
        last = [view.beliefs[-1] for sites in views for view in sites]
        for belief in last:
            if belief.shown.is_doubt:
                yield _Violation(Rule.NO_AGREEMENT, belief, None)


def _example(group: list[_Violation], schedule: Schedule) -> str:
    def length_ms(violation: _Violation) -> int:
        span = Span(0, 0) if violation.mistake is None else violation.mistake.span
        return span.end_ms - span.start_ms

    _, belief, mistake = max(group, key=length_ms)
    site, user = f"Site {site_name(belief.site)}", user_name(belief.user)
    if mistake is None:
        return f"{site} doubted {user} from {_time(belief.at_ms)} until the end."
    end_ms = mistake.span.end_ms
    until = "the end" if end_ms > schedule.end_ms else _time(end_ms)
    shown = (
        f"{site} showed {user} as {_word(belief.shown)} from {_time(belief.at_ms)} until {until}"
    )
    return f"{shown}. {_fact(user, mistake.period)}."


def _fact(user: str, period: Period) -> str:
    action = period.action
    if action is None:
        return f"In truth, {user} had been {_word(period.status)} since the start"
    did = _DID[action.verb].format(status=_word(action.status))
    return f"In truth, {user} {did} at site {site_name(action.site)} at {_time(action.at_ms)}"


def _word(status: Status) -> str:
    return "offline with a mark" if status is Status.MARKED_OFFLINE else status.name.lower()


def _time(at_ms: int) -> str:
    return f"{at_ms / 1_000:.1f} s"


# Measures.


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
                for view in sites
                # A site that shows the new status beforehand has missed an earlier change.
                if view.site not in period.sites
                and view.shown_at(max(0, action.at_ms - 1)) != period.status
            ]
    return {phase: _latency(found) for phase, found in waits.items()}


def _wait_ms(period: Period, view: View) -> int | None:
    later = view.beliefs[view.index_at(period.start_ms) : view.index_at(period.end_ms - 1) + 1]
    shown = next((belief for belief in later if belief.shown is period.status), None)
    return None if shown is None else shown.at_ms - period.start_ms


def _latency(waits: list[int | None]) -> Latency:
    shown = sorted(wait for wait in waits if wait is not None)
    missed, p50_ms, p99_ms = len(waits) - len(shown), quantile(shown, 0.5), quantile(shown, 0.99)
    return Latency(shown=len(shown), missed=missed, p50_ms=p50_ms, p99_ms=p99_ms)


def bytes_until(history: History, times_ms: Sequence[int]) -> npt.NDArray[np.int64]:
    """Return the bytes that sites had sent at each time, by the first sample at or after it."""
    sampled_ms, totals = np.array([(0, 0), *history.traffic], dtype=np.int64).T
    found = np.searchsorted(sampled_ms, times_ms).clip(max=len(totals) - 1)
    return np.asarray(totals[found])


# Series: samples at equal intervals, for the plots.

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
    sites = range(len(schedule.watched_sites))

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


# The result of a run.

_Measures = dict[str, float | None]


def judge(experiment: Experiment, schedule: Schedule, history: History) -> RunResult:
    """Return the verdict and the measures of a run."""
    truths, views = truths_of(experiment, schedule), views_of(schedule, history)
    every = broken = _mistakes(truths, views)
    # The measures are alike for all systems, but the rules hold only as far as the promise goes.
    if excused := held_back(experiment, schedule, history):
        broken = _mistakes(truths_of(experiment, schedule, excused), views)
    # A marked mistake is counted. It breaks no rule, and its time is that of a doubt.
    marked = [mistake for mistake in every if mistake.belief.shown.is_doubt]
    mistakes = [mistake for mistake in every if not mistake.belief.shown.is_doubt]
    broken = [mistake for mistake in broken if not mistake.belief.shown.is_doubt]
    findings = findings_of(experiment, schedule, views, broken, history.bulk_lost)
    heal_ms = schedule.heal_ms
    if excused and heal_ms is not None and schedule.end_ms < heal_ms + SETTLED_MS:
        # Devices that were kept out are still awaited, and so is whoever has left meanwhile.
        findings = [finding for finding in findings if finding.rule is not Rule.NO_AGREEMENT]
    agreement = [] if heal_ms is None else agreement_of(heal_ms, truths, views)
    during = Span(schedule.fault_ms, heal_ms or schedule.end_ms)
    measures, waits_ms = measure_app(experiment, schedule, truths, views)
    measures |= (
        measure_detector(experiment, schedule, truths, views)
        | measure_service(experiment, schedule, history)
        | _repair(schedule, history, agreement)
        | _offlines(mistakes, marked)
        | _errors(mistakes, findings)
        | _shown(during, truths, views, mistakes)
    )
    harmless = Verdict.VALID if history.fault_hits else Verdict.UNKNOWN
    unbroken = Verdict.ACTED_WRONGLY if measures["wrong_actions"] else harmless
    acted = {one.user for one in schedule.actions if during.start_ms <= one.at_ms < during.end_ms}
    return RunResult(
        seed=schedule.seed,
        verdict=Verdict.INVALID if findings else unbroken,
        findings=findings,
        marked_findings=marked_findings_of(schedule, marked),
        fault_hits=history.fault_hits,
        measures={key: value and round(value, 3) for key, value in measures.items()},
        changed_users=len(acted),
        agreement_ms=agreement,
        waits_ms=waits_ms,
        latency=latency_of(schedule, truths, views),
        series=series_of(schedule, history, truths, views, mistakes),
    )


def _mistakes(truths: list[Truth], views: list[list[View]]) -> list[Mistake]:
    return [
        mistake
        for truth, sites in zip(truths, views, strict=True)
        for view in sites
        for mistake in mistakes_in(view, truth)
    ]


def _repair(schedule: Schedule, history: History, agreement_ms: list[int]) -> _Measures:
    (before,) = bytes_until(history, [schedule.fault_ms])
    measures: _Measures = {
        "agree_s": None,
        "repair_bytes": None,
        "steady_bytes_per_s": 1_000 * int(before) / schedule.fault_ms,
    }
    if schedule.heal_ms is not None and len(agreement_ms) > 100:  # noqa: PLR2004  # percent
        start, end = bytes_until(history, [schedule.heal_ms, schedule.heal_ms + agreement_ms[-1]])
        measures |= {"agree_s": agreement_ms[-1] / 1_000, "repair_bytes": int(end - start)}
    return measures


def _offlines(unmarked: list[Mistake], marked: list[Mistake]) -> _Measures:
    return {
        prefix + key: sum(mistake.kind is kind for mistake in mistakes)
        for key, kind in (
            ("false_offlines", Kind.FALSE_OFFLINE),
            ("missed_arrivals", Kind.MISSED_ARRIVAL),
        )
        for prefix, mistakes in (("", unmarked), ("marked_", marked))
    }


def _errors(mistakes: list[Mistake], findings: list[Finding]) -> _Measures:
    ghosts = [mistake.shown_ms for mistake in mistakes if mistake.kind is Kind.GHOST]
    return {
        "ghosts": len(ghosts),
        "longest_ghost_s": max(ghosts, default=0) / 1_000,
        "lost_updates": sum(one.count for one in findings if one.rule is Rule.LOST_UPDATE),
    }


def _shown(
    during: Span, truths: list[Truth], views: list[list[View]], mistakes: list[Mistake]
) -> _Measures:
    every = [view for sites in views for view in sites]
    doubts = [span for view in every for one, span in view.spans() if one.shown.is_doubt]
    total_ms = len(every) * (during.end_ms - during.start_ms)
    events = sum(len(view.beliefs) - 1 for view in every) / len(views[0])
    changes = sum(len(truth.periods) - 1 for truth in truths)
    wrong = 100 * sum(overlap_ms(one.span, during) for one in mistakes) / total_ms
    doubt = 100 * sum(overlap_ms(span, during) for span in doubts) / total_ms
    return {
        "right_share": right_share(wrong, doubt),
        "wrong_share": wrong,
        "doubt_share": doubt,
        "events_per_change": events / changes if changes else None,
    }
