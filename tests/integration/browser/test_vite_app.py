"""The hooks in an app that Vite has built, in a real browser, with a round trip of 150 ms."""

import asyncio

import aiohttp
import pytest

from tests.integration.browser.chromium import Chromium
from tests.integration.browser.vite_app import ViteApp, build
from tests.integration.node.conftest import js_package, node  # noqa: F401  # fixtures
from tests.integration.polling import until

pytestmark = [
    pytest.mark.browser,
    pytest.mark.long,
    pytest.mark.usefixtures("js_package", "node"),
]

PERMIT_S = 30
RECORD = """
  window.shown = []
  new MutationObserver(() => shown.push(root.textContent))
    .observe(root, { subtree: true, childList: true, characterData: true })
"""


async def frames_until_pong(socket):
    await socket.send_json({"type": "ping"})
    frames = []
    while (frame := await socket.receive_json())["type"] != "pong":
        frames.append(frame)
    return frames


async def test_renewed_tokens_and_a_restart_of_the_backend_go_unnoticed(browser_program, tmp_path):
    async with (
        ViteApp(build(tmp_path / "app"), round_trip_ms=150, permit_ms=PERMIT_S * 1_000) as app,
        Chromium(browser_program, tmp_path / "profile") as page,
        aiohttp.ClientSession() as http,
        http.ws_connect(f"{app.server.url}/ws", protocols=["presence.v1.json"]) as bob,
    ):
        bobs = app.server.token("bob", join=["team"], users=["alice"])
        await bob.send_json({"type": "hello", "token": bobs})
        await bob.send_json({"type": "set", "topic": "team"})
        await bob.send_json({"type": "sub", "topics": ["team"], "users": ["alice"]})
        await page.open(f"{app.url}/index.html")
        await page.until("the lists", "window.root?.textContent === 'alice,bob; bob is online'")
        first_permit_expired = asyncio.create_task(asyncio.sleep(PERMIT_S + 1))
        await page.look(f"{RECORD}; busy.click()")
        awaited = {"diff", "status"}
        while awaited:
            frame = await bob.receive_json(timeout=15)
            if "'dnd'" in str(frame):
                awaited.discard(frame["type"])

        for _ in range(10):
            token = await page.look("renew.click(), renew.value")
            await page.until("a new token", f"renew.value !== '{token}'")
        assert await frames_until_pong(bob) == []

        await app.stop_backend()
        await asyncio.to_thread(
            until, lambda: "/permit" in str(page.complaints), within_s=PERMIT_S, what="a failure"
        )
        await app.start_backend()
        await first_permit_expired
        assert await frames_until_pong(bob) == []
        assert await page.look("shown") == []
        assert app.permits == 2
        assert all("/permit" in one for one in page.complaints)
