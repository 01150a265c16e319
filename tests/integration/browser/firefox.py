"""Controls a headless Firefox through WebDriver BiDi over one WebSocket."""

import asyncio
import base64
import contextlib
import itertools
import json
import shutil
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, Final

import aiohttp

from tests.integration.browser.page import LOOK_SECONDS, NavigatedError, Page

_STEP_SECONDS: Final = 60.0
_MESSAGE_BYTES: Final = 1 << 26
#: Without names, the browser reaches only the addresses that a test gives it.
_PREFERENCES: Final = {"network.dns.disabled": True, "network.trr.mode": 5, "network.proxy.type": 0}


def find_firefox() -> str | None:
    """Return the path of Firefox, or None."""
    return shutil.which("firefox-esr") or shutil.which("firefox")


class _Session:
    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._socket = socket
        self._ids = itertools.count(1)
        self._turn = asyncio.Lock()
        #: The uncaught exceptions of all pages.
        self.complaints: list[str] = []

    async def say(self, method: str, **params: Any) -> dict[str, Any]:
        """Send a command and return its result."""
        async with self._turn, asyncio.timeout(_STEP_SECONDS):
            number = next(self._ids)
            await self._socket.send_json({"id": number, "method": method, "params": params})
            while (told := await self._socket.receive_json()).get("id") != number:
                if told.get("params", {}).get("type") == "javascript":
                    self.complaints.append(told["params"]["text"])
        if "destroyed" in told.get("message", ""):
            raise NavigatedError(f"{method}: {told}")
        assert told["type"] == "success", f"{method}: {told}"
        result: dict[str, Any] = told["result"]
        return result


class FirefoxPage(Page):
    """A page of a Firefox."""

    def __init__(self, session: _Session, context: str) -> None:
        self._session = session
        self._context = context
        self.complaints = session.complaints

    async def window(self) -> FirefoxPage:
        made = await self._session.say("browsingContext.create", type="window")
        return FirefoxPage(self._session, made["context"])

    async def open(self, url: str) -> None:
        await self._tell("navigate", url=url, wait="interactive")

    async def look(self, expression: str) -> Any:
        told = await self._session.say(
            "script.evaluate",
            expression=f"JSON.stringify(({expression}) ?? null)",
            target={"context": self._context},
            awaitPromise=False,
        )
        assert told["type"] == "success", f"{expression}: {told}"
        return json.loads(told["result"]["value"])

    async def show(self, *, width: int, height: int) -> None:
        await self._tell("setViewport", viewport={"width": width, "height": height})

    async def screenshot(self, path: Path) -> None:
        told = await self._tell("captureScreenshot")
        await asyncio.to_thread(path.write_bytes, base64.b64decode(told["data"]))

    async def _tell(self, command: str, **params: Any) -> dict[str, Any]:
        method = f"browsingContext.{command}"
        return await self._session.say(method, context=self._context, **params)


@contextlib.asynccontextmanager
async def firefox(program: str, folder: Path) -> AsyncIterator[FirefoxPage]:
    """Yield the page of a browser that takes any certificate. Its profile goes into `folder`."""
    _write_profile(folder)
    flags = ("--headless", "--no-remote", "--remote-debugging-port=0", "--profile", folder)
    process = await asyncio.create_subprocess_exec(
        program, *flags, stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.DEVNULL
    )
    try:
        url = f"ws://127.0.0.1:{await _port(folder)}/session"
        async with (
            aiohttp.ClientSession() as http,
            http.ws_connect(url, max_msg_size=_MESSAGE_BYTES) as socket,
        ):
            session = _Session(socket)
            wishes = {"acceptInsecureCerts": True, "unhandledPromptBehavior": "dismiss"}
            await session.say("session.new", capabilities={"alwaysMatch": wishes})
            await session.say("session.subscribe", events=["log.entryAdded"])
            (first, *_) = (await session.say("browsingContext.getTree"))["contexts"]
            yield FirefoxPage(session, first["context"])
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.terminate()
        await process.wait()


def _write_profile(folder: Path) -> None:
    folder.mkdir(parents=True)
    lines = (f'user_pref("{name}", {json.dumps(to)});' for name, to in _PREFERENCES.items())
    (folder / "user.js").write_text("\n".join(lines))


async def _port(folder: Path) -> int:
    file = folder / "WebDriverBiDiServer.json"
    async with asyncio.timeout(_STEP_SECONDS):
        while True:
            with contextlib.suppress(OSError, ValueError):
                return int(json.loads(file.read_text())["ws_port"])
            await asyncio.sleep(LOOK_SECONDS)
