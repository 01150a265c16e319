"""Shares one port between WebSockets and HTTP by routing each connection on its first request.

An admitted WebSocket upgrade goes to picows. Everything else, including a refused upgrade, is
replayed unchanged to aiohttp, which implements all of HTTP. The router waits for a complete request
head, and aborts a connection that stalls within it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final, cast

from presence_actors.core.limits import CLIENT_FRAME_BYTES_MAX
from presence_actors.edge.driver.admission_queue import Lane
from presence_actors.edge.driver.fair_queue import FairQueue
from presence_actors.edge.sockets.proxies import FORWARDED_FOR, Proxies
from presence_actors.edge.sockets.request_head import (
    SocketRequest,
    after_head,
    is_whole,
    may_be_request,
    may_be_upgrade,
    read_upgrade,
)
from presence_actors.edge.sockets.upgrade import Admitted, UpgradeCheck

__all__ = ["PortRouter"]

#: Time for the head of the first request to arrive. Beyond: the connection is aborted.
_HEAD_MS: Final = 10_000
#: The answer to a handshake that has waited too long. Through aiohttp, it would cost more than one.
#: It takes no retry slot, since few WebSocket clients can read the header.
_BUSY: Final = (
    b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\n"
    b"Content-Length: 0\r\nConnection: close\r\n\r\n"
)

#: Called with the transport, the WebSocket key, the data after the request, and the admission.
TakeSocket = Callable[[asyncio.Transport, str, bytes, Admitted], None]


class PortRouter:
    """The protocol factory for accepted connections.

    Args:
        checks: The upgrade check for each WebSocket path.
        take_socket: Takes over an admitted connection.
        http: The protocol factory for all other connections.
        fair_queue: Schedules the upgrade checks.
        proxies: The trusted proxies.
        on_expired: Called for each handshake that has waited too long.
        head_ms: The timeout for the head of the first request.
    """

    def __init__(
        self,
        checks: Mapping[str, UpgradeCheck],
        *,
        take_socket: TakeSocket,
        http: Callable[[], asyncio.Protocol],
        fair_queue: FairQueue,
        proxies: Proxies,
        on_expired: Callable[[], None],
        head_ms: int = _HEAD_MS,
    ) -> None:
        self.checks = checks
        self.take_socket = take_socket
        self.http = http
        self.fair_queue = fair_queue
        self.proxies = proxies
        self.on_expired = on_expired
        self.head_ms = head_ms
        #: Connections that are not routed yet.
        self.waiting: set[asyncio.Transport] = set()
        #: The retry delays of stock clients that were not admitted, while aiohttp takes over.
        self.refused: dict[asyncio.BaseTransport | None, int] = {}

    def __call__(self) -> asyncio.BufferedProtocol:
        """Return the protocol for a new connection."""
        return _Unrouted(self)

    def close(self) -> None:
        """Abort all connections that are not routed yet."""
        for transport in list(self.waiting):
            transport.abort()


class _Unrouted(asyncio.BufferedProtocol):
    """The protocol of a connection until it is routed.

    It is a `BufferedProtocol`, because a transport never releases a protocol once it has looked up
    that protocol's `data_received`.
    """

    #: Shared by all instances, since data is copied out immediately.
    _buffer: Final = bytearray(CLIENT_FRAME_BYTES_MAX)

    __slots__ = ("_data", "_head_complete", "_router", "_timer", "_transport")

    def __init__(self, router: PortRouter) -> None:
        self._router = router
        self._data = b""
        #: Set once the complete head of a possible upgrade is queued for its check.
        self._head_complete = False
        self._transport: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Track the connection and start the timeout for its request head."""
        self._transport = stream = cast("asyncio.Transport", transport)
        self._router.waiting.add(stream)
        self._timer = asyncio.get_running_loop().call_later(
            self._router.head_ms / 1_000, stream.abort
        )

    def get_buffer(self, _size: int) -> bytearray:
        """Return the shared read buffer."""
        return self._buffer

    def buffer_updated(self, size: int) -> None:
        """Collect data, and route the connection as soon as possible."""
        if self._transport is None:
            return
        self._data = data = self._data + bytes(memoryview(self._buffer)[:size])
        if self._head_complete:
            # The client is sending data before its upgrade was answered.
            if len(data) > CLIENT_FRAME_BYTES_MAX:
                self._transport.abort()
        elif is_whole(data):
            if may_be_upgrade(data):
                self._head_complete = True
                self._stop_timer()
                self._router.fair_queue.add_handshake(self._decide, self._expire)
            else:
                self._hand_to_http()
        elif not may_be_request(data):
            # Let aiohttp send the error. Abort later, or aiohttp might wait for more input forever.
            after_s = self._router.head_ms / 1_000
            asyncio.get_running_loop().call_later(after_s, self._transport.abort)
            self._hand_to_http()

    def _decide(self) -> None:
        if self._is_gone():
            return
        request = self._request()
        decision = None if request is None else self._router.checks[request.path](request)
        if request is None or not isinstance(decision, Admitted):
            self._hand_to_http()
        elif decision.gate is not None:
            admit = partial(self._hand_over, request.key, decision)
            decision.gate.enter(Lane.STOCK, admit, self._refuse)
        else:
            self._hand_over(request.key, decision)

    def _expire(self) -> None:
        self._router.on_expired()
        if not self._is_gone():
            transport = self._detach()
            transport.write(_BUSY)
            transport.close()

    def _is_gone(self) -> bool:
        """Return whether the connection is closed, even if `connection_lost` has yet to run."""
        return self._transport is None or self._transport.is_closing()

    def _hand_over(self, key: str, admitted: Admitted) -> bool:
        if self._is_gone():
            return False
        rest = after_head(self._data)
        self._router.take_socket(self._detach(), key, rest, admitted)
        return True

    def _refuse(self, retry_ms: int) -> None:
        if self._is_gone():
            return
        router, transport = self._router, self._transport
        router.refused[transport] = retry_ms
        asyncio.get_running_loop().call_later(
            router.head_ms / 1_000, router.refused.pop, transport, 0
        )
        self._hand_to_http()

    def connection_lost(self, _error: Exception | None) -> None:
        """Release a connection that closed before it was routed."""
        if self._transport is not None:
            self._detach()

    def _request(self) -> SocketRequest | None:
        transport = cast("asyncio.Transport", self._transport)
        peer = transport.get_extra_info("peername")
        request = read_upgrade(self._data, paths=self._router.checks.keys())
        if request is not None:
            forwarded = request.headers.getall(FORWARDED_FOR, [])
            request.remote = self._router.proxies.client(peer[0] if peer else None, forwarded)
        return request

    def _hand_to_http(self) -> None:
        data = self._data
        transport = self._detach()
        protocol = self._router.http()
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
        protocol.data_received(data)

    def _detach(self) -> asyncio.Transport:
        transport, self._transport = cast("asyncio.Transport", self._transport), None
        self._data = b""
        self._router.waiting.discard(transport)
        self._stop_timer()
        return transport

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
