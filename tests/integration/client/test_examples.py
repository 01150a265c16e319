"""Runs the client examples as their docstrings describe."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from presence_actors.embedded import Server

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize(
    ("name", "lines"),
    [
        (
            "hello_presence.py",
            [
                "bob sees here: alice, bob",
                "+ bob on mobile, curious",
                "~ bob is busy",
                "- bob (left)",
            ],
        ),
        (
            "watch_team.py",
            ["ann   offline", "ann   dnd reviewing", "ben   dnd in a call", "cho   dnd deploying"],
        ),
        (
            "many_devices.py",
            [
                "dana is offline  on nothing",
                "dana is online   on desktop, mobile, watch",
                "dana is dnd      on desktop, mobile, watch",
                "dana is away     on desktop, mobile, watch out for lunch",
            ],
        ),
    ],
)
def test_an_example_shows_what_its_docstring_says_and_ends(name: str, lines: list[str]) -> None:
    """The example prints every expected line, and exits without an error."""
    with Server(token_key=None) as server:
        done = subprocess.run(
            [sys.executable, ROOT / "examples" / name, server.url],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
            # Lets the examples run from a checkout that is not installed.
            env={**os.environ, "PYTHONPATH": str(ROOT)},
        )
    printed = [line.rstrip() for line in done.stdout.splitlines()]
    assert (done.returncode, done.stderr) == (0, "")
    assert [line for line in lines if line not in printed] == []
