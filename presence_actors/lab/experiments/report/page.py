"""Writes the page of a study, and the files beside it."""

from pathlib import Path
from typing import Final

import jinja2

from presence_actors.lab.experiments import results
from presence_actors.lab.experiments.report import wording
from presence_actors.lab.experiments.report.files import (
    JSON_NAME,
    encode_csv,
    encode_report,
    write_file,
)
from presence_actors.lab.experiments.report.plots import FORMATS, styles_of, write_plots
from presence_actors.lab.experiments.report.study import SETS, Kind, Study, folder_of
from presence_actors.lab.experiments.results import MEASURES

_TEMPLATES: Final = jinja2.Environment(
    loader=jinja2.PackageLoader(__package__, "."),
    autoescape=True,
    undefined=jinja2.StrictUndefined,
    trim_blocks=True,
    lstrip_blocks=True,
)


def write_study(study: Study, folder: Path, *, plots: bool = True) -> Path:
    """Write the page, the data and, with `plots`, the files of each plot. Return the page's path.

    Raises:
        UsageError: The folder cannot be written.
    """
    # First, so that a failure in drawing cannot lose the results.
    if study.kind is Kind.EXPERIMENT:
        write_file(folder / JSON_NAME, encode_report(study.first))
    else:
        write_file(folder / f"{study.kind}.csv", _runs_csv(study))
    page = _TEMPLATES.get_template("page.html").render(
        study=study,
        plots=write_plots(study, folder) if plots else [],
        styles=styles_of(study.outcomes),
        folder_of=folder_of,
        formats=FORMATS,
        SETS=SETS,
        results=results,
        words=wording,
    )
    path = folder / f"{study.kind}.html"
    write_file(path, page.encode(errors="replace"))
    return path


def _runs_csv(study: Study) -> bytes:
    """Return a row for each report, system and seed."""
    heads = ("value", "second_value") if study.kind is Kind.SWEEP else study.names
    rows = (
        [*key, outcome.label, run.seed, *map(run.measures.get, MEASURES)]
        for key, report in study.reports.items()
        for outcome in report.outcomes
        for run in outcome.runs
    )
    return encode_csv([*heads[: len(study.names)], "system", "seed", *MEASURES], rows)
