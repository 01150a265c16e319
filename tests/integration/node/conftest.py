"""Provides real clusters for stock clients, and skips with a reason where they cannot run."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from presence_actors.actors.cluster import Cluster
from tests.integration.node.stock_client import FOLDER
from tests.integration.two_zones import TwoZones, two_zones

TOKEN_KEY = b"thirty-two bytes that guard none"

#: The JavaScript client.
JS_FOLDER = Path(__file__).parents[3] / "js"

_NODE_MIN = 26
_OLDER = ("phoenix-1-6", "phoenix-1-7", "realtime-2-10", "realtime-2-99")


@pytest.hookimpl(tryfirst=True)
def pytest_itemcollected(item: pytest.Item) -> None:
    """Leave older releases to the long run. In the gate, they meet in `test_all_clients.py`."""
    if hasattr(item, "callspec") and item.callspec.params.get("package") in _OLDER:
        item.add_marker("long")


def _node_problem() -> str | None:
    """Return the reason why stock clients cannot run here, or None."""
    node = shutil.which("node")
    if node is None:
        return f"needs Node.js {_NODE_MIN} or newer: install it, then make test-node"
    version = subprocess.run([node, "--version"], capture_output=True, text=True, check=False)
    major = version.stdout.strip().removeprefix("v").partition(".")[0]
    if not major.isdecimal() or int(major) < _NODE_MIN:
        return f"needs Node.js {_NODE_MIN} or newer, and this is {version.stdout.strip()!r}"
    return None


def _missing(folder: Path) -> str | None:
    """Return the reason why the npm packages of this folder cannot be used, or None."""
    problem = _node_problem()
    if problem is None and not (folder / "node_modules" / "ws").exists():
        return f"needs the packages in {folder.name}/package-lock.json: make test-node"
    return problem


def _require(folder: Path) -> None:
    """Skip the test if the folder's packages are missing. With CI=true, fail it instead."""
    problem = _missing(folder)
    if problem is None:
        return
    if os.environ.get("CI") == "true":
        pytest.fail(problem)
    pytest.skip(problem)


@pytest.fixture(scope="session")
def node() -> None:
    """Require Node.js and the stock clients."""
    _require(FOLDER)


@pytest.fixture(scope="session")
def js_package() -> None:
    """Require Node.js and the test dependencies of the JavaScript client."""
    _require(JS_FOLDER)


@pytest.fixture(scope="package")
def zones(node: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[TwoZones]:
    """Two local Ray clusters, shared by this folder because they are slow to start.

    They must end with the folder, since a process can be connected to only one Ray at a time.
    """
    with two_zones(tmp_path_factory.mktemp("zones"), token_key=TOKEN_KEY) as zones:
        yield zones


@pytest.fixture
def cluster(zones: TwoZones) -> Cluster:
    """Two nodes, both ready, with the short leases of `tests/stories`."""
    zones.a.wait_ready()
    return zones.a
