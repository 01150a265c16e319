"""How commands exit on a signal or a broken pipe."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.integration.cli.conftest import UP_S, Operator
from tests.integration.polling import until

pytestmark = pytest.mark.slow

#: Runs for many minutes, so an early exit can only be caused by the signal.
LONG = ("sim", "--seeds", "4", "--jobs", "2", "--for", "24h")


def catches_interrupts(process: psutil.Process) -> bool:
    """Return whether a child has Python's SIGINT handler, so Ctrl-C would print a traceback."""
    try:
        status = Path(f"/proc/{process.pid}/status").read_text()
        spawned = "spawn_main" in " ".join(process.cmdline())
    except OSError, psutil.Error:
        return False
    caught = next(line for line in status.splitlines() if line.startswith("SigCgt:"))
    return spawned and bool(int(caught.split()[1], 16) >> (signal.SIGINT - 1) & 1)


def wait_for_workers(command: subprocess.Popen[str]) -> None:
    """Wait until both processes that run seeds are starting."""

    def are_there() -> bool:
        return sum(map(catches_interrupts, psutil.Process(command.pid).children())) == 2

    until(are_there, within_s=UP_S, what="two processes that run seeds")


@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_stops_a_simulation_without_waiting_for_its_seeds(
    operator: Operator, ending: signal.Signals
) -> None:
    """Only the parent gets the signal, as from a service manager. The children exit with it."""
    command = operator.begin(*LONG)
    wait_for_workers(command)
    command.send_signal(ending)
    _, errors = command.communicate(timeout=UP_S)
    assert command.returncode == 128 + ending
    assert "Traceback" not in errors
    assert operator.processes() == []


def test_an_interrupted_simulation_prints_no_traceback(operator: Operator) -> None:
    """Ctrl-C in a terminal reaches all processes, including those that are still starting."""
    command = operator.begin(*LONG)
    wait_for_workers(command)
    os.killpg(command.pid, signal.SIGINT)
    _, errors = command.communicate(timeout=UP_S)
    assert command.returncode == 128 + signal.SIGINT
    assert "Traceback" not in errors
    assert operator.processes() == []


@pytest.mark.parametrize(
    "words",
    [
        ("token", "alice"),
        ("sim", "--seed", "5", "--trace", "--for", "90s", "--scenario", "calm"),
    ],
)
def test_a_broken_pipe_exits_silently(words: tuple[str, ...]) -> None:
    """As in `presence sim --seed 5 --trace | head -3`, the status is the usual one for SIGPIPE."""
    reader, writer = os.pipe()
    os.close(reader)
    try:
        ended = subprocess.run(
            [sys.executable, "-m", "presence_actors.cli", *words],
            env={**os.environ, "PRESENCE_JWT_KEY": "k" * 32},
            stdout=writer,
            stderr=subprocess.PIPE,
            timeout=UP_S,
            check=False,
        )
    finally:
        os.close(writer)
    assert (ended.returncode, ended.stderr) == (128 + signal.SIGPIPE, b"")
