"""Starts a system with the load generator of the day, and commands that generator."""

import contextlib
import math
import secrets
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from presence_actors.lab.bench.day_schedule import Session
from presence_actors.lab.bench.generator import Generator, WrongState, generator_process
from presence_actors.lab.bench.plan import DayPlan
from presence_actors.lab.bench.results import (
    InvalidRun,
)
from presence_actors.lab.bench.systems import DaySystem, Running

_CONNECT_S_MAX: Final = 300.0
#: Ends a run that hangs. It is longer than all limits of the sections together.
_RUN_S_MAX: Final = 1_200.0
_POLL_S: Final = 0.5


class Tally(msgspec.Struct, frozen=True, kw_only=True):
    """What the clients have seen since the command `reset`."""

    #: From the command `probe` on; see `DayFigures`.
    pong_ms_max: float = 0
    lost_offline_s: float | None = None
    #: The clients that now lack a connection or a complete list, and when the last list was done.
    waiting: int
    listed_s: float
    lists_ms: list[float]
    changes_ms: list[float]
    #: Lost connections, failed attempts and refused requests, by cause.
    setbacks: dict[str, int]
    #: For each client that has lost its connection, how often it has tried to return.
    attempts: list[int]
    #: The online users that a client saw as offline, or saw leave a room.
    offline_unmarked: int
    offline_marked: int
    left: int
    #: The frames with a mark of doubt, since the first connect.
    marks: int


class DayLoad(Generator):
    """A generator that plays the day, with the commands of `raw/load/day.cjs`."""

    def tally(self) -> Tally:
        """Return what the clients have seen."""
        return msgspec.json.decode(self.run("tally"), type=Tally)

    def checksums(self) -> list[int]:
        """Return the checksum of what each online client believes."""
        return msgspec.json.decode(self.run("checksums"), type=list[int])

    def connect(self, users: int, first: int = 0) -> None:
        """Start consecutive sessions, and wait for their lists."""
        if late := int(self.run("connect", first, users, _CONNECT_S_MAX)):
            raise InvalidRun(f"{late:,} clients had no list after {_CONNECT_S_MAX:g} s")

    def settle(self, expected: list[int], patience_s: float) -> list[int]:
        """Return the clients' checksums, once they are as expected or the patience has ended."""
        end = time.monotonic() + patience_s
        while (found := self.checksums()) != expected and time.monotonic() < end:
            time.sleep(_POLL_S)
        return found

    def verify(self, expected: list[int], patience_s: float) -> list[int]:
        """Like `settle`, but raise `WrongState` unless they are as expected."""
        if (found := self.settle(expected, patience_s)) != expected:
            raise WrongState(found, expected)
        return found


@contextlib.contextmanager
def started(
    system: DaySystem,
    plan: DayPlan,
    sessions: list[Session],
    deadline: float = math.inf,
    *,
    slow: int = 1,
) -> Iterator[tuple[Running, DayLoad]]:
    """Run a system and its generator, which fails at a time on the monotonic clock.

    `slow` is the factor by which the system's timers are stretched.
    """
    key, deadline = secrets.token_hex(32), min(deadline, time.monotonic() + _RUN_S_MAX)
    with (
        tempfile.TemporaryDirectory(prefix="presence-bench-") as folder,
        system.run(Path(folder), key.encode(), plan.nodes) as running,
        # It stops first, to spare a drain.
        generator_process(deadline) as process,
    ):
        load = DayLoad(process)
        load.run("prepare", running.ports, key, plan.caps, sessions, plan.profiles, slow)
        time.sleep(plan.warm_up_s)
        yield running, load
