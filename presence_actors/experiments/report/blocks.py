"""Builds the parts that several pages share."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from presence_actors.experiments.report.markup import Html, definitions, note, tag
from presence_actors.experiments.report.styles import Style
from presence_actors.experiments.report.wording import (
    CAVEAT,
    LIMITS,
    RULE_TITLES,
    code_of,
    format_interval,
    format_median,
    format_span,
    runs_with,
    verdict_counts,
)
from presence_actors.experiments.results import MEASURES, Outcome, Report, Rule, Run, Verdict

__all__ = [
    "badge",
    "estimate_cell",
    "header",
    "judge_rules",
    "limits",
    "measure_name",
    "provenance",
    "strategy_name",
    "verdict_cell",
    "verdicts_lead",
]


def header(
    kind: str, title: str, lead: str, facts: Iterable[str], links: Mapping[str, str]
) -> Html:
    """Return the top of a page. `links` is {anchor: text}."""
    return tag(
        "header",
        tag("p", kind, class_="kind"),
        tag("h1", title),
        tag("p", lead, class_="lead"),
        tag("ul", *(tag("li", fact) for fact in facts), class_="facts"),
        tag("nav", *(tag("a", text, href=f"#{anchor}") for anchor, text in links.items())),
    )


def badge(verdict: Verdict) -> Html:
    """Return a verdict as a word with a sign."""
    return tag("span", verdict, class_=f"badge {verdict}")


def strategy_name(label: str, style: Style) -> Html:
    """Return a strategy's label with its colour."""
    return tag("span", tag("i", style=f"background:{style.colour}"), label, class_="strategy")


def verdicts_lead(reports: Iterable[Report]) -> list[Html]:
    """Return what a reader must know before any verdict."""
    is_repeated = any(report.experiment.repeat > 1 for report in reports)
    return [
        tag("p", f"{CAVEAT} ", tag("a", "All limits", href="#limits"), class_="caveat"),
        tag(
            "p",
            "A false offline is the leave of a user who had stayed. It makes a run invalid, unless "
            "the site marked it as uncertain. A missed arrival is any other time that a present "
            "user was shown offline. Each is counted once for each site that showed it"
            + (", in total over the runs." if is_repeated else "."),
        ),
    ]


def verdict_cell(verdict: Verdict, runs: Sequence[Run]) -> Html:
    """Return the verdict of some runs, with their counts under it."""
    counts = verdict_counts(runs).items()
    lines = (note(f"{title}:\N{NO-BREAK SPACE}{count}") for title, count in counts)
    return tag("div", badge(verdict), *lines)


def measure_name(key: str) -> Html:
    """Return the title of a measure, with its meaning under it."""
    return tag("div", MEASURES[key].title, note(MEASURES[key].meaning))


def estimate_cell(key: str, outcome: Outcome) -> Html:
    """Return the median of a measure, with its interval under it."""
    interval = format_interval(key, outcome.estimates.get(key))
    return tag("div", format_median(key, outcome), note(interval), note(runs_with(key, outcome)))


def judge_rules(report: Report) -> Html:
    """Return the rules of the judge, with the limits of one experiment."""
    experiment = report.experiment
    rules = {
        Rule.FALSE_OFFLINE: "A site reported the leave of a user who had not left, without a mark.",
        Rule.GHOST: "A site showed a user who had left as present for more than "
        f"{format_span(experiment.ghost_limit_ms)}.",
        Rule.LOST_UPDATE: "A site showed a wrong status although the network had been whole for "
        f"{format_span(2 * experiment.fresh_ms)}.",
        Rule.NO_AGREEMENT: "The network was healed, and a site still doubted a user at the end.",
    }
    return tag(
        "div",
        tag(
            "p",
            "The truth comes from the schedule alone, and the rules are the same for all "
            "strategies. What a site shows is right if it was true within the last "
            f"{format_span(experiment.fresh_ms)}, plus the grace period after a crash. A mark of "
            "doubt breaks no rule, and neither does any status of a device that has lost its "
            "network. A run is invalid with any of these:",
        ),
        definitions({RULE_TITLES[rule].capitalize(): text for rule, text in rules.items()}),
        tag("p", "A run is unknown if it broke no rule and the fault hit nothing."),
    )


def limits() -> tuple[str, list[Html]]:
    """Return the title and the body of the section `limits`, to which `verdicts_lead` links."""
    return "Limits", [definitions(LIMITS)]


def provenance(report: Report) -> Html:
    """Return the line that repeats an experiment, and the code that ran it."""
    words = report.provenance.command.split(" ")
    return tag(
        "div",
        tag("pre", *(tag("span", f"{word} ") for word in words)),
        note(code_of(report)),
    )
