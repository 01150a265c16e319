"""An operator at a terminal, for the stories of this folder."""

import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import psutil
import pytest

from presence_actors.actors.local_ray import LocalRay
from presence_actors.actors.state_folder import ClusterState, StateFolder
from presence_actors.config import ClusterConfig
from tests.command_line import run_here

#: On two busy cores a Ray of its own starts in some ten seconds.
UP_S = 100


class Operator:
    """Somebody at a terminal, with a state folder of their own."""

    def __init__(self, state_dir: Path) -> None:
        self.state_dir = state_dir

    def run(self, *words: str, **environment: str) -> subprocess.CompletedProcess[str]:
        """Run `presence` with these words."""
        return subprocess.run(
            [sys.executable, "-m", "presence_actors.cli", *words],
            env={**os.environ, "PRESENCE_STATE_DIR": str(self.state_dir), **environment},
            capture_output=True,
            text=True,
            timeout=UP_S,
            check=False,
        )

    def begin(self, *words: str) -> "subprocess.Popen[str]":
        """Start `presence` with these words and do not wait for its end."""
        return subprocess.Popen(
            [sys.executable, "-m", "presence_actors.cli", *words],
            env={**os.environ, "PRESENCE_STATE_DIR": str(self.state_dir)},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            # Of a group of its own, which a test can interrupt as a terminal does.
            start_new_session=True,
        )

    def processes(self) -> list[psutil.Process]:
        """Every process that anything started from here has left, by what it inherited."""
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
        """The one line on standard error with which a command is refused."""
        return _refusal(self.run(*words, **(settings or {})), status)

    def is_refused_at_once(self, *words: str, **settings: str) -> str:
        """The same within this process, for what is refused before Ray is asked."""
        settings = {"PRESENCE_STATE_DIR": str(self.state_dir), **settings}
        return _refusal(run_here(*words, **settings), 2)


def complaints(result: subprocess.CompletedProcess[str]) -> list[str]:
    """Lines on standard error; on a busy machine a command also says there what it waits for."""
    return [line for line in result.stderr.splitlines() if not line.startswith("waiting for ")]


def _refusal(result: subprocess.CompletedProcess[str], status: int) -> str:
    assert (result.returncode, result.stdout) == (status, "")
    lines = complaints(result)
    assert len(lines) == 1, result.stderr
    assert lines[0].startswith("presence: ")
    return lines[0]


def remember(operator: Operator, zone: str) -> None:
    """A zone that takes faults, and whose Ray is gone, as after the machine was switched off."""
    gone = LocalRay("127.0.0.1:1", 2**22 + 1, "presence-ray-gone")
    state = ClusterState(
        config=ClusterConfig(zone=zone, faults=True), address=gone.address, local_ray=gone
    )
    StateFolder(operator.state_dir / zone).write(state)


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    """An operator; what they leave running is ended, and is a failure."""
    operator = Operator(tmp_path)
    yield operator
    left = operator.processes()
    for process in left:
        process.kill()
    psutil.wait_procs(left, timeout=10)
    assert not left, "something was left running"
