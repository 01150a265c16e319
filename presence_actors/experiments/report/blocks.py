"""Builds the parts that several pages share."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from presence_actors.experiments.report.markup import Html, definitions, note, tag
from presence_actors.experiments.report.styles import Style
from presence_actors.experiments.report.wording import (
    RULE_TITLES,
    broken_rules,
    code_of,
    format_interval,
    format_median,
    format_span,
    runs_with,
)
from presence_actors.experiments.results import MEASURES, Outcome, Report, Rule, Verdict

__all__ = [
    "badge",
    "estimate_cell",
    "header",
    "judge_rules",
    "measure_name",
    "provenance",
    "strategy_name",
    "verdict_cell",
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


def verdict_cell(outcome: Outcome) -> Html:
    """Return a verdict, with the count of each broken rule under it."""
    rules = broken_rules(outcome).items()
    lines = (note(f"{RULE_TITLES[rule]}:\N{NO-BREAK SPACE}{count:,}") for rule, count in rules)
    return tag("div", badge(outcome.verdict), *lines)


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
        Rule.FALSE_OFFLINE: "A site reported the leave of a user who had not left.",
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
            "doubt is never wrong, and neither is any status of a device that has lost its "
            "network. A run is invalid with any of these:",
        ),
        definitions({RULE_TITLES[rule].capitalize(): text for rule, text in rules.items()}),
        tag("p", "A run is unknown if it broke no rule and the fault hit nothing."),
    )


def provenance(report: Report) -> Html:
    """Return the line that repeats an experiment, and the code that ran it."""
    words = report.provenance.command.split(" ")
    return tag(
        "div",
        tag("pre", *(tag("span", f"{word} ") for word in words)),
        note(code_of(report)),
    )
