"""Builds the packages of this checkout and of earlier releases."""

import subprocess
import sys
from pathlib import Path

from tests.project_files import ROOT

#: The last release, from which a running cluster upgrades.
RELEASE = "5090c3ba"
#: Of these, only the stored data must open.
RELEASE_0_3, RELEASE_0_4 = "a6a2968f", "ad2fa1c8"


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
