"""Runs the load generator of `raw/load/`, which plays both the day and busy rooms."""

import contextlib
import hashlib
import math
import subprocess
from collections.abc import Iterable
from contextlib import AbstractContextManager

import msgspec

from presence_actors.lab.bench.meters import Processes
from presence_actors.lab.bench.programs import SOURCES, child_process, require_program
from presence_actors.lab.bench.results import InvalidRun


class Generator:
    """A running load generator, whose commands `raw/load/main.cjs` describes.

    Each method raises `InvalidRun` if the generator has failed.
    """

    def __init__(self, process: subprocess.Popen[bytes], name: str = "the load generator") -> None:
        self._name = name
        assert process.stdin is not None
        assert process.stdout is not None
        self._commands, self._replies = process.stdin, process.stdout
        self.cpu = Processes([process.pid], may_exit=True)

    def run(self, command: str, *arguments: object) -> bytes:
        """Run a command, and return its result as JSON."""
        # If the generator has exited, its last line gives the reason.
        with contextlib.suppress(BrokenPipeError):
            self._commands.write(msgspec.json.encode([command, *arguments]) + b"\n")
            self._commands.flush()
        reply = self._replies.readline()
        _, failed, cause = reply.decode(errors="replace").strip().partition("error: ")
        if failed or not reply.endswith(b"\n"):
            raise InvalidRun(f"{self._name} failed: {cause or 'it has exited'}")
        return reply


def generator_process(
    deadline: float = math.inf,
) -> AbstractContextManager[subprocess.Popen[bytes]]:
    """Run the generator until a time on the monotonic clock. Raise `Skipped` without Node.js."""
    command = [require_program("node"), str(SOURCES / "load" / "main.cjs")]
    return child_process(command, own_session=True, deadline=deadline)


class WrongState(InvalidRun):
    """After the load has paused, a subscriber's state differs from the schedule."""

    def __init__(self, found: list[int], expected: list[int]) -> None:
        wrong = sum(one != other for one, other in zip(found, expected, strict=True))
        super().__init__(f"{wrong:,} of {len(found):,} subscribers have a wrong state")
        self.checksum, self.expected_checksum = digest(found), digest(expected)


def digest(checksums: Iterable[int]) -> str:
    """Combine the subscribers' checksums into one that is short enough to print."""
    data = b"".join(checksum.to_bytes(8) for checksum in checksums)
    return hashlib.blake2b(data, digest_size=6).hexdigest()
