"""Builds the packages of this checkout and of earlier releases."""

import subprocess
import sys
from pathlib import Path

from tests.project_files import ROOT

#: The commits from which users upgrade: 0.1.0, a checkout after it, 0.2.0, 0.3.0 and 0.4.0.
RELEASES = ("92914a75", "4975b3ee", "91bcf197", "a6a2968f", "ad2fa1c8")


def build(project: Path, folder: Path, target: str = "wheel") -> Path:
    """Build a `wheel` or an `sdist` in a folder that has none yet, and return its file."""
    command = [sys.executable, "-m", "hatchling", "build", "-t", target, "-d", folder]
    subprocess.run(command, cwd=project, check=True)
    (built,) = folder.glob("*.whl" if target == "wheel" else "*.tar.gz")
    return built


def extract(archive: Path) -> Path:
    """Unpack the only folder of a tar archive beside it, and return that folder."""
    (folder := archive.with_name("source")).mkdir()
    command = ["tar", "xf", archive, "--strip-components=1"]
    subprocess.run(command, cwd=folder, check=True)
    return folder


def source_of(commit: str, folder: Path) -> Path:
    """Return the project as it was at a commit, unpacked below a folder."""
    command = ["git", "archive", "--prefix=source/", "-o", folder / "source.tar", commit]
    done = subprocess.run(command, cwd=ROOT, check=False)
    assert done.returncode == 0, "this test needs a clone with the whole history"
    return extract(folder / "source.tar")
