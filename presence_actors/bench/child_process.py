"""Runs a program that cannot outlive the benchmark."""

from __future__ import annotations

import contextlib
import subprocess
import sys
import threading
from collections.abc import Iterator
from typing import Final

from presence_actors.bench.errors import Skipped

__all__ = ["child_process", "wait_for_line"]

_START_S: Final = 20.0

#: Has the kernel kill this process when its parent dies, then becomes the program.
_LAUNCHER: Final = """
import ctypes, os, signal, sys
PR_SET_PDEATHSIG = 1
ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
os.execv(sys.argv[1], sys.argv[1:])
"""


@contextlib.contextmanager
def child_process(
    command: list[str], *, own_session: bool = False
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a program with pipes for its input and output, and kill it on exit.

    Args:
        command: The program's path and its arguments.
        own_session: Whether to start a session. Linux can share busy cores equally among sessions.
            The cluster has one, so a baseline with one for each process would have an advantage.
    """
    # A separate group keeps Ctrl-C from the program. Otherwise its peers would report errors.
    process = subprocess.Popen(
        [sys.executable, "-I", "-S", "-c", _LAUNCHER, *command],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=own_session,
        process_group=None if own_session else 0,
    )
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


def wait_for_line(process: subprocess.Popen[bytes], name: str, *, containing: bytes = b"") -> bytes:
    """Return the first matching line of the output. Kill the process if that takes too long."""
    assert process.stdout is not None
    timer = threading.Timer(_START_S, process.kill)
    timer.start()
    last = b"no output"
    try:
        for last in process.stdout:
            if containing in last:
                return last
    finally:
        timer.cancel()
    raise Skipped(f"{name} did not start: {last.decode(errors='replace').strip()}")
