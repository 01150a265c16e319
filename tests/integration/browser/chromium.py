"""Controls a headless Chromium through the DevTools protocol over one WebSocket."""

import asyncio
import base64
import contextlib
import itertools
import os
import shutil
from pathlib import Path
from typing import Any, Final, Self

import aiohttp

from tests.integration.browser.page import LOOK_SECONDS, NavigatedError, Page

_STEP_SECONDS: Final = 30.0
_FLAGS: Final = (
    "--headless=new",
    # The sandbox does not work as root, and tests often run as root.
    *(["--no-sandbox"] if os.geteuid() == 0 else []),
    "--disable-gpu",
    "--disable-dev-shm-usage",
    # Restrict the browser to local pages.
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
    "--disable-quic",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    # A fixed colour profile, even without a screen.
    "--force-color-profile=srgb",
    "--no-first-run",
    "--remote-debugging-port=0",
)
_MESSAGE_BYTES: Final = 1 << 26
_KEY_CODES: Final = {"Tab": 9, "Enter": 13, "ArrowRight": 39}
_TABS_MAX: Final = 30
_AIMS_MAX: Final = 10
_AIM: Final = """(selector) => {
  document.querySelector(selector).scrollIntoView({ block: "nearest" })
  const box = () => document.querySelector(selector)?.getBoundingClientRect()
  const aimed = box()
  window.hasMissed = false
  addEventListener("click", (event) => {
    window.hasMissed = JSON.stringify(box()) !== JSON.stringify(aimed)
    if (!window.hasMissed) return
    event.preventDefault()
    event.stopPropagation()
  }, { capture: true, once: true })
  return { x: aimed.x + aimed.width / 2, y: aimed.y + aimed.height / 2 }
}"""


def find_chromium() -> str | None:
    """Return the path of Chromium, or None."""
    return shutil.which("chromium") or shutil.which("chromium-browser")


class Chromium(Page):
    """A browser with one page. Records the page's errors.

    Args:
        program: The path of the browser.
        folder: An empty folder for its profile.
        flags: Further flags of the browser.
    """

    def __init__(self, program: str, folder: Path, *flags: str) -> None:
        self._program = program
        self._flags = flags
        self._folder = folder
        self._ids = itertools.count(1)
        self._answers: dict[int, asyncio.Future[dict[str, Any]]] = {}
        self._stack = contextlib.AsyncExitStack()
        self._socket: aiohttp.ClientWebSocketResponse | None = None
        #: Exceptions and errors of the page.
        self.complaints: list[str] = []

    async def __aenter__(self) -> Self:
        process = await asyncio.create_subprocess_exec(
            self._program,
            *_FLAGS,
            *self._flags,
            f"--user-data-dir={self._folder}",
            "about:blank",
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.DEVNULL,
        )
        self._stack.push_async_callback(self._end, process)
        try:
            await self._attach()
            # Runs first on exit, while the reply can still be read.
            self._stack.push_async_callback(self._close, process)
        except BaseException:
            await self._stack.aclose()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def window(self) -> Chromium:
        """Open another page in a window of its own. It ends with this browser at the latest."""
        made = await self.say("Target.createTarget", url="about:blank", newWindow=True)
        other = Chromium(self._program, self._folder)
        self._stack.push_async_exit(other)
        await other._attach(made["targetId"])
        return other

    async def _attach(self, target: str | None = None) -> None:
        """Connect to a page, by default to the only one."""
        port = await self._port()
        http = await self._stack.enter_async_context(aiohttp.ClientSession())
        async with http.get(f"http://127.0.0.1:{port}/json/list") as response:
            pages = [one for one in await response.json() if one["type"] == "page"]
        (page,) = [one for one in pages if target in (None, one["id"])]
        self._socket = await http.ws_connect(
            page["webSocketDebuggerUrl"], max_msg_size=_MESSAGE_BYTES
        )
        self._stack.push_async_callback(self._socket.close)
        reading = asyncio.create_task(self._read())
        self._stack.callback(reading.cancel)
        for domain in ("Page", "Runtime", "Log"):
            await self.say(f"{domain}.enable")

    async def say(self, method: str, **params: Any) -> dict[str, Any]:
        """Send a command and return its result."""
        assert self._socket is not None
        number = next(self._ids)
        answer = self._answers[number] = asyncio.get_running_loop().create_future()
        await self._socket.send_json({"id": number, "method": method, "params": params})
        async with asyncio.timeout(_STEP_SECONDS):
            told = await answer
        if "navigated" in told.get("error", {}).get("message", ""):
            raise NavigatedError(f"{method}: {told}")
        assert "error" not in told, f"{method}: {told}"
        result: dict[str, Any] = told["result"]
        return result

    async def open(self, url: str) -> None:
        """Go to a page."""
        await self.say("Page.navigate", url=url)

    async def look(self, expression: str) -> Any:
        """Evaluate a JavaScript expression in the page."""
        told = await self.say("Runtime.evaluate", expression=expression, returnByValue=True)
        assert "exceptionDetails" not in told, f"{expression}: {told}"
        return told["result"].get("value")

    async def click(self, selector: str) -> None:
        """Click with the mouse on the middle of an element, and so on whatever covers it.

        If the element has moved since it was aimed at, the page gets nothing of that click.
        """
        for _ in range(_AIMS_MAX):
            at = await self.look(f"({_AIM})({selector!r})")
            for kind in ("mousePressed", "mouseReleased"):
                await self.say(
                    "Input.dispatchMouseEvent", type=kind, button="left", clickCount=1, **at
                )
            if not await self._glance("window.hasMissed"):
                return
        raise AssertionError(f"{selector} does not hold still")

    async def key(self, name: str) -> None:
        """Press and release a key."""
        key = {"key": name, "windowsVirtualKeyCode": _KEY_CODES[name]}
        text = "\r" if name == "Enter" else ""
        await self.say("Input.dispatchKeyEvent", type="keyDown", text=text, **key)
        await self.say("Input.dispatchKeyEvent", type="keyUp", **key)

    async def tab_to(self, selector: str) -> None:
        """Press Tab until an element has the focus."""
        for _ in range(_TABS_MAX):
            if await self.look(f"document.activeElement.matches({selector!r})"):
                return
            await self.key("Tab")
        raise AssertionError(f"Tab does not reach {selector}")

    async def show(self, *, width: int, height: int, dark: bool = False) -> None:
        """Set the window size and the preferred colour scheme."""
        await self.say(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=1,
            mobile=False,
        )
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        await self.say("Emulation.setEmulatedMedia", features=[scheme])

    async def screenshot(self, path: Path) -> None:
        """Save a screenshot as PNG."""
        told = await self.say("Page.captureScreenshot", format="png")
        await asyncio.to_thread(path.write_bytes, base64.b64decode(told["data"]))

    async def _port(self) -> int:
        file = self._folder / "DevToolsActivePort"
        async with asyncio.timeout(_STEP_SECONDS):
            while True:
                with contextlib.suppress(OSError, ValueError, IndexError):
                    return int(file.read_text().splitlines()[0])
                await asyncio.sleep(LOOK_SECONDS)

    async def _read(self) -> None:
        assert self._socket is not None
        async for message in self._socket:
            told = message.json()
            match told.get("method"):
                case "Runtime.exceptionThrown":
                    self.complaints.append(str(told["params"]["exceptionDetails"]))
                case "Log.entryAdded" if told["params"]["entry"]["level"] == "error":
                    self.complaints.append(str(told["params"]["entry"]))
            answer = self._answers.pop(told.get("id", 0), None)
            if answer is not None and not answer.done():
                answer.set_result(told)

    async def _close(self, process: asyncio.subprocess.Process) -> None:
        """Shut down all browser processes cleanly."""
        with contextlib.suppress(AssertionError, TimeoutError, ConnectionError):
            await self.say("Browser.close")
            return
        # The test has closed the page, and with it the connection.
        with contextlib.suppress(ProcessLookupError):
            process.terminate()

    async def _end(self, process: asyncio.subprocess.Process) -> None:
        try:
            async with asyncio.timeout(_STEP_SECONDS):
                await process.wait()
        except TimeoutError:
            process.kill()
            await process.wait()
