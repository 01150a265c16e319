"""Fixtures that run `presence` as an operator would."""

import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import psutil
import pytest

from presence_actors.actors.local.local_ray import LocalRay
from presence_actors.actors.local.state_folder import ClusterState, StateFolder
from presence_actors.config import ClusterConfig
from tests.command_line import run_here

#: A local Ray can take tens of seconds to start on two busy cores.
UP_S = 100


class Operator:
    """Runs `presence` commands with a private state folder."""

    def __init__(self, state_dir: Path) -> None:
        self.state_dir = state_dir

    def run(self, *words: str, **environment: str) -> subprocess.CompletedProcess[str]:
        """Run `presence` with these arguments. `status` allows for a busy machine."""
        if words[:1] == ("status",) and "--timeout" not in words:
            words = (*words, "--timeout", "10s")
        return subprocess.run(
            [sys.executable, "-m", "presence_actors.cli", *words],
            env={**os.environ, "PRESENCE_STATE_DIR": str(self.state_dir), **environment},
            capture_output=True,
            text=True,
            timeout=UP_S,
            check=False,
        )

    def begin(self, *words: str) -> subprocess.Popen[str]:
        """Start `presence` with these arguments, without waiting for it to exit."""
        return subprocess.Popen(
            [sys.executable, "-m", "presence_actors.cli", *words],
            env={**os.environ, "PRESENCE_STATE_DIR": str(self.state_dir)},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            # A separate process group lets a test interrupt it like a terminal does.
            start_new_session=True,
        )

    def processes(self) -> list[psutil.Process]:
        """Return all processes that inherited this operator's state folder variable."""
        found = []
        for process in psutil.process_iter():
            try:
                if process.environ().get("PRESENCE_STATE_DIR") == str(self.state_dir):
                    found.append(process)
            except psutil.Error:
                continue
        return found

    def is_refused(
        self, *words: str, status: int = 2, settings: Mapping[str, str] | None = None
    ) -> str:
        """Assert that a command is refused, and return its one line on standard error."""
        return _refusal(self.run(*words, **(settings or {})), status)

    def is_refused_at_once(self, *words: str, **settings: str) -> str:
        """Like `is_refused`, but in this process: for commands refused before they use Ray."""
        settings = {"PRESENCE_STATE_DIR": str(self.state_dir), **settings}
        return _refusal(run_here(*words, **settings), 2)


def error_lines(result: subprocess.CompletedProcess[str]) -> list[str]:
    """Return the lines on standard error, without the progress lines of a slow start."""
    return [line for line in result.stderr.splitlines() if not line.startswith("waiting for ")]


def _refusal(result: subprocess.CompletedProcess[str], status: int) -> str:
    assert (result.returncode, result.stdout) == (status, "")
    lines = error_lines(result)
    assert len(lines) == 1, result.stderr
    assert lines[0].startswith("presence: ")
    return lines[0]


def remember(operator: Operator, zone: str) -> None:
    """Record a zone that allows faults but has no running Ray, as after a reboot."""
    gone = LocalRay("127.0.0.1:1", 2**22 + 1, "presence-ray-gone")
    state = ClusterState(
        config=ClusterConfig(zone=zone, faults=True), address=gone.address, local_ray=gone
    )
    StateFolder(operator.state_dir / zone).write(state)


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    """Yield an operator. Kill any process that it leaves running, and fail the test."""
    operator = Operator(tmp_path)
    yield operator
    left = operator.processes()
    for process in left:
        process.kill()
    psutil.wait_procs(left, timeout=10)
    assert not left, "something was left running"
