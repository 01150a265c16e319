"""A page behind a dialog keeps its seat, and a frozen one does so only for a time."""

import asyncio
import contextlib
import json
import time

import pytest

from presence_actors import Knobs, Leave, Status, connect
from presence_actors.embedded import Server
from tests.integration.browser.chromium import Chromium
from tests.integration.receiver import WebhookReceiver

pytestmark = pytest.mark.browser

_KEY = b"w" * 32
_SHORT = Knobs(heartbeat_ms=1_000, client_lease_ms=3_000, grace_connection_ms=1_000)
_SIT_DOWN = """
  import("/v1/presence.js").then(async ({ connect }) => {
    const client = connect(location.origin, OPTIONS)
    const friend = client.watch("cho")
    await client.join("table").ready
    client.onLink(({ state }) => told.push(state))
    friend.onStatus(({ status, certain }) => told.push(`${status.status}${certain ? "" : "?"}`))
    Object.assign(window, { client, friend, told: [] })
  })
"""


class Table:
    """Ann's page at a table, a trigger on her seat, and what her opponent is told of her."""

    def __init__(self, server, page, app):
        self.server, self.page, self._app = server, page, app
        self.seen = []

    async def note(self, client):
        async for event in client.events():
            if isinstance(event, Leave):
                self.seen.append("left")
            elif isinstance(event, Status) and event.status not in self.seen[-1:]:
                self.seen.append(event.status)

    @property
    def has_fired(self):
        return any(data.get("id") == "seat" for _, _, data in self._app.requests)

    async def open_dialog(self):
        await self.page.look("setTimeout(() => confirm('Resign?'))")

    async def close_dialog(self):
        await self.page.say("Page.handleJavaScriptDialog", accept=False)


async def until(condition, within_s=15):
    async with asyncio.timeout(within_s):
        while not condition():  # noqa: ASYNC110  # several sources
            await asyncio.sleep(0.05)


@contextlib.asynccontextmanager
async def seated(program, folder, settings, **options):
    async with (
        WebhookReceiver(_KEY) as app,
        Server(open=True, webhook=app.url, webhook_key=_KEY, **settings) as server,
        Chromium(program, folder) as page,
        connect(server.url, server.token("ben")) as ben,
    ):
        await page.open(f"{server.http_url}/healthz")
        await page.until("the page has loaded", "location.pathname === '/healthz'")
        options = {"token": server.token("ann"), **options}
        await page.look(_SIT_DOWN.replace("OPTIONS", json.dumps(options)))
        await page.until("she sits", "window.friend?.statuses.size")
        await server.backend.as_async().when_gone("seat", user="ann", room="table", after_s=4)
        table = Table(server, page, app)
        noting = asyncio.create_task(table.note(ben))
        try:
            await ben.join("table")
            await ben.watch(["ann"])
            await until(lambda: table.seen == ["online"])
            yield table
        finally:
            noting.cancel()


@pytest.mark.parametrize(
    ("settings", "open_s"),
    [
        pytest.param({"knobs": _SHORT}, 10, id="short"),
        pytest.param({"times": "quick"}, 120, id="quick", marks=pytest.mark.long),
        pytest.param({}, 120, id="default", marks=pytest.mark.long),
    ],
)
async def test_a_dialog_costs_no_seat_and_no_socket(browser_program, tmp_path, settings, open_s):
    async with seated(browser_program, tmp_path, settings) as table:
        await table.page.look("told.length = 0")
        await table.open_dialog()
        async with connect(table.server.url, table.server.token("cho")):
            await asyncio.sleep(open_s / 2)
        await asyncio.sleep(open_s / 2)
        assert table.seen == ["online", "away"]

        await table.close_dialog()
        await until(lambda: table.seen == ["online", "away", "online"])
        # Cho's visit is long over when the page reads of it.
        await table.page.until("it is certain again", "told.at(-1) === 'offline'")
        assert await table.page.look("told") == ["offline?", "online?", "offline?", "offline"]
        assert not table.has_fired


@pytest.mark.long
async def test_a_typist_is_online_until_she_stops(browser_program, tmp_path):
    async with seated(browser_program, tmp_path, {"knobs": Knobs(auto_away_ms=8_000)}) as table:
        for _ in range(10):
            await table.page.say("Input.dispatchKeyEvent", type="keyDown", key="a")
            await asyncio.sleep(2)
        assert table.seen == ["online"]
        await until(lambda: table.seen == ["online", "away"])


@pytest.mark.long
async def test_a_page_that_declines_loses_its_seat(browser_program, tmp_path):
    async with seated(browser_program, tmp_path, {"knobs": _SHORT}, allowDormant=False) as table:
        await table.open_dialog()
        await until(lambda: table.has_fired)
        assert sorted(table.seen) == ["left", "offline", "online"]
        await table.close_dialog()


@pytest.mark.long
async def test_a_revocation_ends_a_session_behind_a_dialog(browser_program, tmp_path):
    async with seated(browser_program, tmp_path, {"knobs": _SHORT}) as table:
        await table.open_dialog()
        await until(lambda: "away" in table.seen)
        await table.server.backend.as_async().revoke("ann")
        await until(lambda: "offline" in table.seen, within_s=2)
        await table.close_dialog()
        await table.page.until("its client has ended", "told.includes('ended')")


@pytest.mark.long
async def test_a_frozen_tab_is_offline_after_five_minutes(browser_program, tmp_path):
    async with seated(browser_program, tmp_path, {"times": "quick"}) as table:
        await table.page.say("Page.setWebLifecycleState", state="frozen")
        frozen_at = time.monotonic()
        await until(lambda: "offline" in table.seen, within_s=320)
        assert time.monotonic() - frozen_at > 300
        await until(lambda: table.has_fired)
        await table.page.say("Page.setWebLifecycleState", state="active")
        await until(lambda: table.seen[-1] == "online")
