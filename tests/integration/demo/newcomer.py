"""Runs the demo, and commands and programs beside it, as a new user does."""

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Self

import psutil

from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until
from tests.project_files import ROOT

#: On two busy cores, the zones of a demo start in about twenty seconds.
START_S = 300
#: The environment variable that marks every process started by a `Newcomer`.
MARK = "PRESENCE_TEST_OF_THE_DEMO"


class Newcomer:
    """Runs demos and programs beside them, and kills what still runs at the end."""

    def __init__(self, folder: Path) -> None:
        self.mark = str(folder)
        self.output = folder / "output"
        self.states = folder / "states"
        self.port = first_of_free_ports(5)
        self.url = f"ws://127.0.0.1:{self.port}"
        self.page = f"http://127.0.0.1:{self.port + 4}"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for process in psutil.process_iter():
            try:
                if process.environ().get(MARK) == self.mark:
                    process.kill()
            except psutil.Error:
                continue

    def begin(self, *words: str, terminal: int | None = None) -> subprocess.Popen[bytes]:
        """Start a demo; its lines go into `output` unless there is a terminal."""
        command = [sys.executable, "-m", "presence_actors.cli", "demo", f"--port={self.port}"]
        with self.output.open("wb") as output:
            return subprocess.Popen(
                [*command, *words],
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=output if terminal is None else terminal,
                stderr=subprocess.STDOUT,
                # Ctrl-C reaches the demo and not the test.
                start_new_session=True,
            )

    def begin_with_people(self) -> subprocess.Popen[bytes]:
        """Start a demo without faults, and wait until its first user joins."""
        demo = self.begin("--people", "8", "--no-drama")
        until(lambda: self.saw(" joins "), within_s=START_S, what="a user joins")
        return demo

    def ends(self, demo: subprocess.Popen[bytes]) -> None:
        """Press Ctrl-C, and assert that no process is left."""
        demo.send_signal(signal.SIGINT)
        assert demo.wait(START_S) == 0
        self.sees_nothing_left()

    def runs(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Run a command in a second terminal, and wait for it to exit."""
        return subprocess.run(
            command,
            cwd=ROOT,
            env=self._environment,
            capture_output=True,
            text=True,
            timeout=START_S,
            check=False,
        )

    @contextlib.contextmanager
    def runs_on(self, *command: str, folder: Path = ROOT) -> Iterator[Path]:
        """Run a command in another terminal until Ctrl-C; yields the file with its output."""
        with tempfile.NamedTemporaryFile(dir=self.mark) as output:
            program = subprocess.Popen(
                command, cwd=folder, env=self._environment, stdout=output, stderr=subprocess.STDOUT
            )
            yield Path(output.name)
            program.send_signal(signal.SIGINT)
            program.wait(START_S)

    @property
    def _environment(self) -> dict[str, str]:
        programs = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        mine = {
            MARK: self.mark,
            "PRESENCE_STATE_DIR": str(self.states),
            "PRESENCE_URL": self.url,
            "PATH": programs,
            "TERM": "xterm",
            # A desktop whose browser only says what it was asked for.
            "WAYLAND_DISPLAY": "none",
            "BROWSER": "echo the browser opens %s",
        }
        return {**os.environ, **mine}

    def saw(self, words: str) -> bool:
        """Return whether the demo has printed this text."""
        return words in self.output.read_text()

    def left(self) -> list[str]:
        """Return the command lines of all marked processes that are still running."""
        found = []
        for process in psutil.process_iter():
            try:
                if process.environ().get(MARK) == self.mark:
                    found.append(" ".join(process.cmdline()))
            except psutil.Error:
                continue
        return found

    def sees_nothing_left(self) -> None:
        """Fail if a process still runs after a moment."""
        until(lambda: not self.left(), within_s=5, what=f"all processes exit: {self.left()}")
        assert not list(self.states.glob("*/state.json"))
