"""The WebSockets of a session, on aiohttp: one, and while another is tried, a second one.

Turns `OpenConnection`, `Say` and `CloseConnection` into sockets and frames, and what happens to
them into events. After `close` nothing more is reported of the connection.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import aiohttp
import msgspec
import yarl

from presence_actors.client.validation import token_of
from presence_actors.core.events import (
    ConnectFailed,
    ConnectionLost,
    ConnectionOpened,
    ServerSent,
    SessionEvent,
)
from presence_actors.core.vocabulary import ClientMessage, Hello, ServerMessage
from presence_actors.errors import RemoteProtocolError, UsageError
from presence_actors.wire import native, native_msgpack

__all__ = ["ENCODINGS", "Connector", "gateway_url"]

#: How the frames may be encoded, and the subprotocol that says so.
ENCODINGS: Final = {"json": native.SUBPROTOCOL, "msgpack": native_msgpack.SUBPROTOCOL}

#: Close codes: a connection that ended without a word, and a peer that breaks the protocol.
_LOST: Final = 1006
_PROTOCOL: Final = 1002
#: How long an orderly close may take.
_CLOSE_S: Final = 1.0

_SCHEMES: Final = {"ws": "ws", "wss": "wss", "http": "ws", "https": "wss"}


def gateway_url(url: str) -> str:
    """The address of a gateway's WebSocket; ``/ws`` unless another path is given.

    Raises:
        UsageError: It is no such address.
    """
    try:
        parsed = yarl.URL(url)
    except (ValueError, TypeError):
        parsed = yarl.URL()
    scheme = _SCHEMES.get(parsed.scheme)
    if scheme is None or not parsed.host:
        raise UsageError(
            f"{url!r} is not the address of a gateway",
            remedy="write ws://HOST:PORT or wss://HOST:PORT, such as ws://127.0.0.1:4000",
        )
    if parsed.path in ("", "/"):
        parsed = parsed.with_path("/ws", keep_query=True)
    return str(parsed.with_scheme(scheme))


class _Connection:
    """One socket from dialling to its end."""

    def __init__(self, url: str, post: Callable[[SessionEvent], None], *, subprotocol: str) -> None:
        self.url = url
        self.subprotocol = subprotocol
        #: For its first hello, if the session has none of its own.
        self.token: str | None = None
        #: Gets the one for a later hello.
        self.renewal: asyncio.Task[None] | None = None
        #: None once nothing more is to be reported.
        self.post: Callable[[SessionEvent], None] | None = post
        #: Frames to send; None: close.
        self.outbox: asyncio.Queue[str | bytes | None] = asyncio.Queue()
        self.closing = (1000, "")
        self.is_open = False
        self.http: aiohttp.ClientSession | None = None

    def report(self, event: SessionEvent) -> None:
        if self.post is not None:
            self.post(event)

    async def run(self, get_token: Callable[[], str | Awaitable[str]] | None) -> None:
        if get_token is not None:
            # Before the gateway waits for it.
            try:
                self.token = await token_of(get_token)
            except Exception as error:  # noqa: BLE001  # the application's function
                return self.report(ConnectFailed(self.url, f"no token: {error}"))
        # A session of its own: to close it is to cut the wire, which nothing else does in aiohttp.
        async with aiohttp.ClientSession() as self.http:
            try:
                socket = await self.http.ws_connect(
                    gateway_url(self.url),
                    protocols=(self.subprotocol,),
                    # Many may come in one tick. Who refused that frame would get it again.
                    max_msg_size=0,
                    timeout=aiohttp.ClientWSTimeout(ws_close=_CLOSE_S),
                )
            except aiohttp.WSServerHandshakeError as error:
                reason = f"{self.url} refused the connection with HTTP {error.status}"
                return self.report(ConnectFailed(self.url, reason))
            except aiohttp.ClientConnectorError as error:
                reason = f"{self.url}: {error.os_error.strerror or error}"
                return self.report(ConnectFailed(self.url, reason))
            except (aiohttp.ClientError, OSError, TimeoutError, UsageError) as error:
                return self.report(ConnectFailed(self.url, str(error) or type(error).__name__))
            if socket.protocol != self.subprotocol:
                await socket.close()
                reason = f"{self.url} does not speak {self.subprotocol}: is it a presence gateway?"
                return self.report(ConnectFailed(self.url, reason))
            writer = asyncio.create_task(self._write(socket))
            try:
                self.is_open = True
                self.report(ConnectionOpened(self.url))
                code, reason = await self._read(socket)
            finally:
                if self.renewal is not None:
                    self.renewal.cancel()
                if self.post is not None:
                    writer.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await writer
                await socket.close()
            return self.report(ConnectionLost(code, reason))

    async def _read(self, socket: aiohttp.ClientWebSocketResponse) -> tuple[int, str]:
        """Report what comes until the end; how it ended."""
        while True:
            try:
                message = await socket.receive()
            except (aiohttp.ClientError, ConnectionError) as error:
                # aiohttp answers pings from within, and raises where the wire is gone by then.
                return _LOST, f"the connection was lost ({error})"
            match message.type:
                case aiohttp.WSMsgType.TEXT | aiohttp.WSMsgType.BINARY:
                    try:
                        frame = _decoded(message.data)
                    except RemoteProtocolError as error:
                        return _PROTOCOL, str(error)
                    if frame is not None:
                        self.report(ServerSent(frame))
                case aiohttp.WSMsgType.CLOSE:
                    return int(message.data or socket.close_code or _LOST), message.extra or ""
                case aiohttp.WSMsgType.CLOSED | aiohttp.WSMsgType.CLOSING:
                    return int(socket.close_code or _LOST), "the connection was lost"
                case aiohttp.WSMsgType.ERROR:
                    return int(socket.close_code or _LOST), str(message.data or "")
                case _:
                    pass

    async def _write(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        # What cannot be sent any more is the reader's to notice.
        with contextlib.suppress(aiohttp.ClientError, ConnectionError):
            while (frame := await self.outbox.get()) is not None:
                if isinstance(frame, str):
                    await socket.send_str(frame)
                else:
                    await socket.send_bytes(frame)
            code, reason = self.closing
            await socket.close(code=code, message=reason.encode())


_ENCODERS: Final[dict[str, Callable[[ClientMessage], str | bytes]]] = {
    "json": native.encode_client,
    "msgpack": native_msgpack.encode_client,
}


def _decoded(frame: str | bytes) -> ServerMessage | None:
    """A text frame is JSON, a binary one MessagePack: the gateway sends what was agreed on."""
    if isinstance(frame, str):
        return native.decode_server(frame)
    return native_msgpack.decode_server(frame)


class Connector:
    """Carries out what a session wants of its connections.

    Args:
        post: Takes the events; is called from the event loop, never from within a call of ours.
        encoding: One of `ENCODINGS`.
        get_token: Gives the token of each connection, unless the session has one.

    Raises:
        UsageError: There is no such encoding.
    """

    def __init__(
        self,
        post: Callable[[SessionEvent], None],
        *,
        encoding: str = "json",
        get_token: Callable[[], str | Awaitable[str]] | None = None,
    ) -> None:
        if encoding not in ENCODINGS:
            raise UsageError(
                f"encoding is {encoding!r}", remedy=f"give one of {', '.join(ENCODINGS)}"
            )
        self._post = post
        self._get_token = get_token
        self._subprotocol = ENCODINGS[encoding]
        self._encode = _ENCODERS[encoding]
        #: Those that are opened or open: the newest last, perhaps a fallback before it.
        self._connections: list[_Connection] = []
        self._tasks: dict[_Connection, asyncio.Task[None]] = {}
        #: Why the latest attempt failed, for people.
        self.failure = ""

    def open(self, url: str) -> None:
        """Dial a gateway; a connection that is open stays open."""
        connection = _Connection(url, self._post, subprotocol=self._subprotocol)
        connection.post = partial(self._report, connection)
        self._connections.append(connection)
        task = asyncio.create_task(connection.run(self._get_token))
        self._tasks[connection] = task
        task.add_done_callback(lambda _task: self._tasks.pop(connection, None))

    def say(self, message: ClientMessage) -> None:
        """Send a frame on the newest open connection; never blocks."""
        for connection in reversed(self._connections):
            if connection.is_open:
                if isinstance(message, Hello) and self._get_token is not None:
                    token, connection.token = connection.token, None
                    if token is None:
                        renewal = self._renew(connection, message, self._get_token)
                        connection.renewal = asyncio.create_task(renewal)
                        return
                    message = msgspec.structs.replace(message, token=token)
                connection.outbox.put_nowait(self._encode(message))
                return

    async def _renew(
        self, connection: _Connection, hello: Hello, get_token: Callable[[], str | Awaitable[str]]
    ) -> None:
        # If no token can be had, the session says hello again while the old one is good.
        with contextlib.suppress(Exception):
            hello = msgspec.structs.replace(hello, token=await token_of(get_token))
            connection.outbox.put_nowait(self._encode(hello))

    def close(self, code: int, reason: str, *, fallback: bool = False) -> None:
        """Close a connection after what was said; nothing more is reported of it."""
        if len(self._connections) <= fallback:
            return
        connection = self._connections.pop(0 if fallback else -1)
        connection.post = None
        connection.closing = (code, reason)
        connection.outbox.put_nowait(None)
        task = self._tasks.get(connection)
        if task is not None:
            # The close may find nobody at the other end, and a dial nobody at all.
            asyncio.get_running_loop().call_later(_CLOSE_S, task.cancel)

    async def drop(self) -> None:
        """Cut the wire, as a lost network does. The session notices, and comes back."""
        for connection in list(self._connections):
            if connection.http is not None:
                await connection.http.close()

    async def settle(self) -> None:
        """Wait until every connection that is being closed is closed."""
        tasks = list(self._tasks.values())
        if tasks:
            await asyncio.wait(tasks, timeout=2 * _CLOSE_S)

    async def abandon(self) -> None:
        """Cut the wire and report nothing any more, as a process does that is killed."""
        connections, self._connections = self._connections, []
        for connection in connections:
            connection.post = None
            if connection.http is not None:
                await connection.http.close()
            # The wire is cut, so this says nothing; it ends a writer that is waited for.
            connection.outbox.put_nowait(None)
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    def _report(self, connection: _Connection, event: SessionEvent) -> None:
        is_fallback = connection is not self._connections[-1]
        if isinstance(event, ConnectFailed | ConnectionLost):
            self.failure = event.reason
            self._connections.remove(connection)
        if is_fallback and isinstance(event, ServerSent | ConnectionLost):
            event = msgspec.structs.replace(event, fallback=True)
        self._post(event)
