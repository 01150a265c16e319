"""The contents of the wheel."""

import subprocess
import sys
import zipfile
from pathlib import Path

from tests.project_files import ROOT


def test_type_checkers_read_the_installed_packages(tmp_path: Path) -> None:
    """Type checkers ignore the annotations of a package without `py.typed`."""
    build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(tmp_path)]
    subprocess.run(build, cwd=ROOT, check=True, capture_output=True)
    (wheel,) = tmp_path.glob("*.whl")
    names = zipfile.ZipFile(wheel).namelist()
    assert {"crdt/py.typed", "presence_actors/py.typed"} <= {*names}
