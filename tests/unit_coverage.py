"""Measures the coverage of the packages' own unit tests, in a run that has other tests too.

CI thus enforces the threshold during `make test`. Tracing everything would more than double its
time, and would credit lines that a scenario only passes through.
"""

import importlib
import pkgutil
from typing import Final

import pytest
from coverage import Coverage

__all__ = ["UnitCoverage"]

#: The unit tests and doctests of the packages that `pyproject.toml` has coverage measure.
_COUNTED: Final = (
    "tests/unit/core/",
    "tests/unit/crdt/",
    "tests/unit/wire/",
    "crdt/",
    "presence_actors/core/",
)


class UnitCoverage:
    """A pytest plugin that pauses pytest-cov's measurement except during the counted tests."""

    def __init__(self) -> None:
        self._coverage: Coverage | None = None

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection(self) -> None:
        """Import the measured packages, so that their top-level lines count, and pause."""
        self._coverage = Coverage.current()
        if self._coverage is None:
            return
        for name in self._coverage.get_option("run:source"):
            for module in pkgutil.walk_packages(importlib.import_module(name).__path__, f"{name}."):
                importlib.import_module(module.name)
        # In a worker of pytest-xdist, pytest-cov starts two measurements and saves only the second.
        # Stopping that one alone would resume the first.
        while (running := Coverage.current()) is not None:
            running.stop()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        """Resume or pause, as this test requires."""
        if self._coverage is None:
            return
        is_counted = item.nodeid.startswith(_COUNTED)
        if is_counted != (Coverage.current() is self._coverage):
            (self._coverage.start if is_counted else self._coverage.stop)()
