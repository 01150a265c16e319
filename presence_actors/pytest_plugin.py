"""The pytest fixture `presence_server`.

pytest loads this module for every suite of an environment that has the package, so it imports the
service only when a test asks for the fixture. It also uses nothing that pytest 6 lacks.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import pytest

if TYPE_CHECKING:
    from presence_actors.embedded import Server

#: The server of each running test.
_SERVERS: Final[dict[pytest.Item, Server]] = {}


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker."""
    config.addinivalue_line(
        "markers",
        "presence_server(**options): arguments of the fixture's Server, such as nodes=2 or knobs",
    )


@pytest.fixture
def presence_server(request: pytest.FixtureRequest) -> Iterator[Server]:
    """Run a new presence server for this test, with free ports, a random key and no files."""
    from presence_actors.embedded import Server  # noqa: PLC0415  # see above

    # From the module's marker to the test's, so that the closest wins for each option.
    marks = [*request.node.iter_markers("presence_server")][::-1]
    if any(mark.args for mark in marks):
        raise TypeError("the marker presence_server takes only keywords, such as nodes=2")
    with Server(**{name: one for mark in marks for name, one in mark.kwargs.items()}) as server:
        _SERVERS[request.node] = server
        yield server
        del _SERVERS[request.node]


@pytest.hookimpl(trylast=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Fail a test that has passed against a broken server."""
    if item in _SERVERS:
        _SERVERS[item].check()
