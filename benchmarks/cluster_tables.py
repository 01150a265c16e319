"""Prints the results of the cluster benchmark."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import psutil
from rich.console import Console
from rich.table import Table

from benchmarks.cluster_figures import (
    IDLE,
    IDLE_RAY,
    NOISY_P99_MS,
    OURS,
    Measured,
    at_rate,
    comparison_figures,
    detail_figures,
    is_noisy,
)
from benchmarks.cluster_plan import MAIN_RATE, ROOM_SIZE
from benchmarks.cluster_targets import Verdict, judge
from presence_actors.lab.bench.figures import Figure, number, print_figures
from presence_actors.lab.bench.node_redis import NAME as BASELINE

__all__ = ["print_results"]

#: {heading: figure}
_COLUMNS: Final = {
    "CPU per\nchange": "CPU per change",
    "Ray's\nown": "Ray's CPU per change",
    "p50": "p50",
    "p99": "p99",
}


def print_results(found: Measured, console: Console) -> None:
    """Print the details, the comparison with its notes, and the targets."""
    plan = found.plan
    console.print(
        f"{plan.clients:,} clients in rooms of {ROOM_SIZE}; {found.processes} processes of ours, "
        f"with the supervisor; {psutil.cpu_count()} cores; "
        + ("one run" if plan.runs == 1 else f"medians of {plan.runs} runs")
    )
    rate = "" if plan.main_rate is None else f" at {plan.main_rate:,g} changes/s"
    title = f"Details{rate}; baselines: {BASELINE} for times, otherwise aiohttp"
    print_figures(title, detail_figures(found), console)
    figures = {figure.name: figure for figure in comparison_figures(found)}
    if figures:
        console.print(_comparison(found, figures))
    for note in _notes(found, figures):
        console.print(note)
    if verdicts := judge(found):
        console.print(_targets(verdicts))


def _comparison(found: Measured, figures: dict[str, Figure]) -> Table:
    table = Table("changes/s", "", title="Cost and latency", title_justify="left")
    for heading in _COLUMNS:
        table.add_column(heading, justify="right")
    if found.plan.idle:
        _add_rows(table, "idle", [figures[IDLE], figures[IDLE_RAY]])
    for rate in found.plan.rates:
        _add_rows(table, f"{rate:,g}", [figures[at_rate(rate, what)] for what in _COLUMNS.values()])
    return table


def _add_rows(table: Table, label: str, figures: list[Figure]) -> None:
    table.add_row(label, OURS, *(_amount(one.value, one.unit) for one in figures))
    if figures[0].baseline is not None:
        table.add_row("", BASELINE, *(_amount(one.baseline, one.unit) for one in figures))
        table.add_row("", "ratio", *(_amount(one.ratio, "x") for one in figures))
    table.add_section()


def _notes(found: Measured, figures: dict[str, Figure]) -> Iterator[str]:
    """Yield what a reader needs to know before trusting the comparison."""
    for index, run in enumerate(found.runs, start=1):
        if is_noisy(run):
            yield (
                f"Run {index} is too noisy for times: the p99 of {BASELINE} at {MAIN_RATE:g}/s is "
                f"{number(run.changes[BASELINE, MAIN_RATE].p99_ms)} ms, not below {NOISY_P99_MS:g}."
            )
    if found.plan.rates and is_noisy(found.runs[0]) is None:
        yield f"The noise is unknown: that check needs {BASELINE} at {MAIN_RATE:g} changes/s."
    for rate in found.plan.rates:
        merged = figures[at_rate(rate, "merged")]
        if merged.value:
            yield (
                f"At {rate:,g}/s, {number(merged.value)} % of our deliveries were so late that "
                "they were merged with the client's next change."
            )
    if found.plan.rates:
        busy, late = (
            max(figures[at_rate(rate, what)].value for rate in found.plan.rates)
            for what in ("the load, busy", "the load, late by, p99")
        )
        yield f"At worst, our load used {number(busy)} cores and was {number(late)} ms late (p99)."


def _targets(verdicts: list[Verdict]) -> Table:
    table = Table("figure", title="Targets", title_justify="left")
    table.add_column("value", justify="right")
    table.add_column("at most", justify="right")
    table.add_column("")
    for one in verdicts:
        bound = _amount(one.target.most, one.unit)
        table.add_row(one.target.name, _amount(one.value, one.unit), bound, one.text)
    return table


def _amount(value: float | None, unit: str) -> str:
    return "" if value is None else f"{number(value)} {unit}"
