"""Encodes results as CSV and as Markdown."""

import csv
import io
import re
from collections.abc import Iterable, Mapping, Sequence

from presence_actors.lab.experiments.report.wording import APP_COLUMNS, format_brief, leaves_text
from presence_actors.lab.experiments.results import MEASURES, Report

__all__ = ["encode_csv", "markdown_table", "runs_csv"]


def encode_csv(heads: Sequence[str], rows: Iterable[Sequence[object]]) -> bytes:
    """Return a table in UTF-8. None is an empty cell."""
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(heads)
    writer.writerows(rows)
    return text.getvalue().encode(errors="replace")


def runs_csv(head: str, reports: Mapping[str, Report]) -> bytes:
    """Return a row for each report, system and seed. The column `head` names the report."""
    rows = (
        [name, one.label, run.seed, *map(run.measures.get, MEASURES)]
        for name, report in reports.items()
        for one in report.outcomes
        for run in one.runs
    )
    return encode_csv([head, "system", "seed", *MEASURES], rows)


def markdown_table(reports: Mapping[str, Report]) -> bytes:
    """Return what an app lives through, with a row for each report and system."""
    rows = [
        ["Report", "System", *(MEASURES[key].title for key in APP_COLUMNS)],
        ["---", "---", *["---:"] * len(APP_COLUMNS)],
    ]
    for name, report in reports.items():
        leaves = leaves_text(report)
        title = _escaped(name) + f" ({leaves})" * bool(leaves)
        rows += (
            [
                "" if index else title,
                _escaped(one.label),
                *(format_brief(key, one) for key in APP_COLUMNS),
            ]
            for index, one in enumerate(report.outcomes)
        )
    return "".join(f"| {' | '.join(row)} |\n" for row in rows).encode(errors="replace")


def _escaped(text: str) -> str:
    return re.sub(r"([\\|*_`<\[])", r"\\\1", " ".join(text.split()))
