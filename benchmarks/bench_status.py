"""Measures the wall time of `presence status`, including Python's start.

Run `python -m benchmarks.bench_status` on an idle machine. It starts two nodes on a Ray of its own.
"""

import contextlib
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import psutil
import typer

from presence_actors.actors.local import local_ray
from presence_actors.actors.local.state_folder import StateFolder


def presence(*words: str) -> subprocess.CompletedProcess[str]:
    """Run a command in a new interpreter."""
    command = [sys.executable, "-m", "presence_actors.cli", *words]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def measure(title: str, runs: int) -> None:
    """Print the median and the greatest time of some runs, and the last run's first line."""
    times, first_line = [], ""
    for _ in range(runs):
        began = time.perf_counter()
        result = presence("status")
        times.append(time.perf_counter() - began)
        first_line = (result.stdout or result.stderr).partition("\n")[0]
    figures = f"median {statistics.median(times):.2f} s, max {max(times):.2f} s"
    typer.echo(f"{title:<32} {figures}   {first_line[:70]}")


@contextlib.contextmanager
def stopped(process: psutil.Process) -> Iterator[None]:
    """Keep a process from running."""
    process.suspend()
    try:
        yield
    finally:
        process.resume()


def measure_all(state_dir: Path, runs: int) -> None:
    """Measure a running cluster as it is, and with one process stopped."""
    state = StateFolder(state_dir).read()
    if state is None or state.local_ray is None:
        raise typer.Exit(1)
    seats = json.loads(presence("status", "--json", "--timeout=10s").stdout)
    node = psutil.Process(seats["worker-1"]["description"]["process_id"])
    (control,) = (p for p in local_ray.processes_of(state.local_ray) if p.name() == "gcs_server")
    measure("healthy", runs)
    with stopped(node):
        measure("a node has just stopped", 1)
        time.sleep(3)
        measure("a node hangs", runs)
    time.sleep(5)
    with stopped(control):
        time.sleep(7)
        measure("Ray's control service hangs", runs)


def main(
    runs: Annotated[int, typer.Option(min=1, help="Runs for each state.")] = 10,
    port: Annotated[int, typer.Option(help="The first of the gateways' ports.")] = 24_700,
) -> None:
    """Measure `presence status` while the cluster is healthy, and while a process hangs."""
    with tempfile.TemporaryDirectory() as states:
        os.environ["PRESENCE_STATE_DIR"] = states
        try:
            typer.echo(presence("up", f"--port={port}").stderr, nl=False, err=True)
            measure_all(Path(states) / "a", runs)
        finally:
            presence("down")


if __name__ == "__main__":
    typer.run(main)
