"""Selects which integration tests run in parallel, and which only run in `make test-all`.

The tests that start a Ray mostly wait. They run in two groups of about equal length, each in order
on one pytest worker. More at once would slow each other enough to fail scenarios with a time bound.
"""

from pathlib import Path

import pytest

_HERE = Path(__file__).parent
#: The only file that `make test` runs on real Ray. Its scenarios share one cluster.
_QUICK = _HERE / "ray" / "test_stories.py"
#: The folders of the first group.
_FIRST = (_HERE / "ray", _HERE / "machines")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Group and mark the tests that start a Ray."""
    for item in items:
        if not item.path.is_relative_to(_HERE) or not item.get_closest_marker("ray"):
            continue
        item.add_marker(pytest.mark.xdist_group("ray" if item.path.parent in _FIRST else "more"))
        if item.path != _QUICK:
            item.add_marker(pytest.mark.slow)
