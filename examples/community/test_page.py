"""The app as its command starts it, with several members in Chromium, behind a slow network."""

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from presence_actors.backend import Backend
from tests.integration.browser.conftest import browser_program  # noqa: F401  # a fixture
from tests.integration.browser.slow_network import double_click, slow_browser
from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until


class Command:
    """`make community`, which can be stopped and started again."""

    def __init__(self, folder):
        self.folder, self.port = folder, first_of_free_ports(2)
        self.url = f"http://127.0.0.1:{self.port}"
        self.app = None

    def start(self):
        command = [sys.executable, "-m", "examples.community", f"--port={self.port}"]
        command.append(f"--data={self.folder}")
        with (self.folder / "pushes").open("a") as pushes:
            self.app = subprocess.Popen(command, stdout=pushes, stderr=subprocess.PIPE, text=True)
        for line in self.app.stderr:
            sys.stderr.write(line)
            if "running on" in line:
                break

    def stop(self):
        if self.app.returncode is None:
            self.app.send_signal(signal.SIGINT)
            # The pipe closes only when `presence serve` has ended too.
            assert "Traceback" not in self.app.communicate(timeout=30)[1]

    @contextlib.contextmanager
    def hanging_service(self):
        service = int(Path(f"/proc/{self.app.pid}/task/{self.app.pid}/children").read_text())
        os.kill(service, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(service, signal.SIGCONT)

    def kick(self, user):
        key = (self.folder / "token.key").read_bytes()
        with Backend(f"http://127.0.0.1:{self.port + 1}", key=key) as presence:
            presence.kick(user)

    def texts(self):
        tables = json.loads((self.folder / "tables.json").read_text())
        return [one["text"] for one in tables["messages"]]


@pytest.fixture
def command(tmp_path):
    command = Command(tmp_path)
    command.start()
    yield command
    command.stop()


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

    async def lacks(self, selector):
        await self._browser.until(f"{selector} is gone", f"!{self._find(selector)}")

    async def holds(self, form, text):
        found = f"{self._find(f'{form} input')}?.value === {json.dumps(text)}"
        await self._browser.until(f"{form} holds {text!r}", found)

    async def said(self):
        texts = "[...{}.querySelectorAll('.message p')].map((one) => one.textContent)"
        return await self._browser.look(texts.format(self._page))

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


def member(user):
    return f"#members [data-user={user}]"


async def take_screenshots(browser, folder, name):
    views = [(1280, "Chat"), (375, "Chat"), (375, "Members"), (375, "Friends")]
    for width, tab in views:
        await browser.show(width=width, height=780)
        await Tab(browser).click(f"nav [name={tab}]")
        await browser.screenshot(folder / f"{name}-{width}-{tab}.png")
        assert await browser.look("document.scrollingElement.scrollWidth") == width
    await browser.show(width=1280, height=780)


async def evening(browser, _network, command):
    alice = Tab(browser)
    await alice.reads("[aria-label=Admins]", "Alice")
    await alice.reads(friend("dave"), "Reachable by push")
    bob, carol, erin = [await alice.open(login) for login in ("bob", "carol", "erin&phone")]

    # Profiles.
    await alice.click("[aria-label=Members] [data-user=carol] [name=mod]")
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
    blitz = "Blitz tournament tonight. Who is in?"
    await alice.submit("main form", blitz)
    pushes = "".join(f"Push to {one}: 'Alice: {blitz}'\n" for one in ("dave", "erin"))
    printed = (command.folder / "pushes").read_text
    await asyncio.to_thread(until, lambda: printed() == pushes, within_s=15, what="two pushes")
    await erin.set_hidden(hidden=False)
    await erin.reads("ol", "Blitz")
    await erin.submit("main form", "On the train, save me a board!")
    await alice.reads("ol", "On the train")

    await bob.write("main form", "Warming up")
    await alice.reads("footer", "Bob is typing")
    await alice.click("summary")
    await take_screenshots(browser, command.folder, "evening")

    # A game ends with its tab, after the grace period of 15 s.
    await alice.run("#bob", "it.src = 'about:blank'")
    await alice.reads(f"{friend('bob')}:not(:has(mark))", "Last seen", within_s=15 + 15)
    assert browser.complaints == []


async def online_first(browser, _network, command):
    alice, roster = Tab(browser), "[aria-label='Online first']"
    await alice.click("[name=roster]")
    await alice.reads(roster, "1 of 6 online")
    fritz = await alice.open("fritz")
    await alice.reads(f"{roster} li:nth-child(2)", "FritzOnline")
    await fritz.submit("form[aria-label=Name]", "Abe")
    await alice.reads(f"{roster} li:first-child", "Abe")
    await take_screenshots(browser, command.folder, "roster")
    await fritz.click("button[data-status=invisible]")
    await alice.reads(f"{roster} li:nth-child(2)", "AbeOffline")
    await alice.click("header [value=organisers]")
    await alice.reads(roster, "1 of 2 online")
    assert browser.complaints == []


async def private_rooms_and_blocks(browser, _network, command):
    alice = Tab(browser)
    await alice.reads("[aria-label=Admins]", "Alice")
    bob, carol = [await alice.open(login) for login in ("bob", "carol")]
    await carol.reads("header", "# general")
    await carol.lacks("header [value=organisers]")
    for one in (alice, bob):
        await one.click("header [value=organisers]")
    await bob.reads("header", "Here: Alice and Bob")
    await alice.write("main form", "<b>Prizes?</b>")
    await bob.reads("footer", "Alice is typing")
    await alice.click("main form button")
    await bob.reads(".message", "<b>Prizes?</b>")

    # The second click comes when the button has become "Unblock".
    await browser.show(width=1280, height=780)
    await double_click(browser, f"{member('bob')} [name=block]", pause_s=1.5)
    await bob.reads(f"{friend('alice')}[data-status=offline]", "")
    await bob.reads("header", "Here: Bob")
    await carol.reads(friend("alice"), "Online")
    await alice.submit("main form", "Not for Bob")
    await alice.reads(".message:last-child", "Not for Bob")
    await take_screenshots(browser, command.folder, "block")
    await alice.reads(member("bob"), "Blocked")
    await alice.click(f"{member('bob')} [name=block]")
    await bob.reads("header", "Here: Alice and Bob")

    # The backend announces a message, so that of an invisible member arrives too.
    await alice.click("button[data-status=invisible]")
    await bob.reads("header", "Here: Bob")
    await alice.submit("main form", "From nowhere")
    await bob.reads("ol", "From nowhere")
    assert await bob.said() == ["<b>Prizes?</b>", "From nowhere"]
    assert await carol.said() == []
    assert browser.complaints == []


async def failing_saves(browser, network, command):
    alice = Tab(browser)
    await alice.reads("[aria-label=Admins]", "Alice")
    await alice.write("main form", "one")
    await double_click(browser, "main form button")
    await alice.write("main form", "typed at once")
    await alice.reads(".message", "one")
    await alice.holds("main form", "typed at once")

    # A failed message and the next text are both kept, also through a reload.
    network.loses["POST /api/messages"] = "request"
    await alice.submit("main form", "two")
    await alice.write("main form", "three")
    await alice.reads("[role=alert]", "does not answer")
    await alice.reads(".unsent", "twoSend again")
    await take_screenshots(browser, command.folder, "failed")
    await browser.look("location.reload()")
    await alice.lacks("[role=alert]")
    await alice.holds("main form", "three")

    # The backend stores it, but the page hears neither that nor the list, and sends it again.
    network.loses = {"POST /api/messages": "answer", "GET /api/community": "request"}
    await alice.click(".unsent button")
    await alice.reads("[role=alert]", "does not answer")
    del network.loses["POST /api/messages"]
    await alice.click(".unsent button")
    await alice.lacks("[role=alert]")
    await alice.reads("[role=status]", "does not answer")
    network.loses.clear()
    await alice.lacks(".unsent, [role=status]")
    assert await alice.said() == command.texts() == ["one", "two"]

    name = "form[aria-label=Name]"
    network.loses["PUT /api/name"] = "request"
    await alice.submit(name, "Alicia")
    await alice.reads("[role=alert]", "does not answer")
    await alice.holds(name, "Alicia")
    network.loses.clear()
    await alice.click(f"{name} button")
    await alice.write(name, "Alicia B.")
    await alice.reads("[aria-label=Admins]", "Alicia")
    await alice.lacks("[role=alert]")
    await alice.holds(name, "Alicia B.")


async def outages(browser, _network, command):
    alice = Tab(browser)
    await alice.reads("[aria-label=Admins]", "Alice")
    bob = await alice.open("bob")
    await alice.click(f"{member('carol')} [name=block]")
    await alice.reads(member("carol"), "Blocked")
    await alice.reads(f"{friend('bob')}[data-status=online]", "Online")
    with command.hanging_service():
        began = time.monotonic()
        await alice.submit("main form", "one")
        await alice.reads(".message", "one")
        assert time.monotonic() - began < 5

    await asyncio.to_thread(command.stop)
    await alice.reads(f"{friend('bob')}[data-status=doubt]", "Perhaps online")
    await alice.reads("[role=status]", "Reconnecting")
    await alice.submit("main form", "two")
    await alice.write("main form", "three")
    await alice.reads(".unsent", "Send again")
    await take_screenshots(browser, command.folder, "down")
    await asyncio.to_thread(command.start)
    await alice.reads(f"{friend('bob')}[data-status=online]", "Online", within_s=60)
    await bob.reads(f"{friend('alice')}[data-status=online]", "Online", within_s=60)
    await alice.click(".unsent button")
    await bob.reads("ol", "two")
    await alice.lacks("[role=alert], [role=status]")
    await alice.reads(member("carol"), "Blocked")
    assert await bob.said() == ["one", "two"]

    await asyncio.to_thread(command.kick, "alice")
    await alice.reads("[role=status]", "You are signed off")
    await alice.lacks("[data-status=online]")
    await take_screenshots(browser, command.folder, "ended")
    await alice.click("[role=status] button")
    await alice.reads(f"{member('alice')}[data-status=online]", "Online")
    await alice.holds("main form", "three")


@pytest.mark.parametrize(
    "story", [evening, online_first, private_rooms_and_blocks, failing_saves, outages]
)
def test_the_page_shows_the_truth_and_loses_nothing(story, command, browser_program, tmp_path):  # noqa: F811
    async def play():
        async with slow_browser(browser_program, tmp_path / "profile") as (browser, network):
            await browser.open(command.url)
            await story(browser, network, command)
            assert [one for one in browser.complaints if "'source': 'network'" not in one] == []

    asyncio.run(play())
