"""Records the commit in a wheel or a source archive, so that reports can name it."""

import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class CommitHook(BuildHookInterface):
    """Adds `presence_actors/COMMIT` to a build from a checkout. A source archive passes it on."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Write the file outside the checkout, where it cannot become outdated."""
        self._folder = tempfile.TemporaryDirectory()
        git = shutil.which("git")
        if version == "editable" or git is None or not Path(self.root, ".git").exists():
            return
        path = Path(self._folder.name, "COMMIT")
        command = [git, "describe", "--always", "--dirty", "--exclude=*"]
        with path.open("wb") as file:
            subprocess.run(command, cwd=self.root, stdout=file, check=False)  # noqa: S603  # constant
        build_data["force_include"][str(path)] = "presence_actors/COMMIT"

    def finalize(self, *_: object) -> None:
        """Delete the file."""
        self._folder.cleanup()
