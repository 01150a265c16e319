"""Runs the JavaScript client's own tests, and checks its type declarations."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys

import pytest

from tests.integration.client.test_reactions import check_table
from tests.integration.node.conftest import JS_FOLDER

pytestmark = [pytest.mark.node, pytest.mark.sockets]


def _run(*command: str) -> None:
    """Run a command, and fail with its output unless it succeeds."""
    environment = {**os.environ, "PRESENCE_PYTHON": sys.executable}
    done = subprocess.run(
        command, cwd=JS_FOLDER, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout[-8_000:] + done.stderr[-4_000:]


def test_application_code_matches_the_type_declarations(js_package: None) -> None:
    """The type declarations match the usage in docs/clients/javascript.md."""
    _run("node", "node_modules/typescript/bin/tsc", "--project", "test")


@pytest.mark.parametrize(
    "name", sorted(one.name.partition(".")[0] for one in JS_FOLDER.glob("test/*.test.mjs"))
)
def test_the_client_passes_its_own_tests(js_package: None, name: str) -> None:
    """Covers a virtual clock, a recorded transcript, the client's size and real gateways."""
    _run("node", "--test", f"test/{name}.test.mjs")


async def javascript(plays: list[tuple]) -> list[int]:
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        "node", JS_FOLDER / "test" / "reactions.mjs", stdin=pipe, stdout=pipe
    )
    return json.loads((await process.communicate(json.dumps(plays).encode()))[0])


def test_the_client_reacts_as_the_table_says(js_package: None) -> None:
    check_table(javascript)
