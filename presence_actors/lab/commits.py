"""Finds the commit that a result should cite."""

import shutil
import subprocess
from pathlib import Path


def commit_of(folder: Path) -> str | None:
    """Return the commit of a checkout or of a wheel built from one; "-dirty" marks changes."""
    if (recorded := folder / "presence_actors/COMMIT").exists():
        return recorded.read_text().strip() or None
    git = shutil.which("git")
    if git is None or not (folder / ".git").exists():
        return None
    command = [git, "describe", "--always", "--dirty", "--exclude=*"]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)  # noqa: S603
    return done.stdout.strip() or None
