"""The desk in Chromium behind a slow network: as its command starts it, and against two nodes."""

import asyncio
import contextlib
import json
import math
import os
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from urllib.error import HTTPError

import pytest

from presence_actors.actors.cluster import Cluster
from presence_actors.backend import Backend
from presence_actors.config import ClusterConfig
from tests.integration.browser.conftest import browser_program  # noqa: F401  # a fixture
from tests.integration.browser.slow_network import double_click, slow_browser
from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until
from tests.integration.ray.conftest import wait_until_healthy

pytestmark = [pytest.mark.long, pytest.mark.browser]

HERE = Path(__file__).parent
TOKEN_KEY, WEBHOOK_KEY = "t" * 32, "w" * 32
#: Those who stay, and how long a reload takes each of them.
RELOAD_S = {"alice": 1, "bob": 4, "carol": 10}
#: Runs before the page. Notes the socket in use and all messages, and can hold back the token
#: or keep the page from connecting again.
PROBE = """
const { WebSocket: Socket, fetch: plainFetch } = window
window.WebSocket = class extends Socket {
  constructor(...given) {
    super(...given)
    if (window.staysOut) this.close()
    this.addEventListener("message", () => (window.socket = this))
  }
}
window.shown = new Set()
new MutationObserver(() => {
  for (const one of document.querySelectorAll(".banners p, [data-agent] small, [name=next]")) {
    shown.add(one.textContent)
  }
}).observe(document, { subtree: true, childList: true, characterData: true })
window.fetch = async (url, options) => {
  const ms = url.startsWith?.("/api/token") ? (sessionStorage.reloadMs ?? 0) - performance.now() : 0
  if (ms > 0) await new Promise((resolve) => setTimeout(resolve, ms))
  return plainFetch(url, options)
}
"""


def answers(url):
    try:
        urllib.request.urlopen(url, timeout=10).close()  # noqa: S310
    except HTTPError as refused:
        refused.close()
        return False
    except OSError:
        return False
    return True


def status_of(url):
    """Return the status of the answer to a POST."""
    try:
        answer = urllib.request.urlopen(url, b"text", timeout=10)  # noqa: S310
    except HTTPError as refused:
        answer = refused
    with answer:
        return answer.status


class Agent:
    """One agent's window."""

    def __init__(self, name, page):
        self.name, self.page = name, page

    @classmethod
    async def arrive(cls, browser, url, name, query=""):
        agent = cls(name, await browser.window())
        await agent.page.say("Page.addScriptToEvaluateOnNewDocument", source=f"{{{PROBE}}}")
        await agent.page.open(f"{url}/?as={name}{query}")
        await agent.sees(name, "At work", within_s=60)
        return agent

    async def reads(self, selector, text="", within_s=15):
        found = f"document.querySelector({selector!r})?.textContent.includes({text!r})"
        await self.page.until(f"{self.name}: {selector} has {text!r}", found, within_s=within_s)

    async def sees(self, agent, words, within_s=15):
        await self.reads(f"[data-agent={agent}]", words, within_s)

    async def click(self, selector):
        await self.reads(f"{selector}:enabled")
        await self.page.click(selector)

    async def lacks(self, selector):
        await self.page.until(f"{selector} is gone", f"!document.querySelector({selector!r})")

    async def write(self, text):
        """Type at the end of the reply."""
        await self.click("textarea:read-write")
        await self.page.look("document.activeElement.setSelectionRange(1e6, 1e6)")
        await self.page.say("Input.insertText", text=text)

    async def has_reply(self, text):
        found = f"document.querySelector('textarea')?.value === {text!r}"
        await self.page.until(f"{self.name}'s reply is {text!r}", found)

    async def take_next(self):
        shown = "document.querySelector('main > small')?.textContent.slice(0, 4)"
        await self.reads("[name=next]:enabled")
        await self.page.look(f"window.before = {shown}")
        await self.click("[name=next]")
        await self.page.until("another ticket is open", f"{shown} !== before")
        await self.reads("main li:last-child", f"{self.name} took it")
        await self.write("Hello.")
        await self.reads("[data-lock]", "Locked for you")

    async def open(self, ticket):
        await self.click(f"[data-ticket='{ticket}']")
        await self.reads("main > small", f"#{ticket}")

    async def reload(self, seconds):
        await self.page.look(f"sessionStorage.reloadMs = {seconds * 1000}; window.isOld = true")
        await self.page.say("Page.reload", ignoreCache=True)
        await self.page.until("the new page", "!window.isOld")
        await self.sees(self.name, "At work", within_s=seconds + 15)
        assert await self.page.look("performance.now()") >= seconds * 1000

    async def port(self):
        return int(await self.page.look("new URL(socket.url).port"))

    async def end_shift(self):
        await self.click("[name=end]")
        await self.reads("h1", "Your shift is over")

    async def close_tab(self):
        await self.page.say("Page.close")

    async def photograph(self, path, *, width=1280, dark=False):
        await self.page.show(width=width, height=860, dark=dark)
        await self.page.screenshot(path)
        assert await self.page.look("document.scrollingElement.scrollWidth") <= width


class DeskFile:
    """What the desk has saved."""

    def __init__(self, folder):
        self.path = folder / "desk.json"

    def read(self):
        empty = {"tickets": [], "agents": {}, "locks": {}, "releases": []}
        return json.loads(self.path.read_text()) if self.path.exists() else empty

    def status(self, agent):
        return self.read()["agents"].get(agent, {}).get("status")

    def tickets(self, agent):
        return [one["id"] for one in self.read()["tickets"] if one["agent"] == agent]

    def draft(self, ticket):
        return next(one.get("draft") for one in self.read()["tickets"] if one["id"] == ticket)

    def locks(self):
        """Return the agent, the ticket and the id of each lock."""
        return {(one["agent"], ticket, one["id"]) for ticket, one in self.read()["locks"].items()}

    def locked(self, agent):
        return sorted(ticket for holder, ticket, _ in self.locks() if holder == agent)

    def losses(self):
        """Return the agent, the ticket and the time of each reassignment."""
        moves = [(one["id"], move) for one in self.read()["tickets"] for move in one["moves"]]
        return [(move["from"], ticket, move["at"]) for ticket, move in moves if move["from"]]


async def soon(what, is_true, within_s=30):
    deadline = time.monotonic() + within_s
    while not is_true():
        assert time.monotonic() < deadline, f"not within {within_s} s: {what}"
        await asyncio.sleep(0.1)


class Office(contextlib.ExitStack):
    """The app and a cluster of two nodes, each of which can be stopped and started again."""

    def __init__(self, folder):
        super().__init__()
        self.folder, self.file = folder, DeskFile(folder)
        first = first_of_free_ports(3)
        self.ports, self.url = [first, first + 1], f"http://127.0.0.1:{first + 2}"
        self.agents = {}
        #: When each agent left, in milliseconds since 1970.
        self.left = {}
        #: {(agent, ticket): when she left it}, and the locks of those who are on their tickets.
        self.left_ticket, self.held = {}, set()
        self.browser = self.cluster = self.app = None
        self.callback(self.stop_service)
        self.callback(self.kill_app)

    def start_service(self):
        webhook = f"{self.url}/api/presence"
        self.cluster = Cluster.start(
            ClusterConfig(nodes=2, port=self.ports[0], webhook=webhook, faults=True),
            state_dir=self.folder / "state",
            token_key=TOKEN_KEY.encode(),
            webhook_key=WEBHOOK_KEY.encode(),
            allowed_origins=[self.url],
            tied=True,
        )

    def stop_service(self):
        if self.cluster:
            self.cluster.stop()
        self.cluster = None

    def start_app(self):
        settings = {
            "GATEWAYS": ",".join(f"ws://127.0.0.1:{port}" for port in self.ports),
            "TOKEN_KEY": TOKEN_KEY,
            "WEBHOOK_KEY": WEBHOOK_KEY,
            "DESK_FILE": str(self.file.path),
        }
        port = self.url.rpartition(":")[2]
        command = ["node_modules/.bin/next", "start", "--hostname=127.0.0.1", f"--port={port}"]
        self.app = subprocess.Popen(command, cwd=HERE, env=os.environ | settings)
        until(lambda: answers(self.url), within_s=15, what="the app answers")

    def kill_app(self):
        if self.app:
            self.app.kill()
            self.app.wait()

    def cut(self):
        for pair in (("w0", "w1"), ("w0", "g1"), ("g0", "w1")):
            assert self.cluster.cut(*pair) == []

    async def nodes_of(self, *names):
        return [self.ports.index(await self.agents[name].port()) for name in names]

    async def leave(self, name, how):
        assert self.file.tickets(name), f"{name} has lost all tickets while still there"
        self.left[name] = time.time() * 1000
        self.note_leaving_ticket(name)
        await how(self.agents[name])

    def note_leaving_ticket(self, name):
        self.check_locks()
        (lock,) = (one for one in self.held if one[0] == name)
        self.held.remove(lock)
        self.left_ticket[lock[:2]] = time.time() * 1000

    async def move(self, name, ticket):
        """She stays online, and begins the reply to another ticket."""
        self.note_leaving_ticket(name)
        await self.agents[name].open(ticket)
        await self.agents[name].write("Hello.")

    async def until_locked(self, name, ticket):
        await soon(f"{name} has {ticket}", lambda: ticket in self.file.locked(name))
        self.held |= {one for one in self.file.locks() if one[:2] == (name, ticket)}

    def check_locks(self):
        releases = self.file.read()["releases"]
        for one in releases:
            assert one["at"] >= self.left_ticket.get((one["agent"], one["ticket"]), math.inf), one
        assert len({(one["agent"], one["ticket"]) for one in releases}) == len(releases), releases
        assert self.held <= self.file.locks()

    async def until_unlocked(self, within_s):
        """Wait until exactly those have a lock who are still on its ticket."""

        def is_done():
            self.check_locks()
            return self.file.locks() == self.held

        await soon("the locks of those who left are released", is_done, within_s)
        assert len(self.file.read()["releases"]) == len(self.left_ticket)

    async def until_reassigned(self, *names, within_s):
        for name in names:
            await soon(f"{name} is reassigned", lambda n=name: not self.file.tickets(n), within_s)
        losses = self.file.losses()
        for name, ticket, at in losses:
            assert at >= self.left.get(name, math.inf), f"{name} was there, and lost {ticket}"
        assert len({loss[:2] for loss in losses}) == len(losses), f"lost twice: {losses}"


async def reloads(office):
    await office.leave("dave", Agent.close_tab)
    await asyncio.gather(*(office.agents[name].reload(s) for name, s in RELOAD_S.items()))
    await office.until_reassigned("dave", within_s=30)
    await office.until_unlocked(within_s=30)


async def second_tabs(office):
    """Alice closes her second tab, and Carol her first. Then Bob leaves his ticket."""
    for name in ("alice", "carol"):
        (ticket,) = office.file.locked(name)
        second = await Agent.arrive(office.browser, office.url, name, f"&ticket={ticket}")
        await second.reads("[data-lock]", "Locked for you")
        if name == "carol":
            second, office.agents[name] = office.agents[name], second
        await second.close_tab()
    # By the end of Bob's 15 s, the closed tabs have been out of their rooms for longer.
    await asyncio.sleep(20)
    await office.move("bob", "110")
    await office.until_locked("bob", "110")
    await office.until_unlocked(within_s=20)
    release = office.file.read()["releases"][-1]
    assert (release["agent"], release["reason"]) == ("bob", "left")
    assert 0 <= release["left_at"] - office.left_ticket["bob", release["ticket"]] < 3_000
    assert 15_000 <= release["at"] - release["left_at"] <= 17_000


async def a_killed_app(office):
    """Bob leaves his ticket while nobody takes the webhook."""
    office.kill_app()
    await office.move("bob", "111")
    with Backend(office.cluster.gateway_urls, key=TOKEN_KEY) as presence:

        def has_failed():
            waits = presence.triggers(user="bob", room="ticket:110")
            return [one.waits_for for one in waits] == ["receiver"]

        await soon("the webhook is due", has_failed)
    await asyncio.sleep(2)
    await asyncio.to_thread(office.start_app)
    await office.until_locked("bob", "111")
    await office.until_unlocked(within_s=30)


async def a_cut(office):
    """It outlasts the grace period, and one agent leaves on each side."""
    alice, bob = office.agents["alice"], office.agents["bob"]
    assert await office.nodes_of("alice", "erin", "bob", "felix") == [1, 1, 0, 0]
    await asyncio.to_thread(office.cut)
    await alice.sees("bob", "Unreachable")
    await bob.sees("alice", "Unreachable")
    await office.leave("erin", Agent.close_tab)
    await office.leave("felix", Agent.end_shift)
    await soon("felix's marked offline", lambda: office.file.status("felix") == "offline")
    await bob.sees("felix", "May have left")
    # A closed tab says no goodbye, so Erin may have moved to the other side.
    await alice.sees("erin", "Unreachable", within_s=30)
    assert office.file.status("erin") != "offline"
    assert all(map(office.file.tickets, ("erin", "felix")))
    assert all(map(office.file.locked, ("erin", "felix")))
    await alice.photograph(office.folder / "desk-cut.png")
    await asyncio.to_thread(office.cluster.heal)
    await office.until_reassigned("erin", "felix", within_s=60)
    await office.until_unlocked(within_s=60)


async def a_killed_gateway(office):
    """The app is down too. Grace's tab closes with her gateway, and Henry leaves at the other."""
    assert await office.nodes_of("alice", "carol", "grace", "henry") == [1, 1, 1, 0]
    office.kill_app()
    await office.agents["grace"].page.look("window.staysOut = true")  # She must not resume first.
    await asyncio.to_thread(office.cluster.kill_gateway, 1, hard=True)
    await office.leave("grace", Agent.close_tab)
    # Without the app he cannot end his shift, so only his client signs off.
    bye = """socket.send('{"type": "bye"}'); window.staysOut = true"""
    await office.leave("henry", lambda henry: henry.page.look(bye))
    for name in ("alice", "carol"):
        await office.agents[name].page.until("she is back", "socket.readyState === 1", within_s=60)
    await office.agents["bob"].sees("henry", "Left", within_s=90)
    await asyncio.sleep(4)  # His webhook is due, and fails.
    await asyncio.to_thread(office.start_app)
    await office.until_reassigned("henry", "grace", within_s=120)
    await office.until_unlocked(within_s=120)


async def a_restart(office):
    """Iris leaves while the service is down."""
    await asyncio.to_thread(office.stop_service)
    await office.leave("iris", Agent.close_tab)
    await asyncio.to_thread(office.start_service)
    await office.until_reassigned("iris", within_s=120)
    await office.until_unlocked(within_s=30)


async def a_bad_day(chromium, tmp_path):
    names = [*RELOAD_S, "dave", "erin", "felix", "grace", "henry", "iris"]
    with Office(tmp_path) as office:
        await asyncio.gather(*map(asyncio.to_thread, (office.start_service, office.start_app)))
        await asyncio.to_thread(wait_until_healthy, office.cluster)
        async with slow_browser(chromium, tmp_path / "profile") as (browser, _):
            office.browser = browser
            for name in names:
                office.agents[name] = await Agent.arrive(browser, office.url, name)
            for name, agent in office.agents.items():
                await soon(f"{name} has arrived", lambda n=name: office.file.status(n) == "online")
                await agent.take_next()
                await office.until_locked(name, *office.file.tickets(name))
            assert [agent.page.complaints for agent in office.agents.values()] == [[]] * len(names)

            for fault in (reloads, second_tabs, a_killed_app, a_cut, a_killed_gateway, a_restart):
                await fault(office)

            # Each page shows the truth without a reload, and nothing more happens.
            for name in RELOAD_S:
                for other in names:
                    await office.agents[name].sees(
                        other, "At work" if other in RELOAD_S else "Left"
                    )
                for ticket in office.file.tickets(name):
                    await office.agents[name].reads(f"[aria-label=Yours] [data-ticket='{ticket}']")
            await asyncio.sleep(5)
            await office.until_reassigned(*office.left, within_s=0)
            await office.until_unlocked(within_s=0)
            assert sorted(name for name, _, _ in office.held) == sorted(RELOAD_S)
            for one in office.file.read()["releases"]:
                late_s = (one["at"] - office.left_ticket[one["agent"], one["ticket"]]) / 1000
                print(f"{one['agent']} lost a lock after {late_s:.0f} s: {one.get('reason')}")
            for name, ticket, at in office.file.losses():
                print(f"{name} lost {ticket} {(at - office.left[name]) / 1000:.0f} s after leaving")
            assert sum(len(office.file.tickets(name)) for name in RELOAD_S) == len(names)
            await office.agents["alice"].click("[data-ticket='105']")
            await office.agents["alice"].reads("main li:nth-child(2)", "erin left")
            await office.agents["alice"].photograph(tmp_path / "desk-after.png", dark=True)


@contextlib.contextmanager
def the_command(port, folder):
    command = [sys.executable, "-m", "examples.desk", f"--port={port}", f"--data={folder}"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as app:
        try:
            until(lambda: answers(f"http://127.0.0.1:{port}"), within_s=15, what="the app answers")
            yield f"http://127.0.0.1:{port}"
        finally:
            app.terminate()  # A shell's background job ignores SIGINT.
            # The pipe closes only when Next.js and `presence serve` have ended too.
            errors = app.communicate(timeout=30)[1]
    assert "Traceback" not in errors


async def end_of_shift(browser, url, bob):
    """It ends in both tabs, and a reload does not start another."""
    second = await Agent.arrive(browser, url, "bob")
    await bob.end_shift()
    await second.reads("h1", "Your shift is over")
    await second.page.look("window.isOld = true; location.reload()")
    await second.page.until("the new page", "!window.isOld")
    await second.reads("h1", "Your shift is over")
    assert await asyncio.to_thread(status_of, f"{url}/api/token?as=bob") == 401


async def a_quiet_day(chromium, tmp_path):
    port, file = first_of_free_ports(2), DeskFile(tmp_path)
    async with slow_browser(chromium, tmp_path / "profile") as (browser, _):
        with the_command(port, tmp_path) as url:
            await browser.open(url)
            await Agent("nobody", browser).reads("a", "alice")
            await Agent("nobody", browser).photograph(tmp_path / "desk-sign-in.png")
            alice, bob = [await Agent.arrive(browser, url, name) for name in ("alice", "bob")]
            await soon("both have arrived", lambda: file.status("alice") and file.status("bob"))

            # The next ticket is the oldest that nobody is looking at.
            await bob.click("[data-ticket='101']")
            await alice.reads("[data-ticket='101'] [aria-label=bob]")
            await alice.take_next()
            await bob.click("[name=take]")
            await alice.reads("[aria-label='With colleagues']", "#101 · bob")
            assert (file.tickets("alice"), file.tickets("bob")) == (["102"], ["101"])
            await alice.click("[data-ticket='101']")
            await bob.reads("main [aria-label=alice]")

            # Looking takes no lock. Only he who types first may write.
            await alice.reads("[data-lock]", "Not locked")
            await bob.write("We have sent the mail again.")
            await alice.reads("[data-lock]", "Locked for bob")
            await bob.click("[name=save]")
            # His own load counts, although the backend's message has begun another.
            await bob.reads("[name=end]:enabled")
            await bob.reads("[data-saved]", "Saved", within_s=0)
            await alice.reads("textarea:read-only")
            await alice.has_reply("We have sent the mail again.")
            assert await asyncio.to_thread(status_of, f"{url}/api/draft?as=alice&id=101") == 409
            await bob.photograph(tmp_path / "desk-wide.png")
            await bob.photograph(tmp_path / "desk-narrow.png", width=375)

            await end_of_shift(browser, url, bob)
            await alice.reads("main", "bob left, so it went to alice")
            await alice.reads("[aria-label=Yours] [data-ticket='101']", "from bob")
            await alice.reads("[data-lock]", "Locked for bob, who has left it")
            await alice.photograph(tmp_path / "desk-handover.png")
            await alice.reads("[data-lock]", "bob had it until", within_s=20)
            await alice.reads("[data-lock]", "(signed off)")
            await alice.write(" Did it arrive?")
            await alice.reads("[data-lock]", "Locked for you")
            await alice.photograph(tmp_path / "desk-unlocked.png")
            assert alice.page.complaints == bob.page.complaints == []

        with the_command(port, tmp_path):
            assert file.tickets("alice") == ["101", "102"]
            await alice.reload(1)
            await alice.reads("[aria-label=Yours]", "Yours · 2")
            # Nobody is left to take them.
            await alice.end_shift()
            await soon("the queue has all", lambda: len(file.tickets(None)) == 12, within_s=90)
            await soon("nothing is locked", lambda: not file.locks())
            await bob.click("[name=start]")
            await bob.take_next()


async def first_steps(alice, file):
    await double_click(alice.page, "[name=next]")
    await alice.reads("main > small", "#101")
    # This second click comes after the answer to the first.
    await double_click(alice.page, "[name=next]", pause_s=1.5)
    await alice.reads("main > small", "#102")
    await alice.reads("[name=next]:enabled")
    assert file.tickets("alice") == ["101", "102"]
    shown = {"Starting your shift…", "Take next ticket", "Unknown", "At work"}
    assert set(await alice.page.look("[...shown]")) == shown

    await alice.page.show(width=375, height=667)
    await alice.open("112")
    subject = await alice.page.look("document.querySelector('h3').getBoundingClientRect().toJSON()")
    assert 0 <= subject["top"] < subject["bottom"] <= 667
    await alice.page.show(width=1280, height=860)


async def failing_saves(alice, file, network):
    await alice.open("101")
    network.loses["POST /api/lock"] = "request"
    await alice.write("one")
    await alice.reads("[data-lock]", "Asking again")
    network.loses = {"POST /api/draft": "request"}
    await alice.reads("[data-lock]", "Locked for you")
    await alice.click("[name=save]")
    await alice.reads("[role=alert]", "does not answer")
    await alice.has_reply("one")
    await alice.photograph(file.path.with_name("desk-failed-narrow.png"), width=375)
    await alice.photograph(file.path.with_name("desk-failed.png"))

    await alice.open("102")
    await alice.has_reply("")
    await alice.reads("[data-ticket='101']", "not saved")
    await alice.open("101")
    await alice.reload(0)
    await alice.has_reply("one")

    # She types on during a save.
    network.loses.clear()
    await alice.click("[name=save]")
    await alice.write(" two")
    await alice.reads("[data-saved]", "Not saved. The saved draft is: one")
    await alice.has_reply("one two")
    network.loses["POST /api/draft"] = "answer"
    await alice.click("[name=save]")
    await alice.reads("[data-saved]", "Saved")
    assert file.draft("101") == "one two"
    network.loses.clear()

    await alice.write(" three")
    await alice.click("[name=discard]")
    await alice.has_reply("one two")
    await alice.click("[name=unlock]")
    await alice.reads("[data-lock]", "Not locked")
    await alice.lacks("[role=alert]")
    assert not file.locks()


async def a_clumsy_day(chromium, tmp_path):
    port, file = first_of_free_ports(2), DeskFile(tmp_path)
    async with slow_browser(chromium, tmp_path / "profile") as (browser, network):
        with the_command(port, tmp_path) as url:
            alice = await Agent.arrive(browser, url, "alice")
            await first_steps(alice, file)
            await failing_saves(alice, file, network)
            await alice.page.look("window.isOld = true")

        await alice.write(" four")
        await alice.reads("[role=status]", "Reconnecting")
        await alice.sees("alice", "May be at work")
        await alice.photograph(tmp_path / "desk-down.png")
        with the_command(port, tmp_path):
            await alice.sees("alice", "At work", within_s=60)
            await alice.reads("[data-lock]", "Locked for you")
            await alice.click("[name=save]")
            await alice.reads("[data-saved]", "Saved")
            assert (file.draft("101"), await alice.page.look("isOld")) == ("one two four", True)

            await alice.write(" five")
            key = (tmp_path / "token.key").read_bytes()
            with Backend(f"http://127.0.0.1:{port + 1}", key=key) as presence:
                await asyncio.to_thread(presence.kick, "alice")
            await alice.reads("[role=status]", "You are signed off")
            await alice.lacks("[data-status=online]")
            await alice.photograph(tmp_path / "desk-ended.png", width=375)
            await alice.click("[role=status] button")
            await alice.sees("alice", "At work")
            await alice.has_reply("one two four five")
            assert [one for one in alice.page.complaints if "'source': 'network'" not in one] == []


def test_a_reply_outlasts_failing_saves_and_a_restart(browser_program, tmp_path):  # noqa: F811
    asyncio.run(a_clumsy_day(browser_program, tmp_path))


def test_agents_see_viewers_and_their_tickets_outlive_the_command(browser_program, tmp_path):  # noqa: F811
    asyncio.run(a_quiet_day(browser_program, tmp_path))


@pytest.mark.ray
@pytest.mark.timeout(1200)
def test_faults_take_tickets_and_locks_once_and_only_from_leavers(browser_program, tmp_path):  # noqa: F811
    asyncio.run(a_bad_day(browser_program, tmp_path))
