"""Serves WebSocket connections with aiohttp.

aiohttp's `send_str` waits for a slow reader, so it would stall a whole fan-out or need a task per
send. Frames are therefore written to the transport, which never blocks. Each frame (a header of two
to ten bytes, and the payload) is written whole, so it interleaves safely with aiohttp's own ping,
pong and close frames.
"""

import asyncio
from collections.abc import Callable
from functools import partial

from aiohttp import WebSocketError, WSCloseCode, WSMsgType, web

from presence_actors.edge.driver.connection import TransportConn
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.sockets.websocket import (
    BINARY,
    CLOSE,
    DISCARD_MS,
    PING,
    TEXT,
    TOO_BIG,
    Admitted,
    data_frame,
    truncate_reason,
)


class AiohttpConn(TransportConn):
    """One client's WebSocket; see `Conn`. aiohttp writes control frames to the same transport."""

    def __init__(
        self, socket: web.WebSocketResponse, transport: asyncio.Transport, *, close_ms: int
    ) -> None:
        super().__init__(transport)
        self._socket = socket
        self._close_ms = close_ms
        self._buffered: list[bytes] = []
        self._closing: asyncio.Task[None] | None = None

    def write(self, data: bytes, *, binary: bool = False) -> None:
        """Buffer a UTF-8 text frame or a binary frame."""
        self._buffered.append(data_frame(BINARY if binary else TEXT, data))

    def flush(self) -> None:
        """Write the buffered frames to the transport."""
        if not self._buffered:
            return
        buffered, self._buffered = self._buffered, []
        self._send(buffered[0] if len(buffered) == 1 else b"".join(buffered))

    def ping(self) -> None:
        """Send a WebSocket ping."""
        self._send(data_frame(PING, b""))

    def _send(self, data: bytes) -> None:
        if self._closing is None and not self._socket.closed and not self._transport.is_closing():
            self._transport.write(data)

    def close(self, code: int, reason: str) -> None:
        """Flush and start the closing handshake. Abort if the client does not answer in time."""
        if self._closing is None:
            self.flush()
            self._closing = asyncio.get_running_loop().create_task(self._close(code, reason))

    async def closed(self) -> None:
        """Wait for `close` to complete, if it was called."""
        if self._closing is not None:
            await self._closing

    async def _close(self, code: int, reason: str) -> None:
        message = truncate_reason(reason)
        try:
            async with asyncio.timeout(self._close_ms / 1_000):
                if code == WSCloseCode.MESSAGE_TOO_BIG:
                    await self._close_amid_frame(code, message)
                else:
                    await self._socket.close(code=code, message=message)
        except TimeoutError:
            # The client is not reading, so the closing handshake cannot complete.
            self._transport.abort()

    async def _close_amid_frame(self, code: int, message: bytes) -> None:
        """Close while an oversized frame is still arriving."""
        if not self._transport.is_closing():
            self._transport.write(data_frame(CLOSE, code.to_bytes(2, "big") + message))
            await asyncio.sleep(DISCARD_MS / 1_000)
            self._transport.close()


class _Socket(web.WebSocketResponse):
    """An aiohttp WebSocket that lets the driver refuse oversized frames."""

    def __init__(self, admitted: Admitted, *, lease_ms: int, close_ms: int) -> None:
        super().__init__(
            timeout=close_ms / 1_000,
            # aiohttp pings after this much silence, and waits half as long for the pong.
            heartbeat=lease_ms / 1_500,
            protocols=() if admitted.protocol is None else (admitted.protocol,),
            compress=False,
            autoping=False,  # It would swallow the pongs.
            # aiohttp refuses a frame of exactly this size, too.
            max_msg_size=admitted.frame_bytes_max + 1,
        )
        self.on_too_big: Callable[[], None] | None = None

    async def close(
        self, *, code: int = WSCloseCode.OK, message: bytes = b"", drain: bool = True
    ) -> bool:
        # aiohttp calls this from `receive`, and would send the code without an explanation.
        if code == WSCloseCode.MESSAGE_TOO_BIG and self.on_too_big is not None:
            self.on_too_big()
            return True
        return await super().close(code=code, message=message, drain=drain)


async def serve_socket(
    request: web.Request, driver: GatewayDriver, admitted: Admitted, *, lease_ms: int
) -> web.WebSocketResponse:
    """Upgrade the request, and serve the connection until it closes.

    Args:
        request: The upgrade request.
        driver: Receives the frames.
        admitted: The result of the upgrade check.
        lease_ms: How long a silent connection stays open. It is pinged before that time is up.
    """
    close_ms = driver.limits.close_ms
    socket = _Socket(admitted, lease_ms=lease_ms, close_ms=close_ms)
    await socket.prepare(request)
    transport = request.transport
    if transport is None:
        return socket
    conn = AiohttpConn(socket, transport, close_ms=close_ms)
    connection = admitted.opened(conn)
    socket.on_too_big = partial(driver.refused, connection, TOO_BIG)
    orderly = False
    try:
        while True:
            message = await socket.receive()
            match message.type:
                case WSMsgType.TEXT | WSMsgType.BINARY:
                    driver.received(connection, message.data)
                case WSMsgType.PING:
                    await socket.pong(message.data)
                case WSMsgType.PONG:
                    driver.ponged(connection)
                case WSMsgType.CLOSE:
                    orderly = admitted.is_orderly_close(int(message.data), message.extra or "")
                    break
                case WSMsgType.ERROR if _is_protocol_error(message.data):
                    driver.refusals.log("bad_websocket")
                    break
                case _:
                    break
    finally:
        driver.closed(connection, orderly=orderly)
        await conn.closed()
    return socket


def _is_protocol_error(error: object) -> bool:
    return isinstance(error, WebSocketError) and error.code != WSCloseCode.MESSAGE_TOO_BIG
