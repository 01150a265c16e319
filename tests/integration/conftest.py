"""Groups the tests that start a Ray, and gives those with sockets a state folder.

One pytest worker runs a group, in order. These tests mostly wait, so up to three workers share two
cores. More would slow each other enough to fail scenarios with a time bound.
"""

from pathlib import Path

import pytest

_HERE = Path(__file__).parent
#: Each file of these folders is a group. Any other folder is one group, because its files may share
#: a cluster.
_BY_FILE = ("cli", "machines", "ray")
#: These groups start first. One of them that started last would leave the other workers idle.
_LONGEST = (
    "test_promise",
    "test_healing",
    "test_machines",
    "test_stories",
    "test_changes",
    "test_cluster_commands",
    "demo",
    "monitoring",
    "test_storage_commands",
    "test_zone_commands",
    "test_lifecycle",
)


def _group_of(item: pytest.Item) -> str | None:
    if not item.path.is_relative_to(_HERE) or item.get_closest_marker("ray") is None:
        return None
    folder = item.path.parent.name
    return item.path.stem if folder in _BY_FILE else folder


def _rank(item: pytest.Item) -> tuple[bool, int]:
    group = _group_of(item)
    return group is None, _LONGEST.index(group) if group in _LONGEST else len(_LONGEST)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Group these tests and put them first, so that short tests fill the end of a run."""
    for item in items:
        if group := _group_of(item):
            item.add_marker(pytest.mark.xdist_group(group))
    items.sort(key=_rank)


@pytest.fixture(autouse=True)
def _own_state_folder(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a test's servers out of the state folder of the person who runs it."""
    if request.node.get_closest_marker("sockets") is not None:
        states = request.getfixturevalue("tmp_path_factory").mktemp("states")
        monkeypatch.setenv("PRESENCE_STATE_DIR", str(states))
