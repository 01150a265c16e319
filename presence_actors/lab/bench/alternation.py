"""Lets our service and the baseline take turns in busy rooms, while both keep running.

A machine's speed drifts. Sections that follow each other at once feel the same drift, so their
ratio varies less than that of two whole runs. The load and its checks are those of `rooms.py`.

Distrust a run in which the load is busy for almost a core, or as late as the measured latency, or
in which deliveries are merged.
"""

import contextlib
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from presence_actors.lab.bench.figures import Figure, medians_of
from presence_actors.lab.bench.meters import Meter, Usage, in_turn
from presence_actors.lab.bench.plan import Plan, Turns
from presence_actors.lab.bench.programs import allow_clients
from presence_actors.lab.bench.results import Skipped
from presence_actors.lab.bench.rooms_load import Crowd, running_crowd
from presence_actors.lab.bench.systems import System

#: A longer section of idle clients shows nothing new.
_IDLE_S_MAX: Final = 10.0


def alternate(
    system: System,
    baseline: System,
    plan: Plan,
    turns: Turns,
    *,
    step: Callable[[str], None],
    skip: Callable[[str], None],
) -> list[Figure]:
    """Give both systems the same sections in turns, and return the medians of the runs.

    Args:
        step: Called with the name of each section.
        skip: Called with each part that is left out, and the reason.

    Raises:
        UsageError: This machine cannot generate the load.
        Skipped: `system` cannot start.
        InvalidRun: A delivery, connection or process was lost, or a state was wrong.
    """
    allow_clients(plan.clients, "--clients")
    sections = _sections(plan, turns, skip)
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="presence-bench-")))
        start = partial(_started, plan=plan, folder=folder)
        step("starting")
        sides = [stack.enter_context(start(system))]
        try:
            sides.append(stack.enter_context(start(baseline)))
        except Skipped as reason:
            skip(f"{baseline.title}: {reason}")
        step("warming up")
        for side in sides:
            side.crowd.warm_up()
        found: list[list[Figure]] = [[] for _ in sides]
        for run in range(turns.runs):
            for name, section in sections.items():
                step(f"run {run + 1} of {turns.runs}: {name}")
                for side, figures in in_turn(run, zip(sides, found, strict=True)):
                    for figure in section(side):
                        figures.append(replace(figure, name=f"{name}, {figure.name}"))
    return medians_of(*found)


class _Side(NamedTuple):
    """A running system with its clients."""

    meter: Meter
    crowd: Crowd


@contextlib.contextmanager
def _started(system: System, *, plan: Plan, folder: Path) -> Iterator[_Side]:
    with (
        system.start(Path(tempfile.mkdtemp(dir=folder))) as running,
        running_crowd(running, plan) as crowd,
    ):
        yield _Side(Meter(running), crowd)


_Section = Callable[[_Side], Iterator[Figure]]


def _sections(plan: Plan, turns: Turns, skip: Callable[[str], None]) -> dict[str, _Section]:
    sections: dict[str, _Section] = {}
    if "idle" in turns.parts:
        sections["idle"] = partial(_idle, min(plan.seconds, _IDLE_S_MAX))
    noun = "message" if plan.sends_messages else "change"
    for rate in plan.rates if "changes" in turns.parts else ():
        if rate > plan.rate_max:
            skip(f"{rate:,g} {noun}s/s: {plan.clients:,} clients are too few")
        else:
            sections[f"{rate:,g} {noun}s/s"] = partial(_changes, noun, rate, plan.seconds)
    if "heartbeats" in turns.parts:
        interval_s = plan.clients / turns.heartbeat_rate
        sections["heartbeat"] = partial(_heartbeats, interval_s, plan.short_s)
    return sections


def _at_rest(side: _Side, seconds: float) -> tuple[Usage, Usage]:
    side.meter.start()
    time.sleep(seconds)
    return side.meter.used()


def _idle(seconds: float, side: _Side) -> Iterator[Figure]:
    used, ray = _at_rest(side, seconds)
    yield Figure("CPU", 1, 100 * used.share, "%")
    yield Figure("Ray's CPU", 1, 100 * ray.share, "%")


def _changes(noun: str, rate: float, seconds: float, side: _Side) -> Iterator[Figure]:
    one = side.crowd.change(rate, seconds)
    yield Figure(f"CPU per {noun}", one.changes, one.cpu_s * 1e6 / one.changes, "us")
    yield Figure(f"Ray's CPU per {noun}", one.changes, one.ray_cpu_s * 1e6 / one.changes, "us")
    yield Figure("p50", one.deliveries, one.p50_ms, "ms")
    yield Figure("p99", one.deliveries, one.p99_ms, "ms")
    missing = "merged" if noun == "change" else "lost"
    yield Figure(missing, one.deliveries, 100 * one.merged / one.deliveries, "%")
    yield Figure("the load, late by, p99", one.changes, one.load_lag_p99_ms, "ms")
    yield Figure("the load, busy", one.changes, one.load_cpu_s / one.seconds, "cores")


def _heartbeats(interval_s: float, seconds: float, side: _Side) -> Iterator[Figure]:
    idle, _ = _at_rest(side, seconds)
    yield Figure("CPU", 1, side.crowd.heartbeat_us(interval_s, idle), "us")
