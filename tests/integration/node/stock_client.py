"""Runs stock clients in separate processes, and a load balancer in front of a cluster."""

import asyncio
import itertools
import json
import signal
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Self
from urllib.parse import urlsplit

FOLDER = Path(__file__).parents[2] / "node"
#: The default timeout of each step.
STEP_SECONDS = 15.0

HandlerCall = dict[str, Any]


class StockClient:
    """Controls an unmodified npm client through a pipe, and records the calls of its handlers.

    Args:
        package: The name in tests/node/package.json, such as `phoenix-1-7` or `realtime-2-99`.
        url: The URL of the socket, without `/websocket`.
        params: The socket's params; see tests/node/phoenix_client.cjs and supabase_client.cjs.
    """

    def __init__(self, package: str, url: str, **params: Any) -> None:
        self._arguments = (package, url, json.dumps(params))
        self._process: asyncio.subprocess.Process | None = None
        self._reading: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()
        self._ids = itertools.count(1)
        self.received: list[HandlerCall] = []

    async def __aenter__(self) -> Self:
        self._process = await asyncio.create_subprocess_exec(
            "node",
            _script_of(self._arguments[0]),
            *self._arguments,
            cwd=FOLDER,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            limit=1 << 24,
        )
        self._reading = asyncio.create_task(self._read())
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._process is not None
        assert self._process.stdin is not None
        self._process.stdin.close()
        try:
            async with asyncio.timeout(STEP_SECONDS):
                await self._process.wait()
        except TimeoutError:
            self._process.kill()
            await self._process.wait()
        if self._reading is not None:
            await self._reading

    async def _read(self) -> None:
        assert self._process is not None
        assert self._process.stdout is not None
        async for line in self._process.stdout:
            self.received.append(json.loads(line))
            self._changed.set()

    def stop_reading(self) -> None:
        """Suspend the client's process, so that it reads nothing until `read_on`."""
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)

    def read_on(self) -> None:
        """Resume the client's process."""
        assert self._process is not None
        self._process.send_signal(signal.SIGCONT)

    def order(self, order: str, **more: Any) -> int:
        """Send a command to the client, and return the id that its reply will have."""
        assert self._process is not None
        assert self._process.stdin is not None
        number = next(self._ids)
        line = json.dumps({"order": order, "id": number, **more})
        self._process.stdin.write(line.encode() + b"\n")
        return number

    async def until(self, what: str, condition: Callable[[], Any]) -> Any:
        """Return the first truthy result of `condition`, checking after each event."""
        try:
            async with asyncio.timeout(STEP_SECONDS):
                while not (found := condition()):
                    self._changed.clear()
                    await self._changed.wait()
                return found
        except TimeoutError:
            raise AssertionError(
                f"timed out waiting for: {what}; received {self.received[-12:]}"
            ) from None

    async def connect(self) -> Self:
        """Connect, and return when the socket is open."""
        opened = len(self.of("open"))
        self.order("connect")
        await self.until("the socket opens", lambda: len(self.of("open")) > opened)
        return self

    async def answer(self, number: int) -> HandlerCall:
        """Wait for the reply to a command, and return it."""
        found: HandlerCall = await self.until(
            f"an answer to {number}",
            lambda: next((call for call in self.received if call.get("id") == number), None),
        )
        return found

    async def join(self, topic: str, **params: Any) -> HandlerCall:
        """Join a channel, and return the answer."""
        return await self.answer(self.order("join", topic=topic, params=params))

    async def push(self, topic: str, name: str, payload: object) -> HandlerCall:
        """Push an event, and return the answer."""
        return await self.answer(self.order("push", topic=topic, name=name, payload=payload))

    async def leave(self, topic: str) -> HandlerCall:
        """Leave a channel, and return the answer."""
        return await self.answer(self.order("leave", topic=topic))

    async def listed(self, topic: str) -> dict[str, list[dict[str, Any]]]:
        """Return the members as the client's own `Presence` lists them."""
        found: dict[str, list[dict[str, Any]]] = (
            await self.answer(self.order("list", topic=topic))
        )["presences"]
        return found

    def of(self, *events: str, key: str | None = None) -> list[HandlerCall]:
        """Return the events of these types, oldest first, optionally only those about `key`."""
        return [
            call
            for call in self.received
            if call["event"] in events and (key is None or call.get("key") == key)
        ]

    async def until_listed(self, topic: str, **keys: int) -> None:
        """Wait until exactly these keys are listed, each with the given number of metas."""
        seen: dict[str, int] = {}
        for _ in range(200):
            mark = len(self.received)
            seen = {key: len(metas) for key, metas in (await self.listed(topic)).items()}
            if seen == keys:
                return
            # The list cannot change until another event arrives.
            await self.until(f"{keys} instead of {seen}", partial(self._is_beyond, mark + 1))
        raise AssertionError(f"timed out waiting for: {keys}; there are {seen}")

    def _is_beyond(self, mark: int) -> bool:
        return len(self.received) > mark


def _script_of(package: str) -> str:
    """Return the script that controls a package."""
    return "supabase_client.cjs" if package.startswith("realtime") else "phoenix_client.cjs"


class Balancer:
    """Forwards each connection to the first gateway that accepts it.

    Args:
        urls: The gateways, in the order in which they are tried.
        sockets: Whether to allow WebSocket upgrades.
    """

    def __init__(self, urls: list[str], *, sockets: bool = True) -> None:
        self._sockets = sockets
        #: In the order in which they are tried.
        self.gateways = [(parts.hostname, parts.port) for parts in map(urlsplit, urls)]
        self._server: asyncio.Server | None = None
        self._pumps: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._server is not None
        self._server.close()
        for pump in list(self._pumps):
            pump.cancel()
        await asyncio.gather(*self._pumps, return_exceptions=True)

    @property
    def url(self) -> str:
        """The URL of the Phoenix socket through the balancer."""
        return f"{self.base}/socket"

    @property
    def base(self) -> str:
        """The balancer's URL, without a path."""
        assert self._server is not None
        return f"ws://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for gateway in list(self.gateways):
            try:
                back_reader, back_writer = await asyncio.open_connection(*gateway)
                break
            except OSError:
                # Try this gateway last, even if it restarts soon: long-polling clients have moved
                # their sessions to another one.
                self.gateways.remove(gateway)
                self.gateways.append(gateway)
        else:
            writer.transport.abort()
            return
        if not self._sockets:
            head = await reader.read(1 << 16)
            if b"upgrade: websocket" in head.lower():
                writer.transport.abort()
                back_writer.transport.abort()
                return
            back_writer.write(head)
        for source, sink, other in (
            (reader, back_writer, writer),
            (back_reader, writer, back_writer),
        ):
            pump = asyncio.create_task(_pump(source, sink, other))
            self._pumps.add(pump)
            pump.add_done_callback(self._pumps.discard)


async def _pump(
    source: asyncio.StreamReader, sink: asyncio.StreamWriter, other: asyncio.StreamWriter
) -> None:
    try:
        while data := await source.read(1 << 16):
            sink.write(data)
            await sink.drain()
    except OSError:
        pass
    finally:
        # If either side is lost, abort both without a close frame.
        sink.transport.abort()
        other.transport.abort()
