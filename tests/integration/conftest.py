"""Which of these tests run side by side, and which are left to `make test-all`.

On several processes one has all that starts a Ray, in order, and the others have the rest. Two Rays
at once would each be slow enough to fail a story that waits for a bound of the design.
"""

from pathlib import Path

import pytest

_HERE = Path(__file__).parent
#: What `make test` runs on real Ray: one cluster, and the stories that are told on it.
_QUICK = _HERE / "ray" / "test_stories.py"


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Group and mark what starts a Ray."""
    for item in items:
        if not item.path.is_relative_to(_HERE) or not item.get_closest_marker("ray"):
            continue
        item.add_marker(pytest.mark.xdist_group("ray"))
        if item.path != _QUICK:
            item.add_marker(pytest.mark.slow)
