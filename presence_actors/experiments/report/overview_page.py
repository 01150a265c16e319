"""Writes the overview of one experiment for each topology."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final
from urllib.parse import quote

from presence_actors.experiments.report import blocks
from presence_actors.experiments.report.figures import publish
from presence_actors.experiments.report.files import write_file
from presence_actors.experiments.report.markup import (
    Html,
    definitions,
    document,
    note,
    section,
    table,
    tag,
)
from presence_actors.experiments.report.overview_plot import overview_plot
from presence_actors.experiments.report.styles import styles_of
from presence_actors.experiments.report.wording import (
    CAVEAT,
    code_of,
    counted,
    format_span,
    listed,
    place_of,
    seeds_of,
)
from presence_actors.experiments.results import Report, Verdict

__all__ = ["write_overview"]

_LEAD: Final = "In each topology, all strategies play the same schedule."


def write_overview(
    reports: Sequence[Report], left_out: Mapping[str, str], folder: Path, *, plots: bool = True
) -> Path:
    """Write `index.html` and, with `plots`, `overview.png`, and return the page's path.

    The page links to `TOPOLOGY/report.html`. `left_out` is {topology: reason}.

    Raises:
        UsageError: The folder cannot be written.
    """
    sections = {}
    facts = []
    if reports:
        first = reports[0]
        facts = [counted(first.experiment.users, "user"), place_of(first), seeds_of(reports)]
        if first.experiment.skew_ms:
            facts.insert(1, f"clock skew of {format_span(first.experiment.skew_ms)}")
        sections["verdicts"] = ("Verdicts", _matrix(reports, left_out, folder, facts, plots=plots))
    if left_out:
        sections["left-out"] = ("Left out", [definitions(left_out)])
    if reports:
        sections["strategies"] = ("Strategies", [_strategies(reports)])
        sections["rules"] = ("Rules of the judge", [blocks.judge_rules(reports[0])])
        sections["limits"] = blocks.limits()
    title = "1 topology" if len(reports) == 1 else f"{len(reports)} topologies"
    links = {anchor: heading for anchor, (heading, _) in sections.items()}
    page = document(
        f"Partition experiments: {title}",
        blocks.header("Partition experiments", title, _LEAD, facts, links),
        *(section(anchor, heading, *body) for anchor, (heading, body) in sections.items()),
    )
    write_file(folder / "index.html", page)
    return folder / "index.html"


def _matrix(
    reports: Sequence[Report],
    left_out: Mapping[str, str],
    folder: Path,
    facts: Sequence[str],
    *,
    plots: bool,
) -> list[Html]:
    styles = styles_of(outcome for report in reports for outcome in report.outcomes)
    columns = {
        label: [
            next((one for one in report.outcomes if one.label == label), None) for report in reports
        ]
        for label in styles
    }
    verdicts = ([one.verdict for one in column if one] for column in columns.values())
    totals = [f"{some.count(Verdict.VALID)} of {len(some)}" for some in verdicts]
    rows: list[list[str]] = [["Valid in", *(tag("strong", total) for total in totals)]]
    for report, *outcomes in zip(reports, *columns.values(), strict=True):
        topology = report.experiment.topology
        link = tag("a", topology, href=f"{quote(topology)}/report.html")
        cells = (
            blocks.verdict_cell(one.verdict, one.runs) if one else "not run" for one in outcomes
        )
        rows.append([tag("div", link, note(report.description)), *cells])
    names = [blocks.strategy_name(label, style) for label, style in styles.items()]
    matrix = table(["Topology", *names], rows, "words")
    if not plots:
        return [*blocks.verdicts_lead(reports), matrix]
    caption = f"{_LEAD} {CAVEAT}" + (f" Left out: {listed(left_out)}." if left_out else "")
    plot = overview_plot([report.experiment.topology for report in reports], columns, caption)
    publish(plot, folder, [" · ".join([*facts, code_of(reports[0])])])
    advice = (
        "Open a topology for its missed arrivals, causes and plots, and the line that repeats it. "
    )
    return [
        *blocks.verdicts_lead(reports),
        tag("p", advice, tag("a", "This table as PNG", href=f"{plot.name}.png")),
        matrix,
    ]


def _strategies(reports: Sequence[Report]) -> Html:
    return definitions(
        {outcome.label: outcome.description for report in reports for outcome in report.outcomes}
    )
