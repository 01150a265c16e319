"""Skips the tests that this host cannot run, and provides the packages for installations."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from presence_actors.lab.experiments.real.network import why_unavailable
from tests.integration.machines.hosts import SYSTEM_PYTHON, download_wheels
from tests.integration.machines.shared_ray import install_ray

# ruff: noqa: S607  # the system's own programs


def require(trouble: str | None) -> None:
    """If something is missing, fail in CI and skip elsewhere."""
    if trouble is not None:
        if os.environ.get("CI") == "true":
            pytest.fail(trouble)
        pytest.skip(trouble)


def require_programs(*names: str) -> None:
    for name in names:
        require(None if shutil.which(name) else f"needs the program {name}")


@pytest.fixture(scope="session")
def disks(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Yield a folder for the disks of hosts. Their overlays cannot lie on that of a container."""
    require(why_unavailable())
    folder = tmp_path_factory.mktemp("disks")
    is_overlay = b"overlay" in subprocess.check_output(["stat", "-fc%T", folder])
    if is_overlay:
        subprocess.run(["mount", "-t", "tmpfs", "disks", folder], check=True)
    yield folder
    if is_overlay:
        subprocess.run(["umount", "--lazy", folder], check=True)


@pytest.fixture
def hosts_folder(disks: Path) -> Path:
    return Path(tempfile.mkdtemp(dir=disks))


@pytest.fixture(scope="session")
def wheels(disks: Path) -> Path:
    require_programs(SYSTEM_PYTHON)
    (folder := disks / "wheels").mkdir()
    download_wheels(folder)
    return folder


@pytest.fixture(scope="session")
def only_ray(disks: Path, wheels: Path) -> Path:
    require_programs("haproxy", "curl", "setpriv", "minio")
    return install_ray(Path(tempfile.mkdtemp(dir=disks)), wheels)
