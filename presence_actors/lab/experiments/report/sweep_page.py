"""Writes the page, the table and the plot of a sweep."""

from pathlib import Path
from urllib.parse import quote

from presence_actors.lab.experiments.report.figures import publish, styles_of
from presence_actors.lab.experiments.report.files import write_file
from presence_actors.lab.experiments.report.markup import Html, definitions, table, tag
from presence_actors.lab.experiments.report.parts import (
    PAGE_COLUMNS,
    estimate_cell,
    fault_lines,
    limits,
    page_of,
    provenance,
    strategy_name,
)
from presence_actors.lab.experiments.report.sweep_plot import sweep_plot
from presence_actors.lab.experiments.report.tables import runs_csv
from presence_actors.lab.experiments.report.wording import (
    code_of,
    outcomes_by_label,
    setting_of,
    setup_text,
    sweep_text,
)
from presence_actors.lab.experiments.results import MEASURES, Sweep

__all__ = ["folder_name", "write_sweep"]


def folder_name(value: str) -> str:
    """Return the name of the folder with one value's own report."""
    return value.replace("/", "-per-")


def write_sweep(sweep: Sweep, folder: Path, *, plots: bool = True) -> Path:
    """Write `sweep.html`, `sweep.csv` and, with `plots`, the plot, and return the page's path.

    Raises:
        UsageError: The folder cannot be written.
    """
    write_file(folder / "sweep.csv", runs_csv("value", sweep.reports))
    first, *others = sweep.reports.values()
    facts = [fact for fact in setting_of(first) if all(fact in setting_of(one) for one in others)]
    source = " · ".join([*facts, code_of(first)])
    meanings = {MEASURES[key].title: f"{MEASURES[key].meaning}." for key in PAGE_COLUMNS}
    csv = tag("a", "Each run as CSV", href="sweep.csv")
    results = [tag("p", sweep_text(sweep), " ", csv), _table(sweep)]
    sections = {
        "results": (
            "What an app lives through",
            [publish(sweep_plot(sweep), folder, [source]), *results] if plots else results,
        ),
        "measures": ("Measures", [definitions(meanings)]),
        "values": ("Values", _values(sweep)),
        "limits": limits(),
        "repeat": ("Repeat it", [provenance(first, sweep.command)]),
    }
    lead = [tag("p", first.description, class_="lead")]
    write_file(folder / "sweep.html", page_of("Sweep", sweep.name, lead, facts, sections))
    return folder / "sweep.html"


def _link(value: str) -> Html:
    return tag("a", value, href=f"{quote(folder_name(value), safe='')}/report.html")


def _table(sweep: Sweep) -> Html:
    styles = styles_of(one for report in sweep.reports.values() for one in report.outcomes)
    rows = (
        [
            strategy_name(label, styles[label]),
            _link(value),
            *(estimate_cell(key, one) for key in PAGE_COLUMNS),
        ]
        for label, outcomes in outcomes_by_label(sweep.reports).items()
        for value, one in outcomes.items()
    )
    heads = ["System", "Value", *(MEASURES[key].title for key in PAGE_COLUMNS)]
    return table(heads, rows, "numbers apps")


def _values(sweep: Sweep) -> list[Html]:
    return [
        tag("div", tag("h3", _link(value)), tag("p", setup_text(report)), fault_lines(report))
        for value, report in sweep.reports.items()
    ]
