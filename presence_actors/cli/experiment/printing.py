"""Prints the results of experiments."""

from __future__ import annotations

import shutil
import textwrap
from collections.abc import Mapping, Sequence
from typing import Final

from rich.text import Text

from presence_actors.cli.terminal import clean, console, table
from presence_actors.experiments import report as pages
from presence_actors.experiments.definition import Target
from presence_actors.experiments.results import MEASURES, Finding, Outcome, Report, Rule, Verdict

__all__ = ["print_comparison", "print_matrix", "print_report", "steps_text"]

#: The measures that fit a terminal. The report has all.
_SHOWN: Final = ("agree_s", "false_offlines", "ghosts", "lost_updates", "doubt_share")
_STYLES: Final = {Verdict.VALID: "green", Verdict.INVALID: "red", Verdict.UNKNOWN: "yellow"}
_LETTERS: Final = {
    Rule.FALSE_OFFLINE: "F",
    Rule.GHOST: "G",
    Rule.LOST_UPDATE: "L",
    Rule.NO_AGREEMENT: "N",
}
_WIDTH_MAX: Final = 100

_out = console()


def print_report(report: Report) -> None:
    """Print the verdicts, the main measures, and the most frequent cause of each broken rule."""
    experiment = report.experiment
    _paragraph(f"{experiment.topology} on {experiment.on}: {report.description}")
    results = table(None, "Strategy", "Verdict", *(MEASURES[key].title for key in _SHOWN))
    for outcome in report.outcomes:
        results.add_row(outcome.label, *_cells(outcome))
    _out.print(results)
    if experiment.repeat > 1:
        _paragraph(f"Medians of {experiment.repeat} runs, with their intervals.")
    if len({outcome.on for outcome in report.outcomes}) > 1:
        _paragraph(f"Only ours ran on {experiment.on}. The others are models in virtual time.")
    for outcome in report.outcomes:
        for finding in _main_findings(outcome):
            _paragraph(f"{outcome.label}, {finding.rule}: {finding.cause}. {finding.example}")
    _out.print(f"Repeat with: {report.provenance.command}")


def print_matrix(reports: Sequence[Report], left_out: Mapping[str, str]) -> None:
    """Print the verdict of each strategy in each topology."""
    first = reports[0]
    matrix = table(None, "Topology", *(outcome.label for outcome in first.outcomes))
    for report in reports:
        matrix.add_row(report.experiment.topology, *map(_brief, report.outcomes))
    _out.print(matrix)
    _paragraph("Invalid by " + ", ".join(f"{key}: {rule}" for rule, key in _LETTERS.items()) + ".")
    if first.experiment.on is not Target.SIM:
        _paragraph(
            f"Only ours ran on {first.experiment.on}. The others are models in virtual time."
        )
    for topology, reason in left_out.items():
        _paragraph(f"Left out: {topology}: {reason}")


def print_comparison(reports: Mapping[str, Report]) -> None:
    """Print the parameters that differ, then the results of each strategy in each report."""
    differing = pages.differing_parameters(dict(reports))
    parameters = table(None, "Parameter", *map(clean, reports))
    for title, texts in differing.items():
        parameters.add_row(title, *map(clean, texts))
    _out.print(parameters if differing else "The reports have the same parameters.")
    results = table(None, "Strategy", "Report", "Verdict", *(MEASURES[key].title for key in _SHOWN))
    rows = [(one, name) for name, report in reports.items() for one in report.outcomes]
    for label in dict.fromkeys(outcome.label for outcome, _ in rows):
        for outcome, name in rows:
            if outcome.label == label:
                results.add_row(clean(label), clean(name), *_cells(outcome))
        results.add_section()
    _out.print(results)


def steps_text(timings: Mapping[str, float]) -> str:
    """Return the steps with their seconds in brackets."""
    return f" ({', '.join(f'{step} {seconds:.1f} s' for step, seconds in timings.items())})"


def _cells(outcome: Outcome) -> list[Text | str]:
    verdict = Text(outcome.verdict, _STYLES[outcome.verdict])
    if (
        0
        < (same := sum(run.verdict is outcome.verdict for run in outcome.runs))
        < len(outcome.runs)
    ):
        verdict.append(f" in {same} of {len(outcome.runs)}")
    estimates = (pages.format_estimate(key, outcome.estimates.get(key)) for key in _SHOWN)
    return [verdict, *(text.replace(" (", "\n(", 1) for text in estimates)]


def _brief(outcome: Outcome) -> Text:
    broken = {finding.rule for finding in _main_findings(outcome)}
    letters = " ".join(letter for rule, letter in _LETTERS.items() if rule in broken)
    return Text(letters or outcome.verdict, _STYLES[outcome.verdict])


def _main_findings(outcome: Outcome) -> list[Finding]:
    """Return for each broken rule its main cause in the first run that broke it."""
    findings: dict[Rule, Finding] = {}
    for run in outcome.runs:
        for finding in run.findings:
            findings.setdefault(finding.rule, finding)
    return list(findings.values())


def _paragraph(text: str) -> None:
    width = min(shutil.get_terminal_size((_WIDTH_MAX, 0)).columns, _WIDTH_MAX)
    _out.print(textwrap.fill(text, width, subsequent_indent="  ", break_on_hyphens=False))
