"""Controls the load generator in C, whose commands `raw/change_load/main.c` describes."""

from __future__ import annotations

import contextlib
import subprocess
import time
from collections.abc import Iterator
from typing import Final

from presence_actors.bench.child_process import child_process
from presence_actors.bench.commands import ChangeLoad, Command, Connect, Idle, Result
from presence_actors.bench.errors import InvalidRun
from presence_actors.bench.processes import Processes

__all__ = ["CLoad", "running_c_load"]

_NUMBER_BYTES: Final = 8


class CLoad:
    """A running load generator, whose clients are all in rooms."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._process = process
        self._commands, self._replies = process.stdin, process.stdout
        self._cpu = Processes([process.pid], may_exit=True)
        self._room_size = 0

    def __call__(self, command: Command) -> Result:
        """Run a command, and return its result.

        Raises:
            InvalidRun: A client was disconnected or refused.
        """
        self._cpu.start()
        sent = received = expected = 0
        lags = latencies = b""
        match command:
            case Connect(ports=ports, clients=clients, plain=False):
                self._room_size = command.room_size
                crowd = (command.first, clients, self._room_size)
                self._ask(
                    "connect", command.dialect, command.heartbeat_s, *crowd, len(ports), *ports
                )
                sent = received = expected = clients
            case Idle(seconds=seconds):
                time.sleep(seconds)
                if self._process.poll() is not None:
                    self._read_reply()
            case ChangeLoad(rate=rate, senders=senders):
                sent = len(senders)
                reply = self._ask("change", rate, command.patience_s, sent, *senders)
                received, expected = map(int, reply.split())
                lags = self._replies.read(sent * _NUMBER_BYTES)
                size = sent * self._room_size * _NUMBER_BYTES
                latencies = self._replies.read(size)
                if len(latencies) < size:
                    self._read_reply()
            case _:
                raise AssertionError(f"the load generator in C cannot run {command}")
        used = self._cpu.used()
        return Result(
            seconds=used.seconds,
            cpu_s=used.cpu_s,
            sent=sent,
            received=received,
            expected=expected,
            latencies=latencies,
            lags=lags,
        )

    def beat(self, interval_s: float, seconds: float) -> Result:
        """Send only heartbeats, each client one per interval. Count the completed ones.

        With an interval of 0, the clients only answer the server's heartbeats.
        """
        self._cpu.start()
        count = int(self._ask("beat", interval_s, seconds))
        used = self._cpu.used()
        return Result(seconds=used.seconds, cpu_s=used.cpu_s, sent=count)

    def checksums(self) -> list[int]:
        """Return the checksum of the state that each client has."""
        return [int(word) for word in self._ask("checksums").split()]

    def kill(self) -> None:
        """Make the running command fail. Any thread may call this."""
        self._process.kill()

    def _ask(self, *words: str | float) -> str:
        # If the generator has exited, its last line gives the reason.
        with contextlib.suppress(BrokenPipeError):
            self._commands.write(" ".join(map(str, words)).encode() + b"\n")
            self._commands.flush()
        return self._read_reply()

    def _read_reply(self) -> str:
        line = self._replies.readline().decode(errors="replace").strip() or "error: it has exited"
        if line.startswith("error: "):
            raise InvalidRun(f"the load generator failed: {line.removeprefix('error: ')}")
        return line


@contextlib.contextmanager
def running_c_load(program: list[str]) -> Iterator[CLoad]:
    """Run the compiled generator, and stop it on exit."""
    with child_process(program, own_session=True) as process:
        yield CLoad(process)
