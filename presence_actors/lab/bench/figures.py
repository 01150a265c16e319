"""A measured figure with its baseline and target, and its forms as a table and as JSON."""

from collections.abc import Mapping, Sequence
from itertools import combinations
from statistics import median
from typing import Final

import msgspec
from rich import box
from rich.table import Table

_INTEGER_MIN: Final = 100


class Figure(msgspec.Struct, frozen=True):
    """One measured number."""

    name: str
    #: The number of observations.
    n: int
    value: float
    unit: str
    #: The baseline's value, measured in the same run, and its name if a table has several.
    baseline: float | None = None
    yardstick: str | None = None
    #: The target: an upper bound for the ratio, or for the value if there is no baseline.
    aim: float | None = None
    #: Whether the ratio is the other way round: how many times cheaper than the baseline.
    is_gain: bool = False
    #: If systems stand side by side: {system: its value in each run}.
    runs: dict[str, list[float]] = {}

    @property
    def ratios(self) -> dict[str, list[float]]:
        """{two systems: their ratio in each run}. Within a run, both felt the same drift."""
        return {
            f"{one} / {other}": [a / b for a, b in zip(own, theirs, strict=True)]
            for (one, own), (other, theirs) in combinations(self.runs.items(), 2)
            if min(theirs) > 0
        }

    @property
    def ratio(self) -> float | None:
        """The value divided by the baseline, or the inverse of that for a gain."""
        if not self.baseline:
            return None
        return self.baseline / self.value if self.is_gain else self.value / self.baseline

    @property
    def met(self) -> bool | None:
        """Whether the target is met. None without a target, or without the ratio that it needs."""
        measured = self.value if self.baseline is None else self.ratio
        return None if self.aim is None or measured is None else measured <= self.aim


def medians_of(ours: Sequence[Figure], theirs: Sequence[Figure] = ()) -> list[Figure]:
    """Return the median of our figures of each name, with that of theirs as its baseline."""
    found = []
    for name in dict.fromkeys(one.name for one in ours):
        runs = [one for one in ours if one.name == name]
        others = [one.value for one in theirs if one.name == name]
        found.append(
            msgspec.structs.replace(
                runs[0],
                n=sum(one.n for one in runs),
                value=median(one.value for one in runs),
                baseline=median(others) if others else None,
            )
        )
    return found


def side_by_side(found: Mapping[str, Sequence[Figure]]) -> list[Figure]:
    """Return `medians_of` the first system and the last, with the runs of all systems."""
    first, *others = found.values()
    return [
        msgspec.structs.replace(
            figure,
            runs={
                title: values
                for title, figures in found.items()
                if len(values := [one.value for one in figures if one.name == figure.name])
                == sum(one.name == figure.name for one in first)
            },
        )
        for figure in medians_of(first, others[-1] if others else ())
    ]


class Grid(msgspec.Struct, frozen=True):
    """A table whose rows start with a label."""

    title: str
    head: list[str]
    rows: list[list[str]]

    def as_table(self, *, wraps_labels: bool = False) -> Table:
        """Return the head and the rows for a terminal."""
        table = Table(box=box.SIMPLE_HEAD, show_edge=False, collapse_padding=True)
        table.add_column(self.head[0], no_wrap=not wraps_labels)
        for head in self.head[1:]:
            table.add_column(head, justify="right", overflow="fold")
        for row in self.rows:
            table.add_row(*row)
        return table

    def as_markdown(self) -> str:
        """Return the head and the rows as Markdown."""
        rule = ["---", *["---:"] * (len(self.head) - 1)]
        return "\n".join(f"| {' | '.join(row)} |" for row in (self.head, rule, *self.rows))


def grid_of(title: str, figures: Sequence[Figure]) -> Grid:
    """Return a table of at least one figure, without empty columns."""
    rows = [_cells_of_runs(one) if one.runs else _cells(one) for one in figures]
    names = dict.fromkeys(name for row in sorted(rows, key=len, reverse=True) for name in row)
    head = [name for name in names if any(row.get(name) for row in rows)]
    return Grid(title, head, [[row.get(name, "") for name in head] for row in rows])


def _cells_of_runs(one: Figure) -> dict[str, str]:
    """Give each system and each pair a median, and the range of the runs."""
    cells = {"Figure": f"{one.name}, {one.unit}" if one.unit else one.name}
    for head, values in (one.runs | one.ratios).items():
        least, most = number(min(values)), number(max(values))
        cells[head] = number(median(values)) + ("" if least == most else f" ({least} to {most})")
    return cells


def _cells(one: Figure) -> dict[str, str]:
    yardstick = f"{one.yardstick}: " if one.yardstick else ""
    return {
        "Figure": one.name,
        "Value": f"{number(one.value)} {one.unit}".strip(),
        "Baseline": "" if one.baseline is None else yardstick + number(one.baseline),
        "Ratio": "" if one.ratio is None else f"{number(one.ratio)}×",
        "Target": "" if one.met is None else f"{one.aim:g}, {'met' if one.met else 'MISSED'}",
        "n": f"{one.n:,}",
    }


def json_of(figures: Sequence[Figure]) -> bytes:
    """Return the figures as a JSON list of objects."""
    keys = ("name", "n", "value", "unit", "yardstick", "baseline", "ratio", "aim", "met")
    rows = [{key: getattr(figure, key) for key in keys} for figure in figures]
    for row, figure in zip(rows, figures, strict=True):
        if figure.runs:
            row.update(runs=figure.runs, ratios=figure.ratios)
    return msgspec.json.format(msgspec.json.encode(rows)) + b"\n"


def number(value: float) -> str:
    """Format a value with three significant digits, or as an integer from 100 upwards."""
    return f"{value:,.0f}" if abs(value) >= _INTEGER_MIN or value == 0 else f"{value:.3g}"
