"""Picks the files of the small package out of the whole product."""

from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class PartsHook(BuildHookInterface):
    """Adds the `parts` that `pyproject.toml` lists to a wheel or a source archive."""

    def initialize(self, _version: str, build_data: dict[str, Any]) -> None:
        """A source archive has the package in this folder, and a checkout has it one above."""
        root = Path(self.root)
        source = root if (root / "PKG-INFO").exists() else root.parent
        for part in self.config["parts"]:
            name = f"presence_actors/{part}"
            build_data["force_include"][str(source / name)] = name
