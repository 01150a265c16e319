"""Serves WebSocket connections with picows, which does little more than parse frames.

This module adds fragmented messages, the check of reserved bits, the closing handshake, pings to
silent clients, and a delayed close that lets the client read the close frame.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from http import HTTPStatus
from typing import Final

from multidict import CIMultiDict
from picows import (
    WSCloseCode,
    WSFrame,
    WSListener,
    WSMsgType,
    WSTransport,
    WSUpgradeResponse,
    WSUpgradeResponseWithListener,
)
from picows.picows import WSProtocol  # type: ignore[attr-defined]  # not in its stub

from presence_actors.core.ids import ConnectionId
from presence_actors.edge.driver.connection import Conn
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.sockets.websocket import (
    BINARY,
    CLOSE,
    DISCARD_MS,
    SWITCHING,
    TEXT,
    TOO_BIG,
    Admitted,
    data_frame,
    truncate_reason,
)

_log = logging.getLogger(__name__)

#: The initial size of a connection's read buffer, which grows as needed.
_READ_BUFFER_BYTES: Final = 2_048
_REQUEST: Final = (
    b"GET / HTTP/1.1\r\nHost: here\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: %b\r\n\r\n"
)

#: For larger frames, picows passes the transport a view of its own buffer. If the socket is full,
#: the next frame overwrites the unsent one.
_COPIED_BYTES_MAX: Final = 8_192
#: A client with a larger backlog gets no pongs, which would only add to it.
_PONG_UNSENT_BYTES_MAX: Final = 16 * 1024
#: Liveness checks per iteration of the event loop.
_CHECKS_PER_ITERATION: Final = 1_000
#: Silent rounds (three per lease) after which a client is pinged, and after which it is dropped.
_PING_AFTER_ROUNDS: Final = 2
_DROP_AFTER_ROUNDS: Final = 3

#: Replaces the handshake's headers after the upgrade.
_NO_HEADERS: Final[CIMultiDict[str]] = CIMultiDict()

_CODE_BYTES: Final = 2
_CODE_MAX: Final = 4_999
#: RFC 6455, section 7.4.1: these codes must not appear in a frame. picows does not reject them.
_RESERVED_CODES: Final = (0, 1_005, 1_006)
_PROTOCOL_ERROR: Final = 1_002
_INVALID_TEXT: Final = 1_007
_TOO_BIG: Final = 1_009

_CONTINUATION: Final = WSMsgType.CONTINUATION
_TEXT: Final = WSMsgType.TEXT
_BINARY: Final = WSMsgType.BINARY
_CLOSE: Final = WSMsgType.CLOSE
_PING: Final = WSMsgType.PING
_PONG: Final = WSMsgType.PONG


class PicowsConn(WSListener):
    """One client's WebSocket; see `Conn`."""

    __slots__ = (
        "_binary",
        "_buffered",
        "_closing",
        "_connection",
        "_fragments",
        "_frame_bytes_max",
        "_is_orderly_close",
        "_more",
        "_opened",
        "_received_frame",
        "_silent_rounds",
        "_sockets",
        "_transport",
        "_wire",
        "is_backed_up",
    )

    def __init__(self, sockets: PicowsSockets, wire: asyncio.Transport, admitted: Admitted) -> None:
        self._sockets = sockets
        self._wire = wire
        #: Called once the upgrade is complete.
        self._opened: Callable[[Conn], ConnectionId] | None = admitted.opened
        self._is_orderly_close = admitted.is_orderly_close
        self._frame_bytes_max = admitted.frame_bytes_max
        self._connection = ConnectionId(0)
        self._transport: WSTransport | None = None
        #: The first buffered frame, nearly always the only one. Later ones are framed at once.
        self._buffered: bytes | None = None
        self._binary = False
        self._more: list[bytes] | None = None
        #: Set by `pause_writing`, cleared by `resume_writing`.
        self.is_backed_up = False
        #: An unfinished fragmented message: whether it is text, and its payload so far.
        self._fragments: tuple[bool, bytearray] | None = None
        #: The timer that aborts the connection. Set by the first close frame from either side.
        self._closing: asyncio.TimerHandle | None = None
        self._received_frame = True
        self._silent_rounds = 0

    # --- called by the driver -------------------------------------------------------------------

    def write(self, data: bytes, *, binary: bool = False) -> None:
        """Buffer a UTF-8 text frame or a binary frame."""
        if self._buffered is None:
            self._buffered, self._binary = data, binary
        elif self._more is None:
            self._more = [self._sockets.framed(data, binary=binary)]
        else:
            self._more.append(self._sockets.framed(data, binary=binary))

    def flush(self) -> None:
        """Send the buffered frames in one write."""
        data, transport = self._buffered, self._transport
        if data is None or transport is None:
            return
        more, self._buffered, self._more = self._more, None, None
        if self._closing is not None:
            return
        if more is None and len(data) <= _COPIED_BYTES_MAX:
            transport.send(_BINARY if self._binary else _TEXT, data)
        elif not self._wire.is_closing():
            first = self._sockets.framed(data, binary=self._binary)
            self._wire.write(b"".join([first, *(more or ())]))

    def ping(self) -> None:
        """Send a WebSocket ping."""
        if self._transport is not None:
            self._transport.send_ping()

    def close(self, code: int, reason: str) -> None:
        """Flush and start the closing handshake. Abort if the client does not answer in time."""
        if self._closing is None and self._transport is not None:
            self.flush()
            self._abort_later(self._sockets.close_ms)
            self._transport.send_close(code, truncate_reason(reason))  # type: ignore[arg-type]  # any

    def abort(self) -> None:
        """Drop the connection and discard unsent data."""
        self._wire.abort()

    @property
    def unsent_bytes(self) -> int:
        """The size of the transport's write buffer."""
        return self._wire.get_write_buffer_size()

    # --- called by picows -----------------------------------------------------------------------

    def on_ws_connected(self, transport: WSTransport) -> None:
        """Pass the upgraded connection to the driver."""
        self._transport = transport
        # Have `pause_writing` called as soon as one byte is unsent.
        self._wire.set_write_buffer_limits(high=0)
        # Otherwise the headers occupy 4 kB for the lifetime of the connection.
        transport.request.headers = transport.response.headers = _NO_HEADERS
        opened, self._opened = self._opened, None
        if opened is not None:
            self._connection = opened(self)

    def on_ws_frame(self, transport: WSTransport, frame: WSFrame) -> None:
        """Handle a complete frame."""
        self._received_frame = True
        kind = frame.msg_type
        if frame.rsv1 or frame.rsv2 or frame.rsv3:
            self._fail(_PROTOCOL_ERROR, "reserved bits are set, but no extension was negotiated")
        elif kind is _CLOSE:
            self._on_close(frame.get_payload_as_bytes())
        elif self._closing is not None:
            return
        elif kind is _TEXT and frame.fin and self._fragments is None:
            try:
                text = frame.get_payload_as_utf8_text()
            except UnicodeDecodeError:
                self._fail(_INVALID_TEXT, "text must be valid UTF-8")
                return
            self._sockets.received(self._connection, text)
        elif kind is _BINARY and frame.fin and self._fragments is None:
            self._sockets.received(self._connection, frame.get_payload_as_bytes())
        elif kind is _PING:
            if self.unsent_bytes <= _PONG_UNSENT_BYTES_MAX:
                transport.send_pong(frame.get_payload_as_bytes())
        elif kind is _PONG:
            self._sockets.driver.ponged(self._connection)
        else:
            self._on_fragment(kind, frame)

    def on_ws_disconnected(self, _transport: WSTransport) -> None:
        """Clean up after the socket has closed."""
        self.release()

    def pause_writing(self) -> None:
        """Record that the socket is full and data is unsent."""
        self.is_backed_up = True

    def resume_writing(self) -> None:
        """Record that all data is sent."""
        self.is_backed_up = False

    # --- called by `PicowsSockets` and the transport wrappers -----------------------------------

    def on_protocol_error(self, code: int, reason: str) -> None:
        """Close after a frame that cannot be parsed, and discard all further input."""
        if self._closing is None:
            if code == _TOO_BIG:
                self._sockets.driver.refused(self._connection, TOO_BIG)
            else:
                self._fail(code, reason)
        self._wire.set_protocol(_Discarding(self))
        self._abort_later(DISCARD_MS)

    def check_liveness(self) -> None:
        """Ping a silent client, and drop one that stays silent. Called three times per lease."""
        if self._received_frame:
            self._received_frame, self._silent_rounds = False, 0
            return
        self._silent_rounds += 1
        if self._silent_rounds == _PING_AFTER_ROUNDS:
            self.ping()
        elif self._silent_rounds >= _DROP_AFTER_ROUNDS:
            self._wire.abort()

    def release(self) -> None:
        """Release a closed connection and notify the driver."""
        if self._closing is not None:
            self._closing.cancel()
        # Break the reference cycle with the transport, since the garbage collector rarely runs.
        self._opened = self._transport = None
        self._sockets.forget(self)
        self._sockets.driver.closed(self._connection)

    # --- internals ------------------------------------------------------------------------------

    def _on_fragment(self, kind: WSMsgType, frame: WSFrame) -> None:
        """Handle a fragment of a message."""
        if (kind is _CONTINUATION) != (self._fragments is not None):
            self._fail(_PROTOCOL_ERROR, "unexpected or missing continuation frame")
            return
        payload = frame.get_payload_as_bytes()
        is_text, fragments = self._fragments or (kind is _TEXT, bytearray())
        if len(fragments) + len(payload) > self._frame_bytes_max:
            self._fragments = None
            self._sockets.driver.refused(self._connection, TOO_BIG)
            return
        fragments += payload
        self._fragments = None if frame.fin else (is_text, fragments)
        if not frame.fin:
            return
        if not is_text:
            self._sockets.received(self._connection, bytes(fragments))
            return
        try:
            text = fragments.decode()
        except UnicodeDecodeError:
            self._fail(_INVALID_TEXT, "text must be valid UTF-8")
            return
        self._sockets.received(self._connection, text)

    def _on_close(self, payload: bytes) -> None:
        """Handle a close frame, which either starts or completes the closing handshake."""
        code = int.from_bytes(payload[:_CODE_BYTES], "big") if payload else None
        if code is not None and (code in _RESERVED_CODES or code > _CODE_MAX):
            self._fail(_PROTOCOL_ERROR, "invalid close code")
            return
        if self._closing is None:
            reason = payload[_CODE_BYTES:].decode()
            # A missing code is reported as 0, as in aiohttp.
            is_goodbye = self._is_orderly_close(code or 0, reason)
            self._sockets.driver.closed(self._connection, orderly=is_goodbye)
            self.flush()
            self._abort_later(self._sockets.close_ms)
            self._wire.write(data_frame(CLOSE, payload[:_CODE_BYTES]))
        self._wire.close()

    def _fail(self, code: int, reason: str) -> None:
        """Close after a protocol error, and ignore the client's further messages."""
        self._sockets.driver.refusals.log("bad_websocket")
        self.close(code, reason)
        self._sockets.driver.closed(self._connection)

    def _abort_later(self, after_ms: int) -> None:
        if self._closing is not None:
            self._closing.cancel()
        loop = asyncio.get_running_loop()
        self._closing = loop.call_later(after_ms / 1_000, self._wire.abort)


class _Discarding(asyncio.BufferedProtocol):
    """Reads and discards a client's remaining input."""

    #: Shared by all instances, since it is never read.
    _scratch: Final = bytearray(64 * 1024)

    def __init__(self, conn: PicowsConn) -> None:
        self._conn = conn

    def get_buffer(self, _size: int) -> bytearray:
        """Return the scratch buffer."""
        return self._scratch

    def buffer_updated(self, _size: int) -> None:
        """Discard the data."""

    def connection_lost(self, _error: Exception | None) -> None:
        """Clean up after the socket has closed."""
        self._conn.release()


class PicowsSockets:
    """Tracks all picows connections of one gateway.

    Args:
        driver: Receives the frames.
        lease_ms: How long a silent connection stays open. It is pinged before that time is up.
    """

    def __init__(self, driver: GatewayDriver, *, lease_ms: int) -> None:
        self.driver = driver
        #: Bound once, because it is called for every frame.
        self.received = driver.received
        self.close_ms = driver.limits.close_ms
        self._lease_ms = lease_ms
        self._conns: dict[PicowsConn, None] = {}
        self._unchecked: deque[PicowsConn] = deque()
        self._check_timer: asyncio.Handle | None = None
        self._all_closed = asyncio.Event()
        #: A cache of the last framed payload. Most payloads go to many clients.
        self._payload = b""
        self._binary = False
        self._frame = data_frame(TEXT, b"")

    def take(self, wire: asyncio.Transport, key: str, data: bytes, admitted: Admitted) -> None:
        """Serve an admitted connection, given its WebSocket key and the data after its request.

        picows parses the request itself and would refuse some valid ones, including Firefox's, so
        it is fed a minimal request instead.
        """
        conn = PicowsConn(self, wire, admitted)
        shim = _Shim(wire, conn)
        protocol = _protocol_of(conn, shim, admitted)
        self._conns[conn] = None
        self._schedule_check()
        wire.set_protocol(protocol)
        protocol.connection_made(shim)
        data = _REQUEST % key.encode() + data
        while data:
            buffer = protocol.get_buffer(-1)
            part = data[: len(buffer)]
            buffer[: len(part)] = part
            data = data[len(part) :]
            protocol.buffer_updated(len(part))

    def framed(self, payload: bytes, *, binary: bool) -> bytes:
        """Return the frame for a payload, reusing the last frame if the payload is the same."""
        if payload is not self._payload or binary is not self._binary:
            self._payload, self._binary = payload, binary
            self._frame = data_frame(BINARY if binary else TEXT, payload)
        return self._frame

    def forget(self, conn: PicowsConn) -> None:
        """Remove a closed connection."""
        self._conns.pop(conn, None)
        if not self._conns:
            self._all_closed.set()

    async def stop(self) -> None:
        """Wait for all connections to close, and abort the rest after a timeout."""
        self._all_closed.clear()
        if self._conns:
            try:
                async with asyncio.timeout(self.close_ms / 1_000 + 1):
                    await self._all_closed.wait()
            except TimeoutError:
                for conn in list(self._conns):
                    conn.abort()
        if self._check_timer is not None:
            self._check_timer.cancel()

    def _schedule_check(self) -> None:
        if self._check_timer is None:
            loop = asyncio.get_running_loop()
            self._check_timer = loop.call_later(
                self._lease_ms / 1_000 / _DROP_AFTER_ROUNDS, self._check_slice
            )

    def _check_slice(self) -> None:
        """Check the liveness of all connections, one slice per iteration of the event loop."""
        self._check_timer = None
        if not self._unchecked:
            self._unchecked.extend(self._conns)
        for _ in range(min(_CHECKS_PER_ITERATION, len(self._unchecked))):
            conn = self._unchecked.popleft()
            if conn in self._conns:
                conn.check_liveness()
        if self._unchecked:
            self._check_timer = asyncio.get_running_loop().call_soon(self._check_slice)
        elif self._conns:
            self._schedule_check()


class _Shim:
    """Acts as transport, socket and logger for picows, and ignores `close`.

    picows closes a connection 10 ms after a protocol error. With unread input, the kernel would
    then discard the close frame too. So picows gets a transport that ignores `close`, and a logger
    that reports the error to the connection first.
    """

    __slots__ = ("_conn", "_wire", "get_write_buffer_size", "write")

    def __init__(self, wire: asyncio.Transport, conn: PicowsConn) -> None:
        self._wire = wire
        self._conn = conn
        # Bound directly to the transport, because they are called for every frame.
        self.write = wire.write
        self.get_write_buffer_size = wire.get_write_buffer_size

    def get_extra_info(self, name: str) -> object:
        """Delegate to the transport, but return this object as the socket."""
        return self if name == "socket" else self._wire.get_extra_info(name)

    def fileno(self) -> int:
        number: int = self._wire.get_extra_info("socket").fileno()
        return number

    def setsockopt(self, *_option: int) -> None:
        """Ignore the option: picows would have every packet acknowledged immediately.

        That nearly doubles the packets where a reply could carry the acknowledgement. The other
        option, TCP_NODELAY, is already set by the event loop.
        """

    def getsockopt(self, *_option: int) -> int:
        """Return 0. picows uses the value only in a log message that is discarded."""
        return 0

    def close(self) -> None:
        """Do nothing. `PicowsConn` closes later, so that the client can read the close frame."""

    def isEnabledFor(self, level: int) -> bool:  # noqa: N802  # the name in `logging.Logger`
        """Enable errors only."""
        return level >= logging.ERROR

    def error(self, message: str, *values: object) -> None:
        """Pass the close code and reason of a protocol error to the connection; log the rest."""
        match values:
            case ((WSCloseCode() as code, reason), *_):
                self._conn.on_protocol_error(int(code.value), str(reason))
            case _:
                _log.error(message, *values)

    def exception(self, message: str, *values: object) -> None:
        """Log an internal error."""
        _log.exception(message, *values)

    def info(self, _message: str, *_values: object) -> None:
        """Discard the message."""

    debug = warning = info


class _Switching(WSUpgradeResponse):
    """The 101 response to an upgrade. picows adds the accept key to its headers."""

    __slots__ = ()

    def __init__(self, subprotocol: str | None) -> None:
        self.status = HTTPStatus.SWITCHING_PROTOCOLS
        self.headers = CIMultiDict()
        if subprotocol is not None:
            self.headers["Sec-WebSocket-Protocol"] = subprotocol

    def to_bytes(self) -> bytearray:
        """Serialise the response."""
        lines = [f"{name}: {value}\r\n" for name, value in self.headers.items()]
        return bytearray(b"%b%b\r\n" % (SWITCHING, "".join(lines).encode()))


def _protocol_of(conn: WSListener, shim: _Shim, admitted: Admitted) -> WSProtocol:
    """Return the picows protocol for a connection. Feed it `_REQUEST` first."""
    response = _Switching(admitted.protocol)
    return WSProtocol(
        None,  # host and port (client side only)
        None,  # path (client side only)
        False,  # noqa: FBT003  # is_client_side
        lambda _request: WSUpgradeResponseWithListener(response, conn),
        shim,  # logger
        True,  # noqa: FBT003  # disconnect_on_exception
        None,  # websocket_handshake_timeout: the request has already arrived
        False,  # noqa: FBT003  # enable_auto_ping: would cost a task per connection
        1,  # auto_ping_idle_timeout
        1,  # auto_ping_reply_timeout
        1,  # auto_ping_strategy
        False,  # noqa: FBT003  # enable_auto_pong
        admitted.frame_bytes_max,
        None,  # extra_headers (client side only)
        _READ_BUFFER_BYTES,
    )
