"""The chat example in a real browser, with its backend and a cluster that needs tokens."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.integration.browser.chromium import Chromium
from tests.integration.edge.scripted import KEY
from tests.integration.free_ports import first_of_free_ports
from tests.integration.quick_zone import QuickZone
from tests.project_files import ROOT

pytestmark = pytest.mark.browser

BACKEND = ROOT / "examples" / "chat" / "backend.py"
_ADD_FRAME = """
  document.body.append(Object.assign(document.createElement("iframe"), {{
    id: "{user}", src: "/?as={user}", width: 900, height: 500
  }}))
"""


class Chat:
    """One user's page. Each is a frame, so that one browser serves all users."""

    def __init__(self, browser: Chromium, user: str) -> None:
        self._browser = browser
        self._user = user

    def _find(self, selector: str) -> str:
        page = f"document.getElementById('{self._user}').contentDocument"
        return f"{page}.querySelector({json.dumps(selector)})"

    async def open(self) -> None:
        await self._browser.look(_ADD_FRAME.format(user=self._user))
        await self.has("form:not([inert])")

    async def has(self, selector: str) -> None:
        await self._browser.until(f"{self._user} has {selector}", f"!!{self._find(selector)}")

    async def reads(self, selector: str, text: str) -> None:
        found = f"{self._find(selector)}?.textContent"
        await self._browser.until(f"{self._user} reads {text!r}", f"{found} === {json.dumps(text)}")

    async def click(self, selector: str) -> None:
        await self._browser.look(f"{self._find(selector)}.click()")

    async def choose(self, selector: str, value: str) -> None:
        await self.has(f"{selector}:enabled")
        field = f"Object.assign({self._find(selector)}, {{ value: {json.dumps(value)} }})"
        await self._browser.look(f"{field}.dispatchEvent(new Event('change'))")

    async def write(self, text: str) -> None:
        await self.has("form:not([inert])")
        await self._browser.look(f"{self._find('#text')}.focus()")
        await self._browser.say("Input.insertText", text=text)

    async def send(self, text: str) -> None:
        await self.write(text)
        await self.click("form button")
        await self.reads("#messages li", self._user + text)


@contextlib.asynccontextmanager
async def chat_app(folder: Path) -> AsyncIterator[str]:
    """Run a cluster and the backend, and return the backend's URL."""
    port = first_of_free_ports(1)
    url, key_file = f"http://127.0.0.1:{port}", folder / "token.key"
    key_file.write_bytes(KEY + b"\n")
    async with QuickZone(gateways=1, token_key=KEY, allowed_origins=[url]) as cluster:
        arguments = [BACKEND, key_file, cluster.urls[0].replace("ws", "http"), str(port)]
        backend = await asyncio.create_subprocess_exec(
            sys.executable, "-u", *arguments, stdout=asyncio.subprocess.PIPE
        )
        try:
            assert url.encode() in await backend.stdout.readline()
            yield url
        finally:
            with contextlib.suppress(ProcessLookupError):
                backend.kill()
            await backend.communicate()


async def test_private_rooms_friends_and_blocks(browser_program: str, tmp_path: Path) -> None:
    async with (
        chat_app(tmp_path) as url,
        Chromium(browser_program, tmp_path / "profile") as browser,
    ):
        await browser.open(f"{url}/blocks?as=alice")
        await browser.until(
            "an empty page of the chat's origin", "location.search && !!document.body"
        )
        alice, bob, carol = users = [Chat(browser, user) for user in ("alice", "bob", "carol")]
        await asyncio.gather(*(user.open() for user in users))
        await alice.has("#friend-bob[data-status=online]")
        await bob.has("#friend-alice[data-status=online]")
        await bob.reads("#here", "Here: alice, bob, carol")

        for user in users:
            await user.click("#rooms [value=design]")
        await carol.reads("#here", "This room is private, and you have no permit for it.")
        await bob.reads("#here", "Here: alice, bob")
        await alice.write("<b>hello</b>")
        await bob.reads("#typing", "alice is typing…")
        await alice.click("form button")
        await bob.reads("#messages", "alice<b>hello</b>")

        await alice.click("#friend-bob button")
        await bob.has("#friend-alice[data-status=offline][data-certain=true]")
        await bob.reads("#here", "Here: bob")
        await carol.has("#friend-alice[data-status=online]")
        await alice.send("not for bob")

        await alice.reads("#friend-bob button", "Unblock")
        await alice.click("#friend-bob button")
        await bob.has("#friend-alice[data-status=online]")
        await bob.reads("#here", "Here: alice, bob")
        await bob.send("welcome back")
        await bob.reads("#messages", "bobwelcome backalice<b>hello</b>")

        await alice.choose("#status", "dnd")
        await alice.choose("#note", "lunch")
        await bob.reads("#friend-alice small", "dnd · lunch")
        # The backend refused carol's permit, and the empty page has no icon.
        expected = re.compile(r"/permit\?as=carol|/favicon\.ico")
        assert [one for one in browser.complaints if not expected.search(one)] == []
