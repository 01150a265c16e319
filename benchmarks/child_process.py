"""Runs a program that cannot outlive the benchmark."""

from __future__ import annotations

import contextlib
import subprocess
import sys
from collections.abc import Iterator
from typing import Final

__all__ = ["child_process"]

#: Has the kernel kill this process when its parent dies, then becomes the program.
_LAUNCHER: Final = """
import ctypes, os, signal, sys
PR_SET_PDEATHSIG = 1
ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
os.execv(sys.argv[1], sys.argv[1:])
"""


@contextlib.contextmanager
def child_process(command: list[str]) -> Iterator[subprocess.Popen[bytes]]:
    """Run a program with pipes for its input and output, and kill it on exit."""
    # A separate session keeps Ctrl-C from the program. Otherwise its peers would report errors.
    process = subprocess.Popen(
        [sys.executable, "-I", "-S", "-c", _LAUNCHER, *command],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=True,
    )
    try:
        yield process
    finally:
        process.kill()
        process.communicate()
