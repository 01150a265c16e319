"""What pip makes of the packages: an upgrade, and the small package beside the whole product."""

import shutil
import subprocess
import sys
import sysconfig
import venv
import zipfile
from pathlib import Path

import pytest

from presence_actors import __version__
from tests.packages import RELEASE, build, source_of
from tests.project_files import ROOT

pytestmark = pytest.mark.long


class Environment:
    """An empty virtual environment. Its programs borrow the dependencies of the tests."""

    def __init__(self, folder: Path) -> None:
        venv.create(folder, symlinks=True)
        self._folder, self._python = folder, folder / "bin/python"
        (self.packages,) = folder.glob("lib/*/site-packages")

    def pip(self, *words) -> None:
        pip = [sys.executable, "-I", "-m", "pip", "--python", self._python]
        subprocess.run([*pip, *words], check=True)

    def install(self, *words) -> None:
        self.pip("install", "--no-index", "--no-deps", "--no-compile", *words)

    def run(self, *words, path=()) -> str:
        folders = [*path, self.packages, sysconfig.get_path("purelib")]
        variables = {"PYTHONPATH": ":".join(map(str, folders))}
        command = [self._python, *words]
        return subprocess.check_output(command, cwd=self._folder, env=variables, text=True)


@pytest.fixture(scope="module")
def whole(tmp_path_factory) -> Path:
    return build(ROOT, tmp_path_factory.mktemp("whole"))


def test_pip_upgrades_the_last_release_and_leaves_none_of_its_modules(whole, tmp_path):
    app = Environment(tmp_path / "venv")
    app.install(build(source_of(RELEASE, tmp_path), tmp_path))
    app.install("-U", "--find-links", whole.parent, "presence-actors")
    assert app.run("bin/presence", "--version") == f"presence-actors {__version__}\n"
    with zipfile.ZipFile(whole) as wheel:
        modules = {app.packages / name for name in wheel.namelist() if name.endswith(".py")}
    assert set(app.packages.rglob("*.py")) == modules


def test_the_small_package_and_the_whole_in_a_folder_outlive_each_other(whole, tmp_path):
    app, folder = Environment(tmp_path / "venv"), tmp_path / ".presence"
    small = build(ROOT / "client-wheel", tmp_path)
    (test := tmp_path / "test_app.py").write_text("def test_it(presence_server): pass")
    app.install(small)
    app.install("--target", folder, whole)
    assert "1 passed" in app.run("-m", "pytest", test, path=[folder])
    app.pip("uninstall", "--yes", "presence-actors-client")
    assert "1 passed" in app.run("-m", "pytest", test, path=[folder])
    app.install(small)
    shutil.rmtree(folder)
    app.run("-c", "import presence_actors.backend")


def test_a_reinstall_mends_an_environment_that_had_both_packages(whole, tmp_path):
    app, small = Environment(tmp_path / "venv"), build(ROOT / "client-wheel", tmp_path)
    app.install(small, whole)
    app.pip("uninstall", "--yes", "presence-actors")
    with pytest.raises(subprocess.CalledProcessError):
        app.run("-c", "import presence_actors.backend")
    app.install("--force-reinstall", small)
    app.run("-c", "import presence_actors.backend")
