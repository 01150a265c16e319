"""What picows sees of the outside.

Its own end of a connection comes 10 ms after a frame that breaks the protocol; with unread input
the kernel would then throw away the closing frame as well. So picows gets a transport whose `close`
is ours, and a log in which we hear of such a frame first. It also gets a request of ours to read,
since the client's was read and admitted before.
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

__all__ = ["Outside", "protocol_of", "request_of"]

_log = logging.getLogger(__name__)

#: Where every connection starts; it grows with what comes in.
_READ_BUFFER_BYTES: Final = 2_048
_REQUEST: Final = (
    b"GET / HTTP/1.1\r\nHost: here\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: %b\r\n\r\n"
)
_SWITCHING: Final = (
    b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
)


class Faulty(Protocol):
    """Whoever hears of a frame that is none."""

    def broke_protocol(self, code: int, words: str) -> None:
        """It cannot be read; what to close with."""
        ...


def request_of(key: str) -> bytes:
    """What picows has to read before it answers: no more than what counts.

    It would refuse some requests that are right, Firefox's among them.
    """
    return _REQUEST % key.encode()


class Outside:
    """What picows sees of the outside: the transport, except for its end, and a log."""

    __slots__ = ("_conn", "_wire", "get_write_buffer_size", "write")

    def __init__(self, wire: asyncio.Transport, conn: Faulty) -> None:
        self._wire = wire
        self._conn = conn
        # With each frame; so these are the transport's own.
        self.write = wire.write
        self.get_write_buffer_size = wire.get_write_buffer_size

    def get_extra_info(self, name: str) -> object:
        """Of the transport; as its socket, us."""
        return self if name == "socket" else self._wire.get_extra_info(name)

    def fileno(self) -> int:
        """Of the socket."""
        number: int = self._wire.get_extra_info("socket").fileno()
        return number

    def setsockopt(self, *_option: int) -> None:
        """Not done: it would have every packet acknowledged at once.

        That nearly doubles the packets, where our answer carries the acknowledgement. What else it
        asks for, that nothing waits to be sent, the loop has seen to.
        """

    def getsockopt(self, *_option: int) -> int:
        """Only for a log that nobody reads."""
        return 0

    def close(self) -> None:
        """Not now: whoever ends a connection sees to it that the client can read why."""

    def isEnabledFor(self, level: int) -> bool:  # noqa: N802  # a logger's name for it
        """Faults of ours only."""
        return level >= logging.ERROR

    def error(self, message: str, *values: object) -> None:
        """A frame of the client is none; it is given as the code and the words to close with."""
        match values:
            case ((WSCloseCode() as code, words), *_):
                self._conn.broke_protocol(int(code.value), str(words))
            case _:
                _log.error(message, *values)

    def exception(self, message: str, *values: object) -> None:
        """A fault of ours."""
        _log.exception(message, *values)

    def info(self, _message: str, *_values: object) -> None:
        """Nobody reads it."""

    debug = warning = info


class _Switching(WSUpgradeResponse):
    """The answer to a request for a socket; picows adds the accept key to its headers."""

    __slots__ = ()

    def __init__(self, subprotocol: str | None) -> None:
        self.status = HTTPStatus.SWITCHING_PROTOCOLS
        self.headers = CIMultiDict()
        if subprotocol is not None:
            self.headers["Sec-WebSocket-Protocol"] = subprotocol

    def to_bytes(self) -> bytearray:
        """As it goes to the client."""
        lines = [f"{name}: {value}\r\n" for name, value in self.headers.items()]
        return bytearray(b"%b%b\r\n" % (_SWITCHING, "".join(lines).encode()))


def protocol_of(conn: WSListener, outside: Outside, admitted: Admitted) -> WSProtocol:
    """What serves a connection once it has read `request_of` its key."""
    response = _Switching(admitted.protocol)
    return WSProtocol(
        None,  # host and port, of a client
        None,  # path, of a client
        False,  # noqa: FBT003  # is_client_side
        lambda _request: WSUpgradeResponseWithListener(response, conn),
        outside,  # logger
        True,  # noqa: FBT003  # disconnect_on_exception
        None,  # websocket_handshake_timeout: the request is here
        False,  # noqa: FBT003  # enable_auto_ping: it is a task for each connection
        1,  # auto_ping_idle_timeout
        1,  # auto_ping_reply_timeout
        1,  # auto_ping_strategy
        False,  # noqa: FBT003  # enable_auto_pong
        admitted.frame_bytes_max,
        None,  # extra_headers, of a client
        _READ_BUFFER_BYTES,
    )
