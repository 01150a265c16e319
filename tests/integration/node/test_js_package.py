"""Runs the JavaScript client's own tests, and the examples of its manual."""

import asyncio
import json
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import urlretrieve

import pytest

from presence_actors.embedded import Server
from tests.integration.client.test_reactions import check_table
from tests.integration.node.conftest import JS_FOLDER, TOKEN_KEY
from tests.integration.node.stock_client import FOLDER
from tests.long_runs import fresh_seeds
from tests.project_files import ROOT, text_of

pytestmark = [pytest.mark.node, pytest.mark.sockets]


#: What the manual's examples take from the application, or from an earlier example.
_GIVEN = """
type Draw = (...what: unknown[]) => void
declare const draw: Draw, banner: Draw, show: Draw, badge: Draw, x: number, y: number
declare const input: HTMLInputElement
declare const client: import("presence-actors").Client, room: import("presence-actors").Room
declare const presence: import("presence-actors/server").Backend
type Desk = { agents: Record<string, { status: string; number: number }> }
declare function transaction(change: (desk: Desk) => void): void
declare function handOver(desk: Desk, agent: string): void
"""


def _run(*command: str | Path, folder: Path = JS_FOLDER, **variables: str) -> str:
    """Return the output of a command, and fail with it unless the command succeeds."""
    environment = {**os.environ, "PRESENCE_PYTHON": sys.executable, **variables}
    done = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout[-8_000:] + done.stderr[-4_000:]
    return done.stdout


@pytest.fixture
def manual(js_package: None, node: None, tmp_path: Path) -> Path:
    """Return a project with each example of the manual, in the file that its first line names."""
    (modules := tmp_path / "node_modules").mkdir()
    (modules / "presence-actors").symlink_to(JS_FOLDER)
    (modules / "vitest").symlink_to(FOLDER / "node_modules/vitest")
    for name in ("@testing-library", "@types", "global-jsdom", "react", "react-dom"):
        (modules / name).symlink_to(JS_FOLDER / "node_modules" / name)
    names = ("clients/javascript", "clients/react", "people", "django", "../README")
    pages = "".join(text_of(ROOT / f"docs/{name}.md") for name in names)
    for index, block in enumerate(re.findall(r"(?s)```[jt]sx?\n(.*?)```", pages)):
        named = re.match(r"// (\S+\.tsx)\n", block)
        (tmp_path / (named[1] if named else f"{index}.tsx")).write_text(block)
    return tmp_path


def test_each_example_of_the_manual_compiles_in_strict_typescript(manual: Path) -> None:
    (manual / "given.d.ts").write_text(_GIVEN)
    options = {"module": "preserve", "moduleDetection": "force", "skipLibCheck": True}
    project = {"extends": f"{JS_FOLDER}/tsconfig.json", "compilerOptions": options}
    (manual / "tsconfig.json").write_text(json.dumps({**project, "include": ["*"]}))
    _run("node", JS_FOLDER / "node_modules/typescript/bin/tsc", folder=manual)


def test_the_documented_test_of_a_component_passes_in_vitest(manual: Path) -> None:
    # Vitest's own environment would look for jsdom in the folder where Vitest is installed.
    (manual / "dom.mjs").write_text('import "global-jsdom/register"')
    (manual / "vitest.config.mjs").write_text('export default { test: { setupFiles: "dom.mjs" } }')
    output = _run("node", "node_modules/vitest/vitest.mjs", "run", folder=manual, NO_COLOR="1")
    assert "Tests  1 passed (1)" in output


@pytest.mark.long
def test_random_use_of_the_hooks_makes_the_service_tell_no_lie(js_package: None) -> None:
    seeds = [0, 1, 18961818, 18961820, 237665376, *fresh_seeds(12)]
    for first in range(0, len(seeds), 16):
        together = " ".join(map(str, seeds[first : first + 16]))
        _run("node", "--test-reporter=spec", "test/long/random.test.mjs", SEEDS=together)


@pytest.mark.long
def test_the_client_is_certain_only_of_what_a_live_link_vouches_for(js_package: None) -> None:
    """The gate plays the file's own seeds."""
    seeds = " ".join(map(str, fresh_seeds(500)))
    _run("node", "--test-reporter=dot", "test/certainty.test.mjs", SEEDS=seeds)


@pytest.mark.long
def test_a_friend_sees_a_phone_being_renamed_and_put_away(js_package: None) -> None:
    _run("node", "--test", "test/long/phone.test.mjs")


@pytest.mark.long
def test_an_app_without_timers_is_away_and_keeps_its_seat(js_package: None) -> None:
    _run("node", "--test", "test/long/background.test.mjs")


@pytest.mark.long
def test_pocketed_phones_keep_their_seats_for_five_minutes_and_no_longer(js_package: None) -> None:
    """Both runs only wait, so they share their six and a half minutes."""
    with ThreadPoolExecutor() as pool:
        command = ("node", "--test", "test/long/pocket.test.mjs")
        for run in [pool.submit(_run, *command, CLOCK=clock) for clock in ("runs", "stops")]:
            run.result()


def _play(client: Path, url: str) -> str:
    return _run("node", "test/two-users.mjs", client, url).strip()


def test_a_copy_of_the_served_client_needs_no_other_file(js_package: None, tmp_path: Path) -> None:
    with Server(token_key=TOKEN_KEY) as server:
        urlretrieve(f"{server.http_url}/v1/presence.js", tmp_path / "copy.mjs")  # noqa: S310
        assert _play(tmp_path / "copy.mjs", server.url) == "ok"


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
