"""Runs each code block of the README."""

import asyncio
import sys
from pathlib import Path

import pytest

from presence_actors.backend import AsyncBackend
from tests.integration.browser.conftest import browser_program  # noqa: F401  # a fixture
from tests.integration.browser.slow_network import slow_browser
from tests.integration.examples.reader import Reader, code_blocks, stop
from tests.integration.free_ports import first_of_free_ports
from tests.integration.node.conftest import js_package, node  # noqa: F401  # fixtures
from tests.project_files import ROOT

#: What the reader's app has already.
_INDEX = '<div id="root"></div><script type="module" src="/src/main.tsx"></script>'
_MAIN = """
import { createRoot } from "react-dom/client"
import App from "./App"
createRoot(document.getElementById("root")).render(<App />)
"""


def block_with(words):
    (block,) = (one for one in code_blocks("README.md") if words in one)
    return block


@pytest.mark.ray
@pytest.mark.long
def test_the_two_commands_run_the_demo_and_the_tests(tmp_path):
    """Both are cut short, and use the environment that `make` has built for this run."""
    demo, test = block_with("make demo").splitlines()
    with Reader(tmp_path) as reader:
        reader.folder, port = ROOT, first_of_free_ports(5)
        reader.environment["MAKEFLAGS"] = f"STAMP= BIN={Path(sys.executable).parent}"
        reader.environment["ARGS"] = f"--no-open --for 2s --people 4 --port {port}"
        assert f"http://127.0.0.1:{port + 4}" in reader.runs(demo)
        reader.environment |= {"ARGS": "-n 0 tests/unit/test_wheel.py", "PYTEST_ADDOPTS": ""}
        assert " passed" in reader.runs(test)


@pytest.mark.sockets
@pytest.mark.long
@pytest.mark.usefixtures("js_package", "node")
async def test_the_page_and_the_backend_see_bob_after_a_real_install(browser_program, tmp_path):  # noqa: F811
    with Reader(tmp_path) as reader:
        reader.clones()
        reader.environment["npm_config_prefer_offline"] = "true"
        reader.folder /= "app"
        (reader.folder / "src").mkdir(parents=True)
        reader.saves("package.json", "{}")
        reader.saves("index.html", _INDEX)
        reader.saves("src/main.tsx", _MAIN)
        reader.saves("src/App.tsx", block_with("useStatuses"))
        reader.saves("push.py", block_with("presence.absent"))
        service, _ = reader.starts(block_with("presence serve"), ready="ws://")
        assert list(reader.folder.rglob("*.py")) == [reader.folder / "push.py"]
        for name in ("react", "react-dom"):
            (reader.folder / "node_modules" / name).symlink_to(ROOT / "js/node_modules" / name)
        vite = ROOT / "tests/node/node_modules/.bin/vite"
        reader.starts(f"'{vite}' --port 5173", ready="ready in")
        async with slow_browser(browser_program, tmp_path / "profile") as (page, _):

            async def shows(text):
                await page.until(text, f"window.root?.firstChild?.textContent === '{text}'")

            await page.open(f"http://localhost:{reader.app_port}")
            await shows("bob is offline")
            reader.starts(block_with("presence join"), ready="bob")
            await shows("bob is online")
            activate = block_with("presence join").splitlines()[0]
            assert reader.runs(f"{activate}\npython push.py") == "send a push to carol\n"
            stop(service)
            await page.until("doubt", "root.lastChild.textContent === 'carol is offline?'")
            again = f"{activate}\n{block_with('presence serve').splitlines()[-1]}"
            await asyncio.to_thread(reader.starts, again, ready="ws://")
            is_back = "root.firstChild.textContent === 'bob is online'"
            await page.until("both are back", is_back, within_s=60)
            async with AsyncBackend(f"http://127.0.0.1:{reader.port}") as presence:
                await presence.kick("alice")
            await page.until("the end", "root.textContent.startsWith('No presence: ')")
