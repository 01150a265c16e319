"""Plays the day against all systems at the same time, so that a drifting machine slows all alike.

No server is killed, because the storms of the systems would take the cores from each other.
"""

import contextlib
import os
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import numpy as np

from presence_actors.lab.bench.day_load import DayLoad, started
from presence_actors.lab.bench.day_schedule import Schedule, make_schedule
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.meters import Meter, in_turn, pin
from presence_actors.lab.bench.plan import DayPlan
from presence_actors.lab.bench.systems import DaySystem, Running

#: Connects need both cores, so the systems take short turns at them.
_CONNECTS_PER_TURN: Final = 1_000


def measure_together(
    systems: Sequence[DaySystem],
    plan: DayPlan,
    seed: int,
    step: Callable[[str], None],
    around_day: Callable[[Schedule], contextlib.AbstractContextManager[object]] = (
        contextlib.nullcontext
    ),
) -> list[list[Figure]]:
    """Return each system's figures of all runs, or raise `InvalidRun` or `Skipped`.

    `around_day` is entered once all users have connected, and left while the systems still run.
    """
    schedule = make_schedule(plan, seed)
    found: list[list[Figure]] = [[] for _ in systems]
    for run in range(plan.repeats):
        prefix = f"run {run + 1} of {plan.repeats}"
        # The pool ends last, since its threads return only when their generators have stopped.
        with ThreadPoolExecutor(len(systems)) as pool, contextlib.ExitStack() as stack:
            sides = []
            for system, figures in in_turn(run, zip(systems, found, strict=True)):
                step(f"{prefix}: {system.title} starts")
                running, load = stack.enter_context(started(system, plan, schedule.sessions))
                # Otherwise a frame wakes the generator, which then takes the core from the server
                # in the middle of a fan-out. Real clients run on other machines.
                pin(load.cpu.ids, os.sched_getaffinity(0), policy=os.SCHED_BATCH)
                sides.append(_Side(running, load, schedule, figures))
            step(f"{prefix}: {plan.users:,} users connect")
            for turn, first in enumerate(range(0, plan.users, _CONNECTS_PER_TURN)):
                for side in in_turn(turn, sides):
                    side.connect(first, min(_CONNECTS_PER_TURN, plan.users - first))
            with around_day(schedule):
                step(f"{prefix}: the day")
                list(pool.map(_Side.play, sides))
            for side in sides:
                side.verify()
    return found


class _Side:
    """A system with its clients. It adds to `figures`."""

    def __init__(
        self, running: Running, load: DayLoad, schedule: Schedule, figures: list[Figure]
    ) -> None:
        self._load, self._schedule, self._add = load, schedule, figures.append
        self._meter, self._connects_s = Meter(running), 0.0
        self._empty_bytes = self._meter.resident_bytes()

    def connect(self, first: int, count: int) -> None:
        self._meter.start()
        self._load.connect(count, first)
        self._connects_s += self._meter.used()[0].cpu_s

    def play(self) -> None:
        users = self._schedule.plan.users
        self._add(
            Figure("CPU per connect with its list", users, 1e3 * self._connects_s / users, "ms")
        )
        self._load.run("play", self._schedule.warm_up)
        self._load.run("reset")
        self._meter.start()
        self._load.run("play", self._schedule.day)
        used, _ = self._meter.used()
        self._add(Figure("CPU of the day", 1, 100 * used.share, "% of a core"))

    def verify(self) -> None:
        self._load.verify(self._schedule.after_day, self._schedule.plan.patience_s)
        tally = self._load.tally()
        times = {
            "Connect to a complete list": tally.lists_ms,
            "Change to a friend": tally.changes_ms,
        }
        for name, samples in times.items():
            for rank in (50, 99) if samples else ():
                value = float(np.percentile(samples, rank))
                self._add(Figure(f"{name}, p{rank}", len(samples), value, "ms"))
        users, grown = self._schedule.plan.users, self._meter.resident_bytes() - self._empty_bytes
        self._add(Figure("Memory per user", users, grown / users / 1e3, "kB"))
        self._add(
            Figure("Memory of all processes", 1, self._meter.proportional_bytes()[0] / 1e6, "MB")
        )
        self._add(Figure("Marks of doubt", 1, tally.marks, ""))
