"""Manages a session's aiohttp WebSockets: usually one, two while another gateway is being tried.

Performs the effects `OpenConnection`, `Say` and `CloseConnection`, and turns socket activity into
events. A connection reports no events after `close`.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import aiohttp
import msgspec
import yarl

from presence_actors.client.tokens import WAIT_MS_MAX, Tokens
from presence_actors.core.limits import CLIENT_FRAME_BYTES_MAX
from presence_actors.core.session.interface import (
    ConnectDelayed,
    ConnectFailed,
    ConnectionLost,
    ConnectionOpened,
    LogoutReported,
    RefreshFailed,
    ServerSent,
    SessionEvent,
)
from presence_actors.core.vocabulary import (
    ClientMessage,
    Err,
    ErrorCode,
    Goaway,
    Hello,
    ServerMessage,
    ShowPermit,
    Speak,
    Welcome,
)
from presence_actors.errors import LoggedOut, RemoteProtocolError, UsageError
from presence_actors.runtime.gateway_urls import gateway_url
from presence_actors.runtime.http_proxy import via_proxy
from presence_actors.wire import native, native_msgpack
from presence_actors.wire.permit_claims import namespace_of

#: The supported frame encodings, each with the subprotocol that selects it.
ENCODINGS: Final = {"json": native.SUBPROTOCOL, "msgpack": native_msgpack.SUBPROTOCOL}

#: Close codes for a connection lost without a close frame, and for a protocol violation.
_LOST: Final = 1006
_PROTOCOL: Final = 1002
#: How long a closing handshake may take.
_CLOSE_S: Final = 1.0
#: At least as long as any id that a session gives to a frame.
_LONG_ID: Final = "-" * 20

_REFUSED_TOKEN: Final = (ErrorCode.UNAUTHORIZED, ErrorCode.TOKEN_EXPIRED)

_ABORTED: Final = "the connection was aborted"
_NO_UPGRADE: Final = "check the path, and that any proxy passes WebSockets"
#: What a failed handshake most likely means.
_CAUSES: Final = {
    403: "a proxy forbids it, or the gateway has no key and accepts only loopback host names",
    **dict.fromkeys((200, 400, 404, 426), _NO_UPGRADE),
    **dict.fromkeys((502, 504), "a proxy cannot reach the gateway"),
}


def _socket_addresses(url: str) -> list[yarl.URL]:
    """Return where a gateway's socket may be: a path is a prefix, or a proxy's name for ``/ws``."""
    given = yarl.URL(gateway_url(url))
    return [given] if given.name == "ws" else [(given / "ws").with_query(given.query), given]


class _Connection:
    """One WebSocket, from the connection attempt until it closes."""

    def __init__(
        self,
        url: str,
        post: Callable[[SessionEvent], None],
        *,
        subprotocol: str,
        addresses: list[yarl.URL],
        via: str,
        namespace: str,
    ) -> None:
        self.url = url
        self._via = via
        #: That of the token. With it in the URL, the handshake waits for no other tenant's.
        self._namespace = namespace
        #: The possible addresses of the socket, the next to try first. Shared by all connections to
        #: this gateway, and empty before the first.
        self._addresses = addresses
        self.subprotocol = subprotocol
        #: The token for the first hello, if the session has no static token.
        self.token: str | None = None
        #: The task that fetches the token for a later hello.
        self.renewal: asyncio.Task[None] | None = None
        #: Receives the connection's events. Set to None to stop reporting.
        self.post: Callable[[SessionEvent], None] | None = post
        #: Frames to send. None closes the socket.
        self.outbox: asyncio.Queue[str | bytes | None] = asyncio.Queue()
        self.closing = (1000, "")
        self.is_open = False
        self.http: aiohttp.ClientSession | None = None

    def report(self, event: SessionEvent) -> None:
        if self.post is not None:
            self.post(event)

    async def run(self, tokens: Tokens | None) -> None:
        if tokens is not None:
            # Fetch the token before connecting, so that the gateway does not have to wait for it.
            self.report(ConnectDelayed(WAIT_MS_MAX))
            try:
                self.token = await tokens.for_attempt()
            except Exception as error:  # noqa: BLE001  # application code may raise anything
                return self.report(ConnectFailed(self.url, f"no token: {error}"))
            if self.post is None:
                return None
            self._namespace = namespace_of(self.token)
            self.report(ConnectDelayed(0))
        # One aiohttp session per socket: closing it is aiohttp's only way to abort a connection.
        async with aiohttp.ClientSession(middlewares=[via_proxy]) as self.http:
            socket = await self._dial(self.http)
            if isinstance(socket, str):
                return self.report(ConnectFailed(self.url, socket))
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

    async def _dial(self, http: aiohttp.ClientSession) -> aiohttp.ClientWebSocketResponse | str:
        """Return the gateway's socket, or why its first address failed."""
        try:
            addresses = list(self._addresses) or _socket_addresses(self.url)
        except UsageError as error:
            return str(error)
        reasons = []
        for address in addresses:
            if http.closed:
                return _ABORTED
            # If this address never answers, the next attempt begins with the other.
            self._addresses[:] = [*(one for one in addresses if one != address), address]
            socket = await self._upgrade(http, address)
            if not isinstance(socket, str):
                self._addresses[:] = [address]
                return socket
            reasons.append(socket)
        return reasons[0]

    async def _upgrade(
        self, http: aiohttp.ClientSession, address: yarl.URL
    ) -> aiohttp.ClientWebSocketResponse | str:
        """Return the socket at an address, or why there is none."""
        claim = {native.NAMESPACE_PARAMETER: self._namespace} if self._namespace else {}
        try:
            socket = await http.ws_connect(
                address.extend_query(claim).extend_query(self._via),
                protocols=(self.subprotocol,),
                # No limit: one frame holds all changes of a tick, and a client that rejected it
                # would only receive it again.
                max_msg_size=0,
                timeout=aiohttp.ClientWSTimeout(ws_close=_CLOSE_S),
            )
        except aiohttp.WSServerHandshakeError as error:
            cause = f" ({_CAUSES[error.status]})" if error.status in _CAUSES else ""
            return f"{address} refused the connection with HTTP {error.status}{cause}"
        except aiohttp.ClientConnectorError as error:
            return f"{address}: {error.os_error.strerror or error}"
        except (aiohttp.ClientError, OSError, TimeoutError) as error:
            return str(error) or type(error).__name__
        except AssertionError:
            # aiohttp fails like this if its session closes just as the answer has arrived.
            if not http.closed:
                raise
            return _ABORTED
        if socket.protocol != self.subprotocol:
            await socket.close()
            return f"{address} does not support {self.subprotocol}: is it a presence gateway?"
        return socket

    async def _read(self, socket: aiohttp.ClientWebSocketResponse) -> tuple[int, str]:
        """Report incoming frames until the socket closes; return the close code and reason."""
        while True:
            try:
                message = await socket.receive()
            except (aiohttp.ClientError, ConnectionError) as error:
                # aiohttp replies to pings inside `receive`, and raises if the connection is gone.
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
        # Ignore send errors: `_read` detects the lost connection.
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
    """Decode text as JSON and binary as MessagePack; the gateway uses the negotiated encoding."""
    if isinstance(frame, str):
        return native.decode_server(frame)
    return native_msgpack.decode_server(frame)


class Connector:
    """Opens, writes to and closes the connections of a session.

    Args:
        post: Receives the events. It is called from the event loop, never re-entrantly from a
            method of this class.
        encoding: One of `ENCODINGS`.
        get_token: Returns the token for each connection, unless the session has a static token.
        token: That static token.

    Raises:
        UsageError: The encoding is unknown.
    """

    def __init__(
        self,
        post: Callable[[SessionEvent], None],
        *,
        encoding: str = "json",
        get_token: Callable[[], str | Awaitable[str]] | None = None,
        token: str | None = None,
    ) -> None:
        if encoding not in ENCODINGS:
            raise UsageError(
                f"encoding is {encoding!r}", remedy=f"give one of {', '.join(ENCODINGS)}"
            )
        self._post = post
        self._tokens = None if get_token is None else Tokens(get_token, self._log_out)
        self._namespace = namespace_of(token or "")
        self._subprotocol = ENCODINGS[encoding]
        self._encode = _ENCODERS[encoding]
        #: Opening or open connections. The newest is last, and a fallback may precede it.
        self._connections: list[_Connection] = []
        self._tasks: dict[_Connection, asyncio.Task[None]] = {}
        self._addresses: dict[str, list[yarl.URL]] = {}
        #: Why the latest attempt failed, for error messages.
        self.failure = ""
        #: Whether the latest attempt has got no token from the function.
        self.awaits_token = False
        #: What the token function raised to end the session.
        self.logout: LoggedOut | None = None

    def open(self, url: str, via: str = "") -> None:
        """Connect to a gateway, with `via` added to the query. An open connection stays open."""
        addresses = self._addresses.setdefault(url, [])
        connection = _Connection(
            url,
            self._post,
            subprotocol=self._subprotocol,
            addresses=addresses,
            via=via,
            namespace=self._namespace,
        )
        connection.post = partial(self._report, connection)
        self._connections.append(connection)
        task = asyncio.create_task(connection.run(self._tokens))
        self._tasks[connection] = task
        task.add_done_callback(lambda _task: self._tasks.pop(connection, None))

    def _log_out(self, logout: LoggedOut) -> None:
        self.logout = logout
        self._post(LogoutReported(str(logout)))

    def check_size(self, message: Speak | ShowPermit) -> None:
        """Raise `UsageError` if a gateway would close the connection for the size of this frame."""
        frame = self._encode(msgspec.structs.replace(message, id=_LONG_ID))
        size = len(frame.encode() if isinstance(frame, str) else frame)
        if size > CLIENT_FRAME_BYTES_MAX:
            raise UsageError(
                f"the frame has {size} bytes; at most {CLIENT_FRAME_BYTES_MAX} are allowed"
            )

    def send(self, message: ClientMessage) -> None:
        """Send a frame on the newest open connection; never blocks."""
        for connection in reversed(self._connections):
            if connection.is_open:
                if isinstance(message, Hello) and (tokens := self._tokens) is not None:
                    token, connection.token = connection.token, None
                    if token is None:
                        renewal = self._renew(connection, message, tokens, tokens.fetch)
                        connection.renewal = asyncio.create_task(renewal)
                        return
                    tokens.note_hello(token)
                    message = msgspec.structs.replace(message, token=token)
                connection.outbox.put_nowait(self._encode(message))
                return

    async def _renew(
        self,
        connection: _Connection,
        hello: Hello,
        tokens: Tokens,
        fetch: Callable[[], Awaitable[str]],
    ) -> None:
        # Only the latest fetch counts. A slow one would otherwise bring back an older profile.
        try:
            token = await fetch()
        except Exception as error:  # noqa: BLE001  # application code may raise anything
            # The session retries the hello while the old token is valid.
            if connection.renewal is asyncio.current_task():
                connection.report(RefreshFailed(f"no token: {error}"))
            return
        if connection.renewal is asyncio.current_task():
            tokens.last = token
            connection.outbox.put_nowait(self._encode(msgspec.structs.replace(hello, token=token)))

    def _note_verdict(self, connection: _Connection, frame: ServerMessage, tokens: Tokens) -> None:
        """Forget a refused token. If the last one was accepted, let the late one follow it."""
        if isinstance(frame, Err) and frame.code in _REFUSED_TOKEN:
            tokens.last = None
        elif isinstance(frame, Goaway):
            tokens.is_sent_on = bool(frame.via)
        elif isinstance(frame, Welcome) and (late := tokens.take_late()) is not None:
            renewal = self._renew(connection, Hello(), tokens, lambda: late)
            connection.renewal = asyncio.create_task(renewal)

    def close(self, code: int, reason: str, *, fallback: bool = False) -> None:
        """Close a connection after sending its queued frames, and stop reporting its events."""
        if len(self._connections) <= fallback:
            return
        connection = self._connections.pop(0 if fallback else -1)
        connection.post = None
        connection.closing = (code, reason)
        connection.outbox.put_nowait(None)
        task = self._tasks.get(connection)
        if task is not None:
            # The peer may never respond to the close frame or to the connection attempt.
            asyncio.get_running_loop().call_later(_CLOSE_S, task.cancel)

    async def drop(self) -> None:
        """Abort all connections, like a network failure. The session notices and reconnects."""
        for connection in list(self._connections):
            if connection.http is not None:
                await connection.http.close()

    async def settle(self) -> None:
        """Wait until every connection that is being closed is closed."""
        tasks = list(self._tasks.values())
        if tasks:
            await asyncio.wait(tasks, timeout=2 * _CLOSE_S)

    async def abandon(self) -> None:
        """Abort all connections and stop reporting events, like a killed process."""
        connections, self._connections = self._connections, []
        if self._tokens is not None:
            self._tokens.cancel()
        for connection in connections:
            connection.post = None
            if connection.http is not None:
                await connection.http.close()
            # The connection is aborted, so this sends nothing. It stops the writer that `run`
            # awaits.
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
        elif isinstance(event, ConnectDelayed):
            self.awaits_token = event.within_ms > 0
        elif isinstance(event, ServerSent) and self._tokens is not None:
            self._note_verdict(connection, event.message, self._tokens)
        if is_fallback and isinstance(event, ServerSent | ConnectionLost):
            event = msgspec.structs.replace(event, fallback=True)
        self._post(event)
