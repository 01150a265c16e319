"""Takes one system through all sections of the busy rooms.

The systems run on loopback, without TLS, compression or signed tokens. Nothing is subtracted from
the CPU per change or delivery. That per heartbeat is what exceeds the CPU without clients. Memory
is without the kernel's buffers.
"""

import contextlib
import math
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from presence_actors.errors import PresenceError
from presence_actors.lab.bench.generator import WrongState, digest
from presence_actors.lab.bench.meters import Meter, Usage, cores
from presence_actors.lab.bench.plan import P99_MS_MAX, Plan
from presence_actors.lab.bench.results import (
    Changes,
    Figures,
    HighestRate,
    InvalidRun,
    Limit,
    Outcome,
    Skipped,
)
from presence_actors.lab.bench.rooms_load import Crowd, running_crowd
from presence_actors.lab.bench.systems import Running, System

_OUT_OF_TIME: Final = "the time of --quick ran out; measure it with --only"


class Deadlines(msgspec.Struct, frozen=True, kw_only=True):
    """Times on the monotonic clock."""

    #: Ends the search, so that later systems get their share of the time.
    search: float = math.inf
    #: Interrupts the load, and leaves the system out.
    run: float = math.inf


_NO_DEADLINES: Final = Deadlines()


def measure_system(
    system: System,
    plan: Plan,
    step: Callable[[str], None] = lambda _what: None,
    deadlines: Deadlines = _NO_DEADLINES,
) -> Outcome:
    """Start a system, measure it, and stop it. A failure of the system is part of the outcome.

    Args:
        system: The system.
        plan: The work.
        step: Called with the name of each section.
        deadlines: When to give up.
    """
    outcome = partial(
        Outcome, name=system.name, title=system.title, setup=system.setup, lacks=system.lacks
    )
    with tempfile.TemporaryDirectory(prefix="presence-bench-") as folder:
        run = _Run(system, plan, build_dir=Path(folder), step=step, deadlines=deadlines)
        try:
            figures = run.measure()
        except Skipped as reason:
            return outcome(status="left out", reason=str(reason))
        except WrongState as error:
            return outcome(
                status="wrong state",
                reason=f"{error} ({run.section})",
                versions=run.versions,
                checksum=error.checksum,
                expected_checksum=error.expected_checksum,
            )
        except (InvalidRun, PresenceError) as error:
            if time.monotonic() > deadlines.run:
                return outcome(status="left out", reason=_OUT_OF_TIME)
            return outcome(
                status="failed", reason=f"{error} ({run.section})", versions=run.versions
            )
    return outcome(
        status="measured",
        versions=run.versions,
        checksum=run.checksum,
        expected_checksum=run.expected_checksum,
        figures=figures,
    )


class _Run:
    """The sections of one system, and what they have found so far."""

    def __init__(
        self,
        system: System,
        plan: Plan,
        *,
        build_dir: Path,
        step: Callable[[str], None],
        deadlines: Deadlines,
    ) -> None:
        self._system = system
        self._plan = plan
        self._build_dir = build_dir
        self._step = step
        self._deadlines = deadlines
        self.section = ""
        self.versions: dict[str, str] = {}
        self.checksum = self.expected_checksum = ""

    def measure(self) -> Figures:
        plan = self._plan
        self._begin("starting")
        with self._system.start(self._build_dir) as running, contextlib.ExitStack() as stack:
            self.versions = running.versions
            meter = Meter(running)
            idle, ray_idle = self._idle(meter)

            self._begin(f"{plan.clients:,} clients join")
            crowd = stack.enter_context(self._crowd(running, plan.clients, plan.room_size))
            memory_bytes, ray_memory_bytes = meter.proportional_bytes()

            self._begin("warming up")
            crowd.warm_up()
            changes = [self._changes(crowd, rate) for rate in plan.rates]
            self._begin("heartbeats")
            heartbeat_us = crowd.heartbeat_us(plan.short_heartbeat_s, idle)
            large_rooms = self._large_rooms(running, crowd, stack)

            # The search comes last, because its work differs between systems and overloads them.
            highest_rate = search_highest_rate(
                partial(self._search_step, crowd),
                changes,
                plan,
                cores=cores(),
                has_time=lambda: time.monotonic() < self._deadlines.search,
            )
            if highest_rate.failure:
                self._require_time()
        silent_client_us, connection_bytes = self._silent(idle) if plan.silent else (None, None)
        return Figures(
            idle_share=idle.share,
            ray_idle_share=ray_idle.share,
            silent_client_us=silent_client_us,
            heartbeat_us=heartbeat_us,
            connection_bytes=connection_bytes,
            memory_bytes=memory_bytes,
            ray_memory_bytes=ray_memory_bytes,
            changes=changes,
            large_rooms=large_rooms,
            highest_rate=highest_rate,
        )

    def _require_time(self) -> None:
        if time.monotonic() > self._deadlines.run:
            raise Skipped(_OUT_OF_TIME)

    def _begin(self, section: str) -> None:
        self._require_time()
        self.section = section
        self._step(section)

    def _crowd(
        self, running: Running, clients: int, room_size: int, *, first: int = 0
    ) -> contextlib.AbstractContextManager[Crowd]:
        plan = msgspec.structs.replace(self._plan, clients=clients, room_size=room_size)
        return running_crowd(running, plan, first=first, deadline=self._deadlines.run)

    def _idle(self, meter: Meter) -> tuple[Usage, Usage]:
        self._begin("no clients")
        # The work of the start is over after this pause.
        time.sleep(self._plan.short_s / 2)
        meter.start()
        time.sleep(self._plan.short_s)
        return meter.used()

    def _changes(self, crowd: Crowd, rate: float) -> Changes:
        self._begin(f"{rate:,g} changes/s")
        return crowd.change(rate, self._plan.seconds)

    def _search_step(self, crowd: Crowd, rate: float) -> Changes:
        self._step(f"searching at {rate:,g} changes/s")
        return crowd.change(rate, self._plan.short_s)

    def _large_rooms(self, running: Running, crowd: Crowd, stack: contextlib.ExitStack) -> Changes:
        """Measure deliveries, which is the last work that is the same for all systems."""
        plan, size = self._plan, self._plan.large_room_size
        self._begin(f"rooms of {size}")
        # A room's number is a user's number over the room size, so these rooms are new ones too.
        first = plan.clients * size
        # The clients stay connected. Otherwise their leaves would fall into the search.
        large = stack.enter_context(self._crowd(running, plan.large_clients, size, first=first))
        found = large.change(plan.large_rate, plan.short_s)
        self.checksum = digest([*crowd.verify(), *large.verify()])
        self.expected_checksum = digest([*crowd.expected.checksums(), *large.expected.checksums()])
        return found

    def _silent(self, idle: Usage) -> tuple[float, float]:
        """Return the CPU and the memory of a silent client, from a fresh start with two crowds.

        Only the second crowd's memory counts. During the first, a runtime such as Node.js grows
        its heap by a fixed amount. After load, new connections would reuse freed memory.
        """
        clients, size = self._plan.clients, self._plan.room_size
        self._begin(f"starting for {2 * clients:,} silent clients")
        with (
            self._system.start(self._build_dir) as running,
            self._crowd(running, clients, size) as first,
        ):
            meter = Meter(running)
            before = meter.resident_bytes()
            with self._crowd(running, clients, size, first=clients) as second:
                growth = meter.resident_bytes() - before
                self._begin("silent clients")
                time.sleep(self._plan.short_s / 2)
                interval_s = self._plan.heartbeat_s
                used, _ = second.beat(interval_s, interval_s)
                first.verify()
                second.verify()
        return (used.share - idle.share) * 1e6 / (2 * clients), growth / clients


# --- the search for the highest rate --------------------------------------------------------------

#: A system that is too slow at this rate delays its changes for another reason than load.
_RATE_MIN: Final = 50.0
#: The search ends when the lowest failed rate is within this factor of the highest timely one.
_PRECISION: Final = 1.1
#: Cores count as saturated from this share. A step includes the time in which the system catches
#: up, and some processes are then idle.
_SATURATED: Final = 0.75


def search_highest_rate(
    measure: Callable[[float], Changes],
    known: Sequence[Changes],
    plan: Plan,
    *,
    cores: int,
    has_time: Callable[[], bool] = lambda: True,
) -> HighestRate:
    """Double the rate until the system is too slow, then bisect.

    Args:
        measure: Runs one step at a rate. A step that raises `InvalidRun` ends the search.
        known: The sections that the system has already run; at least one.
        plan: Bounds the rate and the number of steps.
        cores: The cores that the system shares with the load generator.
        has_time: Whether another step may start.
    """
    steps: list[Changes] = []
    failure, broken_rate, is_late = "", math.inf, False
    while len(steps) < plan.search_steps and (rate := _next_rate([*known, *steps], plan)):
        if is_late := not has_time():
            break
        try:
            steps.append(measure(rate))
        except InvalidRun as error:
            failure, broken_rate = f"at {rate:,g} changes/s, {error}", rate
            break
    best, failed = _bounds([*known, *steps])
    limit: Limit
    failed_rate: float | None
    if failure:
        failed_rate, limit = broken_rate, "system"
    elif is_late:
        failed_rate, limit = None if failed is None else failed.rate, "time"
    elif failed is not None:
        failed_rate, limit = failed.rate, _limit_of(failed, cores)
    else:
        failed_rate, limit = None, "clients" if best and best >= plan.rate_max else "steps"
    return HighestRate(
        rate=best, failed_rate=failed_rate, limit=limit, failure=failure, steps=steps
    )


def _bounds(sections: Sequence[Changes]) -> tuple[float | None, Changes | None]:
    """Return the highest timely rate, and the section with the next higher rate."""
    best = max((one.rate for one in sections if one.is_timely), default=None)
    higher = (one for one in sections if best is None or one.rate > best)
    return best, min(higher, key=lambda one: one.rate, default=None)


def _next_rate(sections: Sequence[Changes], plan: Plan) -> float | None:
    best, failed = _bounds(sections)
    if failed is None:
        assert best is not None
        return min(2 * best, plan.rate_max) if best < plan.rate_max else None
    if best is None:
        return max(failed.rate / 4, _RATE_MIN) if failed.rate > _RATE_MIN else None
    middle = float(f"{math.sqrt(best * failed.rate):.2g}")
    return middle if failed.rate > best * _PRECISION and best < middle < failed.rate else None


def _limit_of(failed: Changes, cores: int) -> Limit:
    if failed.cpu_s + failed.load_cpu_s + failed.other_cpu_s > _SATURATED * cores * failed.seconds:
        return "cores"
    if failed.load_cpu_s > _SATURATED * failed.seconds or failed.load_lag_p99_ms > P99_MS_MAX / 2:
        return "load generator"
    return "system"
