"""The client and the kit on a Python that lacks some of what Linux has."""

import subprocess
import sys
from pathlib import Path

import pytest

from presence_actors.embedded import Server


def python(*arguments) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


@pytest.mark.sockets
def test_the_clients_and_the_kit_work_without_the_names_of_unix() -> None:
    program = Path(__file__).with_name("without_unix.py")
    with Server() as server:
        done = python(program, server.url, server.token_key.hex())
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize(
    ("damage", "cause"),
    [
        ("import msgspec; del msgspec.Struct", "has no attribute 'Struct'"),
        ("import sys; sys.modules['msgspec'] = None", "import of msgspec halted"),
    ],
)
def test_a_failed_lazy_import_shows_its_cause(damage: str, cause: str) -> None:
    done = python("-c", f"{damage}; from presence_actors import connect")
    assert cause in done.stderr.splitlines()[-1]
