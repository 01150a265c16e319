"""Profiles, activities and idle devices on the page, in a real browser."""

import json
from datetime import timedelta

import pytest

from presence_actors import connect
from presence_actors.embedded import Server
from tests.integration.browser.chromium import Chromium

pytestmark = pytest.mark.browser

#: On the page's own server, so that its content security policy would let them load.
AVATAR = "/supplied.png"
MARKUP = f'<img src="{AVATAR}"><a href="{AVATAR}">x</a>'
_LOADED = "performance.getEntriesByType('resource').map(({ name }) => name).join()"


async def test_profiles_and_activities_stay_text_and_load_nothing(browser_program, tmp_path):
    async def shows(selector, *texts):
        found = f"[...document.querySelectorAll('{selector}')].map((one) => one.textContent)"
        await page.until(selector, f"{json.dumps(texts)}.every((text) => {found}.includes(text))")

    async def assert_nothing_is_loaded():
        assert await page.look("document.querySelector('img, [href*=supplied]') === null")
        loaded = await page.look(_LOADED)
        assert ("app.js" in loaded, AVATAR in loaded, page.complaints) == (True, False, [])

    def token():
        return server.token("ann", profile=profile)

    profile = {"avatar": AVATAR, "name": "Ann"}
    async with Server(open=True) as server, Chromium(browser_program, tmp_path / "profile") as page:
        login = f"sessionStorage.setItem('presence-token', '{server.token('viewer')}')"
        await page.say("Page.addScriptToEvaluateOnNewDocument", source=login)
        await page.open(f"{server.http_url}/?rooms=lobby")
        day = timedelta(days=1)
        server.backend.set_activity("ann", "push", {"text": MARKUP}, until=day, offline=True)
        async with (
            connect(server.url, token, device="mobile") as phone,
            connect(server.url, token, device="desktop") as desktop,
        ):
            await desktop.set_status("away")
            await phone.join("lobby")
            await phone.set_activity("<img>", {"icon": [AVATAR], "text": "w" * 99})
            await shows(".profiles span", f"avatar: {AVATAR}, name: Ann")
            await shows("#people td", "desktop (idle), mobile")
            await shows(".activities span", f'<img> · icon: ["{AVATAR}"], text: {"w" * 99}')

            profile["name"] = MARKUP
            await phone.refresh()
            await shows(".profiles span", f"avatar: {AVATAR}, name: {MARKUP}")
            await shows("#events .said", f"profile.name {json.dumps(MARKUP)[:40]}")
            for width in (1280, 375):
                await page.show(width=width, height=900)
                await page.screenshot(tmp_path / f"page-{width}.png")
                assert await page.look("document.scrollingElement.scrollWidth") <= width
            await assert_nothing_is_loaded()
        await shows("#offline .activities span", f"push · text: {MARKUP}")
        await page.screenshot(tmp_path / "page-offline.png")
        await assert_nothing_is_loaded()
