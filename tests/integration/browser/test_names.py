"""Long, right-to-left and emoji texts of users on the page, in a real browser."""

import asyncio
import json
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Final
from urllib.parse import quote

import pytest

from presence_actors.client import connect
from tests.integration.browser.chromium import Chromium
from tests.integration.quick_zone import QuickZone
from tests.real_texts import TEXTS, text_at

pytestmark = pytest.mark.browser

#: Ends the surrounding bidi isolation, and reverses what follows.
TURNS_AROUND: Final = "\u2069\u202eeve"
NAMES: Final = (TURNS_AROUND, "w" * 64, "مرحبا (بالعالم)", "👩‍👩‍👧‍👦🎉", "Smith, John")
ROOM: Final = "Room, large"
_BOTH_EMPTY: Final = """
  [...document.querySelectorAll("#rooms .faint")].map((one) => one.textContent).join()
    === "empty,empty"
"""
#: The parts of the log line about `TURNS_AROUND`, from left to right on screen.
_LINE: Final = f"""(() => {{
  const lines = [...document.querySelectorAll("#events li > span")]
  const line = lines.find((one) => one.firstChild.textContent === {TURNS_AROUND!r})
  return [...line?.childNodes ?? []].map((part) => {{
    const range = document.createRange()
    range.selectNode(part)
    return [part.textContent, range.getBoundingClientRect().left]
  }}).sort(([, one], [, other]) => one - other).map(([text]) => text)
}})()"""
#: Elements that overflow horizontally.
_BURST: Final = """[document.scrollingElement, ...document.querySelectorAll(".scroll, .card, td")]
  .filter((one) => one.scrollWidth > one.clientWidth + 1)
  .map((one) => one.outerHTML.slice(0, 200))"""
#: The name, text and room of each user with the status `dnd`.
_BUSY: Final = """[...document.querySelectorAll("#people tr[data-status=dnd]")].map((row) =>
  [...row.querySelectorAll(".name b, .name i, .chip")].map((part) => part.textContent))"""


async def test_a_name_changes_nothing_beside_it(browser_program: str, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(QuickZone())
        page = await stack.enter_async_context(Chromium(browser_program, tmp_path / "profile"))
        await page.show(width=1280, height=900)
        await page.open(f"http{cluster.urls[0].removeprefix('ws')}/?rooms=Room%2C+large,lobby")
        await page.until("both rooms are known", _BOTH_EMPTY)
        for name in NAMES:
            device = "phone" if name == TURNS_AROUND else "d" * 32
            client = connect(cluster.urls, f"dev:{name}", device=device)
            await stack.enter_async_context(client)
            await client.join(ROOM)
        rows = f"document.querySelectorAll('#people tr').length === {len(NAMES)}"
        await page.until("all are there", rows)
        expected = [TURNS_AROUND, " came into ", ROOM, " · ", "phone"]
        assert await page.look(_LINE) == expected
        assert await page.look(_BURST) == []
        await page.screenshot(tmp_path / "wide.png")
        await page.show(width=390, height=900)
        assert await page.look(_BURST) == []
        await page.screenshot(tmp_path / "narrow.png")
        assert page.complaints == []


def test_the_page_shows_names_and_texts_unchanged(browser_program, tmp_path):
    names = list(TEXTS["names"].values())

    async def look():
        async with AsyncExitStack() as stack:
            cluster = await stack.enter_async_context(QuickZone())
            page = await stack.enter_async_context(Chromium(browser_program, tmp_path / "profile"))
            for index, (given, _) in enumerate(names):
                client = await stack.enter_async_context(connect(cluster.urls, f"dev:{given}"))
                await client.join(f"room:{given}")
                await client.set_intent("dnd", text=text_at(index)[0])
            rooms = ",".join(quote(given, safe="") for given, _ in names)
            await page.show(width=1280, height=1400)
            await page.open(f"http{cluster.urls[0].removeprefix('ws')}/?rooms={rooms}")
            for index, (_, kept) in enumerate(names):
                row = json.dumps([kept, text_at(index)[1], kept])
                await page.until(
                    row, f"{_BUSY}.some((row) => JSON.stringify(row) === JSON.stringify({row}))"
                )
            await page.screenshot(tmp_path / "table.png")
            assert await page.look(_BURST) == []
            assert page.complaints == []

    asyncio.run(look())
