"""Adds to a build the JavaScript client that gateways serve, and the commit for reports."""

import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class FilesHook(BuildHookInterface):
    """Adds `presence_actors/COMMIT` to a build from a checkout. A source archive passes it on."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Write the file outside the checkout, where it cannot become outdated."""
        self._folder = tempfile.TemporaryDirectory()
        if self.target_name == "wheel" and version != "editable":
            for name in ("presence.js", "presence.d.ts", "lib"):
                build_data["force_include"][f"js/{name}"] = f"presence_actors/edge/page/{name}"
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
