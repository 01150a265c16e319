"""Combines the findings and measures of one run."""

from __future__ import annotations

from presence_actors.experiments.definition import Experiment
from presence_actors.experiments.history import History
from presence_actors.experiments.judge.measures import agreement_of, bytes_until, latency_of
from presence_actors.experiments.judge.mistakes import Kind, Mistake, mistakes_in
from presence_actors.experiments.judge.rules import findings_of, marked_findings_of
from presence_actors.experiments.judge.series import series_of
from presence_actors.experiments.judge.truth import Span, Truth, overlap_ms, truths_of
from presence_actors.experiments.judge.views import View, views_of
from presence_actors.experiments.results import Finding, Rule, Run, Verdict
from presence_actors.experiments.schedule import Schedule

__all__ = ["judge"]

_Measures = dict[str, float | None]


def judge(experiment: Experiment, schedule: Schedule, history: History) -> Run:
    """Return the verdict and the measures of a run."""
    truths, views = truths_of(experiment, schedule), views_of(schedule, history)
    every = [
        mistake
        for truth, sites in zip(truths, views, strict=True)
        for view in sites
        for mistake in mistakes_in(view, truth)
    ]
    # A marked mistake is counted. It breaks no rule, and its time is that of a doubt.
    marked = [mistake for mistake in every if mistake.belief.shown.is_doubt]
    mistakes = [mistake for mistake in every if not mistake.belief.shown.is_doubt]
    findings = findings_of(experiment, schedule, views, mistakes, history.bulk_lost)
    heal_ms = schedule.heal_ms
    agreement = [] if heal_ms is None else agreement_of(heal_ms, truths, views)
    during = Span(schedule.fault_ms, heal_ms or schedule.end_ms)
    measures = (
        _repair(schedule, history, agreement)
        | _offlines(mistakes, marked)
        | _errors(mistakes, findings)
        | _shown(during, truths, views, mistakes)
    )
    unbroken = Verdict.VALID if history.fault_hits else Verdict.UNKNOWN
    acted = {one.user for one in schedule.actions if during.start_ms <= one.at_ms < during.end_ms}
    return Run(
        seed=schedule.seed,
        verdict=Verdict.INVALID if findings else unbroken,
        findings=findings,
        marked_findings=marked_findings_of(schedule, marked),
        fault_hits=history.fault_hits,
        measures={key: value and round(value, 3) for key, value in measures.items()},
        changed_users=len(acted),
        agreement_ms=agreement,
        latency=latency_of(schedule, truths, views),
        series=series_of(schedule, history, truths, views, mistakes),
    )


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
    ghosts = [mistake.age_ms for mistake in mistakes if mistake.kind is Kind.GHOST]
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
    return {
        "wrong_share": 100 * sum(overlap_ms(one.span, during) for one in mistakes) / total_ms,
        "doubt_share": 100 * sum(overlap_ms(span, during) for span in doubts) / total_ms,
        "events_per_change": events / changes if changes else None,
    }
