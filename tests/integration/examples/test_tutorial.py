"""Runs each code block of both tutorials, and checks that the app behaves as described."""

import asyncio
import json
import re
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from subprocess import Popen
from typing import NamedTuple, TextIO

import aiohttp
import pytest

from presence_actors.backend import AsyncBackend
from presence_actors.client import connect
from tests.integration.browser.chromium import Chromium
from tests.integration.browser.conftest import browser_program  # noqa: F401  # a fixture
from tests.integration.browser.slow_network import double_click, slow_browser
from tests.integration.examples.reader import ACTIVATE, Reader, code_blocks, stop
from tests.integration.nginx import run_nginx
from tests.integration.serving import Served

pytestmark = [pytest.mark.sockets, pytest.mark.slow]


class Blocks(NamedTuple):
    """All code blocks of the page. One more fails every test here, until `followed` runs it."""

    install: str
    make_keys: str
    serve: str
    backend: str
    start_backend: str
    page: str


class Tutorial(NamedTuple):
    """The running services after step 3 of the tutorial."""

    url: str
    cluster: Served
    backend: Popen
    backend_output: TextIO
    start_service: Callable[[], object]
    start_backend: Callable[[], object]

    async def prints(self, line: str) -> None:
        """Assert the next change that the backend prints."""
        printed = ""
        async with asyncio.timeout(30):
            while not (change := re.search(r"(?m)^(\w+ is \w+)\n", printed)):
                await asyncio.sleep(0.02)
                printed += self.backend_output.readline()
        assert change[1] == line

    async def token(self, http: aiohttp.ClientSession, name: str, password: str) -> str:
        """Log in, as the page does."""
        form = {"name": name, "password": password}
        async with http.post(f"{self.url}/login", data=form) as answer:
            assert answer.status == 200
        async with http.get(f"{self.url}/token") as answer:
            return await answer.text()


@asynccontextmanager
async def followed(
    folder: Path, *more: str, installs: bool = False, has_chat: bool = False
) -> AsyncIterator[Tutorial]:
    """Follow the tutorial's steps. Without `installs`, this environment stands in for a new one."""
    blocks = Blocks(*code_blocks("docs/tutorial.md"))
    with Reader(folder) as reader:
        if installs:
            reader.clones()
            reader.runs(blocks.install)
            reader.folder /= "friends"
        else:
            reader.runs("mkdir -p .venv/bin && touch .venv/bin/activate")
        reader.runs(blocks.make_keys)
        serve = " ".join([blocks.serve.strip(), "--json", "--knob=webhook_debounce=200ms", *more])
        start_service = partial(reader.starts, ACTIVATE + serve, ready="metrics_urls")
        process, output = start_service()
        cluster = Served(process, **json.loads(re.search(r'{"url".*}', output.read_text())[0]))
        source = blocks.backend
        if has_chat:
            channels, chat_page = code_blocks("docs/chat.md")
            source = "".join(source.splitlines(keepends=True)[:-3]) + channels
            reader.saves("chat.html", chat_page)
        reader.saves("backend.py", source)
        start_backend = partial(reader.starts, blocks.start_backend, ready="Running on")
        backend, output = start_backend()
        reader.saves("index.html", blocks.page)
        with output.open() as lines:
            url = f"http://127.0.0.1:{reader.app_port}"
            yield Tutorial(url, cluster, backend, lines, start_service, start_backend)


def _browser() -> aiohttp.ClientSession:
    """Return an HTTP session that also keeps cookies from IP addresses."""
    return aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True))


@pytest.mark.parametrize("installs", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_the_tutorial_backend_logs_users_in_and_receives_webhooks(
    tmp_path: Path, installs: bool
) -> None:
    async with followed(tmp_path, installs=installs) as tutorial, _browser() as http:
        url = tutorial.url
        async with http.get(f"{url}/friends") as answer:
            assert answer.status == 401
        async with http.post(f"{url}/login", data={"name": "ben", "password": "x"}) as answer:
            assert answer.status == 403
        async with http.post(f"{url}/presence", data=b"{}") as answer:
            assert answer.status == 401
        token = await tutorial.token(http, "ben", "banana")
        async with http.get(f"{url}/friends") as answer:
            assert await answer.json() == ["ann", "cho"]
        async with connect(tutorial.cluster.urls, token):
            await tutorial.prints("ben is online")
            async with http.post(f"{url}/hello/ben") as answer:
                assert await answer.text() == "ben gets a message"
        await tutorial.prints("ben is offline")
        async with http.post(f"{url}/hello/ben") as answer:
            assert await answer.text() == "ben gets a mail"


@pytest.mark.browser
async def test_the_page_of_the_tutorial_shows_friends_as_they_come_and_go(
    browser_program: str,  # noqa: F811  # as above
    tmp_path: Path,
) -> None:
    async with AsyncExitStack() as stack:
        tutorial = await stack.enter_async_context(followed(tmp_path))
        http = await stack.enter_async_context(_browser())
        page, _ = await stack.enter_async_context(slow_browser(browser_program, tmp_path / "web"))
        await _log_in(page, tutorial)
        await tutorial.prints("ann is online")
        token = await tutorial.token(http, "ben", "banana")
        async with connect(tutorial.cluster.urls, token):
            await page.until("ben comes", _shows("ben is online", "cho is offline"))
            await tutorial.prints("ben is online")
            await page.look("document.querySelector('#friends button').click()")
            await page.until("a message", "answer.textContent === 'ben gets a message'")
        await page.until("ben goes", _shows("ben is offline", "cho is offline"))
        # Network errors are expected: /friends before the login, and the missing favicon.
        assert [one for one in page.complaints if "'source': 'network'" not in one] == []
        tutorial.cluster.process.terminate()
        await page.until("nothing is certain", _shows("ben is offline?", "cho is offline?"))


@pytest.mark.browser
@pytest.mark.long
async def test_the_page_says_what_is_wrong_and_recovers_by_itself(
    browser_program: str,  # noqa: F811  # as above
    tmp_path: Path,
) -> None:
    async with (
        followed(tmp_path) as tutorial,
        slow_browser(browser_program, tmp_path / "web") as (page, network),
    ):
        reads, is_live = partial(_reads, page), partial(_is_live, page)
        await page.show(width=375, height=667)
        await page.open(tutorial.url)
        await _submit(page, "pear")
        await reads("answer", "wrong name or password")
        network.loses["POST /login"] = "request"
        await _submit(page, "apple")
        await reads("answer", "No answer. Try again.")
        assert await page.look("[login.name.value, login.password.value]") == ["ann", "apple"]
        await page.screenshot(tmp_path / "tutorial-failed.png")

        # She logs in while the service is down.
        network.loses.clear()
        await asyncio.to_thread(stop, tutorial.cluster.process)
        await double_click(page, "#login button")
        await reads("notice", "Waiting for the presence service…")
        service, _ = await asyncio.to_thread(tutorial.start_service)
        await is_live()
        for pause_s in (0, 1):
            await page.look("performance.clearResourceTimings()")
            await double_click(page, "#friends button", pause_s=pause_s)
            await reads("answer", "ben gets a mail")
            assert await page.look("performance.getEntriesByType('resource').length") == 1

        await asyncio.to_thread(stop, service)
        await reads("notice", "Reconnecting…")
        await page.click("#friends button:last-child")
        await reads("answer", "cho gets a mail")
        await page.screenshot(tmp_path / "tutorial-down.png")
        await asyncio.to_thread(stop, tutorial.backend)
        await page.click("#friends button")
        await reads("answer", "No answer. Try again.")
        await asyncio.to_thread(tutorial.start_backend)
        await asyncio.to_thread(tutorial.start_service)
        await is_live()
        await page.click("#friends button")
        await reads("answer", "ben gets a mail")

        # Her login expires; then the backend ends her next session.
        await page.say("Network.clearBrowserCookies")
        await page.click("#friends button")
        await _is_signed_off(page)
        await page.screenshot(tmp_path / "tutorial-ended.png")
        await _submit(page, "apple")
        await page.until("the new page", "window.login?.hidden")
        await is_live()
        key = (tmp_path / "token.key").read_bytes()
        async with AsyncBackend(tutorial.cluster.urls, key=key) as presence:
            await presence.kick("ann")
        await _is_signed_off(page)
        assert [one for one in page.complaints if "'source': 'network'" not in one] == []


_SLOW_TOKEN = """{
  const quick = fetch
  window.fetch = (url, ...rest) =>
    new Promise((go) => setTimeout(go, url.includes("token") ? sessionStorage.tokenMs : 0))
      .then(() => quick(url, ...rest))
}"""


@pytest.mark.browser
async def test_the_page_survives_back_and_reloads_behind_nginx(
    browser_program: str,  # noqa: F811  # as above
    tmp_path: Path,
) -> None:
    async with AsyncExitStack() as stack:
        tutorial = await stack.enter_async_context(followed(tmp_path, "--nodes=2"))
        nginx = run_nginx(tmp_path, tutorial.cluster.urls, prefix=True)
        proxy = await stack.enter_async_context(nginx)
        html = tmp_path / "index.html"
        html.write_text(re.sub(r"\w+://127.0.0.1:\d+", proxy, html.read_text()))
        http = await stack.enter_async_context(_browser())
        page, _ = await stack.enter_async_context(slow_browser(browser_program, tmp_path / "web"))
        await _log_in(page, tutorial)
        token = await tutorial.token(http, "ben", "banana")
        ben = await stack.enter_async_context(connect(proxy, token))
        watch = await ben.watch(["ann"])

        async def ben_sees(status: str, reason: str | None = None) -> None:
            event = await asyncio.wait_for(anext(watch.stream), 20)
            assert (event.status, event.reason or None) == (status, reason)

        await page.look("window.wasHere = true; location.href = '/friends'")
        await page.until("the page is left", "location.pathname === '/friends'")
        await ben.set_status("away")
        await page.look("history.back()")
        is_live = _shows("ben is away", "cho is offline")
        await page.until("the cached page is live", f"window.wasHere && {is_live}")

        await page.say("Page.addScriptToEvaluateOnNewDocument", source=_SLOW_TOKEN)
        for token_ms in (0, 0, 0, 4_000):
            await page.look(f"sessionStorage.tokenMs = {token_ms}")
            await page.look("window.wasHere = true; location.reload()")
            await page.until("the new page is live", f"!window.wasHere && {is_live}")
            assert watch.stream.take() is None
            assert await _sessions(http, tutorial.cluster) == 2  # Ann's and Ben's
        assert await page.look("performance.now()") > 4_000

        await page.say("Target.createTarget", url="about:blank")
        await page.say("Page.close")
        await ben_sees("offline", "left")


@pytest.mark.browser
async def test_the_chat_shows_members_and_typing_and_pushes_only_to_the_absent(
    browser_program: str,  # noqa: F811  # as above
    tmp_path: Path,
) -> None:
    async with AsyncExitStack() as stack:
        tutorial = await stack.enter_async_context(followed(tmp_path, has_chat=True))
        http = await stack.enter_async_context(_browser())
        page = await stack.enter_async_context(Chromium(browser_program, tmp_path / "web"))
        design = f"{tutorial.url}/design/"

        def pushes() -> list[str]:
            return re.findall(r"push to (\w+)", tutorial.backend_output.read())

        await tutorial.token(http, "cho", "cherry")
        for path in ("", "permit", "messages"):
            async with http.get(design + path) as answer:
                assert answer.status == 403
        token = await tutorial.token(http, "ben", "banana")
        async with http.post(design + "messages", data="early"):
            assert pushes() == ["ann"]
        await _log_in(page, tutorial)
        await page.open(design)
        await _reads(page, "members", "ann is online\nben is offline")
        await _reads(page, "messages", "ben: early")

        async with connect(tutorial.cluster.urls, token) as ben:
            async with http.get(design + "permit") as answer:
                room = await ben.join("design", permit=await answer.text())
            await _reads(page, "members", "ann is online\nben is online")
            await room.send("typing", {"typing": True})
            await _reads(page, "typing", "ben is typing")
            async with http.post(design + "messages", data="hello"):
                assert pushes() == []
            await _reads(page, "messages", "ben: early\nben: hello")
        await _reads(page, "members", "ann is online\nben is offline")
        await page.look("text.value = 'bye'")
        await page.click("#send")
        await page.until("it is sent", "!text.value && messages.textContent.endsWith('ann: bye')")
        assert pushes() == ["ben"]
        assert [one for one in page.complaints if "'source': 'network'" not in one] == []


async def _reads(page: Chromium, part: str, text: str) -> None:
    await page.until(text, f"window.{part}?.textContent === {text!r}")


async def _is_live(page: Chromium) -> None:
    is_live = "window.friends?.innerText.includes('ben is') && !notice.textContent"
    await page.until("the page is live", is_live, within_s=60)


async def _is_signed_off(page: Chromium) -> None:
    await _reads(page, "notice", "You are signed off.")
    assert await page.look("[login.hidden, friends.checkVisibility()]") == [False, False]


async def _submit(page: Chromium, password: str) -> None:
    await page.until("the form is shown", "document.querySelector('#login:not([hidden])') !== null")
    await page.look(f"[login.name.value, login.password.value] = ['ann', {password!r}]")
    await page.click("#login button")


async def _log_in(page: Chromium, tutorial: Tutorial) -> None:
    await page.open(tutorial.url)
    await _submit(page, "apple")
    await page.until("friends are shown", _shows("ben is offline", "cho is offline"))


async def _sessions(http: aiohttp.ClientSession, cluster: Served) -> float:
    """Return the number of sessions at all gateways."""
    text = "".join([await (await http.get(url)).text() for url in cluster.metrics_urls])
    return sum(map(float, re.findall(r"(?m)^presence_sessions{\S*} (\S+)", text)))


def _shows(*lines: str) -> str:
    buttons = "[...document.querySelectorAll('#friends button')]"
    return f"{buttons}.map((one) => one.textContent).join() === '{','.join(lines)}'"
