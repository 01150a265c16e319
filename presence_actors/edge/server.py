"""Serves all public endpoints of a gateway on one port."""

from __future__ import annotations

import asyncio
import errno
import logging
import math
import resource
import socket
from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from typing import Final
from urllib.parse import unquote

import msgspec
from aiohttp import http_exceptions, web

from presence_actors.config import SocketLibrary
from presence_actors.core.limits import GUEST_LEASE_MS_MIN
from presence_actors.core.vocabulary import ErrorCode
from presence_actors.edge.auth.headers import bearer, check_origins, is_loopback, is_loopback_host
from presence_actors.edge.auth.tokens import TokenRefused
from presence_actors.edge.driver.connection import Adapter
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.http.authorization import Authorizer, CorsPolicy
from presence_actors.edge.http.commands import AccessRulesApi, CommandsApi, ForgettingApi
from presence_actors.edge.http.monitoring import AskSeats, ExplanationsApi, MonitoringApi, StatusApi
from presence_actors.edge.http.pages import page_routes
from presence_actors.edge.http.queries import RestApi
from presence_actors.edge.http.responses import ErrorResponse, failure, refusal
from presence_actors.edge.sockets.aiohttp_connection import serve_socket
from presence_actors.edge.sockets.listener import FORWARDED_FOR, Acceptor, PortRouter, Proxies
from presence_actors.edge.sockets.picows_connection import PicowsSockets
from presence_actors.edge.sockets.upgrade import (
    TOO_MANY,
    Admitted,
    Refused,
    UpgradeCheck,
    UpgradeRequest,
    offered_protocols,
)
from presence_actors.edge.stock.endpoint import PhoenixDialect, PhoenixEndpoint
from presence_actors.edge.stock.longpoll import LongPoll
from presence_actors.edge.stock.supabase import SupabaseApi, SupabaseDialect
from presence_actors.errors import ConfigError, UsageError
from presence_actors.runtime.tcp import limit_unacknowledged
from presence_actors.wire import native, native_msgpack
from presence_actors.wire.stock.presence import Rooms

__all__ = ["EdgeServer", "Handler", "http_log"]

_log = logging.getLogger(__name__)

#: The adapter for each subprotocol of `/ws`.
_NATIVE: Final[dict[str, Adapter]] = {
    native.SUBPROTOCOL: native.NativeAdapter(),
    native_msgpack.SUBPROTOCOL: native_msgpack.MsgpackAdapter(),
}

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

#: asyncio's default of 100 drops connections during a storm, and they retry only after seconds.
#: `Acceptor` takes this many within a second. A longer queue would outlast its clients' patience.
_BACKLOG: Final = 4_096
#: Enough for a URL with a thousand names as long as a UUID.
_URL_BYTES_MAX: Final = 40 * 1_024
#: Enough for the longest accepted token and its scheme.
_HEADER_BYTES_MAX: Final = 16 * 1_024
#: SO_SNDBUF. The kernel hides up to twice this much of a client's backlog, and by default 3 MB.
_SEND_BUFFER_BYTES: Final = 64 * 1024
_BUSY: Final = 503
_FORBIDDEN: Final = 403
_TOO_MANY: Final = 429
#: The version of RFC 6455. aiohttp would also accept two drafts.
_VERSION: Final = "13"
#: The headers of every 426: RFC 9110, sections 7.8 and 15.5.22.
_UPGRADE: Final = {"Connection": "Upgrade", "Upgrade": "websocket"}
#: How long an HTTP connection may be idle between requests.
_KEEP_ALIVE_S: Final = 75
#: File descriptors reserved for peer links, files and the event loop.
_DESCRIPTORS_RESERVED: Final = 200


class EdgeServer:
    """Serves one gateway's WebSockets, HTTP API and web page.

    Args:
        driver: Receives the connections.
        host: Address to listen on; must be loopback if the driver's verifier is open.
        port: Port to listen on; 0 for any free one.
        allowed_origins: Origins that may open a socket, besides the server's own.
        reads_need_scope: Whether HTTP reads require an app server's token with the read scope.
        proxies: Networks of proxies that are trusted to report the client's address.
        gateway_name: The gateway's name in responses.
        beat_ms: The heartbeat interval of event streams and HTTP sessions.
        lease_ms: How long a silent WebSocket stays open. It is pinged before that time is up.
        sockets: The library that serves WebSockets. HTTP always uses aiohttp.
        status: Serves the state of the zone to operators.
        ask_seats: Asks the gateways and workers of the zone about a user, for explanations.
        gateway_urls: Returns the public URLs of the zone's gateways.

    Raises:
        ConfigError: An open gateway would be reachable from the network, or an origin is invalid.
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
        status: StatusApi | None = None,
        ask_seats: AskSeats | None = None,
        gateway_urls: Callable[[], Iterable[str]] = tuple,
    ) -> None:
        if driver.verifier.is_open and not is_loopback(host):
            raise ConfigError(
                "host",
                host,
                "must be a loopback address such as 127.0.0.1 while no key is configured: "
                "without a key any client can claim any name",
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
        self._cors = origins = CorsPolicy(self._origins, gateway_urls)
        self._supabase_api = SupabaseApi(driver, origins)
        self._longpoll = LongPoll(driver, self._phoenix, origins)
        authorizer = Authorizer(driver.verifier, reads_need_scope=reads_need_scope)
        self._rest = RestApi(driver, authorizer, origins, beat_ms=beat_ms)
        self._monitoring = MonitoringApi(driver, authorizer, origins, gateway_name=gateway_name)
        self._status = status or StatusApi()
        self._commands = CommandsApi(driver, authorizer, beat_ms=beat_ms)
        self._access_rules = AccessRulesApi(driver, authorizer)
        self._forgetting = ForgettingApi(driver, authorizer)
        self._explanations = ExplanationsApi(driver, authorizer, ask_seats)
        self._upgrade_checks: dict[str, UpgradeCheck] = {
            "/ws": self._check_native,
            "/socket/websocket": self._check_phoenix,
            "/realtime/v1/websocket": self._check_supabase,
        }
        self._library = sockets
        self._runner: web.AppRunner | None = None
        self._acceptor: Acceptor | None = None
        self._router: PortRouter | None = None
        self._sockets: PicowsSockets | None = None

    async def start(self) -> int:
        """Start listening and return the port.

        Raises:
            UsageError: The port is in use, or the address does not belong to this machine.
        """
        ack_timeout_ms = max(self._lease_ms, GUEST_LEASE_MS_MIN)
        listener = _listen(self._host, self._port, ack_timeout_ms=ack_timeout_ms)
        descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        limits = self._driver.limits
        self._driver.limits = msgspec.structs.replace(
            limits,
            connections_max=max(
                1, min(limits.connections_max, descriptors - _DESCRIPTORS_RESERVED)
            ),
        )
        application = web.Application(middlewares=[self._admit])
        application.add_routes(
            [
                *(
                    web.get(path, partial(self._upgrade, check))
                    for path, check in self._upgrade_checks.items()
                ),
                *self._supabase_api.routes(),
                *self._longpoll.routes(),
                *page_routes(self._cors.gateway_origins),
            ]
        )
        application.add_routes(
            [
                *self._monitoring.routes(),
                *self._status.routes(),
                *self._rest.routes(),
                *self._commands.routes(),
                *self._access_rules.routes(),
                *self._forgetting.routes(),
                *self._explanations.routes(),
            ]
        )
        application.on_response_prepare.extend(
            [_hide_server, self._cors.add_headers, self._count_refusal]
        )
        self._runner = web.AppRunner(
            application,
            access_log=None,
            logger=http_log(),
            shutdown_timeout=limits.close_ms / 1_000 + 1,
            max_line_size=_URL_BYTES_MAX,
            max_field_size=_HEADER_BYTES_MAX,
            keepalive_timeout=_KEEP_ALIVE_S,
            # Cancel a handler when its client disconnects. A command still completes, because it is
            # posted to the machine before the handler waits for the result.
            handler_cancellation=True,
        )
        await self._runner.setup()
        await self._driver.verifier.start()
        self._acceptor = Acceptor(
            listener,
            self._protocol_factory(self._runner),
            per_turn=limits.accepts_per_turn,
            counts=self._driver.counts,
        )
        self._acceptor.start()
        self._driver.host.start()
        port: int = listener.getsockname()[1]
        _log.info("Listening host=%s port=%d", self._host, port)
        return port

    async def stop(self, reason: str = "the gateway stops") -> None:
        """Stop accepting, send all clients elsewhere, and wait for their connections to close."""
        if self._acceptor is not None:
            self._acceptor.close()
            self._acceptor = None
        if self._router is not None:
            self._router.close()
        self._driver.stop(reason)
        if self._sockets is not None:
            await self._sockets.stop()
        if self._runner is not None:
            await self._runner.cleanup()
            self._runner = None
        await self._driver.verifier.stop()

    def _protocol_factory(self, runner: web.AppRunner) -> Callable[[], asyncio.BaseProtocol]:
        http = runner.server
        if http is None:
            raise RuntimeError("the HTTP server was not set up")
        if self._library is SocketLibrary.AIOHTTP:
            return http
        self._sockets = PicowsSockets(self._driver, lease_ms=self._lease_ms)
        self._router = PortRouter(
            self._upgrade_checks,
            take_socket=self._sockets.take,
            http=http,
            fair_queue=self._driver.fair_queue,
            proxies=self._proxies,
            on_expired=self._driver.admission.note_turned_away,
        )
        return self._router

    @web.middleware
    async def _admit(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        if self._driver.verifier.is_open and not is_loopback_host(request.headers.get("Host")):
            return failure(_FOREIGN_HOST.status, _FOREIGN_HOST.code, _FOREIGN_HOST.message)
        if not _is_utf8(request.raw_path):
            return failure(400, "bad_request", "the percent-decoded URL is not valid UTF-8")
        address = self._proxies.client(request.remote, request.headers.getall(FORWARDED_FOR, []))
        over = self._driver.abuse.request(address)
        if over is not None and not self._is_app_server(request):
            self._driver.abuse.report_address(over.name, address)
            return refusal(over.err)
        try:
            return await handler(request.clone(remote=address))
        except web.HTTPException as error:
            if error.status < 400:  # noqa: PLR2004  # no error
                raise
            return _http_failure(request, error)

    async def _count_refusal(self, request: web.Request, response: web.StreamResponse) -> None:
        if isinstance(response, ErrorResponse):
            is_foreign = response.code == "forbidden_origin"
            origin = request.headers.get("Origin", "") if is_foreign else ""
            self._driver.refusals.note(response.code, cause=response.cause, origin=origin)

    def _is_app_server(self, request: web.Request) -> bool:
        token = bearer(request.headers.get("Authorization"))
        try:
            return token is not None and bool(self._driver.verifier.verify(token).scopes)
        except TokenRefused:
            return False

    async def _upgrade(self, check: UpgradeCheck, request: web.Request) -> web.StreamResponse:
        decision, wait_ms = check(request), 0
        if isinstance(decision, Admitted):
            if decision.gate is not None:
                refused = {} if self._router is None else self._router.refused
                wait_ms = refused.pop(request.transport, 0) or await decision.gate.admit_stock()
            if not wait_ms:
                return await serve_socket(request, self._driver, decision, lease_ms=self._lease_ms)
            decision = TOO_MANY
        if decision.is_full:
            wait_ms = self._driver.note_refused(request.remote or "")
        if decision.limit:
            self._driver.abuse.report_address(decision.limit, request.remote or "")
        if decision.late:
            await self._phoenix.delay_refusal()
        headers = decision.headers
        if decision.status == _BUSY:
            # Assign the retry slot here: the check runs twice, since `PortRouter` calls it too.
            wait_ms = wait_ms or self._driver.admission.assign_retry()
            headers = {"Retry-After": str(math.ceil(wait_ms / 1_000))}
        response = failure(decision.status, decision.code, decision.message, headers=headers)
        if decision.status == _BUSY:
            response.cause = decision.message
        return response

    def _check_native(self, request: UpgradeRequest) -> Admitted | Refused:
        refused = self._refusal(request)
        if refused is not None:
            return refused
        # The client's order of preference decides.
        protocol = next((name for name in offered_protocols(request) if name in _NATIVE), None)
        if protocol is None:
            return Refused(
                400,
                ErrorCode.BAD_VERSION,
                f"this gateway supports the subprotocols {' and '.join(_NATIVE)}; offer one in "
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
            is_orderly_close=_never,
        )

    def _check_phoenix(self, request: UpgradeRequest) -> Admitted | Refused:
        return self._stock_refusal(request) or self._phoenix.check_upgrade(request)

    def _check_supabase(self, request: UpgradeRequest) -> Admitted | Refused:
        return self._stock_refusal(request) or self._supabase.check_upgrade(request)

    def _stock_refusal(self, request: UpgradeRequest) -> Refused | None:
        """Like `_refusal`, but delay a 403 or 429: stock clients retry at once and forever."""
        refused = self._refusal(request)
        if refused is None or refused.status not in (_FORBIDDEN, _TOO_MANY):
            return refused
        return msgspec.structs.replace(refused, late=True)

    def _refusal(self, request: UpgradeRequest) -> Refused | None:
        """Run the protocol-independent checks of an upgrade. Return the refusal, or None."""
        host = request.headers.get("Host")
        if self._driver.verifier.is_open and not is_loopback_host(host):
            return _FOREIGN_HOST
        origin = request.headers.get("Origin")
        if not self._cors.allows(origin, host):
            return Refused(
                403,
                "forbidden_origin",
                f"pages of {origin!r:.80} may not connect; allow them with --origin",
            )
        if request.headers.get("Upgrade", "").lower() != "websocket":
            return Refused(
                426,
                "bad_request",
                "this path accepts WebSocket upgrades only",
                headers=_UPGRADE,
            )
        version = request.headers.get("Sec-WebSocket-Version", _VERSION)
        if version != _VERSION:
            return Refused(
                426,
                ErrorCode.BAD_VERSION,
                f"this gateway supports WebSocket version {_VERSION}, and not {version!r:.20}",
                headers={**_UPGRADE, "Sec-WebSocket-Version": _VERSION},
            )
        # The waiting connections include this one.
        waiting = 0 if self._router is None else max(0, len(self._router.waiting) - 1)
        return self._capacity_refusal(request.remote or "", waiting)

    def _capacity_refusal(self, address: str, waiting: int) -> Refused | None:
        full = self._driver.refusal(address, waiting=waiting)
        if full is not None:
            limit = "address_unauthenticated" if self._driver.is_crowded(address) else ""
            return Refused(_BUSY, ErrorCode.UNAVAILABLE, full, limit=limit, is_full=True)
        over = self._driver.abuse.connect(address)
        if over is None:
            return None
        # Not 503: a load balancer would take that for a failure of the gateway.
        headers = {"Retry-After": str(math.ceil((over.err.retry_after_ms or 0) / 1_000))}
        return Refused(_TOO_MANY, over.err.code, over.err.message, headers, limit=over.name)


_FOREIGN_HOST: Final = Refused(
    403,
    "forbidden_host",
    "this gateway has no key and accepts loopback host names such as localhost only",
)


def _http_failure(request: web.Request, error: web.HTTPException) -> web.Response:
    """Convert an aiohttp error to a JSON response, with a hint for a wrong path or method."""
    match error:
        case web.HTTPNotFound():
            message = (
                f"nothing is at {request.path!r:.200}; GET /v1/openapi.json lists all paths, and "
                "a / in a name is written as %2F"
            )
            return failure(error.status, "not_found", message)
        case web.HTTPMethodNotAllowed():
            allowed = ", ".join(sorted(error.allowed_methods))
            message = f"{request.method[:20]} is not allowed; this path accepts {allowed}"
            return failure(error.status, "bad_request", message, headers={"Allow": allowed})
    return failure(error.status, "bad_request", error.reason)


def _never(_code: int, _reason: str) -> bool:
    return False


def _is_utf8(url: str) -> bool:
    """Return whether a URL decodes as UTF-8. aiohttp would read `%ff` as three characters."""
    try:
        unquote(url, errors="strict")
    except UnicodeDecodeError:
        return False
    return True


async def _hide_server(_request: web.Request, response: web.StreamResponse) -> None:
    response.headers.popall("Server", None)


def http_log() -> logging.Logger:
    """Return a logger for aiohttp that omits errors caused by malformed requests."""
    log = logging.getLogger(f"{__name__}.http")
    if not log.filters:
        log.addFilter(_is_server_error)
    return log


def _is_server_error(record: logging.LogRecord) -> bool:
    error = record.exc_info[1] if record.exc_info else None
    client_errors = (http_exceptions.HttpProcessingError, web.RequestPayloadError)
    return not isinstance(error, client_errors)


def _listen(host: str, port: int, *, ack_timeout_ms: int) -> socket.socket:
    """Return a listening socket.

    Args:
        host: The address to bind.
        port: The port to bind.
        ack_timeout_ms: How long the kernel waits for a client to acknowledge data. Leases decide
            when a client is gone, so this equals the longest lease.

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
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER_BYTES)
        limit_unacknowledged(listener, ack_timeout_ms)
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
