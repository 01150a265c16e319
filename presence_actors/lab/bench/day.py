"""Takes systems through the day and the loss of a server."""

from __future__ import annotations

import contextlib
import io
import math
import os
import secrets
import signal
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

import msgspec

from presence_actors.errors import PresenceError
from presence_actors.lab.bench.day_schedule import Schedule
from presence_actors.lab.bench.meters import Meter, Processes, busy_cpu_s, in_turn
from presence_actors.lab.bench.programs import SOURCES, child_process, require_program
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
from presence_actors.lab.bench.rooms_load import WrongState, digest
from presence_actors.lab.bench.systems import BASELINE, DaySystem, Running

__all__ = ["measure_day"]

# --- the generator --------------------------------------------------------------------------------

_PROGRAM: Final = SOURCES / "day_load" / "main.cjs"


class Tally(msgspec.Struct, frozen=True, kw_only=True):
    """What the clients have seen since the command `reset`."""

    pong_ms_max: float
    #: The clients that now lack a connection or a complete list, and when the last list was done.
    waiting: int
    listed_s: float
    lists_ms: list[float]
    changes_ms: list[float]
    #: Lost connections, failed attempts and refused requests, by cause.
    setbacks: dict[str, int]
    #: The online users that a client saw as offline, or saw leave a room.
    offline_unmarked: int
    offline_marked: int
    left: int
    #: The frames with a mark of doubt, since the first connect.
    marks: int


class DayLoad:
    """A running load generator, whose commands `raw/day_load/main.cjs` describes.

    Each method raises `InvalidRun` if the generator has failed.
    """

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._commands, self._replies = process.stdin, process.stdout
        self.cpu = Processes([process.pid], may_exit=True)

    def run(self, command: str, *arguments: object) -> bytes:
        """Run a command, and return its result as JSON."""
        with contextlib.suppress(BrokenPipeError):
            self._commands.write(msgspec.json.encode([command, *arguments]) + b"\n")
            self._commands.flush()
        reply = self._replies.readline()
        _, failed, cause = reply.decode(errors="replace").strip().partition("error: ")
        if failed or not reply.endswith(b"\n"):
            raise InvalidRun(f"the load generator failed: {cause or 'it has exited'}")
        return reply

    def tally(self) -> Tally:
        """Return what the clients have seen."""
        return msgspec.json.decode(self.run("tally"), type=Tally)

    def checksums(self) -> list[int]:
        """Return the checksum of what each online client believes."""
        return msgspec.json.decode(self.run("checksums"), type=list[int])


@contextlib.contextmanager
def running_day_load(deadline: float) -> Iterator[DayLoad]:
    """Run the generator, and stop it on exit or at a time on the monotonic clock."""
    command = [require_program("node"), str(_PROGRAM)]
    with child_process(command, own_session=True, deadline=deadline) as process:
        yield DayLoad(process)


# --- the runs -------------------------------------------------------------------------------------

_CONNECT_S_MAX: Final = 300.0
#: Ends a run that hangs. It is longer than all limits of the sections together.
_RUN_S_MAX: Final = 1_200.0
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
        plan, sessions = self._plan, self._schedule.sessions
        key = secrets.token_hex(32)
        with (
            tempfile.TemporaryDirectory(prefix="presence-bench-") as folder,
            # Ray prints a notice of the killed process, which would precede the report.
            contextlib.redirect_stdout(io.StringIO()),
            contextlib.ExitStack() as servers,
            # It starts first, since Node.js may be missing, and stops first, to spare a drain.
            running_day_load(min(deadline, time.monotonic() + _RUN_S_MAX)) as load,
        ):
            running = servers.enter_context(system.run(Path(folder), key.encode(), plan.nodes))
            self._outcome.versions = running.versions
            load.run("prepare", running.ports, key, plan.caps, sessions, plan.profiles)
            time.sleep(plan.warm_up_s)
            return self._measure(running, load)

    def _measure(self, running: Running, load: DayLoad) -> DayRun:
        plan, schedule = self._plan, self._schedule
        self._begin(f"{plan.users:,} users connect")
        meter = Meter(running)
        empty_bytes = meter.resident_bytes()
        if late := int(load.run("connect", plan.users, _CONNECT_S_MAX)):
            raise InvalidRun(f"{late:,} clients had no list after {_CONNECT_S_MAX:g} s")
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
        before = self._settle(load, schedule.after_day)
        if before != schedule.after_day:
            raise WrongState(before, schedule.after_day)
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
        load.run("probe", running.ports[1])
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
            self._settle(load, self._schedule.after_storm)
        return time.monotonic() - killed_at, cpu_s

    def _settle(self, load: DayLoad, expected: list[int]) -> list[int]:
        """Return the clients' checksums, once they are as expected or the patience has ended."""
        end = time.monotonic() + self._plan.patience_s
        while (found := load.checksums()) != expected and time.monotonic() < end:
            time.sleep(_POLL_S)
        return found
