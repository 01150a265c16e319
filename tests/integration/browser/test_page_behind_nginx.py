"""The console and the JavaScript client in a real browser, behind the documented nginx."""

import asyncio

import pytest

from presence_actors.client import connect
from tests.integration.browser.chromium import Chromium
from tests.integration.nginx import below_prefix
from tests.integration.quick_zone import QuickZone

pytestmark = pytest.mark.browser

_NAMES = "[...document.querySelectorAll('#people b')].map((name) => name.textContent).join()"
_FACES = "document.querySelectorAll('#rooms .face').length"


def test_the_page_and_the_client_work_below_a_prefix(browser_program, tmp_path):
    async def look():
        async with (
            QuickZone() as cluster,
            below_prefix(tmp_path, cluster) as url,
            connect(url, "dev:ann") as ann,
            Chromium(browser_program, tmp_path / "profile") as page,
        ):
            await ann.join("lobby")
            await page.open(url)
            await page.until("ann is listed", f"{_NAMES} === 'ann'")
            await page.until("she is in her room", f"{_FACES} === 1")
            await page.look(f"""import("{url}/v1/presence.js").then(({{ connect }}) =>
              connect("{url}", {{ token: "dev:bob" }}).join("lobby"))""")
            await page.until("bob is listed", f"{_NAMES} === 'ann,bob'")
            await page.open(f"{url}/?rooms=lobby")
            await page.until("the stream of the room runs", "!!document.querySelector('.chip')")
            assert page.complaints == []

    asyncio.run(look())
