"""Builds the parts that all pages have."""

from collections.abc import Iterable, Mapping
from typing import Final

from presence_actors.lab.experiments.report.figures import Style
from presence_actors.lab.experiments.report.markup import (
    Html,
    definitions,
    document,
    note,
    section,
    tag,
)
from presence_actors.lab.experiments.report.wording import (
    APP_COLUMNS,
    LIMITS,
    code_of,
    format_interval,
    format_median,
    runs_with,
)
from presence_actors.lab.experiments.results import Outcome, Report

__all__ = [
    "PAGE_COLUMNS",
    "estimate_cell",
    "fault_lines",
    "limits",
    "page_of",
    "provenance",
    "strategy_name",
]

#: A page has room for the two measures of a failure detector too.
PAGE_COLUMNS: Final = (APP_COLUMNS[0], "remote_mistake_rate", *APP_COLUMNS[1:], "detection_s")


def page_of(
    kind: str,
    title: str,
    lead: Iterable[Html],
    facts: Iterable[str],
    sections: Mapping[str, tuple[str, list[Html]]],
) -> bytes:
    """Return a page with a link to each of its `sections`, which are {anchor: (heading, body)}."""
    links = (tag("a", heading, href=f"#{anchor}") for anchor, (heading, _) in sections.items())
    header = tag(
        "header",
        tag("p", kind, class_="kind"),
        tag("h1", title),
        *lead,
        tag("ul", *(tag("li", fact) for fact in facts), class_="facts"),
        tag("nav", *links),
    )
    parts = (section(anchor, heading, *body) for anchor, (heading, body) in sections.items())
    return document(f"{kind}: {title}", header, *parts)


def strategy_name(label: str, style: Style) -> Html:
    """Return a strategy's label with its colour."""
    return tag("span", tag("i", style=f"background:{style.colour}"), label, class_="strategy")


def estimate_cell(key: str, outcome: Outcome) -> Html:
    """Return the median of a measure, with its interval under it."""
    interval = format_interval(key, outcome.estimates.get(key))
    return tag("div", format_median(key, outcome), note(interval), note(runs_with(key, outcome)))


def fault_lines(report: Report) -> Html:
    """Return the faults as an experiment's file would have them. Version 4 has none."""
    items = [tag("li", line) for line in report.lines]
    return tag("ul", *items, class_="lines") if items else Html()


def limits() -> tuple[str, list[Html]]:
    """Return the title and the body of the section on the limits."""
    return "Limits", [definitions(LIMITS)]


def provenance(report: Report, command: str = "") -> Html:
    """Return the line that repeats an experiment, or `command`, and the code that ran it."""
    words = (command or report.provenance.command).split(" ")
    return tag(
        "div",
        tag("pre", *(tag("span", f"{word} ") for word in words)),
        note(code_of(report)),
        *(note(f"SHA-256 of {path}: {sha256}") for path, sha256 in report.provenance.files.items()),
    )
