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
from presence_actors.experiments.report.parameters import differing_parameters
from presence_actors.experiments.report.styles import Style, styles_of
from presence_actors.experiments.report.wording import counted, listed, source_of
from presence_actors.experiments.results import MEASURES, Outcome, Report

__all__ = ["write_comparison"]

#: A legend names the parameter that differs, if there is only one and it is this short.
_LEGEND_LENGTH_MAX: Final = 30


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
            *(blocks.verdict_cell(one) if one else "not run" for one in row),
        ]
        for label, row in outcomes.items()
    )
    commands = (
        tag("div", tag("h3", name), blocks.provenance(report))
        for name, report in zip(names, reports.values(), strict=True)
    )
    sections = {
        "parameters": ("What differs", [_differences(names, differences)]),
        "verdicts": ("Verdicts", [table(["Strategy", *names], verdicts, "words")]),
        "plots": ("Plots", _plots(numbers, list(reports.values()), differences, styles, folder)),
        "measures": ("Measures", _measures(numbers, outcomes, styles)),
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


def _plots(
    numbers: Sequence[str],
    reports: Sequence[Report],
    differences: Mapping[str, list[str]],
    styles: Mapping[str, Style],
    folder: Path,
) -> list[Html]:
    named, sources = {}, []
    for index, (number, report) in enumerate(zip(numbers, reports, strict=True)):
        own = [f"{title.lower()} {values[index]}" for title, values in differences.items()]
        fits = len(own) == 1 and all(
            len(title) + len(value) <= _LEGEND_LENGTH_MAX
            for title, values in differences.items()
            for value in values
        )
        named[f"{number} {own[0]}" if fits else number] = report
        sources.append(f"{number}{f' ({listed(own)})' if own else ''}: {source_of(report)}")
    return [publish(plot, folder, sources) for plot in comparison_plots(named, styles)]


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
