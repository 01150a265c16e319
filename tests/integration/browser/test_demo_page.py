"""A visitor plays with the page of a real `presence demo`, by mouse and by keyboard."""

import json

import pytest

from tests.integration.browser.chromium import Chromium
from tests.integration.demo.newcomer import Newcomer

pytestmark = [pytest.mark.browser, pytest.mark.ray, pytest.mark.long]

_SIDE_BY_SIDE = """(() => {
  const [a, b] = [...document.querySelectorAll(".zone")].map((one) => one.getBoundingClientRect())
  return a.top === b.top && a.right < b.left && b.right <= innerWidth
})()"""
_PEOPLE = """[...document.querySelectorAll(".zone")].map((zone) =>
  [...zone.querySelectorAll("li")].map((tile) => tile.dataset.user))"""
_CLIPPED = """[...document.querySelectorAll("html, .card, .word, button")]
  .filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.outerHTML.slice(0, 80))"""
_RED = "Number(getComputedStyle(document.body).backgroundColor.match(/\\d+/)[0])"


@pytest.fixture(scope="module")
def url(browser_program, tmp_path_factory):
    with Newcomer(tmp_path_factory.mktemp("demo")) as newcomer:
        demo = newcomer.begin_with_people()
        yield newcomer.page
        newcomer.ends(demo)
        assert newcomer.saw("no false leaves")
        assert not newcomer.saw("Traceback")


class Visitor:
    def __init__(self, page, name, *, by_keyboard=False):
        self.page, self.name, self.by_keyboard = page, name, by_keyboard

    async def reaches(self, selector):
        await (self.page.tab_to if self.by_keyboard else self.page.click)(selector)

    async def presses(self, selector):
        await self.reaches(selector)
        if self.by_keyboard:
            await self.page.key("Enter")

    async def picks(self, value):
        """Choose an option. By keyboard, it must be the next one to the right."""
        if self.by_keyboard:
            await self.page.tab_to(f".choice:has([value={value}]) :checked")
            await self.page.key("ArrowRight")
        else:
            await self.page.click(f"label:has([value={value}])")

    async def types(self, selector, text):
        await self.reaches(selector)
        await self.page.say("Input.insertText", text=text)

    async def reads(self, selector, words):
        text = f"document.querySelector('{selector}')?.innerText.replace(/\\p{{Cf}}/gu, '')"
        await self.page.until(f"{selector}: {words}", f"{text}?.startsWith({json.dumps(words)})")

    async def is_seen(self, **words):
        for zone, word in words.items():
            tile = f"document.querySelector('[data-zone={zone}] [data-user={self.name}] .word')"
            await self.page.until(f"zone {zone} shows {word}", f"{tile}?.innerText === '{word}'")

    async def opens(self, url):
        await self.page.open(url)
        for zone in "ab":
            known = f"[data-zone={zone}] li:not([data-status=unknown])"
            await self.page.until(known, f"document.querySelector('{known}') !== null")

    async def joins(self):
        await self.types("#name", self.name)
        await self.presses("#join button")
        await self.is_seen(a="online", b="online")


@pytest.mark.parametrize(
    ("width", "scheme", "hand", "name"),
    [
        (1280, "light", "mouse", "alice"),
        (1280, "dark", "keyboard", "bob"),
        (375, "light", "keyboard", "carol"),
        (375, "dark", "mouse", "dave"),
    ],
)
async def test_a_visitor_joins_cuts_sees_both_sides_and_heals(
    url, browser_program, tmp_path, width, scheme, hand, name
):
    async def looks_right(moment):
        await page.screenshot(tmp_path / f"{width}-{scheme}-{moment}.png")
        assert await page.look(_SIDE_BY_SIDE)
        assert await page.look(_CLIPPED) == []
        in_a, in_b = await page.look(_PEOPLE)
        assert in_a == in_b
        assert {"adele", "boris"} < set(in_a)

    async with Chromium(browser_program, tmp_path / "profile") as page:
        visitor = Visitor(page, name, by_keyboard=hand == "keyboard")
        home, far = "ba" if scheme == "dark" else "ab"
        await page.show(width=width, height=812, dark=scheme == "dark")
        await visitor.opens(url)
        assert (await page.look(_RED) < 128) == (scheme == "dark")
        await looks_right("arrived")
        if home == "b":
            await visitor.picks(home)
        await visitor.joins()
        await visitor.types("#text", "<b>hello")
        await visitor.reads(f"[data-zone={far}] .talk", f"{name} is typing")
        await page.key("Enter")
        await visitor.reads(f"[data-zone={far}] .talk", f"{name}: <b>hello")

        await visitor.presses("#cut")
        await visitor.reads("#what", "Partition between zones a and b")
        await visitor.picks("away")
        await visitor.is_seen(**{home: "away", far: "unreachable"})
        await visitor.reads("#why", "Each side keeps serving")
        await visitor.reads(f"[data-zone={home}] .pill", "partial view")
        await looks_right("cut")

        await visitor.presses("#heal")
        await visitor.is_seen(a="away", b="away")
        await visitor.reads("#what", "Healed")
        await looks_right("healed")
        await visitor.presses("#leave")
        # After cuts in quick succession the mark stays for 30 s. The next test sees it end.
        await visitor.reads(f"[data-zone={far}] [data-user={name}] .word", "offline")
        assert page.complaints == []


async def test_a_visitor_outlives_their_node_and_can_hide(url, browser_program, tmp_path):
    async with Chromium(browser_program, tmp_path / "profile") as page:
        visitor = Visitor(page, "erin")
        await page.show(width=1280, height=812)
        await visitor.opens(url.replace("127.0.0.1", "localhost"))
        for name, problem in (("adele", "adele is one of"), ("\x07", "The gateway has ended")):
            await page.look(f"document.querySelector('#name').value = {json.dumps(name)}")
            await visitor.presses("#join button")
            await visitor.reads("#problem", problem)
        await page.look("document.querySelector('#join').reset()")
        await visitor.joins()
        await visitor.reads("#gateway", "on gateway a/g1")
        await visitor.presses("#kill")
        await visitor.reads("#what", "Zone a has lost node-1")
        await page.screenshot(tmp_path / "killed.png")
        await visitor.reads("#gateway", "on gateway a/g0")
        await page.until("it is back", "document.body.dataset.phase === 'recovered'", within_s=60)
        await visitor.is_seen(a="online", b="online")
        await visitor.picks("invisible")
        await visitor.is_seen(a="offline", b="offline")
        await page.screenshot(tmp_path / "recovered.png")
