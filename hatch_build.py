"""Records the commit in a package, and compiles a wheel if `COMPILE_PRESENCE` is 1."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class GeneratedFilesHook(BuildHookInterface):
    """Adds the files that a checkout does not have."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Write the files outside the checkout, where they cannot become outdated."""
        self._folder = tempfile.TemporaryDirectory()
        if version != "editable":
            self._add_commit(build_data)
            if self.target_name == "wheel" and os.environ.get("COMPILE_PRESENCE") == "1":
                self._add_extensions(build_data)

    def _add_commit(self, build_data: dict[str, Any]) -> None:
        """Add `presence_actors/COMMIT`, which reports name. A source archive passes it on."""
        git = shutil.which("git")
        if git is None or not Path(self.root, ".git").exists():
            return
        path = Path(self._folder.name, "COMMIT")
        command = [git, "describe", "--always", "--dirty", "--exclude=*"]
        with path.open("wb") as file:
            subprocess.run(command, cwd=self.root, stdout=file, check=False)  # noqa: S603  # constant
        build_data["force_include"][str(path)] = "presence_actors/COMMIT"

    def _add_extensions(self, build_data: dict[str, Any]) -> None:
        """Compile the service. This needs the packages of `requirements.lock`."""
        folder = Path(self._folder.name)
        command = [sys.executable, "mypyc_build.py", folder]
        subprocess.run(command, cwd=self.root, check=True)  # noqa: S603  # our own script
        for path in (*folder.glob("*.so"), *folder.glob("presence_actors/**/*.so")):
            build_data["force_include"][str(path)] = str(path.relative_to(folder))
        build_data.update(pure_python=False, infer_tag=True)

    def finalize(self, *_: object) -> None:
        """Delete the files."""
        self._folder.cleanup()
