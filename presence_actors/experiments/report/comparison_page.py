"""Writes the comparison of several reports."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from presence_actors.experiments.report import blocks
from presence_actors.experiments.report.comparison_plots import comparison_plots
from presence_actors.experiments.report.figures import publish
from presence_actors.experiments.report.files import write_file
from presence_actors.experiments.report.markup import (
    Html,
    definitions,
    document,
    section,
    table,
    tag,
)
from presence_actors.experiments.report.parameters import differing_parameters, parameters_of
from presence_actors.experiments.report.styles import Style, styles_of
from presence_actors.experiments.report.wording import counted, listed, source_of
from presence_actors.experiments.results import MEASURES, Outcome, Report

__all__ = ["write_comparison"]

_LEGEND_LENGTH_MAX: Final = 36
#: The parameters that `source_of` states.
_IN_SOURCE: Final = ("Topology", "Sites", "Users", "Clock skew", "Runs on", "Seed", "Runs")


def write_comparison(reports: Mapping[str, Report], folder: Path) -> Path:
    """Write `compare.html` and a PNG of each plot for {name: report}, and return the page's path.

    Raises:
        UsageError: The folder cannot be written.
    """
    numbers = [f"#{number}" for number in range(1, len(reports) + 1)]
    names = [f"{number} {name}" for number, name in zip(numbers, reports, strict=True)]
    styles = styles_of(outcome for report in reports.values() for outcome in report.outcomes)
    by_label = [{one.label: one for one in report.outcomes} for report in reports.values()]
    outcomes = {label: [column.get(label) for column in by_label] for label in styles}
    differences = differing_parameters(reports)
    verdicts = (
        [
            blocks.strategy_name(label, styles[label]),
            *(blocks.verdict_cell(one.verdict, one.runs) if one else "not run" for one in row),
        ]
        for label, row in outcomes.items()
    )
    commands = (
        tag("div", tag("h3", name), blocks.provenance(report))
        for name, report in zip(names, reports.values(), strict=True)
    )
    legends = _legends(numbers, differences)
    plots = comparison_plots(dict(zip(legends, reports.values(), strict=True)), styles)
    sources = [
        _source(number, report, differences)
        for number, report in zip(numbers, reports.values(), strict=True)
    ]
    sections = {
        "parameters": ("What differs", [_differences(names, differences)]),
        "verdicts": (
            "Verdicts",
            [
                *blocks.verdicts_lead(reports.values()),
                table(["Strategy", *names], verdicts, "words"),
            ],
        ),
        "measures": ("Measures", _measures(numbers, outcomes, styles)),
        "plots": ("Plots", [publish(plot, folder, sources) for plot in plots]),
        "limits": blocks.limits(),
        "repeat": ("Repeat them", list(commands)),
    }
    topologies = listed(dict.fromkeys(one.experiment.topology for one in reports.values()))
    lead = f"{counted(len(reports), 'report')}, side by side."
    links = {anchor: title for anchor, (title, _) in sections.items()}
    page = document(
        f"Comparison of experiments: {topologies}",
        blocks.header("Comparison of experiments", topologies, lead, names, links),
        *(section(anchor, title, *body) for anchor, (title, body) in sections.items()),
    )
    write_file(folder / "compare.html", page)
    return folder / "compare.html"


def _differences(names: Sequence[str], differences: Mapping[str, list[str]]) -> Html:
    if not differences:
        return tag("p", "Nothing: the parameters and the code are the same.")
    rows = ([title, *values] for title, values in differences.items())
    return table(["Parameter", *names], rows, "words")


def _legends(numbers: Sequence[str], differences: Mapping[str, list[str]]) -> list[str]:
    """Name each report by its number and the first short parameter that tells all apart."""
    for title, values in differences.items():
        legends = [
            f"{number} {title.lower()} {value}"
            for number, value in zip(numbers, values, strict=True)
        ]
        if len(set(values)) == len(values) and max(map(len, legends)) <= _LEGEND_LENGTH_MAX:
            return legends
    return list(numbers)


def _source(number: str, report: Report, differences: Mapping[str, list[str]]) -> str:
    """Return a report's line at the foot of a PNG, with its value of each differing parameter."""
    own = [
        f"{title.lower()} {value}"
        for title, value in parameters_of(report).items()
        if title in differences and title not in _IN_SOURCE
    ]
    return " · ".join([f"{number}: {source_of(report)}", *own])


def _measures(
    numbers: Sequence[str],
    outcomes: Mapping[str, list[Outcome | None]],
    styles: Mapping[str, Style],
) -> list[Html]:
    tables = (
        table(
            [blocks.strategy_name(label, styles[label]), *numbers],
            (
                [measure.title, *(blocks.estimate_cell(key, one) if one else "" for one in row)]
                for key, measure in MEASURES.items()
            ),
            "narrow",
        )
        for label, row in outcomes.items()
    )
    meanings = {measure.title: f"{measure.meaning}." for measure in MEASURES.values()}
    # Each table has a column of titles, and one for each report.
    width = f"--card:{140 + 100 * len(numbers)}px"
    return [
        tag("p", "Less is better. Repeated runs give a median, with its interval under it."),
        tag("div", *tables, class_="cards", style=width),
        tag("details", tag("summary", "What the measures mean"), definitions(meanings)),
    ]
