"""Skips the tests that this host cannot run."""

import os
import shutil

import pytest


def require(trouble: str | None) -> None:
    """If something is missing, fail in CI and skip elsewhere."""
    if trouble is not None:
        if os.environ.get("CI") == "true":
            pytest.fail(trouble)
        pytest.skip(trouble)


def require_programs(*names: str) -> None:
    for name in names:
        require(None if shutil.which(name) else f"needs the program {name}")
