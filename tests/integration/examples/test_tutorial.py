"""Extracts the tutorial's files from the page and checks that they behave as described."""

from __future__ import annotations

import asyncio
import re
import sys
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import aiohttp
import pytest

from presence_actors.client import connect
from tests.integration.browser.chromium import Chromium
from tests.integration.browser.conftest import browser_program  # noqa: F401  # a fixture
from tests.integration.free_ports import first_of_free_ports
from tests.integration.nginx import run_nginx
from tests.integration.serving import Served, serving
from tests.project_files import ROOT, text_of

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

_PAGE = ROOT / "docs" / "tutorial.md"
_FILE = re.compile(r"Save this as `([\w.]+)`.*?```\w+\n(.*?)```", re.DOTALL)
_KEYS = re.compile(r"^\$ (\(umask .*\))$", re.MULTILINE)
_BACKEND, _GATEWAY = "127.0.0.1:8000", "127.0.0.1:4000"


class Tutorial(NamedTuple):
    """The running services after step 3 of the tutorial."""

    url: str
    cluster: Served
    backend: asyncio.subprocess.Process

    async def prints(self, line: str) -> None:
        assert self.backend.stdout is not None
        async with asyncio.timeout(30):
            while (printed := (await self.backend.stdout.readline()).decode().strip()) != line:
                assert printed.startswith(("=", "(Press", "")), printed
                assert not re.fullmatch(r"\w+ is \w+", printed), printed

    async def token(self, http: aiohttp.ClientSession, name: str, password: str) -> str:
        """Log in, as the page does."""
        form = {"name": name, "password": password}
        async with http.post(f"{self.url}/login", data=form) as answer:
            assert answer.status == 200
        async with http.get(f"{self.url}/token") as answer:
            return await answer.text()


@asynccontextmanager
async def followed(folder: Path, *more: str) -> AsyncIterator[Tutorial]:
    """Follow the tutorial's steps, using free ports."""
    page = text_of(_PAGE)
    (make_keys,) = _KEYS.findall(page)
    await (await asyncio.create_subprocess_shell(make_keys, cwd=folder)).wait()
    backend = f"127.0.0.1:{first_of_free_ports(1)}"
    (line,) = re.findall(r"(?m)^\$ presence serve (.*)", page)
    flags = (*line.replace(_BACKEND, backend).split(), "--knob=webhook_debounce=200ms", *more)
    with serving(*flags, folder=folder) as cluster:
        gateway = cluster.urls[0].removeprefix("ws://")
        for name, text in _FILE.findall(page):
            ours = text.replace(_GATEWAY, gateway).replace("port=8000", f"port={backend[10:]}")
            (folder / name).write_text(ours, encoding="utf-8")
        process = await asyncio.create_subprocess_exec(
            sys.executable, "backend.py", cwd=folder, stdout=asyncio.subprocess.PIPE
        )
        try:
            tutorial = Tutorial(f"http://{backend}", cluster, process)
            await tutorial.prints(f"======== Running on http://{backend} ========")
            yield tutorial
        finally:
            process.terminate()
            await process.wait()


def _browser() -> aiohttp.ClientSession:
    """Return an HTTP session that also keeps cookies from IP addresses."""
    return aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True))


async def test_the_tutorial_backend_logs_users_in_and_receives_webhooks(tmp_path: Path) -> None:
    async with followed(tmp_path) as tutorial, _browser() as http:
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
        page = await stack.enter_async_context(Chromium(browser_program, tmp_path / "profile"))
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
        page = await stack.enter_async_context(Chromium(browser_program, tmp_path / "profile"))
        await _log_in(page, tutorial)
        token = await tutorial.token(http, "ben", "banana")
        ben = await stack.enter_async_context(connect(proxy, token))
        watch = await ben.watch(["ann"])

        async def ben_sees(status: str, reason: str | None = None) -> None:
            event = await asyncio.wait_for(anext(watch.stream), 20)
            assert (event.status, event.reason or None) == (status, reason)

        await page.look("window.wasHere = true; location.href = '/friends'")
        await ben_sees("offline", "left")
        await ben.set_status("away")
        await page.look("history.back()")
        await ben_sees("online")
        is_live = _shows("ben is away", "cho is offline")
        await page.until("the cached page is live", f"window.wasHere && {is_live}")

        quick = 0
        async with asyncio.timeout(120):
            while quick < 8:
                began = time.monotonic()
                await page.look("window.wasHere = true; location.reload()")
                await page.until("the new page is live", f"!window.wasHere && {is_live}")
                if time.monotonic() - began < 1.8:
                    quick += 1
                    assert watch.stream.take() is None
                    assert await _sessions(http, tutorial.cluster) == 2  # Ann's and Ben's
                else:  # On a busy machine a reload may outlast the session.
                    await asyncio.sleep(2)
                    watch.stream.clear()

        await page.say("Target.createTarget", url="about:blank")
        await page.say("Page.close")
        await ben_sees("offline", "left")


async def _log_in(page: Chromium, tutorial: Tutorial) -> None:
    await page.open(tutorial.url)
    await page.until("the form is shown", "document.querySelector('#login:not([hidden])') !== null")
    await page.look("[login.name.value, login.password.value] = ['ann', 'apple']; login.submit()")
    await page.until("friends are shown", _shows("ben is offline", "cho is offline"))


async def _sessions(http: aiohttp.ClientSession, cluster: Served) -> float:
    """Return the number of sessions at all gateways."""
    text = "".join([await (await http.get(url)).text() for url in cluster.metrics_urls])
    return sum(map(float, re.findall(r"(?m)^presence_sessions{\S*} (\S+)", text)))


def _shows(*lines: str) -> str:
    buttons = "[...document.querySelectorAll('#friends button')]"
    return f"{buttons}.map((one) => one.textContent).join() === '{','.join(lines)}'"
