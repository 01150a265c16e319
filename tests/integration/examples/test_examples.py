"""Runs every file in examples/ as a user would."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.serving import serving
from tests.project_files import ROOT, name_of, python_files, text_of

pytestmark = pytest.mark.slow

#: Expected output lines of the examples that need no cluster.
ALONE = {
    "crdt_only.py": [
        "to left:  ['alice', 'carol'], and the second time []",
        "together: right has {'alice': 'reading', 'bob': 'here'}",
        "equal:    True",
    ],
    "survive_partition.py": [
        "alice sees carol unreachable",
        "replicas agree: no",
        "replicas agree: yes",
        "carol sees in the lobby {'alice': 'left', 'carol': 'right'}",
    ],
    "write_a_driver.py": ["a/w0 tells a/g0: Changed", "a/w1 holds the entry: True"],
}
#: Expected output lines of the examples that connect to a cluster.
CLIENTS = {
    "app_server.py": ["alice is dnd: in class", "- alice (kicked)", "alice hears: go home"],
    "hello_presence.py": ["+ bob on mobile, curious", "~ bob is busy", "- bob (left)"],
    "many_devices.py": [
        "dana is away     on desktop, mobile, watch out for lunch",
        "dana is away     on desktop, mobile, watch back soon",
    ],
    "see_a_friend.py": ["bob is offline", "bob is online on mobile"],
    "show_typing.py": ["typing: ['bob']", "bob: hello", "typing: []"],
    "watch_team.py": ["ann   offline", "ann   dnd reviewing"],
}


def run(example: str, *arguments: str) -> str:
    """Run an example and return its output. It must exit without errors or warnings."""
    done = subprocess.run(
        [sys.executable, str(ROOT / "examples" / example), *arguments],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
        # Lets the examples run from a checkout that is not installed.
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def missing(lines: list[str], printed: str) -> list[str]:
    """Return the expected lines, starting at the first that was not printed in order."""
    found = -1
    for index, line in enumerate(lines):
        found = printed.find(line, found + 1)
        if found < 0:
            return lines[index:]
    return []


def test_each_example_is_run() -> None:
    apart = python_files("examples/community", "examples/desk")  # Stages of the long run.
    there = {Path(name_of(path)).name for path in python_files("examples") if path not in apart}
    there.remove("sql_table.py")  # Runs in tests/integration/backend/test_sql_table.py.
    there.remove("toy.py")  # Runs in tests/integration/experiments/test_adapters.py.
    there.remove("tables.py")  # Runs in tests/integration/experiments/test_rivals.py.
    # `phi.py` is a strategy, and runs in tests/simulation/experiments/test_own_strategy.py.
    assert there == ALONE.keys() | CLIENTS.keys() | {"chen.py", "phi.py"}


def test_the_page_on_react_native_shows_the_files_of_its_app() -> None:
    """The long run checks their types, and runs them."""
    page = text_of(ROOT / "docs/clients/react-native.md")
    for name in ("src/Presence.tsx", "jest.config.js"):
        assert text_of(ROOT / "examples/expo" / name) in page


@pytest.mark.parametrize("example", ALONE)
def test_an_example_without_a_cluster_prints_the_expected_lines(example: str) -> None:
    """The example needs only the package, and its output is deterministic."""
    printed = run(example)
    assert missing(ALONE[example], printed) == []
    assert run(example) == printed


@pytest.fixture(scope="module")
def gateway_url() -> Iterator[str]:
    with serving() as served:
        yield served.url


@pytest.mark.parametrize("example", CLIENTS)
def test_an_example_prints_the_expected_lines_on_a_cluster(example: str, gateway_url: str) -> None:
    """The example prints what its docstring describes, and exits."""
    assert missing(CLIENTS[example], run(example, gateway_url)) == []


def test_the_parts_that_need_no_cluster_can_be_used_without_ray() -> None:
    """Neither the data types nor the machines nor the simulated world load Ray."""
    program = (
        "import runpy, sys; "
        f"[runpy.run_path(f'{ROOT}/examples/{{name}}') for name in {sorted(ALONE)!r}]; "
        "sys.exit('ray' in sys.modules)"
    )
    done = subprocess.run(
        [sys.executable, "-c", program],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    )
    assert (done.returncode, done.stderr) == (0, "")
