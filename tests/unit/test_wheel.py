"""The contents of the wheels."""

import json
import shutil
import subprocess
import sys
import tomllib
from importlib import metadata
from pathlib import Path

import pytest
import yaml
from packaging.requirements import Requirement

from presence_actors import __version__
from presence_actors.lab.commits import commit_of
from tests.packages import build, extract
from tests.project_files import ROOT, text_of

_CLIENT = ROOT / "client-wheel"


def _unpack_wheel(project: Path, folder: Path) -> None:
    wheel = build(project, folder)
    assert wheel.name.split("-")[1] == __version__
    shutil.unpack_archive(wheel, folder, "zip")


@pytest.fixture(scope="module")
def installed(tmp_path_factory) -> Path:
    folder = tmp_path_factory.mktemp("wheel")
    _unpack_wheel(ROOT, folder)
    return folder


@pytest.mark.slow
def test_type_checkers_read_the_installed_packages(installed: Path) -> None:
    """Type checkers ignore the annotations of a package without `py.typed`."""
    assert all((installed / name / "py.typed").exists() for name in ("crdt", "presence_actors"))


@pytest.mark.slow
def test_a_wheel_has_the_template_of_reports(installed: Path) -> None:
    folder = installed / "presence_actors/lab/experiments/report"
    assert all((folder / name).exists() for name in ("page.html", "style.css"))


@pytest.mark.slow
def test_a_wheel_knows_the_commit_that_it_was_built_from(installed: Path) -> None:
    assert commit_of(installed) == commit_of(ROOT)


def test_the_copies_of_the_version_agree_with_the_package() -> None:
    assert yaml.safe_load(text_of(ROOT / "CITATION.cff"))["version"] == __version__
    assert _project(_CLIENT)["version"] == __version__
    assert f"/presence_actors-{__version__}-py3-none-any.whl" in text_of(ROOT / "docs/ray.md")
    package = json.loads(text_of(ROOT / "js/package.json"))
    lock = json.loads(text_of(ROOT / "js/package-lock.json"))
    examples = [json.loads(text_of(path)) for path in ROOT.glob("examples/*/package-lock.json")]
    linked = [
        example["packages"].get("../../js") or example["packages"]["node_modules/presence-actors"]
        for example in examples
        if example["name"] != "presence-actors-rivals"
    ]
    for copy in (package, lock, lock["packages"][""], *linked):
        assert copy["version"] == __version__.replace(".dev", "-dev.")  # npm's spelling


def _project(folder: Path) -> dict:
    return tomllib.loads((folder / "pyproject.toml").read_text(encoding="utf-8"))["project"]


def test_the_client_wheel_has_the_licence_and_the_bounds_of_the_whole_product() -> None:
    whole, client = _project(ROOT), _project(_CLIENT)
    assert all(client[key] == whole[key] for key in ("license", "requires-python"))
    assert set(client["dependencies"]) < set(whole["dependencies"])


@pytest.mark.slow
def test_the_client_wheel_and_its_dependencies_are_enough_to_connect(tmp_path: Path) -> None:
    """An interpreter without site-packages gets the wheel, and only what the wheel requires."""
    _unpack_wheel(extract(build(_CLIENT, tmp_path / "archive", "sdist")), tmp_path)
    (licence,) = tmp_path.glob("*.dist-info/licenses/LICENSE")
    assert text_of(licence) == text_of(ROOT / "LICENSE")
    needed = list(map(Requirement, _project(_CLIENT)["dependencies"]))
    for requirement in needed:
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
            distribution = metadata.distribution(requirement.name)
            needed += map(Requirement, distribution.requires or ())
            for top in {file.parts[0] for file in distribution.files} - {"..", "__pycache__"}:
                if not (tmp_path / top).exists():
                    (tmp_path / top).symlink_to(distribution.locate_file(top))
    program = (
        "from presence_actors import *; from presence_actors.client.blocking import *;"
        "from presence_actors.backend import *;"
        "print(Backend('http://127.0.0.1:1', key=32 * 'k').token('alice').count('.'))"
    )
    done = subprocess.run(
        [sys.executable, "-S", "-E", "-c", program], cwd=tmp_path, capture_output=True, check=False
    )
    assert (done.stdout, done.stderr) == (b"2\n", b"")
    assert not any((tmp_path / name).exists() for name in ("ray", "numpy", "matplotlib", "crdt"))
