"""Skips the tests that this host cannot run, and provides the packages for installations."""

import os
import shutil
from pathlib import Path

import pytest

from presence_actors.lab.experiments.real.network import why_unavailable
from tests.integration.machines.hosts import SYSTEM_PYTHON, download_wheels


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
def wheels(tmp_path_factory: pytest.TempPathFactory) -> Path:
    require(why_unavailable())
    require_programs(SYSTEM_PYTHON)
    folder = tmp_path_factory.mktemp("wheels")
    download_wheels(folder)
    return folder
