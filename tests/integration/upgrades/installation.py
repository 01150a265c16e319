"""A release as an operator installs and runs it."""

import contextlib
import os
import re
import shutil
import subprocess
import sysconfig
import venv
from pathlib import Path

import psutil

from tests.packages import build

COMMAND_S = 240


class Installation:
    """A project's wheel in an environment of its own, with the dependencies of the tests."""

    def __init__(self, project: Path, folder: Path) -> None:
        self.project = project
        venv.create(folder, symlinks=True)
        self._python, self._importers = folder / "bin/python", folder / "importers"
        self.packages = packages = next(folder.glob("lib/*/site-packages"))
        (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
        shutil.unpack_archive(build(project, folder), packages, "zip")
        # The only change to the code: each process that imports it leaves its id.
        self._importers.mkdir()
        with (packages / "presence_actors/__init__.py").open("a") as file:
            file.write(f"import os; open('{self._importers}/%d' % os.getpid(), 'w').close()\n")

    def actors(self) -> list[str]:
        """Return the classes of the live actors that have imported this code."""
        titles = []
        for path in self._importers.iterdir():
            with contextlib.suppress(psutil.NoSuchProcess):
                titles += psutil.Process(int(path.name)).cmdline()[:1]
        return sorted(re.findall(r"ray::(\w+Actor)", " ".join(titles)))

    def run(self, home: Path, command: str) -> None:
        """Run `presence` outside any checkout. It must succeed."""
        subprocess.run(
            [self._python, "-m", "presence_actors.cli", *command.split()],
            cwd=home,
            env={**os.environ, "PRESENCE_STATE_DIR": str(home / "states"), "PYTHONPATH": ""},
            timeout=COMMAND_S,
            check=True,
        )
