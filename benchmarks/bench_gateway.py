"""Measures a gateway's cost per delivery, heartbeat and connection against minimal servers.

    python -m benchmarks.bench_gateway [--quick] [--json FILE]

Runs the same clients against a real gateway, a send(2) loop in C and npm's `ws`, then against a
cluster on Ray. README.md in this folder explains each figure. No process is left running.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

import msgspec
from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn
from rich.table import Table

from benchmarks.gateway_in_cluster import cluster_rows
from benchmarks.gateway_plans import FULL, QUICK
from benchmarks.gateway_rows import Row
from benchmarks.gateway_sections import SECTIONS, Bench
from presence_actors.errors import PresenceError
from presence_actors.lab.bench.errors import Skipped
from presence_actors.lab.bench.programs import build_c, build_node

_SOURCES = Path(__file__).parent / "raw"


def print_rows(rows: list[Row], console: Console) -> None:
    """Print the rows as a table."""
    table = Table(title="One gateway", title_justify="left")
    table.add_column("figure")
    for column in ("value", "unit", "yardstick", "its value", "ratio", "aim", ""):
        table.add_column(column, justify="left" if column in ("unit", "yardstick", "") else "right")
    for row in rows:
        table.add_row(
            row.name,
            f"{row.value:,.3g}" if abs(row.value) < 100 else f"{row.value:,.0f}",
            row.unit,
            row.yardstick or "",
            "" if row.baseline is None else f"{row.baseline:,.3g}",
            "" if row.ratio is None else f"{row.ratio:.2f}",
            "" if row.aim is None else f"<= {row.aim.most:g}",
            {None: "", True: "met", False: "MISSED"}[row.is_met],
        )
    console.print(table)


def main() -> None:
    """Measure, and print the table."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument(
        "--quick", action="store_true", help="a minute and a half, with fewer clients"
    )
    parser.add_argument("--json", type=Path, help="write the figures to this file")
    parser.add_argument("--only", help="run only the sections with this text in their name")
    options = parser.parse_args()
    plan = QUICK if options.quick else FULL
    console = Console(highlight=False)
    columns = (TextColumn("{task.description:<34}"), BarColumn(), TimeElapsedColumn())
    with (
        tempfile.TemporaryDirectory(prefix="presence-bench-") as build_dir,
        Progress(*columns, console=console, transient=True) as progress,
    ):
        task = progress.add_task("building baseline servers", total=len(SECTIONS) + 2)
        contestants = {}
        for name, build, source in (
            ("C send loop", build_c, "send_loop"),
            ("Node ws", build_node, "node_ws"),
        ):
            try:
                contestants[name] = build(source, Path(build_dir), sources=_SOURCES)
            except Skipped as reason:
                console.print(f"skipping the baseline server {name}: {reason}", markup=False)
        bench = Bench(plan, lambda what: progress.update(task, description=what), contestants)
        for section in SECTIONS:
            progress.advance(task)
            if options.only is None or options.only in section.__name__:
                section(bench)
        progress.advance(task)
        if plan.cluster_clients and (options.only is None or options.only in "cluster"):
            bench.rows.extend(cluster_rows(plan, bench.report))
    print_rows(bench.rows, console)
    if options.json is not None:
        options.json.write_bytes(
            msgspec.json.format(msgspec.json.encode([row.as_json() for row in bench.rows])) + b"\n"
        )


if __name__ == "__main__":
    try:
        main()
    except PresenceError as error:
        sys.exit(f"bench_gateway: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
