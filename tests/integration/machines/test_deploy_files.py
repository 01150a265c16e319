"""The real programs accept the files in deploy/, and `ray-node` refuses a machine that is unfit."""

import contextlib
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.command_line import run_here
from tests.integration.machines.conftest import require_programs
from tests.integration.polling import until
from tests.project_files import ROOT, text_of

pytestmark = pytest.mark.slow

DEPLOY = ROOT / "deploy"
UNITS = sorted(DEPLOY.glob("systemd/presence*"))


def verify(folder: Path, *, replace: tuple[str, str] = ("", "")) -> str:
    """Return what systemd says about the units, with this project as the installed release."""
    require_programs("systemd-analyze")
    (folder / ".venv").symlink_to(sys.prefix)
    (folder / "deploy").symlink_to(DEPLOY)
    for unit in UNITS:
        text = text_of(unit).replace("/opt/presence/current", str(folder))
        (folder / unit.name).write_text(text.replace(*replace))
    words = ["systemd-analyze", "verify", *(str(folder / unit.name) for unit in UNITS)]
    done = subprocess.run(words, capture_output=True, text=True, timeout=60, check=False)
    return "\n".join(line for line in done.stderr.splitlines() if "presence" in line)


def test_systemd_accepts_the_units(tmp_path: Path) -> None:
    assert verify(tmp_path) == ""


def test_systemd_reports_a_misspelt_key(tmp_path: Path) -> None:
    assert "KilMode" in verify(tmp_path, replace=("KillMode", "KilMode"))


def test_presence_has_the_options_that_the_files_use() -> None:
    texts = [text_of(path) for path in (*UNITS, DEPLOY / "kuberay.yaml", DEPLOY / "README.md")]
    used = " ".join(re.findall(r"presence up (--[^`\n]*)", "\n".join(texts)))
    known = run_here("up", "--help", COLUMNS="200", NO_COLOR="1").stdout
    assert "--machines" in used
    assert set(re.findall(r"--[a-z-]+", used)) <= set(re.findall(r"--[a-z-]+", known))


@pytest.mark.parametrize(
    ("words", "status", "message"),
    [
        ([], 2, "usage: ray-node"),
        (["worker"], 2, "usage: ray-node"),
        (["--background", "worker", "127.0.0.1"], 1, "there is no token in"),
        (["stop"], 0, ""),
    ],
)
def test_ray_node_starts_nothing_without_a_role_a_head_and_a_token(
    tmp_path: Path, words: list[str], status: int, message: str
) -> None:
    require_programs("pgrep", "flock")
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    done = subprocess.run(
        [DEPLOY / "ray-node", *words],
        env={"HOME": str(tmp_path), "PATH": path},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (done.returncode, message in done.stderr) == (status, True), done.stderr


#: At its first start, its raylet ends and it ignores SIGTERM. At the second, it waits.
HANGING_RAY = """#!/bin/bash
if [ -e ~/first ]; then touch ~/second; else touch ~/first; trap "" TERM; ~/raylet 3; fi
exec sleep 100
"""


#: A process of it goes on for two seconds after it has ended.
RAY_WITH_AN_ACTOR = """#!/bin/bash
(touch ~/actor; while kill -0 $$ 2>/dev/null; do sleep 0.1; done; sleep 2; rm ~/actor) &
exec sleep 100
"""


@contextlib.contextmanager
def ray_node_with(script: str, home: Path) -> Iterator[None]:
    """Run `ray-node` with this script as Ray, and stop it afterwards."""
    require_programs("pgrep", "flock")
    shutil.copytree(DEPLOY, home / "deploy")
    (home / "raylet").symlink_to(shutil.which("sleep"))
    ray = home / ".venv/bin/ray"
    ray.parent.mkdir(parents=True)
    ray.touch(0o700)
    ray.write_text(script)
    with subprocess.Popen(
        [home / "deploy/ray-node", "worker", "127.0.0.1"],
        env={"HOME": str(home), "PATH": os.environ["PATH"], "RAY_AUTH_TOKEN": "any"},
    ) as node:
        try:
            yield
        finally:
            node.terminate()
    assert node.returncode == 0


def test_ray_node_replaces_a_ray_that_hangs_after_its_raylet_has_ended(tmp_path: Path) -> None:
    with ray_node_with(HANGING_RAY, tmp_path):
        until((tmp_path / "second").exists, within_s=15, what="Ray is started again")


def test_ray_node_ends_only_after_the_actors_that_hold_the_record_files(tmp_path: Path) -> None:
    with ray_node_with(RAY_WITH_AN_ACTOR, tmp_path):
        until((tmp_path / "actor").exists, within_s=15, what="the actor runs")
    assert not (tmp_path / "actor").exists()


#: Stands for Python and for pip, whose index delivers a package with other content.
OTHER_INDEX = """#!/bin/bash
case $1 in
  -m) install -D "$0" "$3/bin/pip" ;;
  download) echo other >"${@: -2:1}/ray.whl" ;;
esac
"""


#: The same for a system's Python of some version. Each environment runs with that version only.
SYSTEM_PYTHON = """#!/bin/bash
case $1 in
  -c) echo $VERSION ;;
  -m) install -D "$0" "$3/bin/pip"; install "$0" "$3/bin/python"; echo $VERSION >"$3/bin/made" ;;
  download) cp "${@: -1}" "${@: -2:1}" ;;
  -I) [[ $(<"${0%/*}/made") == $VERSION ]] ;;
esac
"""


def install(folder: Path, python: str, version: str = "") -> subprocess.CompletedProcess[str]:
    shutil.copytree(DEPLOY, folder / "deploy", dirs_exist_ok=True)
    shutil.copy(ROOT / "requirements.lock", folder)
    (folder / "presence_actors-1-py3-none-any.whl").touch()
    (folder / "python").touch(0o700)
    (folder / "python").write_text(python)
    words = ["env", "PYTHON=./python", f"VERSION={version}", "deploy/install", "releases"]
    return subprocess.run(words, cwd=folder, capture_output=True, text=True, check=False)


def test_s_supply_a_package_with_an_unknown_hash_is_not_installed(tmp_path: Path) -> None:
    done = install(tmp_path, OTHER_INDEX)
    assert (done.returncode, "the hash of ray.whl" in done.stderr) == (1, True), done.stderr
    assert not (tmp_path / "releases/current").exists()


def test_another_python_gets_an_installation_beside_the_first(tmp_path: Path) -> None:
    for version in ("3.14", "3.15"):
        assert install(tmp_path, SYSTEM_PYTHON, version).returncode == 0
        assert (tmp_path / "releases/current/.venv/bin/made").read_text().strip() == version
    assert len([*tmp_path.glob("releases/1-*")]) == 2


def test_a_release_is_installed_again_only_if_it_does_not_run(tmp_path: Path) -> None:
    programs = tmp_path / "releases/current/.venv/bin"
    install(tmp_path, SYSTEM_PYTHON, "3.14")
    (programs / "kept").touch()
    install(tmp_path, SYSTEM_PYTHON, "3.14")
    assert (programs / "kept").exists()
    (programs / "python").unlink()
    assert install(tmp_path, SYSTEM_PYTHON, "3.14").returncode == 0
    assert (programs / "python").exists()


def test_machines_need_an_address() -> None:
    done = run_here("up", "--machines", "3")
    assert done.returncode != 0
    assert "name it with --address" in done.stderr
