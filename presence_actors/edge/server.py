"""Everything that a gateway offers to the outside, on one port."""

from __future__ import annotations

import asyncio
import errno
import logging
import math
import resource
import socket
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Final
from urllib.parse import unquote

import msgspec
from aiohttp import http_exceptions, web

from presence_actors.config import SocketLibrary
from presence_actors.core.limits import GUEST_LEASE_MS_MIN
from presence_actors.core.vocabulary import ErrorCode
from presence_actors.edge.auth.origins import (
    bearer,
    check_origins,
    is_loopback,
    is_loopback_host,
    origin_allowed,
)
from presence_actors.edge.driver.connection import Adapter
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.http.authorization import Authorizer
from presence_actors.edge.http.commands import CommandsApi
from presence_actors.edge.http.cors import CorsPolicy
from presence_actors.edge.http.pages import page_routes
from presence_actors.edge.http.rest import RestApi, failure
from presence_actors.edge.phoenix.endpoint import PhoenixDialect, PhoenixEndpoint
from presence_actors.edge.phoenix.longpoll import LongPoll
from presence_actors.edge.phoenix.supabase import SupabaseApi, SupabaseDialect
from presence_actors.edge.sockets.acceptor import Acceptor
from presence_actors.edge.sockets.aiohttp_connection import serve_socket
from presence_actors.edge.sockets.picows_connection import PicowsSockets
from presence_actors.edge.sockets.port_router import PortRouter
from presence_actors.edge.sockets.proxies import FORWARDED_FOR, Proxies
from presence_actors.edge.sockets.upgrade import (
    TOO_MANY,
    Admitted,
    Judge,
    Refused,
    UpgradeRequest,
    offered_protocols,
)
from presence_actors.errors import ConfigError, UsageError
from presence_actors.wire import native, native_msgpack
from presence_actors.wire.phoenix_presence import Rooms

__all__ = ["EdgeServer"]

_log = logging.getLogger(__name__)

#: What `/ws` speaks, by subprotocol.
_NATIVE: Final[dict[str, Adapter]] = {
    native.SUBPROTOCOL: native.NativeAdapter(),
    native_msgpack.SUBPROTOCOL: native_msgpack.MsgpackAdapter(),
}

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

#: asyncio's default of 100 drops connections of a storm, which then come again after seconds.
_BACKLOG: Final = 4_096
#: A thousand names as long as a UUID fit into an address.
_ADDRESS_BYTES_MAX: Final = 40 * 1_024
#: The longest token that a gateway takes fits into a header with its scheme.
_HEADER_BYTES_MAX: Final = 16 * 1_024
#: Without it the kernel hides up to 3 MB of what a client is slow to read; with it, twice this.
_SEND_BUFFER_BYTES: Final = 64 * 1024
_BUSY: Final = 503
_FORBIDDEN: Final = 403
#: Of RFC 6455; aiohttp takes two of its drafts as well.
_VERSION: Final = "13"
#: Of each 426: RFC 9110, sections 7.8 and 15.5.22.
_UPGRADE: Final = {"Connection": "Upgrade", "Upgrade": "websocket"}
#: How long a connection for HTTP may do nothing between two requests.
_KEEP_ALIVE_S: Final = 75
#: Descriptors that are not for clients: peer links, files, the loop.
_DESCRIPTORS_SPARED: Final = 200


class EdgeServer:
    """One gateway's WebSocket, REST API and page.

    Args:
        driver: What the connections are handed to.
        host: Address to listen on; a loopback one if the driver's verifier is open.
        port: Port to listen on; 0 for any free one.
        allowed_origins: Pages that may open a socket, besides those of this server itself.
        reads_need_scope: Whether reading over HTTP wants an app server's token with that scope.
        proxies: Networks of proxies, which are believed whom they speak for.
        gateway_name: What this gateway calls itself in its answers.
        beat_ms: How often a silent stream of events gives a sign of life.
        lease_ms: How long a silent WebSocket is believed in; it is pinged before that is over.
        sockets: The library that serves WebSockets; HTTP is aiohttp's in either case.

    Raises:
        ConfigError: Anybody could come in from the network, or an origin is none.
    """

    def __init__(  # noqa: PLR0913  # a server is made once, from configuration
        self,
        driver: GatewayDriver,
        *,
        host: str,
        port: int,
        allowed_origins: Collection[str] = (),
        reads_need_scope: bool = False,
        proxies: Collection[str] = (),
        gateway_name: str = "gateway",
        beat_ms: int = 25_000,
        lease_ms: int = 60_000,
        sockets: SocketLibrary = SocketLibrary.PICOWS,
    ) -> None:
        if driver.verifier.is_open and not is_loopback(host):
            raise ConfigError(
                "host",
                host,
                "must be a loopback address such as 127.0.0.1 while no key is configured: "
                "without a key anybody may call himself anything",
            )
        self._driver = driver
        self._host = host
        self._port = port
        self._origins = check_origins(allowed_origins)
        self._proxies = Proxies(proxies)
        self._lease_ms = lease_ms
        rooms = Rooms()
        self._phoenix = PhoenixEndpoint(driver, PhoenixDialect(rooms))
        self._supabase = PhoenixEndpoint(driver, SupabaseDialect(rooms, driver.verifier))
        self._pages = origins = CorsPolicy(self._origins)
        self._supabase_api = SupabaseApi(driver, origins)
        self._longpoll = LongPoll(driver, self._phoenix, origins)
        door = Authorizer(driver.verifier, reads_need_scope=reads_need_scope)
        self._rest = RestApi(driver, door, origins, gateway_name=gateway_name, beat_ms=beat_ms)
        self._acts = CommandsApi(driver, door, beat_ms=beat_ms)
        self._judges: dict[str, Judge] = {
            "/ws": self._judge_native,
            "/socket/websocket": self._judge_phoenix,
            "/realtime/v1/websocket": self._judge_supabase,
        }
        self._library = sockets
        self._runner: web.AppRunner | None = None
        self._listening: Acceptor | None = None
        self._door: PortRouter | None = None
        self._sockets: PicowsSockets | None = None

    async def start(self) -> int:
        """Listen; returns the port.

        Raises:
            UsageError: The port is taken, or the address is not one of this machine.
        """
        patience_ms = max(self._lease_ms, GUEST_LEASE_MS_MIN)
        listener = _listen(self._host, self._port, patience_ms=patience_ms)
        descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        limits = self._driver.limits
        self._driver.limits = msgspec.structs.replace(
            limits,
            connections_max=max(1, min(limits.connections_max, descriptors - _DESCRIPTORS_SPARED)),
        )
        application = web.Application(middlewares=[self._admit])
        application.add_routes(
            [
                *(
                    web.get(path, partial(self._upgrade, judge))
                    for path, judge in self._judges.items()
                ),
                *self._supabase_api.routes(),
                *self._longpoll.routes(),
                *page_routes(),
            ]
        )
        application.add_routes([*self._rest.routes(), *self._acts.routes()])
        application.on_response_prepare.extend([_hide_server, self._pages.let_read])
        self._runner = web.AppRunner(
            application,
            access_log=None,
            logger=_http_log(),
            shutdown_timeout=limits.close_ms / 1_000 + 1,
            max_line_size=_ADDRESS_BYTES_MAX,
            max_field_size=_HEADER_BYTES_MAX,
            keepalive_timeout=_KEEP_ALIVE_S,
            # What a client waits for ends with its connection. What it has asked to be done was
            # handed to the machine before the first wait, and goes on.
            handler_cancellation=True,
        )
        await self._runner.setup()
        self._listening = Acceptor(
            listener, self._protocol_factory(self._runner), per_turn=limits.accepts_per_turn
        )
        self._listening.start()
        self._driver.host.start()
        port: int = listener.getsockname()[1]
        _log.info("Listening host=%s port=%d", self._host, port)
        return port

    async def stop(self, reason: str = "the gateway stops") -> None:
        """Take nobody in any more, send everybody elsewhere, and return when they are gone."""
        if self._listening is not None:
            self._listening.close()
            self._listening = None
        if self._door is not None:
            self._door.close()
        self._driver.stop(reason)
        if self._sockets is not None:
            await self._sockets.stop()
        if self._runner is not None:
            await self._runner.cleanup()
            self._runner = None

    def _protocol_factory(self, runner: web.AppRunner) -> Callable[[], asyncio.BaseProtocol]:
        http = runner.server
        if http is None:
            raise RuntimeError("the HTTP server was not set up")
        if self._library is SocketLibrary.AIOHTTP:
            return http
        self._sockets = PicowsSockets(self._driver, lease_ms=self._lease_ms)
        self._door = PortRouter(
            self._judges,
            take_socket=self._sockets.take,
            http=http,
            fair_queue=self._driver.fair_queue,
            proxies=self._proxies,
        )
        return self._door

    @web.middleware
    async def _admit(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        if self._driver.verifier.is_open and not is_loopback_host(request.headers.get("Host")):
            return failure(_FOREIGN_HOST.status, _FOREIGN_HOST.code, _FOREIGN_HOST.message)
        if not _is_utf8(request.raw_path):
            return failure(400, "bad_request", "the address is no UTF-8 behind its percent signs")
        address = self._proxies.client(request.remote, request.headers.getall(FORWARDED_FOR, []))
        try:
            return await handler(request.clone(remote=address))
        except web.HTTPException as error:
            if error.status < 400:  # noqa: PLR2004  # no error
                raise
            return _http_failure(request, error)

    async def _upgrade(self, judge: Judge, request: web.Request) -> web.StreamResponse:
        judged = judge(request)
        if isinstance(judged, Admitted):
            wait_ms = judged.wait_ms()
            if wait_ms is not None:
                await asyncio.sleep(wait_ms / 1_000)
                return await serve_socket(request, self._driver, judged, lease_ms=self._lease_ms)
            self._driver.counts["turned_away"] += 1
            judged = TOO_MANY
        if judged.late:
            await self._phoenix.hold_back()
        headers = judged.headers
        if judged.status == _BUSY:
            # Here and not in the judgement, which is made twice: by the front door, too.
            now_ms = asyncio.get_running_loop().time() * 1_000
            wait_ms = self._driver.admission_rate.give(now_ms)
            headers = {"Retry-After": str(math.ceil(wait_ms / 1_000))}
        return failure(judged.status, judged.code, judged.message, headers=headers)

    def _judge_native(self, request: UpgradeRequest) -> Admitted | Refused:
        refused = self._refusal(request)
        if refused is not None:
            return refused
        # The client's order of preference decides.
        protocol = next((word for word in offered_protocols(request) if word in _NATIVE), None)
        if protocol is None:
            return Refused(
                400,
                ErrorCode.BAD_VERSION,
                f"this gateway speaks the subprotocols {' and '.join(_NATIVE)}; offer one in "
                "Sec-WebSocket-Protocol",
            )
        adapter, address = _NATIVE[protocol], request.remote or ""
        authorization = request.headers.get("Authorization")
        return Admitted(
            protocol=protocol,
            opened=lambda conn: self._driver.opened(
                conn,
                adapter=adapter,
                address=address,
                authorization=bearer(authorization),
            ),
            says_goodbye=_never,
        )

    def _judge_phoenix(self, request: UpgradeRequest) -> Admitted | Refused:
        return self._stock_refusal(request) or self._phoenix.judge(request)

    def _judge_supabase(self, request: UpgradeRequest) -> Admitted | Refused:
        return self._stock_refusal(request) or self._supabase.judge(request)

    def _stock_refusal(self, request: UpgradeRequest) -> Refused | None:
        """The same; a 403 is late, because a stock client asks again at once and for ever."""
        refused = self._refusal(request)
        if refused is None or refused.status != _FORBIDDEN:
            return refused
        return msgspec.structs.replace(refused, late=True)

    def _refusal(self, request: UpgradeRequest) -> Refused | None:
        """Why this request gets no socket, whatever it speaks, or None."""
        host = request.headers.get("Host")
        if self._driver.verifier.is_open and not is_loopback_host(host):
            return _FOREIGN_HOST
        origin = request.headers.get("Origin")
        if not origin_allowed(origin, host=host, allowed=self._origins):
            return Refused(
                403,
                "forbidden_origin",
                f"pages of {origin!r:.80} may not connect; allow them with --origin",
            )
        if request.headers.get("Upgrade", "").lower() != "websocket":
            return Refused(
                426,
                "bad_request",
                "this address speaks WebSocket only",
                headers=_UPGRADE,
            )
        version = request.headers.get("Sec-WebSocket-Version", _VERSION)
        if version != _VERSION:
            return Refused(
                426,
                ErrorCode.BAD_VERSION,
                f"this gateway speaks WebSocket version {_VERSION}, and not {version!r:.20}",
                headers={**_UPGRADE, "Sec-WebSocket-Version": _VERSION},
            )
        # Itself is one of those who wait.
        waiting = 0 if self._door is None else max(0, len(self._door.waiting) - 1)
        full = self._driver.refusal(request.remote or "", waiting=waiting)
        if full is not None:
            return Refused(_BUSY, ErrorCode.UNAVAILABLE, full)
        return None


_FOREIGN_HOST: Final = Refused(
    403,
    "forbidden_host",
    "this gateway has no key and answers to loopback names such as localhost only",
)


def _http_failure(request: web.Request, error: web.HTTPException) -> web.Response:
    """What aiohttp refuses, in our form; of addresses and methods with what would do."""
    match error:
        case web.HTTPNotFound():
            words = (
                f"nothing is at {request.path!r:.200}; GET /v1/openapi.json has all addresses, and "
                "a / in a name is written as %2F"
            )
            return failure(error.status, "not_found", words)
        case web.HTTPMethodNotAllowed():
            allowed = ", ".join(sorted(error.allowed_methods))
            words = f"{request.method[:20]} does nothing here; this address takes {allowed}"
            return failure(error.status, "bad_request", words, headers={"Allow": allowed})
    return failure(error.status, "bad_request", error.reason)


def _never(_code: int, _reason: str) -> bool:
    return False


def _is_utf8(address: str) -> bool:
    """Whether names in it can be read; aiohttp would take `%ff` for a name of three letters."""
    try:
        unquote(address, errors="strict")
    except UnicodeDecodeError:
        return False
    return True


async def _hide_server(_request: web.Request, response: web.StreamResponse) -> None:
    response.headers.popall("Server", None)


def _http_log() -> logging.Logger:
    """Where aiohttp logs our own faults; what a client sends that is no HTTP is not one of them."""
    log = logging.getLogger(f"{__name__}.http")
    if not log.filters:
        log.addFilter(_is_our_fault)
    return log


def _is_our_fault(record: logging.LogRecord) -> bool:
    error = record.exc_info[1] if record.exc_info else None
    strange = (http_exceptions.HttpProcessingError, web.RequestPayloadError)
    return not isinstance(error, strange)


def _listen(host: str, port: int, *, patience_ms: int) -> socket.socket:
    """A listening socket.

    Args:
        host: Its address.
        port: Its port.
        patience_ms: How long the kernel waits for a client that acknowledges nothing. Leases decide
            who is gone, so this is as long as the longest.

    Raises:
        UsageError: There can be none.
    """
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    except OSError as error:
        raise UsageError(
            f"host {host!r} is no address of this machine ({error.strerror})",
            remedy="give an address such as 127.0.0.1",
        ) from error
    # IPv4 first: "localhost" is both, and clients try 127.0.0.1 before anything else.
    family, kind, protocol, _, address = min(found, key=lambda entry: entry[0])
    listener = socket.socket(family, kind, protocol)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER_BYTES)
        if hasattr(socket, "TCP_USER_TIMEOUT"):
            listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, patience_ms)
        listener.bind(address)
        listener.listen(_BACKLOG)
    except OSError as error:
        listener.close()
        if error.errno == errno.EADDRINUSE:
            raise UsageError(
                f"port {port} is taken on {host}", remedy="choose another with --port"
            ) from error
        raise UsageError(
            f"cannot listen on {host} port {port} ({error.strerror})",
            remedy="choose another address or port with --host and --port",
        ) from error
    listener.settimeout(0)
    return listener
