"""Sets up picows with a substitute transport, logger and upgrade request.

picows closes a connection 10 ms after a protocol error. With unread input, the kernel would then
discard the close frame too. So picows gets a transport that ignores `close`, and a logger that
reports the error to the connection first. It also gets a synthetic request, because the client's
request has already been parsed and admitted.
"""

from __future__ import annotations

import asyncio
import logging
from http import HTTPStatus
from typing import Final, Protocol

from multidict import CIMultiDict
from picows import WSCloseCode, WSListener, WSUpgradeResponse, WSUpgradeResponseWithListener
from picows.picows import WSProtocol  # type: ignore[attr-defined]  # not in its stub

from presence_actors.edge.sockets.upgrade import Admitted

__all__ = ["PicowsShim", "protocol_of", "request_of"]

_log = logging.getLogger(__name__)

#: The initial size of a connection's read buffer, which grows as needed.
_READ_BUFFER_BYTES: Final = 2_048
_REQUEST: Final = (
    b"GET / HTTP/1.1\r\nHost: here\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: %b\r\n\r\n"
)
_SWITCHING: Final = (
    b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
)


class ProtocolErrorHandler(Protocol):
    """Receives the protocol errors that picows detects."""

    def on_protocol_error(self, code: int, reason: str) -> None:
        """Handle an invalid frame, given the close code and reason."""
        ...


def request_of(key: str) -> bytes:
    """Return a minimal upgrade request for picows to answer.

    picows would refuse some valid requests, including Firefox's.
    """
    return _REQUEST % key.encode()


class PicowsShim:
    """Acts as transport, socket and logger for picows, and ignores `close`."""

    __slots__ = ("_conn", "_wire", "get_write_buffer_size", "write")

    def __init__(self, wire: asyncio.Transport, conn: ProtocolErrorHandler) -> None:
        self._wire = wire
        self._conn = conn
        # Bound directly to the transport, because they are called for every frame.
        self.write = wire.write
        self.get_write_buffer_size = wire.get_write_buffer_size

    def get_extra_info(self, name: str) -> object:
        """Delegate to the transport, but return this object as the socket."""
        return self if name == "socket" else self._wire.get_extra_info(name)

    def fileno(self) -> int:
        """Return the socket's file descriptor."""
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
        return bytearray(b"%b%b\r\n" % (_SWITCHING, "".join(lines).encode()))


def protocol_of(conn: WSListener, shim: PicowsShim, admitted: Admitted) -> WSProtocol:
    """Return the picows protocol for a connection. Feed it `request_of(key)` first."""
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
