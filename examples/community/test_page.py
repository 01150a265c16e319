"""The app as its command starts it, with several members in Chromium."""

import asyncio
import json
import signal
import subprocess
import sys

import pytest

from tests.integration.browser.chromium import Chromium
from tests.integration.browser.conftest import browser_program  # noqa: F401  # a fixture
from tests.integration.free_ports import first_of_free_ports


@pytest.fixture
def url():
    port = first_of_free_ports(1)
    command = [sys.executable, "-m", "examples.community", f"--port={port}"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as app:
        for line in app.stderr:
            sys.stderr.write(line)
            if "running on" in line:
                break
        yield f"http://127.0.0.1:{port}"
        app.send_signal(signal.SIGINT)
        # The pipe closes only when `presence serve` has ended too.
        assert "Traceback" not in app.communicate(timeout=30)[1]


class Tab:
    """One member's page. All but the first are frames in it, so one browser serves them all."""

    def __init__(self, browser, page="document"):
        self._browser, self._page = browser, page

    async def open(self, login):
        frame = {"id": login, "src": f"/?as={login}", "style": "position: fixed; top: 100%"}
        made = f"Object.assign(document.createElement('iframe'), {json.dumps(frame)})"
        await self._browser.look(f"document.body.append({made})")
        return Tab(self._browser, f"document.getElementById('{login}').contentDocument")

    async def run(self, selector, code):
        """Wait for an element, and run code that has it as `it`."""
        await self.reads(selector, "")
        await self._browser.look(f"{{ const it = {self._find(selector)}; {code} }}")

    def _find(self, selector):
        return f"{self._page}.querySelector({json.dumps(selector)})"

    async def reads(self, selector, text, **waiting):
        found = f"{self._find(selector)}?.textContent.includes({json.dumps(text)})"
        await self._browser.until(f"{selector} has {text!r}", found, **waiting)

    async def click(self, selector):
        await self.run(selector, "it.click()")

    async def write(self, form, text):
        # React overrides the element's own `value`, and would take that for no change.
        change = f"Reflect.set(HTMLInputElement.prototype, 'value', {json.dumps(text)}, it)"
        event = "it.dispatchEvent(new Event('input', { bubbles: true }))"
        await self.run(f"{form} input", f"{change}; {event}")

    async def submit(self, form, text):
        await self.write(form, text)
        await self.click(f"{form} button:enabled")

    async def set_hidden(self, hidden):
        value = json.dumps({"value": hidden, "configurable": True})
        event = "it.dispatchEvent(new Event('visibilitychange', { bubbles: true }))"
        await self.run("main", f"Object.defineProperty({self._page}, 'hidden', {value}); {event}")


def friend(user):
    return f"#friends [data-user={user}]"


async def take_screenshots(browser, folder):
    views = [(1280, "Chat"), (375, "Chat"), (375, "Members"), (375, "Friends")]
    for width, tab in views:
        await browser.show(width=width, height=780)
        await Tab(browser).click(f"nav [name={tab}]")
        await browser.screenshot(folder / f"community-{width}-{tab}.png")
        assert await browser.look("document.scrollingElement.scrollWidth") == width


async def evening(browser, folder):
    alice = Tab(browser)
    await alice.reads("[aria-label=Admins]", "Alice")
    await alice.reads(friend("dave"), "Reachable by push")
    bob, carol, erin = [await alice.open(login) for login in ("bob", "carol", "erin&phone")]

    # Profiles.
    await alice.click("[aria-label=Members] [data-user=carol] button")
    await bob.reads("[aria-label=Moderators]", "Carol")
    await carol.submit("form[aria-label=Name]", "Caroline")
    await bob.reads("[aria-label=Moderators]", "Caroline")

    # Activities, and the status menu.
    await bob.click("[name=game]")
    await alice.reads(friend("bob"), "Playing chess")
    await carol.click("button[data-status=invisible]")
    await alice.reads("[aria-label=Offline]", "Caroline")
    await carol.click("[name=meeting]")
    await carol.submit("form[aria-label='Status text']", "Back at ten")
    await carol.reads("summary", "Invisible · Back at ten")
    await carol.click("button[data-status=dnd]")
    await alice.reads(friend("carol"), "Do not disturb · Back at tenIn a meeting")

    # A phone gets a push in the background, and has the message when it returns.
    await erin.click("[name=push]")
    await erin.reads("[name=push]:checked", "")
    await alice.reads(friend("erin"), "Online on mobile")
    await erin.set_hidden(hidden=True)
    await alice.reads(friend("erin"), "Away")
    await alice.submit("main form", "Blitz tournament tonight. Who is in?")
    await alice.reads("footer", "Pushed to Dave and Erin")
    await erin.set_hidden(hidden=False)
    await erin.reads("ol", "Blitz")
    await erin.submit("main form", "On the train, save me a board!")
    await alice.reads("ol", "On the train")

    await bob.write("main form", "Warming up")
    await alice.reads("footer", "Bob is typing")
    await alice.click("summary")
    await take_screenshots(browser, folder)

    # A game ends with its tab, after the grace period of 15 s.
    await alice.run("#bob", "it.src = 'about:blank'")
    await alice.reads(f"{friend('bob')}:not(:has(mark))", "Last seen", within_s=15 + 15)


def test_members_see_each_others_roles_activities_and_typing(url, browser_program, tmp_path):  # noqa: F811
    async def play():
        async with Chromium(browser_program, tmp_path / "profile") as browser:
            await browser.open(url)
            await evening(browser, tmp_path)
            assert browser.complaints == []

    asyncio.run(play())
