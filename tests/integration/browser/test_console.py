"""The console in a real browser: it names the cause of each usual mistake, as text."""

import json

import pytest

from presence_actors import connect
from presence_actors.embedded import Server
from tests.integration.browser.chromium import Chromium
from tests.integration.mistakes import MARKUP, App, expired

pytestmark = pytest.mark.browser

#: Elements that overflow sideways.
_BURST = """[document.scrollingElement, ...document.querySelectorAll("nav, .card, .tile, td")]
  .filter((one) => one.scrollWidth > one.clientWidth + 1)
  .map((one) => one.outerHTML.slice(0, 99))"""


async def reads(page, selector, *texts):
    """Wait until one element has all these texts."""
    words = "(one) => one.textContent"
    found = f"[...document.querySelectorAll({json.dumps(selector)})].map({words})"
    has_all = f"(text) => {json.dumps(texts)}.every((part) => text.includes(part))"
    await page.until(f"{selector} has {texts}", f"{found}.some({has_all})")


async def fits(page, folder, name):
    for width, dark in ((375, True), (1280, False)):
        await page.show(width=width, height=900, dark=dark)
        await page.screenshot(folder / f"{name}-{width}.png")
        assert await page.look(_BURST) == []


async def test_each_mistake_at_another_gateway_is_read_within_two_clicks(browser_program, tmp_path):
    async with App() as app, Chromium(browser_program, tmp_path / "profile") as page:
        await page.show(width=1280, height=900)
        await page.open(f"{app.server.http_url}/#token={app.operator_token()}")
        await reads(page, ".calm", "Nothing needs a look")
        assert "token" not in await page.look("location.href")
        await fits(page, tmp_path, "empty")

        app.failing["dan"] = "KeyError: 'dan'"
        await app.user("dan")
        await app.join_with_a_wrong_permit("ann")
        await app.user("ben", "table:ben")
        await app.kit.when_gone("seat", user="ben", room="table-ben", after_s=600)
        await app.say_hello(expired("cho"))
        await app.connect_from("http://localhost:5173")
        line = "#findings li"
        await reads(page, line, "ann may not join table:ann; the permit opens table-ann", "a/g1")
        await reads(page, line, "the token has expired", "cho")
        await reads(page, line, "'http://localhost:5173' may not connect", "--origin")
        await reads(page, line, "status 500: KeyError: 'dan'", "handler has failed")
        await reads(page, line, "ben was never seen in table-ben")
        app.hook_key = b"thirty-two bytes of another key."
        await app.user("eve")
        await reads(page, line, "status 401", "signature", "--webhook-key-file", "eve")
        await fits(page, tmp_path, "busy")

        await page.click("#findings a[href='#user=ben']")
        await reads(page, "#triggers li", "never seen in table-ben", "now in table:ben")
        await reads(page, "#transitions li", "joined room:table:ben", "a/g1")
        assert await page.look("document.querySelector('.lane b').offsetWidth") > 0
        await fits(page, tmp_path, "user")
        for view, selector, text in (
            ("refusals", "#refusals li", "the token has expired"),
            ("webhooks", "#notable li", "status 401"),
            ("triggers", "#triggers li", "waits for the end of its time"),
            ("zone", "#nodes tr", "node-1"),
        ):
            await page.click(f"nav a[href='#view={view}']")
            await reads(page, selector, text)
            await fits(page, tmp_path, view)
        assert page.complaints == []


async def test_all_that_others_write_stays_text_under_a_strict_policy(browser_program, tmp_path):
    async with App() as app, Chromium(browser_program, tmp_path / "profile") as page:
        app.failing[MARKUP] = f"answer {MARKUP}"
        client = await app.user(MARKUP, f"room {MARKUP}", device="<i>")
        await client.set_intent("dnd", text=f"status {MARKUP}")
        await app.join_with_a_wrong_permit("ann", f"wrong {MARKUP}")
        await app.kit.when_gone(f"id {MARKUP}", user=MARKUP, room="x", after_s=600)
        await app.connect_from(f"https://{MARKUP}")
        await page.open(f"{app.server.http_url}/#token={app.operator_token()}")
        for kind in ("answer ", "room ", "status ", "wrong ", "id ", "https://"):
            await reads(page, "main", kind + MARKUP)
        await fits(page, tmp_path, "markup")
        await page.click("#people [data-status=dnd] a")
        await reads(page, ".sessions", "<i>", f"room {MARKUP}")
        await page.click(".sessions .chip")
        await reads(page, "#people", MARKUP)
        assert await page.look("document.querySelector('img') === null")
        loaded = await page.look("performance.getEntriesByType('resource').map((one) => one.name)")
        assert [name for name in loaded if not name.startswith(app.server.http_url)] == []
        assert page.complaints == []
        attempt = "try { document.body.innerHTML = '<b>'; 'taken' } catch (error) { error.name }"
        assert await page.look(attempt) == "TypeError"


async def test_without_a_key_the_keyboard_finds_a_user_and_a_cut_shows(browser_program, tmp_path):
    async with (
        Server(nodes=2, token_key=None) as server,
        connect(server.urls[0], "dev:ann") as ann,
        connect(server.urls[1], "dev:bob") as bob,
        Chromium(browser_program, tmp_path / "profile") as page,
    ):
        await ann.join("lobby")
        await bob.join("design")
        await page.open(server.http_url)
        await reads(page, "#rooms", "design", "lobby")
        assert await page.look("document.querySelector('#tile-certain').textContent") == "certain"

        await page.tab_to("#search")
        await page.say("Input.insertText", text="BO")
        await page.until("only bob", "document.querySelectorAll('#people tr').length === 1")
        await page.tab_to("#people a")
        await bob.set_status("away")
        await reads(page, "#people tr", "bob", "away")
        await page.key("Enter")  # The focus has outlasted the update.
        await reads(page, "#because", "strongest reachable device")

        server.cut()
        await page.click("nav a")
        await reads(page, "#banner", "has not been heard here")
        await reads(page, "#people tr", "bob", "unreachable")
        await reads(page, "#tile-certain", "not certain")
        await reads(page, "#findings li", "node-1 does not answer")
        await fits(page, tmp_path, "cut")
        await page.click("nav a[href='#view=zone']")
        await reads(page, "#nodes tr", "node-1", "silent")
        await fits(page, tmp_path, "machines")
        assert page.complaints == []
