"""Groups the tests that start a Ray. One pytest worker runs a group, in order.

These tests mostly wait, so three workers share two cores. More would slow each other enough to fail
scenarios with a time bound.
"""

from pathlib import Path

import pytest

_HERE = Path(__file__).parent
#: Each file of these folders is a group. Any other folder is one group, because its files share a
#: cluster or the host's network namespaces.
_BY_FILE = (_HERE / "cli", _HERE / "ray")


def _starts_ray(item: pytest.Item) -> bool:
    return item.path.is_relative_to(_HERE) and item.get_closest_marker("ray") is not None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Group these tests and put them first, so that short tests fill the end of a run."""
    for item in filter(_starts_ray, items):
        group = item.path.stem if item.path.parent in _BY_FILE else item.path.parent.name
        item.add_marker(pytest.mark.xdist_group(group))
    items.sort(key=lambda item: not _starts_ray(item))
