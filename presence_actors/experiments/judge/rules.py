"""Decides which mistakes make a run invalid, and groups them by rule and cause.

No strategy can show the other side of a partition. So a site may be outdated during a fault, and
may say at any time that it cannot tell. It may not invent a leave, keep a ghost for long, or stay
wrong or in doubt once the network is whole. An invented leave with a mark is reported, and allowed.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from presence_actors.experiments.definition import Experiment
from presence_actors.experiments.history import Belief
from presence_actors.experiments.judge.mistakes import Kind, Mistake
from presence_actors.experiments.judge.truth import Period, Span, without
from presence_actors.experiments.judge.views import View
from presence_actors.experiments.results import Finding, Rule
from presence_actors.experiments.schedule import Schedule, Status, Verb, site_name, user_name

__all__ = ["findings_of", "marked_findings_of"]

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
    for mistake in sorted(mistakes, key=lambda mistake: mistake.span):
        if mistake.kind is Kind.FALSE_OFFLINE:
            yield _Violation(Rule.FALSE_OFFLINE, mistake.belief, mistake)
            continue
        if mistake.kind is Kind.GHOST and mistake.age_ms > experiment.ghost_limit_ms:
            yield _Violation(Rule.GHOST, mistake.belief, mistake)
        if without(mistake.span, excused):
            yield _Violation(Rule.LOST_UPDATE, mistake.belief, mistake)
    if schedule.heal_ms is not None:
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
