"""The contents of the wheel."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from presence_actors.lab.bench.meters import commit_of
from tests.project_files import ROOT


@pytest.fixture(scope="module")
def installed(tmp_path_factory) -> Path:
    tmp_path = tmp_path_factory.mktemp("wheel")
    build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(tmp_path)]
    subprocess.run(build, cwd=ROOT, check=True, capture_output=True)
    (wheel,) = tmp_path.glob("*.whl")
    shutil.unpack_archive(wheel, tmp_path, "zip")
    return tmp_path


def test_type_checkers_read_the_installed_packages(installed: Path) -> None:
    """Type checkers ignore the annotations of a package without `py.typed`."""
    assert all((installed / name / "py.typed").exists() for name in ("crdt", "presence_actors"))


def test_a_wheel_knows_the_commit_that_it_was_built_from(installed: Path) -> None:
    assert commit_of(installed) == commit_of(ROOT)
