"""Finds the highest multiple of the day's events that a system carries on one core.

All its processes share that core, and the load has another. Users and heartbeats stay as they are.

All sessions end with `bye`. A step is short, so it can pass slightly above the rate that lasts.
"""

import math
import os
import time
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import numpy as np

from presence_actors.errors import UsageError
from presence_actors.lab.bench.day_load import DayLoad, started
from presence_actors.lab.bench.day_schedule import Population
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.meters import Meter, in_turn, pin
from presence_actors.lab.bench.plan import P99_MS_MAX, DayPlan
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.bench.systems import DaySystem, Running

#: The search starts with this many events per second, and goes in steps of this factor.
_FIRST_RATE: Final = 100
_FACTOR: Final = 1.5
#: It ends when a multiple that is higher by at most this factor has failed.
_PRECISION: Final = 1.11


class Rush(NamedTuple):
    """One step of the search."""

    multiple: float
    #: That of changes or that of lists, whichever is higher, and how late the load was at most.
    p99_ms: float
    late_ms: float = 0
    #: Marks, lost connections and refused requests.
    setbacks: int = 0
    cpu_share: float = 0
    load_share: float = 0

    @property
    def is_carried(self) -> bool:
        """Whether the system and the load kept up."""
        return max(self.p99_ms, self.late_ms) < P99_MS_MAX and not self.setbacks


def search(measure: Callable[[float], Rush], first: float) -> Rush:
    """Return the highest step that was carried, or raise `InvalidRun` if not even the day is."""
    best, failed, multiple = None, math.inf, first
    while best is None or failed > best.multiple * _PRECISION:
        rush = measure(multiple)
        if not rush.is_carried:
            rush = measure(multiple)  # In so short a step, one pause of a collector sets the p99.
        if rush.is_carried:
            best = rush
        elif multiple <= 1:
            raise InvalidRun("one core does not carry the day itself; use fewer --users")
        else:
            failed = multiple
        if best is None:
            multiple = max(1, failed / _FACTOR)
        else:
            multiple = min(best.multiple * _FACTOR, math.sqrt(best.multiple * failed))
    return best


def measure_capacity(
    systems: Sequence[DaySystem], plan: DayPlan, seed: int, step: Callable[[str], None]
) -> list[list[Figure]]:
    """Return each system's figures of all runs, or raise `InvalidRun` or `Skipped`."""
    if len(os.sched_getaffinity(0)) == 1:
        raise UsageError("the capacity needs two cores: one for the servers, and one for the load")
    rate = plan.events_per_s
    found: dict[str, list[Figure]] = {system.name: [] for system in systems}
    firsts = dict.fromkeys(found, _FIRST_RATE / rate)
    for run in range(plan.repeats):
        for system in in_turn(run, systems):
            prefix = f"run {run + 1} of {plan.repeats}, {system.title}"
            step(f"{prefix}: {plan.users:,} users connect")
            population = Population(plan, seed)
            with started(system, plan, population.sessions) as (running, load):
                load.connect(plan.users)
                step(f"{prefix}: searching")
                best = search(_OneCore(running, load, population, plan).rush, firsts[system.name])
            firsts[system.name] = best.multiple
            found[system.name] += [
                Figure("Capacity (higher is better)", 1, best.multiple, "× the day"),
                Figure("At capacity, changes and new sessions", 1, best.multiple * rate, "per s"),
                Figure("At capacity, p99", 1, best.p99_ms, "ms"),
                Figure("At capacity, the servers' CPU", 1, 100 * best.cpu_share, "% of a core"),
                Figure("At capacity, the load's CPU", 1, 100 * best.load_share, "% of a core"),
            ]
    return list(found.values())


class _OneCore:
    """A system on one core, and its connected clients on another."""

    def __init__(
        self, running: Running, load: DayLoad, population: Population, plan: DayPlan
    ) -> None:
        self._load, self._population, self._plan = load, population, plan
        self._meter, cores = Meter(running), os.sched_getaffinity(0)
        pin([*running.process_ids, *running.ray_process_ids], {max(cores)})
        pin(load.cpu.ids, {min(cores)})

    def rush(self, multiple: float) -> Rush:
        load, population = self._load, self._population
        known, marks = len(population.sessions), load.tally().marks
        period = population.rush(self._plan.rush_s, multiple)
        expected = population.checksums()
        load.run("add", population.sessions[known:])
        load.run("reset")
        self._meter.start()
        load.cpu.start()
        late_ms = float(load.run("play", period))
        (used, _), generator = self._meter.used(), load.cpu.used()
        # Computing checksums would keep the generator from reading the last deliveries in time.
        time.sleep(P99_MS_MAX / 1_000)
        load.verify(expected, self._plan.patience_s)
        tally = load.tally()
        p99s = (float(np.percentile(one, 99)) for one in (tally.changes_ms, tally.lists_ms) if one)
        setbacks = sum(tally.setbacks.values()) + tally.marks - marks
        return Rush(
            multiple, max(p99s, default=math.inf), late_ms, setbacks, used.share, generator.share
        )
