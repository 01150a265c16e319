"""Starts and stops the server of a gateway, which serves all of `routes.py` on one port."""

import asyncio
import logging
import resource
import socket
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from functools import partial
from http import HTTPStatus
from typing import Final, NamedTuple
from urllib.parse import unquote

import msgspec
from aiohttp import http_exceptions, web

from presence_actors.config import SocketLibrary
from presence_actors.core.events import RefusalSent
from presence_actors.core.limits import GUEST_LEASE_MS_MIN
from presence_actors.core.views import ZoneSummary
from presence_actors.edge.auth.claims import TokenRefused
from presence_actors.edge.auth.headers import check_origins, is_from_afar, is_loopback_host
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.http.calls import Api, AskSeats, AskSlice
from presence_actors.edge.http.commands import new_beat_rates
from presence_actors.edge.http.cors import CorsPolicy
from presence_actors.edge.http.monitoring import Probes, StatusApi
from presence_actors.edge.http.pages import Pages
from presence_actors.edge.http.responses import ErrorResponse, failure, refusal
from presence_actors.edge.http.turns import Turns
from presence_actors.edge.routes import Endpoints, bind_routes, upgrade_checks
from presence_actors.edge.sockets.handover import Handover
from presence_actors.edge.sockets.listener import (
    FORWARDED_FOR,
    Acceptor,
    PortRouter,
    Proxies,
    listen,
)
from presence_actors.edge.sockets.picows_connection import PicowsSockets
from presence_actors.edge.sockets.shared_port import SharedPort
from presence_actors.edge.sockets.upgrades import FOREIGN_CLIENT, FOREIGN_HOST, Upgrades
from presence_actors.edge.stock.broadcasts import Broadcasts
from presence_actors.edge.stock.endpoints import PhoenixEndpoint, SupabaseEndpoint
from presence_actors.edge.stock.longpoll import LongPoll
from presence_actors.edge.stock.siblings import Siblings
from presence_actors.errors import ConfigError
from presence_actors.runtime.clock import SystemClock
from presence_actors.runtime.tcp import is_loopback
from presence_actors.wire.http_headers import CONSOLE_HEADER, TIME_HEADER
from presence_actors.wire.stock.presence import Rooms
from presence_actors.wire.validation import FrameRefused

_log = logging.getLogger(__name__)


Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

#: Enough for a URL with a thousand names as long as a UUID, each in a parameter of its own.
_URL_BYTES_MAX: Final = 48 * 1_024
#: Enough for the longest accepted token and its scheme.
_HEADER_BYTES_MAX: Final = 16 * 1_024
#: The routes for monitoring, which development tokens do not open.
_WITHOUT_USER_TOKEN: Final = ("/healthz", "/readyz", "/v1/status")
#: How long an HTTP connection may be idle between requests.
_KEEP_ALIVE_S: Final = 75
#: File descriptors reserved for peer links, files and the event loop.
_DESCRIPTORS_RESERVED: Final = 200


class Pool(NamedTuple):
    """What the gateways of a machine have in common."""

    port: int
    siblings: Siblings


class EdgeServer:
    """Serves one gateway's WebSockets, HTTP API and console.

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
        grace_ms: How long an HTTP session outlasts its token.
        sockets: The library that serves WebSockets. HTTP always uses aiohttp.
        status: Serves the state of the zone to operators.
        summarize_zone: Gathers the same for the console.
        console_vouchers: Admit the links to the console that were made before this start.
        ask_seats: Asks the gateways and workers of the zone, for explanations and consoles.
        ask_slice: Asks a worker for a slice of the online users.
        gateway_urls: Returns the public URLs of the zone's gateways.
        pool: In a pool, the port to listen on as well, while the gateway is ready.

    Raises:
        ConfigError: There is no key and the host is not loopback, or an origin is invalid.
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
        grace_ms: int = 20_000,
        sockets: SocketLibrary = SocketLibrary.PICOWS,
        status: StatusApi | None = None,
        summarize_zone: Callable[[], Awaitable[ZoneSummary]] | None = None,
        console_vouchers: Sequence[str] = (),
        ask_seats: AskSeats | None = None,
        ask_slice: AskSlice | None = None,
        gateway_urls: Callable[[], Iterable[str]] = tuple,
        pool: Pool | None = None,
    ) -> None:
        if driver.verifier.is_dev and not is_loopback(host):
            raise ConfigError(
                "host",
                host,
                "must be a loopback address such as 127.0.0.1 while no key is configured: "
                "without a key any client can claim any name",
            )
        self._driver = driver
        self._host = host
        self._port = port
        self._pool = pool
        origins = check_origins(allowed_origins, is_dev=driver.verifier.is_dev)
        cors = CorsPolicy(origins, gateway_urls)
        self._proxies = Proxies(proxies)
        self._lease_ms = lease_ms
        api = Api(
            driver=driver,
            gateway_name=gateway_name,
            beat_ms=beat_ms,
            grace_ms=grace_ms,
            turns=Turns(driver.abuse.report_user),
            reads_need_scope=reads_need_scope,
            ask_seats=ask_seats,
            ask_slice=ask_slice,
            beat_rates=new_beat_rates(),
            gateway_urls=gateway_urls,
            operator_keys=() if status is None else status.keys,
            console_vouchers=console_vouchers,
            summarize_zone=summarize_zone,
        )
        upgrades, rooms = Upgrades(driver, cors, lease_ms=lease_ms), Rooms()
        phoenix = PhoenixEndpoint(driver, upgrades, rooms)
        self._endpoints = Endpoints(
            api=api,
            cors=cors,
            upgrades=upgrades,
            phoenix=phoenix,
            supabase=SupabaseEndpoint(driver, upgrades, rooms),
            longpoll=LongPoll(driver, phoenix, upgrades, cors, pool.siblings if pool else None),
            broadcasts=Broadcasts(api, cors),
            probes=Probes(api),
            status=status or StatusApi(),
            pages=Pages(cors.gateway_origins, is_dev=driver.verifier.is_dev),
        )
        self._library = sockets
        self._runner: web.AppRunner | None = None
        self._acceptor: Acceptor | None = None
        self._shared: SharedPort | None = None
        self._router: PortRouter | None = None
        self._sockets: PicowsSockets | None = None

    async def start(self) -> int:
        """Start listening and return the port.

        Raises:
            UsageError: A port is in use, or the address does not belong to this machine.
        """
        ack_timeout_ms = max(self._lease_ms, GUEST_LEASE_MS_MIN)
        if self._pool is not None:
            self._shared = SharedPort(
                self._host,
                self._pool.port,
                ack_timeout_ms=ack_timeout_ms,
                is_ready=lambda: self._driver.unready is None,
            )
        listener = listen(self._host, self._port, ack_timeout_ms=ack_timeout_ms)
        port: int = listener.getsockname()[1]
        descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        limits = self._driver.limits
        self._driver.limits = msgspec.structs.replace(
            limits,
            connections_max=max(
                1, min(limits.connections_max, descriptors - _DESCRIPTORS_RESERVED)
            ),
        )
        application = web.Application(middlewares=[self._admit])
        application.add_routes(bind_routes(self._endpoints))
        application.on_response_prepare.extend(
            [_set_headers, self._endpoints.cors.add_headers, self._count_refusal]
        )
        if self._pool is not None:
            self._pool.siblings.port = port
            application.on_response_prepare.append(self._end_keep_alive)
        self._runner = web.AppRunner(
            application,
            shutdown_timeout=limits.close_ms / 1_000 + 1,
            # Cancel a handler when its client disconnects. A command still completes, because it is
            # posted to the machine before the handler waits for the result.
            handler_cancellation=True,
        )
        await self._runner.setup()
        await self._driver.verifier.start()
        accept: Callable[[socket.socket], Acceptor] = partial(
            Acceptor,
            protocol=self._protocol_factory(self._runner),
            per_turn=limits.accepts_per_turn,
            counts=self._driver.counts,
        )
        self._acceptor = accept(listener)
        self._acceptor.start()
        self._driver.host.start()
        if self._shared is not None:
            self._shared.start(accept, self._handover(self._shared.port))
        _log.info("Listening host=%s port=%d", self._host, port)
        return port

    def follow_readiness(self) -> None:
        """Open or close the pool's port at once, after a change that the caller has made."""
        if self._shared is not None:
            self._shared.follow()

    async def stop(self, reason: str = "the gateway stops") -> None:
        """Stop accepting, send all clients elsewhere, and wait for their connections to close."""
        if self._shared is not None:
            self._shared.stop()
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
        if self._pool is not None:
            await self._pool.siblings.close()
        await self._driver.verifier.stop()

    def _handover(self, shared_port: int) -> Handover | None:
        if self._router is None:
            return None
        handover = Handover(shared_port, self._endpoints.api.gateway_name, self._router.take_over)
        self._router.give_away = handover.give
        return handover

    def _protocol_factory(self, runner: web.AppRunner) -> Callable[[], asyncio.BaseProtocol]:
        if runner.server is None:
            raise RuntimeError("the HTTP server was not set up")
        http = partial(
            _HttpConnection,
            runner.server,
            loop=asyncio.get_running_loop(),
            access_log=None,  # type: ignore[arg-type]  # as aiohttp documents it
            logger=http_log(),
            max_line_size=_URL_BYTES_MAX,
            max_field_size=_HEADER_BYTES_MAX,
            keepalive_timeout=_KEEP_ALIVE_S,
        )
        if self._library is SocketLibrary.AIOHTTP:
            return http
        self._sockets = PicowsSockets(self._driver, lease_ms=self._lease_ms)
        self._router = self._endpoints.upgrades.router = PortRouter(
            upgrade_checks(self._endpoints),
            take_socket=self._sockets.take,
            http=http,
            fair_queue=self._driver.fair_queue,
            proxies=self._proxies,
            on_expired=self._endpoints.upgrades.turn_away,
        )
        return self._router

    @web.middleware
    async def _admit(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        if self._driver.verifier.is_dev and not is_loopback_host(request.headers.get("Host")):
            return failure(FOREIGN_HOST.status, FOREIGN_HOST.code, FOREIGN_HOST.message)
        is_unguarded = self._driver.verifier.is_dev and request.path not in _WITHOUT_USER_TOKEN
        if is_unguarded and is_from_afar(request.headers):
            return failure(FOREIGN_CLIENT.status, FOREIGN_CLIENT.code, FOREIGN_CLIENT.message)
        if not _is_utf8(request.raw_path):
            return failure(400, "bad_request", "the percent-decoded URL is not valid UTF-8")
        address = self._proxies.client(request.remote, request.headers.getall(FORWARDED_FOR, []))
        over = self._driver.abuse.request(address)
        if over is not None and not self._is_app_server(request):
            self._driver.abuse.report_address(over.name, address)
            return refusal(over.err)
        try:
            is_direct = address == request.remote
            return await handler(request if is_direct else request.clone(remote=address))
        except web.HTTPException as error:
            if error.status < 400:  # noqa: PLR2004  # no error
                raise
            return _http_failure(request, error)

    async def _end_keep_alive(self, _request: web.Request, response: web.StreamResponse) -> None:
        """Have the next request of a proxy reach a gateway of the machine that is ready."""
        if self._driver.unready is not None and response.status != HTTPStatus.SWITCHING_PROTOCOLS:
            response.force_close()
            response.headers["Connection"] = "close"

    async def _count_refusal(self, request: web.Request, response: web.StreamResponse) -> None:
        if not isinstance(response, ErrorResponse):
            return
        # Forgetting a user cannot reach the paths of callers without a namespace.
        route = request.match_info.route.resource
        path = request.path if response.bearer else route.canonical if route else ""
        sent = RefusalSent(
            bearer=response.bearer,
            code=response.code,
            message=response.message,
            action=response.action,
            target=response.target,
            request=path and f"{request.method} {path}",
            origin=request.headers.get("Origin", ""),
            is_of_console=CONSOLE_HEADER in request.headers,
        )
        self._driver.refusals.note(sent, cause=response.cause)

    def _is_app_server(self, request: web.Request) -> bool:
        try:
            return bool(self._endpoints.api.identify(request, None).identity.scopes)
        except TokenRefused, FrameRefused:
            return False


class _HttpConnection(web.RequestHandler):
    """Words the refusal of a request that is too long to reach a route."""

    __slots__ = ()

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        if not isinstance(exc, http_exceptions.LineTooLong):
            return super().handle_error(request, status, exc, message)
        response = failure(
            status,
            "too_long",
            f"a URL may have {_URL_BYTES_MAX} bytes, and a header {_HEADER_BYTES_MAX}; "
            "divide the names among several requests",
        )
        response.force_close()
        return response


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


def _is_utf8(url: str) -> bool:
    """Return whether a URL decodes as UTF-8. aiohttp would read `%ff` as three characters."""
    try:
        unquote(url, errors="strict")
    except UnicodeDecodeError:
        return False
    return True


async def _set_headers(_request: web.Request, response: web.StreamResponse) -> None:
    response.headers.popall("Server", None)
    response.headers[TIME_HEADER] = str(SystemClock().now().wall)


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
