"""Types the commands of a takeover from `docs/changes.md` while clients are connected."""

import asyncio
import contextlib
import re
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest

from presence_actors.actors.local.secret_files import write_secret
from presence_actors.client import PresenceClient, connect
from presence_actors.client.events import Connected, Event, Join, Leave, Status, Update, View
from presence_actors.core.grants import Scope
from presence_actors.signing.tokens import mint
from tests.integration.cli.conftest import Operator, error_lines
from tests.integration.free_ports import first_of_free_ports
from tests.integration.receiver import WebhookReceiver
from tests.project_files import ROOT, text_of

PAGE = text_of(ROOT / "docs/changes.md").partition("\n## Change Ray or Python\n")[2]
WEBHOOK_KEY = b"k" * 32
STEP_SECONDS = 30
#: Longer than `unreachable_after_ms`, so that a zone that is missed would show.
SILENCE_SECONDS = 4
TOKEN_KEY = b"t" * 32
MEMBERS = ("alice", "bob", "carol", "dave")


class Page:
    """Runs the page's commands with free ports, a webhook, and the secret in a folder."""

    def __init__(self, operator: Operator, folder: Path, webhook: str) -> None:
        self.operator = operator
        self.commands = re.findall(r"^\$ presence (.*)$", PAGE, re.MULTILINE)
        port = first_of_free_ports(8)
        self.old_url, self.new_url = (f"ws://127.0.0.1:{port + step}" for step in (0, 4))
        self._words = {
            "4050": str(port + 2),
            "127.0.0.1:4050": f"127.0.0.1:{port + 2}",
            "4100": str(port + 4),
            "4150": str(port + 6),
            "secret": str(folder / "secret"),
            "jwt.key": str(folder / "jwt.key"),
        }
        write_secret(folder / "jwt.key", TOKEN_KEY)
        write_secret(folder / "secret", b"ab" * 32)
        write_secret(folder / "hook", WEBHOOK_KEY)
        self._up = ["--port", str(port), "--shards", "4", "--knob", "webhook_debounce=300ms"]
        self._up += ["--webhook", webhook, "--webhook-key-file", str(folder / "hook")]

    async def run(self, command: str, *more: str) -> subprocess.CompletedProcess[str]:
        """Run a command, which must succeed."""
        name, *words = (self._words.get(word, word) for word in command.split())
        common = self._up if name == "up" else []
        done = await asyncio.to_thread(self.operator.run, name, *common, *words, *more)
        assert done.returncode == 0, done.stdout + done.stderr
        return done


class Member:
    """A client in the lobby that watches all members, and records its events."""

    def __init__(self, client: PresenceClient) -> None:
        self.client = client
        self.events: list[Event] = []

    def changes(self) -> list[tuple[str, str]]:
        """Return the events about other users or about the room, as (kind, subject)."""
        return [
            (type(event).__name__, event.quality if isinstance(event, View) else event.user)
            for event in self.events
            if isinstance(event, Join | Leave | Update | Status | View)
        ]


@contextlib.asynccontextmanager
async def member(url: str, user: str) -> AsyncIterator[Member]:
    """Yield a member that has joined."""
    token = mint(user, key=TOKEN_KEY, join=["lobby"], users=[*MEMBERS, "erin"])
    async with connect(url, token, timeout_s=STEP_SECONDS) as client:
        one = Member(client)
        one.lobby = await client.join("lobby")
        one.watch = await client.watch([*MEMBERS, "erin"])

        async def record() -> None:
            async for event in client.events():
                one.events.append(event)

        recording = asyncio.create_task(record())
        try:
            yield one
        finally:
            recording.cancel()


async def until(condition) -> None:
    """Wait until a condition holds."""
    async with asyncio.timeout(STEP_SECONDS):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.05)


async def http(method: str, url: str, path: str) -> dict[str, object]:
    """Send a request as an app server, and return the answer."""
    headers = {"Authorization": f"Bearer {mint('app', key=TOKEN_KEY, scopes=[Scope.PRIVACY])}"}
    async with (
        aiohttp.ClientSession(headers=headers, raise_for_status=True) as session,
        session.request(method, f"http{url.removeprefix('ws')}/v1/users/{path}") as response,
    ):
        return await response.json()


async def take_over(page: Page, receiver: WebhookReceiver) -> None:
    """Follow the page with four members, and restart the new zone afterwards."""
    start_old, start_new, drain, retire, down, status = page.commands
    await page.run(start_old)
    async with connect(page.old_url, mint("erin", key=TOKEN_KEY)) as erin:
        await erin.set_intent("invisible")
    await http("PUT", page.old_url, "erin/hidden-from/eve")
    async with contextlib.AsyncExitStack() as stack:
        members = [await stack.enter_async_context(member(page.old_url, one)) for one in MEMBERS]
        alice, bob = members[:2]
        await alice.client.set_intent("dnd", text="moving")
        await until(lambda: all(one.watch.statuses["alice"].status == "dnd" for one in members))
        expected = {("alice", "dnd"), *((one, "online") for one in MEMBERS[1:])}
        await until(lambda: expected <= set(receiver.accepted()))
        notified = len(receiver.accepted())
        for one in members:
            one.events.clear()

        await page.run(start_new)
        assert (await page.run(drain, "--over", "2s")).stdout.splitlines()[0] in PAGE
        with pytest.raises(aiohttp.ClientResponseError, match="503"):
            await http("PUT", page.old_url, "erin/hidden-from/max")
        await page.run(retire)
        await page.run(down)
        await asyncio.sleep(SILENCE_SECONDS)
        await page.run(status)

        for one in members:
            assert one.changes() == []
            resumes = [event for event in one.events if isinstance(event, Connected)]
            assert (resumes[-1].gateway[0], all(event.resumed for event in resumes)) == ("b", True)
            assert (sorted(one.lobby.who()), one.lobby.view.quality) == ([*MEMBERS], "complete")
        await bob.client.set_intent("away")
        await until(lambda: alice.watch.statuses["bob"].status == "away")
        await until(lambda: len(receiver.accepted()) > notified)
        assert receiver.accepted()[notified:] == [("bob", "away")]

    await page.run("down --zone b")
    (warning,) = error_lines(await page.run(start_new))
    assert warning.startswith("no contact with 127.0.0.1:")
    async with member(page.new_url, "erin"), member(page.new_url, "alice") as alice:
        await until(lambda: alice.watch.statuses["alice"].text == "moving")
        assert (list(alice.lobby.who()), alice.lobby.view.quality) == (["alice"], "complete")
        assert alice.watch.statuses["bob"].last_seen is not None
    assert (await http("GET", page.new_url, "erin/hidden-from"))["hidden_from"] == ["eve"]


@pytest.mark.ray
@pytest.mark.long
def test_a_second_zone_takes_over_without_an_event_and_keeps_all_records(
    operator: Operator, tmp_path: Path
) -> None:
    async def scenario() -> None:
        async with WebhookReceiver(WEBHOOK_KEY) as receiver:
            await take_over(Page(operator, tmp_path, receiver.url), receiver)

    try:
        asyncio.run(scenario())
    finally:
        for zone in "ab":
            operator.run("down", "--zone", zone)
