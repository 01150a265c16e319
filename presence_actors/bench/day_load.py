"""Controls the day's load generator, whose commands `raw/day_load/main.cjs` describes."""

from __future__ import annotations

import contextlib
import subprocess
import threading
import time
from collections.abc import Iterator
from typing import Final

import msgspec

from presence_actors.bench.child_process import child_process
from presence_actors.bench.errors import InvalidRun
from presence_actors.bench.processes import Processes
from presence_actors.bench.raw_build import SOURCES, require_program

__all__ = ["DayLoad", "Tally", "running_day_load"]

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


class DayLoad:
    """A running load generator. Each method raises `InvalidRun` if the generator has failed."""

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
    with child_process([require_program("node"), str(_PROGRAM)], own_session=True) as process:
        timer = threading.Timer(deadline - time.monotonic(), process.kill)
        timer.start()
        try:
            yield DayLoad(process)
        finally:
            timer.cancel()
