"""Reports the figures of a benchmark as a table or as JSON."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec
from rich.console import Console
from rich.table import Table

__all__ = ["Figure", "Grid", "number", "print_figures", "write_figures"]

_INTEGER_MIN: Final = 100


class Figure(msgspec.Struct, frozen=True):
    """One measured number."""

    name: str
    #: The number of observations.
    n: int
    value: float
    unit: str
    #: The baseline's value, measured in the same run.
    baseline: float | None = None

    @property
    def ratio(self) -> float | None:
        """The value divided by the baseline."""
        return self.value / self.baseline if self.baseline else None


class Grid(msgspec.Struct, frozen=True):
    """A table whose rows start with a label."""

    title: str
    head: list[str]
    rows: list[list[str]]


class _Row(msgspec.Struct):
    name: str
    n: int
    value: float
    unit: str
    baseline: float | None
    ratio: float | None


def write_figures(figures: Iterable[Figure], path: Path) -> None:
    """Write the figures as a JSON list of `{name, n, value, unit, baseline, ratio}`."""
    rows = [
        _Row(figure.name, figure.n, figure.value, figure.unit, figure.baseline, figure.ratio)
        for figure in figures
    ]
    path.write_bytes(msgspec.json.format(msgspec.json.encode(rows)) + b"\n")


def print_figures(title: str, figures: Iterable[Figure], console: Console) -> None:
    """Print the figures as a table."""
    table = Table(title=title, title_justify="left")
    table.add_column("figure")
    for column in ("value", "unit", "baseline", "ratio", "n"):
        table.add_column(column, justify="left" if column == "unit" else "right")
    for figure in figures:
        baseline = "" if figure.baseline is None else number(figure.baseline)
        ratio = "" if figure.ratio is None else f"{figure.ratio:.2f}"
        table.add_row(
            figure.name, number(figure.value), figure.unit, baseline, ratio, f"{figure.n:,}"
        )
    console.print(table)


def number(value: float) -> str:
    """Format a value with three significant digits, or as an integer from 100 upwards."""
    return f"{value:,.0f}" if abs(value) >= _INTEGER_MIN or value == 0 else f"{value:.3g}"
