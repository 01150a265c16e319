"""Runs `presence` inside the test process, which avoids starting an interpreter."""

import signal
import subprocess
import sys
from contextlib import redirect_stderr, redirect_stdout
from io import StringIO

import pytest

from presence_actors.cli import main


def run_here(*words: str, **environment: str) -> subprocess.CompletedProcess[str]:
    out, err = StringIO(), StringIO()
    on_term = signal.getsignal(signal.SIGTERM)
    with pytest.MonkeyPatch.context() as patch, redirect_stdout(out), redirect_stderr(err):
        patch.setattr(sys, "argv", ["presence", *words])
        for name, value in environment.items():
            patch.setenv(name, value)
        try:
            main()
            status = 0
        except SystemExit as end:
            status = end.code or 0
        finally:
            signal.signal(signal.SIGTERM, on_term)
    return subprocess.CompletedProcess(words, status, out.getvalue(), err.getvalue())
