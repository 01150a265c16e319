"""Measures the latency and cost of a whole cluster, against Node.js servers with Redis.

    python -m benchmarks.bench_cluster [--quick] [--json FILE] [--apart]
    python -m benchmarks.bench_cluster --only changes --rate 500 --runs 1 --seconds 5

Starts a cluster on Ray as `presence up` does, the baseline, and load generators in separate
processes. README.md in this folder explains each figure and how it is measured. No process is left
running.
"""

from __future__ import annotations

import argparse
import contextlib
import math
import sys
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import msgspec
from rich.console import Console
from rich.progress import Progress, SpinnerColumn, TextColumn, TimeElapsedColumn

from benchmarks.cluster_changes import measure_runs
from benchmarks.cluster_figures import OURS, Measured, comparison_figures, detail_figures
from benchmarks.cluster_heartbeats import measure_heartbeats
from benchmarks.cluster_plan import CLIENTS, PARTS, RATES, ROOM_SIZE, Plan
from benchmarks.cluster_tables import print_results
from benchmarks.load import Load
from presence_actors.errors import PresenceError
from presence_actors.lab.bench import node_redis
from presence_actors.lab.bench.commands import Command, Connect, Result
from presence_actors.lab.bench.errors import InvalidRun, Skipped
from presence_actors.lab.bench.figures import write_figures
from presence_actors.lab.bench.local_cluster import running_cluster
from presence_actors.lab.bench.meters import Processes
from presence_actors.lab.bench.plan import CHANGES_PER_CLIENT_MAX
from presence_actors.lab.bench.programs import build_c
from presence_actors.lab.bench.rooms_load import running_c_load
from presence_actors.lab.bench.service import Service

#: At higher rates the load generator in Python would measure itself.
PYTHON_RATE_MAX: Final = 500.0
SECONDS_QUICK_MAX: Final = 0.5

Report = Callable[[str], None]


def measure(plan: Plan, *, step: Report, skip: Report) -> Measured:
    """Start both services, connect their clients, and measure what the plan asks for.

    Args:
        plan: What to measure.
        step: Called with the name of each step.
        skip: Called with the name of each part that is left out, and the reason.
    """
    with contextlib.ExitStack() as stack:
        build_dir = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="presence-bench-")))
        step("building")
        program = c_generator(build_dir, skip)
        plan = feasible(plan, has_c=program is not None, skip=skip)
        compares = plan.idle or bool(plan.rates)

        def start_load() -> Callable[[Command], Result]:
            if program is None:
                return stack.enter_context(contextlib.closing(Load()))
            return stack.enter_context(running_c_load(program))

        baseline = None
        try:
            if compares:
                baseline = stack.enter_context(node_redis.SYSTEM.start(build_dir))
        except Skipped as reason:
            skip(f"the baseline {node_redis.NAME}: {reason}")

        step("starting the cluster")
        cluster = stack.enter_context(running_cluster(gateways=2 if plan.apart else None))
        step(f"{plan.clients:,} clients connect")
        services = {OURS: Service(start_load(), cluster.groups())}
        ports = cluster.ports()
        gateways = cluster.gateways_at(ports)
        memory = gateways.memory
        connected = services[OURS].section(Connect(ports, plan.clients, ROOM_SIZE))
        connection_bytes = (gateways.memory - memory) / plan.clients
        if baseline is not None:
            service = Service(start_load(), {"all": Processes(baseline.process_ids)})
            service.section(Connect(baseline.ports, plan.clients, ROOM_SIZE))
            services[node_redis.NAME] = service

        return Measured(
            plan=plan,
            processes=len(services[OURS].groups["all"].ids),
            connect_s=connected.result.seconds,
            connection_bytes=connection_bytes,
            runs=measure_runs(plan, services, step) if compares else [],
            heartbeats=measure_heartbeats(plan, cluster, step) if plan.heartbeats else None,
        )


def c_generator(build_dir: Path, skip: Report) -> list[str] | None:
    """Return the command line of the load generator in C, or None if it cannot be built."""
    try:
        return build_c("change_load", build_dir)
    except Skipped as reason:
        skip(f"the load generator in C, and using the one in Python: {reason}")
        return None


def feasible(plan: Plan, *, has_c: bool, skip: Report) -> Plan:
    """Return the plan without the rates that the clients or the load generator cannot reach."""
    rates = []
    for rate in plan.rates:
        if rate > plan.clients * CHANGES_PER_CLIENT_MAX:
            skip(f"{rate:,g} changes/s: {plan.clients} clients are too few")
        elif rate > PYTHON_RATE_MAX and not has_c:
            skip(f"{rate:,g} changes/s: the load generator in Python is too slow")
        else:
            rates.append(rate)
    return msgspec.structs.replace(plan, rates=tuple(rates))


def parse_options(arguments: Sequence[str] | None = None) -> tuple[Plan, Path | None]:
    """Return the plan, and the file for the figures."""
    usual = Plan()
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    add = parser.add_argument
    add("--clients", type=int, default=usual.clients, help=f"clients, in rooms of {ROOM_SIZE}")
    add("--rate", type=float, help="measure only this many changes per second")
    add("--heartbeats", type=float, default=usual.heartbeats, help="heartbeats per second")
    add("--seconds", type=float, default=usual.seconds, help="duration of each change section")
    add("--runs", type=int, help=f"report medians of this many runs (default {usual.runs})")
    add("--only", choices=PARTS, action="append", help="measure only this part; can be repeated")
    add("--apart", action="store_true", help="ask for 2 workers and 2 gateways, not the defaults")
    add("--seed", type=int, default=usual.seed, help="determines which clients change")
    add("--quick", action="store_true", help="one run with sections of half a second")
    add("--json", type=Path, help="write the figures to this file")
    options = parser.parse_args(arguments)

    clients, seconds, runs = options.clients, options.seconds, usual.runs
    rates = RATES if options.rate is None else (options.rate,)
    if clients < ROOM_SIZE:
        parser.error(f"--clients {clients}: at least one room of {ROOM_SIZE} is required")
    if not all(0 < value < math.inf for value in (*rates, options.heartbeats, seconds)):
        parser.error("--rate, --heartbeats and --seconds must be greater than 0")
    if options.runs is not None and options.runs < 1:
        parser.error(f"--runs {options.runs}: at least one run is required")
    if options.quick:
        clients, seconds, runs = min(clients, CLIENTS), min(seconds, SECONDS_QUICK_MAX), 1
    clients -= clients % ROOM_SIZE
    if (options.rate or 0) > clients * CHANGES_PER_CLIENT_MAX:
        parser.error(
            f"--rate {options.rate:g}: {clients} clients change at most "
            f"{clients * CHANGES_PER_CLIENT_MAX} times per second in total; use more clients"
        )
    parts = options.only or PARTS
    plan = Plan(
        clients=clients,
        rates=rates if "changes" in parts else (),
        seconds=seconds,
        runs=options.runs or runs,
        idle="idle" in parts,
        heartbeats=options.heartbeats if "heartbeats" in parts else None,
        apart=options.apart,
        seed=options.seed,
    )
    return plan, options.json


def main() -> None:
    """Measure, and print the tables."""
    plan, json_path = parse_options()
    console = Console(highlight=False, markup=False)
    columns = (SpinnerColumn(), TextColumn("{task.description:<34}"), TimeElapsedColumn())
    # The display is redrawn rarely, because it competes with the services for the cores.
    with Progress(*columns, console=console, transient=True, refresh_per_second=1) as progress:
        task = progress.add_task("", total=None)
        found = measure(
            plan,
            step=lambda what: progress.update(task, description=what),
            skip=lambda what: console.print(f"skipping {what}", soft_wrap=True),
        )
    print_results(found, console)
    if json_path is not None:
        write_figures([*detail_figures(found), *comparison_figures(found)], json_path)


if __name__ == "__main__":
    try:
        main()
    except (PresenceError, InvalidRun) as error:
        sys.exit(f"bench_cluster: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
