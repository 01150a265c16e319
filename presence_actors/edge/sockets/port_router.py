"""One port for sockets and for HTTP: looks at how a connection begins, and hands it over.

Who asks for a WebSocket and may have one goes to picows. Everything else, a refused request
included, goes to aiohttp as it came in, which knows all of HTTP and does not notice that somebody
looked first. It gets whole heads: who begins one and says no more is cut off here.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Final, cast

from presence_actors.core.limits import CLIENT_FRAME_BYTES_MAX
from presence_actors.edge.driver.fair_queue import FairQueue
from presence_actors.edge.sockets.proxies import FORWARDED_FOR, Proxies
from presence_actors.edge.sockets.request_head import (
    SocketRequest,
    behind_head,
    is_whole,
    may_be_request,
    may_be_upgrade,
    read_upgrade,
)
from presence_actors.edge.sockets.upgrade import Admitted, Judge

__all__ = ["PortRouter"]

#: The head of a first request comes in within this. Beyond: the connection is cut off.
_HEAD_MS: Final = 10_000

#: Takes a connection, the key of its request, what came in behind that, and what was decided.
TakeSocket = Callable[[asyncio.Transport, str, bytes, Admitted], None]


class PortRouter:
    """Makes the protocol of each connection that is accepted.

    Args:
        judges: Decides about the requests for sockets, by path.
        take_socket: Takes over a connection whose request was admitted.
        http: Makes the protocol that serves everything else.
        fair_queue: Gives each request for a socket its turn.
        proxies: Those that may speak for others.
        head_ms: How long the first request may take to come in.
    """

    def __init__(
        self,
        judges: Mapping[str, Judge],
        *,
        take_socket: TakeSocket,
        http: Callable[[], asyncio.Protocol],
        fair_queue: FairQueue,
        proxies: Proxies,
        head_ms: int = _HEAD_MS,
    ) -> None:
        self.judges = judges
        self.take_socket = take_socket
        self.http = http
        self.fair_queue = fair_queue
        self.proxies = proxies
        self.head_ms = head_ms
        #: Connections whose first request has not come in yet.
        self.waiting: set[asyncio.Transport] = set()

    def __call__(self) -> asyncio.BufferedProtocol:
        """The protocol of one more connection."""
        return _Arrival(self)

    def close(self) -> None:
        """Cut off whoever has not said yet what he wants."""
        for transport in list(self.waiting):
            transport.abort()


class _Arrival(asyncio.BufferedProtocol):
    """A connection until it is known whose it is.

    Buffered, since a transport never lets go of the one whose `data_received` it has looked up.
    """

    #: For all: what is read into it is taken out at once.
    _room: Final = bytearray(CLIENT_FRAME_BYTES_MAX)

    __slots__ = ("_data", "_door", "_is_whole", "_timer", "_transport")

    def __init__(self, door: PortRouter) -> None:
        self._door = door
        self._data = b""
        #: Whether the head of a request for a socket is here, and waits for its turn.
        self._is_whole = False
        self._transport: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """It is here, and may take so long."""
        self._transport = made = cast("asyncio.Transport", transport)
        self._door.waiting.add(made)
        self._timer = asyncio.get_running_loop().call_later(self._door.head_ms / 1_000, made.abort)

    def get_buffer(self, _size: int) -> bytearray:
        """Room for what comes in."""
        return self._room

    def buffer_updated(self, size: int) -> None:
        """Look; hand over as soon as it is known to whom."""
        if self._transport is None:
            return
        self._data = data = self._data + bytes(memoryview(self._room)[:size])
        if self._is_whole:
            # It cannot know yet whether it has a socket, and says something all the same.
            if len(data) > CLIENT_FRAME_BYTES_MAX:
                self._transport.abort()
        elif is_whole(data):
            if may_be_upgrade(data):
                self._is_whole = True
                self._stop_timer()
                self._door.fair_queue.add(self._decide)
            else:
                self._hand_to_http()
        elif not may_be_request(data):
            # It gets an answer there. Who waits for none would be waited for without end.
            after_s = self._door.head_ms / 1_000
            asyncio.get_running_loop().call_later(after_s, self._transport.abort)
            self._hand_to_http()

    def _decide(self) -> None:
        if self._is_gone():
            return
        request = self._request()
        judged = None if request is None else self._door.judges[request.path](request)
        wait_ms = judged.wait_ms() if isinstance(judged, Admitted) else None
        if request is None or not isinstance(judged, Admitted) or wait_ms is None:
            self._hand_to_http()
        elif wait_ms:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(wait_ms / 1_000, self._hand_over, request.key, judged)
        else:
            self._hand_over(request.key, judged)

    def _is_gone(self) -> bool:
        """Whether nobody is there any more; `connection_lost` may have yet to say so."""
        return self._transport is None or self._transport.is_closing()

    def _hand_over(self, key: str, admitted: Admitted) -> None:
        if not self._is_gone():
            rest = behind_head(self._data)
            self._door.take_socket(self._let_go(), key, rest, admitted)

    def connection_lost(self, _error: Exception | None) -> None:
        """It went before it had said what it wants."""
        if self._transport is not None:
            self._let_go()

    def _request(self) -> SocketRequest | None:
        transport = cast("asyncio.Transport", self._transport)
        peer = transport.get_extra_info("peername")
        request = read_upgrade(self._data, paths=self._door.judges.keys())
        if request is not None:
            forwarded = request.headers.getall(FORWARDED_FOR, [])
            request.remote = self._door.proxies.client(peer[0] if peer else None, forwarded)
        return request

    def _hand_to_http(self) -> None:
        data = self._data
        transport = self._let_go()
        protocol = self._door.http()
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
        protocol.data_received(data)

    def _let_go(self) -> asyncio.Transport:
        transport, self._transport = cast("asyncio.Transport", self._transport), None
        self._data = b""
        self._door.waiting.discard(transport)
        self._stop_timer()
        return transport

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
