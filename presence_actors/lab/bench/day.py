"""Takes systems through the day and the loss of a server.

The systems take turns, and swap places in every other run. Before the kill and at the end, a
checksum of each client's friends and rooms must match the schedule's. A mismatch before the kill
leaves a system without figures; a later one is shown as `WRONG`.

After the kill, changes go on, but no session begins or ends. A user counts as falsely offline if
any client saw her so, however briefly. The clients retry like the bundled ones, but stay with a
server whose pong is late. Each refused attempt costs CPU too, so a slower machine lengthens our
return more than in proportion.
"""

import math
import os
import signal
import statistics
import time
from collections.abc import Callable, Sequence
from typing import Final

from presence_actors.errors import PresenceError
from presence_actors.lab.bench.day_load import DayLoad, started
from presence_actors.lab.bench.day_schedule import Schedule
from presence_actors.lab.bench.generator import WrongState, digest
from presence_actors.lab.bench.meters import Meter, busy_cpu_s, in_turn
from presence_actors.lab.bench.results import (
    Day,
    DayFigures,
    DayOutcome,
    DayRun,
    InvalidRun,
    Skipped,
    Status,
    medians,
    ratios,
)
from presence_actors.lab.bench.systems import BASELINE, DaySystem, Running

_POLL_S: Final = 0.5
_OUT_OF_TIME: Final = "the time of --quick ran out; measure it without --quick"


def measure_day(
    systems: Sequence[DaySystem],
    schedule: Schedule,
    step: Callable[[str], None] = lambda _what: None,
    deadline: float = math.inf,
) -> Day:
    """Measure the systems in turn, once per repeat. A failure is part of a system's outcome.

    Args:
        systems: The systems.
        schedule: The work.
        step: Called with the name of each section.
        deadline: The time on the monotonic clock from which systems are left out.
    """
    repeats = schedule.plan.repeats
    outcomes = [DayOutcome(name=one.name, title=one.title, setup=one.setup) for one in systems]
    for done in range(repeats):
        for system, outcome in in_turn(done, zip(systems, outcomes, strict=True)):
            if len(outcome.runs) == done:
                _Run(outcome, schedule, step).record(system, deadline)
    for outcome in outcomes:
        if len(outcome.runs) == repeats:
            outcome.medians = medians([run.figures for run in outcome.runs])
    baseline = next((one.medians for one in outcomes if one.name == BASELINE.name), None)
    for outcome in outcomes:
        if baseline and outcome.medians and outcome.name != BASELINE.name:
            outcome.ratios = ratios(outcome.medians, baseline)
    expected = digest([*schedule.after_day, *schedule.after_storm])
    return Day(plan=schedule.plan, expected_checksum=expected, systems=outcomes)


class _Run:
    """One start of one system."""

    def __init__(
        self, outcome: DayOutcome, schedule: Schedule, step: Callable[[str], None]
    ) -> None:
        self._outcome = outcome
        self._schedule = schedule
        self._plan = schedule.plan
        self._step = step
        self._section = ""

    def record(self, system: DaySystem, deadline: float) -> None:
        """Add a run to the outcome, or the reason why there is none."""
        try:
            run = self._start_and_measure(system, deadline)
        except Skipped as reason:
            self._note("left out", str(reason))
        except (InvalidRun, PresenceError) as error:
            if time.monotonic() > deadline:
                self._note("left out", _OUT_OF_TIME)
            else:
                status: Status = "wrong state" if isinstance(error, WrongState) else "failed"
                self._note(status, f"{error} ({self._section})")
        else:
            self._outcome.runs.append(run)
            when = f"{run.watched_s:.0f} s after the kill"
            if run.away_clients:
                self._note("not back", f"{when}, {run.away_clients:,} clients were not back")
            elif run.wrong_clients:
                self._note("wrong state", f"{when}, {run.wrong_clients:,} clients were wrong")

    def _note(self, status: Status, reason: str) -> None:
        """Record a problem. A lesser one must not hide an earlier wrong state."""
        if self._outcome.status == "measured" or status not in ("left out", "not back"):
            self._outcome.status, self._outcome.reason = status, reason

    def _begin(self, section: str) -> None:
        self._section = section
        title, number = self._outcome.title, len(self._outcome.runs) + 1
        self._step(f"{title} (day {number} of {self._plan.repeats}): {section}")

    def _start_and_measure(self, system: DaySystem, deadline: float) -> DayRun:
        if time.monotonic() > deadline:
            raise Skipped(_OUT_OF_TIME)
        self._begin("starting")
        with started(system, self._plan, self._schedule.sessions, deadline) as (running, load):
            self._outcome.versions = running.versions
            return self._measure(running, load)

    def _measure(self, running: Running, load: DayLoad) -> DayRun:
        plan, schedule = self._plan, self._schedule
        self._begin(f"{plan.users:,} users connect")
        meter = Meter(running)
        empty_bytes = meter.resident_bytes()
        load.connect(plan.users)
        connects, _ = meter.used()

        self._begin("the day")
        load.run("play", schedule.warm_up)
        load.run("reset")
        busy_s = busy_cpu_s()
        meter.start()
        load.cpu.start()
        load.run("play", schedule.day)
        (used, ray), generator = meter.used(), load.cpu.used()
        other_s = busy_cpu_s() - busy_s - used.cpu_s - generator.cpu_s
        full_bytes = meter.resident_bytes()
        before = load.verify(schedule.after_day, plan.patience_s)
        day = load.tally()

        self._begin("a server is killed")
        watched_s, storm_load_cpu_s = self._storm(running, load)
        after, storm = load.checksums(), load.tally()
        differing = sum(a != b for a, b in zip(after, schedule.after_storm, strict=True))
        return DayRun(
            figures=DayFigures(
                false_offline_unmarked=storm.offline_unmarked,
                false_offline_marked=storm.offline_marked,
                marks=day.marks,
                false_leaves=storm.left,
                pong_ms_max=storm.pong_ms_max,
                all_back_s=None if storm.waiting else storm.listed_s,
                attempts=statistics.fmean(storm.attempts or [0]),
                attempts_max=max(storm.attempts, default=0),
                lost_offline_s=storm.lost_offline_s,
                user_bytes=(full_bytes - empty_bytes) / plan.users,
                cpu_share=used.share,
                ray_cpu_share=ray.share,
                user_cpu_us=used.share * 1e6 / plan.users,
                connect_cpu_ms=connects.per(plan.users) / 1e3,
                list_p50_ms=statistics.median(day.lists_ms) if day.lists_ms else None,
                change_p50_ms=statistics.median(day.changes_ms) if day.changes_ms else None,
            ),
            checksum=digest([*before, *after]),
            wrong_clients=0 if storm.waiting else differing,
            away_clients=storm.waiting,
            watched_s=watched_s,
            day_setbacks=day.setbacks,
            storm_setbacks=storm.setbacks,
            load_share=generator.share,
            other_share=max(0, other_s) / used.seconds,
            storm_load_cpu_s=storm_load_cpu_s,
        )

    def _storm(self, running: Running, load: DayLoad) -> tuple[float, float]:
        """Kill the first server. Return how long the watch lasted, and the generator's CPU time."""
        plan = self._plan
        load.run("probe", *running.ports[:2])
        load.run("reset")
        load.cpu.start()
        killed_at = time.monotonic()
        os.kill(running.server_ids[0], signal.SIGKILL)
        load.run("play", self._schedule.storm)
        while int(load.run("waiting")) and time.monotonic() < killed_at + plan.back_s_max:
            time.sleep(_POLL_S)
        cpu_s = load.cpu.used().cpu_s
        end = killed_at + max(plan.watch_s, load.tally().listed_s + plan.calm_s)
        time.sleep(max(0, end - time.monotonic()))
        if not int(load.run("waiting")):
            load.settle(self._schedule.after_storm, plan.patience_s)
        return time.monotonic() - killed_at, cpu_s
