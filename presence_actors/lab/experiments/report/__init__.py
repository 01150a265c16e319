"""Presents the results of experiments as pages, plots and JSON.

`experiment_page`, `comparison_page` and `overview_page` each write one kind of page. A page is one
file without scripts. Its `plots` are made of small `panels`, which `figures` renders twice: one by
one for the page, where they stack on a phone, and together as a PNG for a paper.
"""

from presence_actors.lab.experiments.report.files import read_report
from presence_actors.lab.experiments.report.pages import (
    write_comparison,
    write_overview,
    write_report,
)
from presence_actors.lab.experiments.report.wording import (
    CAVEAT,
    NOT_RECORDED,
    code_of,
    differing_parameters,
    format_estimate,
    format_measure,
    format_total,
)

__all__ = [
    "CAVEAT",
    "NOT_RECORDED",
    "code_of",
    "differing_parameters",
    "format_estimate",
    "format_measure",
    "format_total",
    "read_report",
    "write_comparison",
    "write_overview",
    "write_report",
]
