"""A SOCKS proxy that gives a browser a round trip of 300 ms, and fails chosen requests."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Final, Literal

from tests.integration.browser.chromium import Chromium

ROUND_TRIP_S: Final = 0.3
_BAD_GATEWAY: Final = b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"


class SlowNetwork:
    """Carries requests and WebSockets alike, and only to loopback."""

    def __init__(self) -> None:
        #: {start of a request, such as `POST /login`: the part that gets lost}. The page gets
        #: a 502 for both, but the backend has acted if only the answer is lost.
        self.loses: dict[str, Literal["request", "answer"]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._tasks.add(asyncio.create_task(self._relay(reader, writer)))

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            # Chromium offers one method, and then always gives the host as a name.
            await reader.readexactly(3)
            writer.write(b"\5\0")
            host = await reader.readexactly((await reader.readexactly(5))[-1])
            port = int.from_bytes(await reader.readexactly(2))
            if host in (b"127.0.0.1", b"localhost"):
                far_reader, far_writer = await asyncio.open_connection(host.decode(), port)
                writer.write(b"\5\0\0\1" + bytes(6))
                await self._exchange(reader, writer, far_reader, far_writer)

    async def _exchange(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        far_reader: asyncio.StreamReader,
        far_writer: asyncio.StreamWriter,
    ) -> None:
        lost = None

        def ask(data: bytes) -> None:
            nonlocal lost
            found = (what for start, what in self.loses.items() if data.startswith(start.encode()))
            lost = lost or next(found, None)
            if lost == "request":
                far_writer.close()
            else:
                far_writer.write(data)

        def answer(data: bytes) -> None:
            if lost:
                far_writer.close()
            else:
                writer.write(data)

        async def answers() -> None:
            await _carry(far_reader, answer)
            if lost:
                writer.write(_BAD_GATEWAY)
            writer.close()

        async with asyncio.TaskGroup() as group:
            group.create_task(answers())
            with contextlib.closing(far_writer):
                await _carry(reader, ask)


async def _carry(reader: asyncio.StreamReader, deliver: Callable[[bytes], None]) -> None:
    """Deliver each piece of a stream after half a round trip, and return as late after its end."""
    clock = asyncio.get_running_loop().time
    pieces: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

    async def read() -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                pieces.put_nowait((clock() + ROUND_TRIP_S / 2, data))
        pieces.put_nowait((clock() + ROUND_TRIP_S / 2, b""))

    async with asyncio.TaskGroup() as group:
        group.create_task(read())
        while True:
            due, data = await pieces.get()
            await asyncio.sleep(due - clock())
            if not data:
                return
            deliver(data)


@contextlib.asynccontextmanager
async def slow_browser(program: str, folder: Path) -> AsyncIterator[tuple[Chromium, SlowNetwork]]:
    """Yield a browser, and the network behind which all its windows are."""
    network = SlowNetwork()
    async with await asyncio.start_server(network._accept, "127.0.0.1", 0) as server:
        proxy = f"--proxy-server=socks5://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        try:
            async with Chromium(program, folder, proxy, "--proxy-bypass-list=<-loopback>") as page:
                yield page, network
        finally:
            for task in network._tasks:
                task.cancel()
            await asyncio.gather(*network._tasks, return_exceptions=True)


async def double_click(page: Chromium, selector: str, *, pause_s: float = 0.0) -> None:
    """Click twice at one place. After a pause, the second click hits whatever is there by then."""
    element = f"document.querySelector({selector!r})"
    await page.until(selector, f"{element}?.disabled === false")
    await page.look(f"{element}.scrollIntoView({{ block: 'nearest' }})")
    box = await page.look(f"{element}.getBoundingClientRect().toJSON()")
    at = {"x": box["x"] + box["width"] / 2, "y": box["y"] + box["height"] / 2, "button": "left"}
    for count, wait_s in ((1, pause_s), (2, 0.0)):
        for kind in ("mousePressed", "mouseReleased"):
            await page.say("Input.dispatchMouseEvent", type=kind, clickCount=count, **at)
        await asyncio.sleep(wait_s)
