"""Accepts the connections of a gateway's port, and hands each to picows or aiohttp.

aiohttp needs a task, streams and timers for each connection, which adds up over many idle clients.
picows is cheaper, but serves no general HTTP.
"""

import asyncio
import errno
import ipaddress
import logging
import socket
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import lru_cache, partial
from typing import Final, cast

from presence_actors.config import parse_network
from presence_actors.core.limits import CLIENT_FRAME_BYTES_MAX
from presence_actors.edge.auth.headers import bare_address
from presence_actors.edge.driver.admission import Lane
from presence_actors.edge.driver.arrivals import FairQueue
from presence_actors.edge.sockets.websocket import (
    DISCARD_MS,
    Admitted,
    SocketRequest,
    UpgradeCheck,
    after_head,
    claim_of,
    is_whole,
    may_be_request,
    may_be_upgrade,
    read_upgrade,
)
from presence_actors.errors import UsageError
from presence_actors.runtime.tcp import limit_unacknowledged

_log = logging.getLogger(__name__)

#: The header in which a proxy reports the client's address.
FORWARDED_FOR: Final = "X-Forwarded-For"

#: The size of the cache of address lookups. Proxies are few, and their addresses recur.
_CACHED_MAX: Final = 1_024

#: How long to stop accepting after running out of file descriptors or memory.
_PAUSE_S: Final = 0.5
#: Connections to accept for each second since some were left pending, and at most in one iteration.
#: A storm makes iterations long, and a lower limit would leave its clients in the kernel's queue.
_ACCEPTS_PER_S: Final = 4_000
_ACCEPTS_PER_TURN_MAX: Final = 640

#: asyncio's default of 100 drops connections during a storm, and they retry only after seconds.
#: `Acceptor` takes this many within a second. A longer queue would outlast its clients' patience.
_BACKLOG: Final = 4_096
#: SO_SNDBUF. The kernel hides up to twice this much of a client's backlog, and by default 3 MB.
_SEND_BUFFER_BYTES: Final = 64 * 1024

#: Time for the head of the first request to arrive. Beyond: the connection is aborted.
_HEAD_MS: Final = 10_000
#: Called with the transport, the WebSocket key, the data after the request, and the admission.
TakeSocket = Callable[[asyncio.Transport, str, bytes, Admitted], None]


def listen(host: str, port: int, *, ack_timeout_ms: int) -> socket.socket:
    """Return a listening socket, or raise like `bind`."""
    try:
        return start_listening(bind(host, port, ack_timeout_ms=ack_timeout_ms))
    except OSError as error:
        raise _cannot_listen(host, port, error, is_shared=False) from error


def start_listening(bound: socket.socket) -> socket.socket:
    """Let a bound socket listen without blocking, or close it and raise `OSError`."""
    try:
        bound.listen(_BACKLOG)
    except OSError:
        bound.close()
        raise
    bound.settimeout(0)
    return bound


def bind(host: str, port: int, *, ack_timeout_ms: int, is_shared: bool = False) -> socket.socket:
    """Return a socket for clients that does not listen yet.

    Args:
        host: The address to bind.
        port: The port to bind.
        ack_timeout_ms: How long the kernel waits for a client to acknowledge data. Leases decide
            when a client is gone, so this equals the longest lease.
        is_shared: Whether other gateways may listen there too.

    Raises:
        UsageError: The address cannot be resolved or bound.
    """
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    except OSError as error:
        raise UsageError(
            f"host {host!r} is not an address of this machine ({error.strerror})",
            remedy="give an address such as 127.0.0.1",
        ) from error
    # IPv4 first: "localhost" is both, and clients try 127.0.0.1 before anything else.
    family, kind, protocol, _, address = min(found, key=lambda entry: entry[0])
    listener = socket.socket(family, kind, protocol)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if is_shared:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER_BYTES)
        limit_unacknowledged(listener, ack_timeout_ms)
        listener.bind(address)
    except OSError as error:
        listener.close()
        raise _cannot_listen(host, port, error, is_shared=is_shared) from error
    return listener


def _cannot_listen(host: str, port: int, error: OSError, *, is_shared: bool) -> UsageError:
    what = f"port {port}, the pool's port below --port," if is_shared else f"port {port}"
    if error.errno == errno.EADDRINUSE:
        return UsageError(f"{what} is taken on {host}", remedy="choose another with --port")
    return UsageError(
        f"cannot listen on {host} {what.rstrip(',')} ({error.strerror})",
        remedy="choose another address or port with --host and --port",
    )


class Acceptor:
    """Accepts a limited number of connections per iteration of the event loop.

    In a storm thousands of connections are pending. Accepting one is cheap, but its request,
    handshake, hello and welcome cost a few tenths of a millisecond. Accepting all at once would
    stall open connections for seconds. The built-in servers offer no setting for this: asyncio
    accepts all at once, and uvloop one per iteration, however short the iteration is.

    Pending connections stay in the kernel's queue, where they cost this process nothing. But their
    clients time out there without a retry delay, so the queue moves even if iterations are long.

    Args:
        listener: A non-blocking socket that is already listening. Closed by `close`.
        protocol: The protocol factory.
        per_turn: Connections to accept in even the shortest iteration of the event loop.
        counts: Counts each pause as `accept_failed`.
    """

    def __init__(
        self,
        listener: socket.socket,
        protocol: Callable[[], asyncio.BaseProtocol],
        *,
        per_turn: int,
        counts: Counter[str] | None = None,
    ) -> None:
        self._counts: Counter[str] = Counter() if counts is None else counts
        self._listener = listener
        self._protocol = protocol
        self._per_turn = per_turn
        self._loop = asyncio.get_running_loop()
        self._clock: Callable[[], float] = self._loop.time
        #: The tasks that set up transports. The event loop keeps only weak references to them.
        self._setup_tasks: set[asyncio.Task[object]] = set()
        self._pause: asyncio.TimerHandle | None = None
        #: When the last turn began, unless it emptied the kernel's queue.
        self._pending_since: float | None = None

    def start(self) -> None:
        """Start or resume accepting."""
        self._pause = None
        self._loop.add_reader(self._listener.fileno(), self._accept)

    def close(self) -> None:
        """Stop accepting. Open connections stay open."""
        if self._pause is not None:
            self._pause.cancel()
            self._pause = None
        elif self._listener.fileno() >= 0:
            self._loop.remove_reader(self._listener.fileno())
        self._listener.close()

    def accept_pending(self) -> None:
        """Accept all connections that wait in the kernel's queue."""
        if self._pause is None:
            self._accept(_BACKLOG)

    def _accept(self, at_least: int = 0) -> None:
        now, since, self._pending_since = self._clock(), self._pending_since, None
        due = (
            0 if since is None else min(_ACCEPTS_PER_TURN_MAX, int((now - since) * _ACCEPTS_PER_S))
        )
        for _ in range(max(self._per_turn, due, at_least)):
            try:
                accepted, _address = self._listener.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                # Probably out of descriptors. Without a pause, the accept would be retried at once.
                _log.warning("AcceptPaused seconds=%s error=%s", _PAUSE_S, error)
                self._counts["accept_failed"] += 1
                self._loop.remove_reader(self._listener.fileno())
                self._pause = self._loop.call_later(_PAUSE_S, self.start)
                return
            accepted.settimeout(0)
            task = self._loop.create_task(_set_up(accepted, self._protocol))
            self._setup_tasks.add(task)
            task.add_done_callback(self._setup_tasks.discard)
        self._pending_since = now


async def _set_up(accepted: socket.socket, protocol: Callable[[], asyncio.BaseProtocol]) -> None:
    try:
        await asyncio.get_running_loop().connect_accepted_socket(protocol, accepted)
    except OSError:
        # The client has already disconnected.
        accepted.close()


class PortRouter:
    """The protocol factory that routes each accepted connection on its first request.

    An admitted WebSocket upgrade goes to picows. Everything else, including a refused upgrade, is
    replayed unchanged to aiohttp, which implements all of HTTP. The router waits for a complete
    request head, and aborts a connection that stalls within it.

    Args:
        checks: The upgrade check for each WebSocket path.
        take_socket: Takes over an admitted connection.
        http: The protocol factory for all other connections.
        fair_queue: Schedules the upgrade checks.
        proxies: The trusted proxies.
        on_expired: Returns the answer to a handshake that has waited too long. It gets None if the
            client has gone, or asks for no WebSocket.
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
        on_expired: Callable[[SocketRequest | None], bytes],
        head_ms: int = _HEAD_MS,
    ) -> None:
        self.checks = checks
        self.take_socket = take_socket
        self.http = http
        self.fair_queue = fair_queue
        self.proxies = proxies
        self.on_expired = on_expired
        self.head_ms = head_ms
        #: New connections read into this, and copy at once. No other thread may share it.
        self.buffer = bytearray(CLIENT_FRAME_BYTES_MAX)
        #: Connections that are not routed yet.
        self.waiting: set[asyncio.Transport] = set()
        self.is_closed = False
        #: Passes a connection to another gateway, if it is meant for one, and says so.
        self.give_away: Callable[[asyncio.Transport, bytes], bool] | None = None
        self._setup_tasks: set[asyncio.Task[None]] = set()
        #: The retry delays of stock clients that were not admitted, while aiohttp takes over.
        self.refused: dict[asyncio.BaseTransport | None, int] = {}

    def __call__(self) -> asyncio.BufferedProtocol:
        """Return the protocol for a new connection."""
        return _Unrouted(self)

    def take_over(self, accepted: socket.socket, data: bytes) -> None:
        """Route a connection that another gateway has accepted, and from which it has read."""
        task = asyncio.create_task(_set_up(accepted, partial(_Unrouted, self, data)))
        self._setup_tasks.add(task)
        task.add_done_callback(self._setup_tasks.discard)

    def close(self) -> None:
        """Abort all connections that are not routed yet, also those that are still being set up."""
        self.is_closed = True
        for transport in list(self.waiting):
            transport.abort()


class _Unrouted(asyncio.BufferedProtocol):
    """The protocol of a connection until it is routed.

    It is a `BufferedProtocol`, because a transport never releases a protocol once it has looked up
    that protocol's `data_received`.
    """

    __slots__ = ("_data", "_head_complete", "_router", "_timer", "_transport")

    def __init__(self, router: PortRouter, data: bytes = b"") -> None:
        self._router = router
        self._data = data
        #: Set once the complete head of a possible upgrade is queued for its check.
        self._head_complete = False
        self._transport: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Track the connection and start the timeout for its request head."""
        stream = cast("asyncio.Transport", transport)
        if self._router.is_closed:
            stream.abort()
            return
        self._transport = stream
        self._router.waiting.add(stream)
        self._timer = asyncio.get_running_loop().call_later(
            self._router.head_ms / 1_000, stream.abort
        )
        if self._data:
            asyncio.get_running_loop().call_soon(self.buffer_updated, 0)

    def get_buffer(self, _size: int) -> bytearray:
        """Return the shared read buffer."""
        return self._router.buffer

    def buffer_updated(self, size: int) -> None:
        """Collect data, and route the connection as soon as possible."""
        if self._transport is None:
            return
        self._data = data = self._data + bytes(memoryview(self._router.buffer)[:size])
        if self._head_complete:
            # The client is sending data before its upgrade was answered.
            if len(data) > CLIENT_FRAME_BYTES_MAX:
                self._transport.abort()
        elif is_whole(data):
            if self._router.give_away and self._router.give_away(self._transport, data):
                self._detach().abort()
            elif may_be_upgrade(data):
                self._head_complete = True
                self._stop_timer()
                self._router.fair_queue.add_handshake(self._decide, self._expire, claim_of(data))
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
            decision.gate.enter(Lane.STOCK, decision.tenant, admit, self._refuse)
        else:
            self._hand_over(request.key, decision)

    def _expire(self) -> None:
        answer = self._router.on_expired(None if self._is_gone() else self._request())
        if (transport := self._transport) is not None and not transport.is_closing():
            transport.write(answer)
            self._timer = asyncio.get_running_loop().call_later(DISCARD_MS / 1_000, transport.close)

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


class Proxies:
    """The trusted proxies in front of a gateway. Loopback is always trusted.

    Args:
        networks: Further trusted networks, such as ``10.0.0.0/8``.

    Raises:
        ConfigError: A network is invalid.
    """

    def __init__(self, networks: Collection[str] = ()) -> None:
        self._networks = [parse_network("proxies", text) for text in networks]
        self._is_trusted = lru_cache(maxsize=_CACHED_MAX)(self._look_up)

    def client(self, peer: str | None, forwarded: Iterable[str]) -> str:
        """Return the client's address, or an empty string if no trusted source reports it.

        Each proxy appends the address of its peer. So the client is the last entry that is not a
        trusted proxy, and earlier entries may be forged. An IPv6 client can use any address in its
        /64, so that network is returned.

        Args:
            peer: The remote address of the connection.
            forwarded: The values of all `FORWARDED_FOR` headers, in order.

        >>> proxies = Proxies(["10.0.0.0/8"])
        >>> proxies.client("192.0.2.7", ["198.51.100.1"]), proxies.client("10.0.0.5", [])
        ('192.0.2.7', '')
        >>> proxies.client("10.0.0.5", ["198.51.100.1, 192.0.2.7, 10.0.0.4"])
        '192.0.2.7'
        """
        address = peer or ""
        entries = [entry for header in forwarded for entry in header.split(",")]
        while address and self._is_trusted(address):
            address = bare_address(entries.pop()) if entries else ""
        return _network_of(address) if ":" in address else address

    def _look_up(self, address: str) -> bool:
        found = ipaddress.ip_address(address)
        if isinstance(found, ipaddress.IPv6Address) and found.ipv4_mapped is not None:
            found = found.ipv4_mapped
        return found.is_loopback or any(found in network for network in self._networks)


def _network_of(address: str) -> str:
    """Return the /64 of an IPv6 address, or the IPv4 address that it stands for."""
    found = ipaddress.IPv6Address(address)
    return str(found.ipv4_mapped or ipaddress.IPv6Network((int(found), 64), strict=False))
