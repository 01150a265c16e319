"""Runs the code of this installation, or of another one, such as an earlier commit."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path
from typing import Final

import msgspec

from presence_actors.errors import UsageError
from presence_actors.lab.bench.programs import child_process
from presence_actors.lab.bench.results import InvalidRun

#: The arguments of Python that stand for `presence`.
COMMAND: Final = ("-m", "presence_actors.cli")
_ASK_S: Final = 120.0


class Installation(msgspec.Struct, frozen=True, kw_only=True):
    """A Python that can import some version of the package."""

    #: The head of its column.
    title: str
    python: str
    #: The value of PYTHONPATH.
    sources: str = ""
    variables: dict[str, str] = {}

    def process(
        self, folder: Path, *arguments: str
    ) -> contextlib.AbstractContextManager[subprocess.Popen[bytes]]:
        """Run its Python, with a folder for all state."""
        command = [self.python, "-P", *arguments]
        return child_process(command, folder=folder, environment=self._environment(folder))

    def ask(self, folder: Path, *arguments: str) -> bytes:
        """Return the output of such a process, or raise `InvalidRun`."""
        try:
            done = subprocess.run(
                [self.python, "-P", *arguments],
                cwd=folder,
                env=self._environment(folder),
                stdin=subprocess.DEVNULL,
                capture_output=True,
                check=False,
                timeout=_ASK_S,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            raise InvalidRun(f"{self.title} cannot run: {error}") from None
        if done.returncode:
            cause = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
            raise InvalidRun(f"{self.title} cannot run: {cause}")
        return done.stdout

    def _environment(self, folder: Path) -> dict[str, str]:
        own = {"PYTHONPATH": self.sources, "PRESENCE_STATE_DIR": str(folder)}
        return {**os.environ, **self.variables, **own}


THIS: Final = Installation(
    title="Ours", python=sys.executable, sources=os.environ.get("PYTHONPATH", "")
)


def find_installation(path: Path) -> Installation:
    """Find a checkout, a virtual environment, or the environment of a `presence` command.

    A checkout without `.venv` runs with the libraries of this installation.
    """
    folder = Path(os.path.realpath(path))
    if folder.parts[-2:] == ("bin", "presence"):
        folder = folder.parents[1]
    title = (folder.parent if folder.name == ".venv" else folder).name
    # Unlike the methods of `Path`, these functions raise no error for an unreadable folder.
    is_checkout = os.path.isfile(folder / "presence_actors/__init__.py")  # noqa: PTH113
    python = str(folder / ".venv/bin/python" if is_checkout else folder / "bin/python")
    if os.access(python, os.X_OK):
        return Installation(title=title, python=python, sources=str(folder) * is_checkout)
    if is_checkout:
        return Installation(title=title, python=sys.executable, sources=str(folder))
    raise UsageError(
        f"--beside {path}: no installation is there",
        remedy="name a checkout, a virtual environment, or its `presence` command",
    )
