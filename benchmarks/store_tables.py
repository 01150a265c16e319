"""Prints Markdown tables from the output of `benchmarks.bench_store --json`.

    python -m benchmarks.store_tables FILE [FILE ...]

Each figure is the median over the files. The targets are defined here, so that new measurements are
checked against them automatically.
"""

import statistics
import sys
from collections import defaultdict
from pathlib import Path

import msgspec

from presence_actors.lab.bench.figures import number

MILLION = 1_000_000


class Figure(msgspec.Struct, frozen=True):
    """One operation at one size, as `bench_store` writes it."""

    name: str
    n: int
    value: float
    unit: str
    ratio: float | None = None

    def __str__(self) -> str:
        return number(self.value) + (f" ({number(self.ratio)}x)" if self.ratio else "")


class Aim(msgspec.Struct, frozen=True):
    """A target: an operation's maximum cost, and its minimum gain over a dict or another store."""

    what: str
    name: str
    most: float | None = None
    ratio: float | None = None
    n: int = MILLION
    other: str | None = None


AIMS = (
    Aim("renewal by handle: at most 8 ns, 150x", "renew_by_handle", 8, 150),
    Aim(
        "... 100 times below the server CPU of Redis",
        "renew_by_handle",
        ratio=100,
        other="redis_expire_server",
    ),
    Aim("write by key: at most 110 ns, 12x", "write_local", 110, 12),
    Aim("apply from the wire: at most 125 ns, 18x", "apply_delta", 125, 18),
    Aim("... twice as fast as loro", "apply_delta", ratio=2, other="loro_apply"),
    Aim("bootstrap: at most 200 ns", "bootstrap", 200),
    Aim("wire: at most 29 bytes", "wire_bytes", 29),
    Aim("... and 15 ns", "wire_encode_decode", 15),
    Aim("what a peer lacks, 1,000 rows: at most 100 µs, 1,500x", "extract_missing_1k", 100, 1500),
    Aim("expiry scan: at most 0.3 ms, 500x", "expiry_scan", 0.3, 500),
    Aim("... of ten million: at most 4 ms", "expiry_scan", 4, n=10 * MILLION),
    Aim("a call with one row: at most 40 µs", "one_row_apply", 40),
    Aim("a read: at most 2 µs", "one_row_get", 2),
    Aim("growth: no pause above 80 ms", "growth_pause", 80),
    Aim("memory: at most 140 bytes, 0.45 of a dict", "bytes_per_entry", 140, 1 / 0.45),
    Aim("... at ten million: at most 155 bytes", "bytes_per_entry", 155, n=10 * MILLION),
    Aim(
        "index after 20 turnovers: at most twice the fresh look-up",
        "index_after_turnovers",
        ratio=0.5,
    ),
)
#: For these operations, a row may cost twice as much at ten million entries as at one million.
GROWING = (
    "bootstrap",
    "renew_by_handle",
    "write_local",
    "apply_delta",
    "wire_encode_decode",
    "extract_missing_1k",
    "expiry_scan",
)


def medians(runs: list[list[Figure]]) -> dict[tuple[str, int], Figure]:
    """Return the median of each figure over the runs, by name and size."""
    found: dict[tuple[str, int], list[Figure]] = defaultdict(list)
    for figure in (figure for run in runs for figure in run):
        found[figure.name, figure.n].append(figure)
    return {
        key: Figure(
            *key,
            statistics.median(figure.value for figure in figures),
            figures[0].unit,
            statistics.median(figure.ratio or 0 for figure in figures) or None,
        )
        for key, figures in found.items()
    }


def figures_table(figures: dict[tuple[str, int], Figure]) -> list[str]:
    """Return a Markdown table with a row per operation and a column per size."""
    sizes = sorted({n for _, n in figures})
    units = {name: figure.unit for (name, _), figure in figures.items()}
    lines = [["Operation", "Unit", *(f"{n:,}" for n in sizes)], ["---"] * (2 + len(sizes))]
    for name, unit in units.items():
        cells = [str(figures.get((name, n), "")) for n in sizes]
        lines.append([f"`{name}`", unit.replace("us", "µs"), *cells])
    return [f"| {' | '.join(line)} |" for line in lines]


def aims_table(figures: dict[tuple[str, int], Figure]) -> list[str]:
    """Return a Markdown table with a row for each target that was measured."""
    lines = ["| Aim | Measured | |", "| --- | --- | --- |"]
    for aim in AIMS:
        figure = figures.get((aim.name, aim.n))
        if figure is None:
            continue
        measured, ratio = str(figure), figure.ratio
        if aim.other:
            other = figures.get((aim.other, aim.n))
            if other is None:
                continue
            ratio = other.value / figure.value
            measured = f"{number(ratio)} times"
        reached = (aim.most is None or figure.value <= aim.most) and (
            aim.ratio is None or (ratio or 0) >= aim.ratio
        )
        lines.append(f"| {aim.what} | {measured} | {'reached' if reached else '**missed**'} |")
    times = {
        name: figures[name, 10 * MILLION].value / figures[name, MILLION].value
        for name in GROWING
        if (name, 10 * MILLION) in figures and (name, MILLION) in figures
    }
    if "expiry_scan" in times:
        # The scan visits all rows, so convert its ratio to a cost per row.
        times["expiry_scan"] /= 10
    if times:
        over = ", ".join(f"`{name}` {number(ratio)}" for name, ratio in times.items() if ratio > 2)
        lines.append(
            "| a row at ten million: at most twice its cost at one million "
            f"| {over or f'at most {number(max(times.values()))} times'} "
            f"| {'**missed**' if over else 'reached'} |"
        )
    return lines


def main() -> None:
    """Read the files and print both tables."""
    runs = [
        msgspec.json.decode(Path(name).read_bytes(), type=list[Figure]) for name in sys.argv[1:]
    ]
    if not runs:
        sys.exit(__doc__)
    figures = medians(runs)
    print("\n".join([*figures_table(figures), "", *aims_table(figures)]))


if __name__ == "__main__":
    main()
