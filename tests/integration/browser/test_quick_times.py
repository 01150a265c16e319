"""Under the quick times, what a browser does to a page signs nobody off."""

import asyncio
import contextlib

import pytest

from presence_actors import connect
from presence_actors.client.events import Status
from tests.integration.browser.chromium import Chromium
from tests.integration.free_ports import first_of_free_ports
from tests.integration.serving import serving

pytestmark = [pytest.mark.browser, pytest.mark.long]

#: Chromium throttles a hidden page's chained timers after this time instead of five minutes.
_SOON = "--enable-features=IntensiveWakeUpThrottling:grace_period_seconds/1"
#: A user whose name ends in `-old` does not ask for prompts, like a client of 0.3.0.
_CONNECT = """
  window.Old = class extends WebSocket {
    send(text) { super.send(text.replace(',"prompt","dormant"', "")) }
  }
  import("/v1/presence.js").then(({ connect }) => {
    window.clients = USERS.map((user) => connect(location.origin, {
      token: `dev:${user}`, ...(user.endsWith("-old") && { WebSocket: Old }),
    }))
  })
"""
_PROBE = "window.ticks = []; setInterval(() => ticks.push(Date.now()), 100)"
_SINCE_TICK_MS = "Date.now() - ticks.at(-1)"
#: Stricter than Chromium, which spares a timer that a frame's handler has set.
_DELAY_ALL_TIMERS = """
  const punctual = setTimeout
  window.setTimeout = (run, ms) => punctual(run, Math.max(ms, 60_000))
"""


async def sign_in(page, *users):
    await page.until("the page has loaded", "location.pathname === '/healthz' && !window.clients")
    await page.look(_CONNECT.replace("USERS", repr(list(users))))
    await page.until("its clients are connected", "window.clients?.every((one) => one.connected)")


@contextlib.asynccontextmanager
async def watching(url, *users):
    """Yield the watch, and the set of users that it has ever shown as `offline`."""
    gone = set()
    async with connect(url, "dev:watcher") as client:
        watch = await client.watch(list(users))

        async def note():
            async for event in client.events():
                if isinstance(event, Status) and event.status == "offline":
                    gone.add(event.user)

        gone.update(user for user in users if watch.statuses[user].status == "offline")
        noting = asyncio.create_task(note())
        try:
            yield watch, gone
        finally:
            noting.cancel()


async def test_a_reload_a_hidden_tab_and_a_restart_sign_nobody_off(browser_program, tmp_path):
    flags = ("--times=quick", "--port", first_of_free_ports(1), "--metrics-port=off")
    state = {"PRESENCE_STATE_DIR": str(tmp_path / "state")}
    staying = ("hidden", "hidden-old", "reloading")
    async with contextlib.AsyncExitStack() as stack:
        server = stack.enter_context(contextlib.ExitStack())
        served = server.enter_context(serving(*flags, **state))
        hidden = await stack.enter_async_context(Chromium(browser_program, tmp_path / "b", _SOON))
        await hidden.open(f"{served.http_url}/healthz")
        await sign_in(hidden, "hidden", "hidden-old")
        await hidden.look(_PROBE)
        await hidden.say("Target.createTarget", url="about:blank")
        await hidden.until("another tab covers the page", "document.hidden")
        reloading = await hidden.window()
        await reloading.open(f"{served.http_url}/healthz")
        await sign_in(reloading, "reloading")
        watch, gone = await stack.enter_async_context(watching(served.url, *staying, "absent"))

        await reloading.say("Page.reload")
        await sign_in(reloading, "reloading")
        # Longer than a lease and a grace period.
        await hidden.until("timers stand still", f"{_SINCE_TICK_MS} > 20_000", within_s=120)
        assert gone == {"absent"}

        await asyncio.to_thread(server.close)
        await asyncio.to_thread(server.enter_context, serving(*flags, **state))
        await asyncio.sleep(25)
        assert watch.statuses["absent"].certain, "the server still waits for its clients"
        assert [watch.statuses[user].status for user in staying] == 3 * ["online"]
        assert gone == {"absent"}
        assert await hidden.look("ticks.filter((at) => at > Date.now() - 45_000).length") <= 1


async def test_prompts_keep_a_page_online_whose_timers_all_wait_a_minute(browser_program, tmp_path):
    with serving("--times=quick") as served:
        async with Chromium(browser_program, tmp_path / "b") as page:
            await page.open(f"{served.http_url}/healthz")
            await page.until("the page has loaded", "location.pathname === '/healthz'")
            await page.look(_DELAY_ALL_TIMERS)
            await sign_in(page, "late", "late-old")
            async with watching(served.url, "late", "late-old") as (watch, gone):
                await asyncio.sleep(30)
                assert (gone, watch.statuses["late"].status) == ({"late-old"}, "online")
