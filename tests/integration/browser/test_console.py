"""The console in a real browser: it names the cause of each usual mistake, as text."""

import pytest

from presence_actors import connect
from presence_actors.embedded import Server
from presence_actors.signing.tokens import mint
from tests.integration.browser.chromium import Chromium
from tests.integration.mistakes import KEY, MARKUP, App, expired

pytestmark = pytest.mark.browser

#: Elements that overflow sideways.
_BURST = """[document.scrollingElement, ...document.querySelectorAll("nav, .card, .tile, td")]
  .filter((one) => one.scrollWidth > one.clientWidth + 1)
  .map((one) => one.outerHTML.slice(0, 99))"""


async def fits(page, folder, name):
    for width, dark in ((375, True), (1280, False)):
        await page.show(width=width, height=900, dark=dark)
        await page.screenshot(folder / f"{name}-{width}.png")
        assert await page.look(_BURST) == []


async def test_each_mistake_at_another_gateway_is_read_within_two_clicks(browser_program, tmp_path):
    async with App() as app, Chromium(browser_program, tmp_path / "profile") as page:
        await page.show(width=1280, height=900)
        await page.open(f"{app.server.http_url}/#token={app.operator_token()}")
        await page.reads(".calm", "Nothing needs a look")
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
        await page.reads(line, "ann may not join table:ann; the permit opens table-ann", "a/g1")
        await page.reads(line, "the token has expired", "cho")
        await page.reads(line, "'http://localhost:5173' may not connect", "--origin")
        await page.reads(line, "status 500: KeyError: 'dan'", "handler has failed")
        await page.reads(line, "ben was never seen in table-ben")
        app.hook_key = b"thirty-two bytes of another key."
        await app.user("eve")
        await page.reads(line, "status 401", "signature", "--webhook-key-file", "eve")
        await fits(page, tmp_path, "busy")

        await page.click("#findings a[href='#user=ben']")
        await page.reads("#triggers li", "never seen in table-ben", "now in table:ben")
        await page.reads("#transitions li", "joined room:table:ben", "a/g1")
        assert await page.look("document.querySelector('.lane b').offsetWidth") > 0
        await fits(page, tmp_path, "user")
        for view, selector, text in (
            ("refusals", "#refusals li", "the token has expired"),
            ("webhooks", "#notable li", "status 401"),
            ("triggers", "#notable li", "waits for the end of its time"),
            ("zone", "#nodes tr", "node-1"),
        ):
            await page.click(f"nav a[href='#view={view}']")
            await page.reads(selector, text)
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
            await page.reads("main", kind + MARKUP)
        await fits(page, tmp_path, "markup")
        await page.click("#people [data-status=dnd] a")
        await page.reads(".sessions", "<i>", f"room {MARKUP}")
        await page.click(".sessions .chip")
        await page.reads("#people", MARKUP)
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
        await page.reads("#rooms", "design", "lobby")
        assert await page.look("document.querySelector('#tile-certain').textContent") == "certain"

        await page.tab_to("#search")
        await page.say("Input.insertText", text="BO")
        await page.until("only bob", "document.querySelectorAll('#people tr').length === 1")
        await page.tab_to("#people a")
        await bob.set_status("away")
        await page.reads("#people tr", "bob", "away")
        await page.key("Enter")  # The focus has outlasted the update.
        await page.reads("#because", "strongest reachable device")

        server.cut()
        await page.click("nav a")
        await page.reads("#banner", "has not been heard here")
        await page.reads("#people tr", "bob", "unreachable")
        await page.reads("#tile-certain", "not certain")
        await page.reads("#findings li", "node-1 does not answer")
        await fits(page, tmp_path, "cut")
        await page.click("nav a[href='#view=zone']")
        await page.reads("#nodes tr", "node-1", "silent")
        await fits(page, tmp_path, "machines")
        assert page.complaints == []


async def test_only_the_misspelt_trigger_is_blamed_and_each_has_its_true_times(
    browser_program, tmp_path
):
    async with App() as app, Chromium(browser_program, tmp_path / "profile") as page:
        await app.set_triggers_around_a_mistake()
        await page.show(width=1280, height=900)
        await page.open(f"{app.server.http_url}/#token={app.operator_token()}")
        await page.reads("#findings li", "ben was never seen in table-ben", "after 1 d 12 h")
        lines = "[...document.querySelectorAll('#findings .what')].map((one) => one.textContent)"
        assert [line for line in await page.look(lines) if "table-ben" not in line] == []
        await page.click("nav a[href='#view=triggers']")
        await page.reads("#notable li", "table-ben", "spell the room alike", "due at ")
        await page.reads(".list", "in no order", "Next page")
        assert (await page.look("document.body.innerText")).count("spell the room") == 1
        await fits(page, tmp_path, "triggers")

        await page.look("location.hash = 'user=ivy'")
        await page.reads("#triggers li", "never seen in lobby", "She is there, but invisible")
        await page.reads(".sessions", "While invisible, visible in table-ivy")
        assert "spell" not in await page.look("document.body.innerText")
        await fits(page, tmp_path, "invisible")
        await page.look("location.hash = 'user=lea'")
        await page.reads("#triggers li", "Waits for the end of its time", "after 1 min 59 s")
        assert "never seen" not in await page.look("document.body.innerText")
        assert page.complaints == []


async def test_a_line_of_time_has_the_colours_of_its_legend(browser_program, tmp_path):
    colour = "getComputedStyle(one).backgroundColor"
    bars = f"[...document.querySelectorAll('.lane b')].map((one) => {colour})"
    async with App() as app, Chromium(browser_program, tmp_path / "profile") as page:
        await app.user("ann", device="phone", status="away")
        desk = await app.user("ann", device="desk", status="dnd")
        await desk.set_status("online")
        await page.open(f"{app.server.http_url}/#user=ann&token={app.operator_token()}")
        await page.until("three bars", f"{bars}.length === 3")
        online, away, dnd, *_ = await page.look(bars.replace(".lane", ".key"))
        assert await page.look(bars) == [away, dnd, online]
        assert len({online, away, dnd}) == 3


async def test_what_is_over_or_the_consoles_own_needs_no_look(browser_program, tmp_path):
    async with App() as app, Chromium(browser_program, tmp_path / "profile") as page:
        await page.open(f"{app.server.http_url}/#token={app.operator_token(ttl_s=-1)}")
        await page.reads("#token-error", "the link has expired")
        await page.look(f"location.hash = 'view=webhooks&token={app.operator_token()}'")
        await page.reads(".list", "No webhook has been posted since the last start or restart, at ")
        await page.click("nav a[href='#view=refusals']")
        await page.reads("#refusals li", "the link has expired", "from a console")

        await page.click("nav a")
        app.failing["dan"] = "KeyError"
        await app.user("dan")
        await page.reads("#findings li", "status 500")
        app.failing.clear()
        await page.reads(".calm", "Nothing needs a look", "since the last start or restart, at ")

        await page.tab_to("#search")
        await page.say("Input.insertText", text="nobody")
        await page.reads(".people", "Nobody online has nobody in her name")
        await page.look("history.back()")
        await page.reads("#people", "dan")
        assert await page.look("document.querySelector('#search').value") == ""


async def test_a_failure_gets_the_hint_of_its_own_kind(browser_program, tmp_path):
    hints = {
        "no answer within 15 s": "handler takes too long",
        "no connection within 14 s": "at the address",
        "ClientConnectorError: Cannot connect": "at the address",
    }
    webhook = "{ user: 'ann', trigger: null, accepted: false, answer }"
    async with Server() as server, Chromium(browser_program, tmp_path / "profile") as page:
        await page.open(server.http_url)
        await page.reads("#token-form:not([hidden])")
        await page.look("import('./static/parts.js').then((found) => (window.parts = found))")
        await page.until("the module has loaded", "!!window.parts")
        for answer, hint in hints.items():
            line = f"((answer) => parts.webhookLine({webhook}).textContent)({answer!r})"
            assert hint in await page.look(line)


async def test_a_room_that_the_token_does_not_open_shows_only_the_refusal(
    browser_program, tmp_path
):
    async with App() as app, Chromium(browser_program, tmp_path / "profile") as page:
        await app.user("ann", "vault")
        token = mint("eve", key=KEY, watch=["lobby"])
        await page.open(f"{app.server.http_url}/#room=vault&token={token}")
        await page.reads("#banner", "eve may not join or watch vault")
        assert await page.look("document.querySelector('main').innerText") == ""
        await page.screenshot(tmp_path / "refused.png")


@pytest.mark.long
async def test_old_data_goes_when_one_route_fails_and_after_a_sleep(browser_program, tmp_path):
    wakes = """{
      const now = Date.now
      Date.now = () => now() + 3_600_000
      document.dispatchEvent(new Event("visibilitychange", { bubbles: true }))
      document.body.innerText
    }"""
    async with Server(token_key=None) as server, Chromium(browser_program, tmp_path / "p") as page:
        await page.open(f"{server.http_url}/#view=zone")
        await page.reads("main", "is healthy")
        assert "healthy" not in await page.look(wakes)
        await page.reads("main", "is healthy")

        await page.say("Network.enable")
        await page.say("Network.setBlockedURLs", urls=["*/v1/zone"])
        await page.until("it says its age", "/read [5-9] s ago/.test(document.body.innerText)")
        await page.reads("main", "No gateway can be reached")
        assert "healthy" not in await page.look("document.body.innerText")
        await page.say("Network.setBlockedURLs", urls=[])
        await page.reads("main", "is healthy")


async def test_a_group_is_found_by_its_name_and_paged_online_first(browser_program, tmp_path):
    async with App() as app, Chromium(browser_program, tmp_path / "profile") as page:
        name, keys = "team/a b", {f"u{number:02}": f"Name {number:02}" for number in range(59)}
        await app.kit.set_group(name, {**keys, "zed": f"Zed {MARKUP}"})
        zed = await app.user("zed")
        await zed.set_intent("dnd", text=f"status {MARKUP}")
        await page.open(f"{app.server.http_url}/#token={app.operator_token()}&search={name}")
        await page.reads(".exact", "Look up the group")
        await page.click(".exact a[href^='#group=']")
        await page.reads("#members tr:first-child", "dnd", f"status {MARKUP}", f"Zed {MARKUP}")
        await page.reads(".group h2", name, "1 to 50 of 60")
        await page.reads("#tile-offline", "59")
        await fits(page, tmp_path, "group")
        await page.click(".pager a")
        await page.reads(".group h2", "51 to 60 of 60")
        await page.look("location.hash = 'group=none'")
        await page.reads(".group", "This group has no members")
        assert page.complaints == []
