"""The console on a narrow screen, while its own gateway dies."""

import asyncio
from contextlib import AsyncExitStack

import aiohttp
import pytest

from presence_actors.client import connect
from tests.integration.browser.chromium import Chromium
from tests.integration.quick_zone import QuickZone

pytestmark = pytest.mark.browser

ROOMS = ("lobby", "design", "support", "random")
NAMES = ("alexandra", "bartholomew", "christopher.robinson", *(f"guest{n}" for n in range(10)))
#: The names and devices that take more than one line.
_BROKEN = """[...document.querySelectorAll("#people b, #people td:nth-child(3)")].filter((one) => {
  const range = document.createRange()
  range.selectNodeContents(one)
  return range.getClientRects().length > 1
}).map((one) => one.textContent)"""
_DOUBTED = "document.querySelector('#people [data-status=unreachable]')"


async def test_the_page_is_readable_fails_over_and_shows_the_doubt_first(browser_program, tmp_path):
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(QuickZone(replicas=1))
        page = await stack.enter_async_context(Chromium(browser_program, tmp_path / "profile"))
        http = await stack.enter_async_context(aiohttp.ClientSession(raise_for_status=True))
        dying = cluster.urls[0].replace("ws://127.0.0.1", "http://localhost")
        for name in NAMES:
            client = connect(cluster.urls[1], f"dev:{name}", device="desktop")
            await stack.enter_async_context(client)
            await asyncio.gather(*map(client.join, ROOMS))
        posted = await http.post(
            f"{dying}/v1/heartbeat",
            headers={"Authorization": "Bearer dev:zoe.featherstonehaugh"},
            json={"session": "door", "lease": "75s", "rooms": {"lobby": {}}},
        )
        await posted.read()
        await page.show(width=375, height=667)
        await page.open(f"{dying}/?rooms={','.join(ROOMS)}")
        await page.until(
            "all are listed", "document.querySelector('#people tr:nth-child(14)') !== null"
        )
        await page.screenshot(tmp_path / "before.png")
        assert await page.look(_BROKEN) == []

        await cluster.kill_gateway(0)
        await page.until("zoe is in doubt", f"{_DOUBTED}?.textContent.includes('zoe')")
        await page.screenshot(tmp_path / "after.png")
        assert await page.look(f"{_DOUBTED}.getBoundingClientRect().bottom < innerHeight")
        # A room's view and a user's status arrive in separate frames.
        first_face = "document.querySelector('.faces .face').textContent"
        await page.until("zoe is the room's first face", f"{first_face} === 'ZO'")
        assert await page.look(_BROKEN) == []
        gateway = "document.querySelector('#gateway').textContent"
        await page.until("it names the other gateway", f"{gateway} === 'a/g1'")
