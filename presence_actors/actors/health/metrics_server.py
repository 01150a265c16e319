"""Serves a gateway's metrics, and the list of gateways to scrape, on an address of their own."""

import errno
import hmac
import logging
from collections.abc import Awaitable, Callable, Iterable
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from aiohttp import web
from prometheus_client.exposition import generate_latest
from prometheus_client.metrics_core import Metric

from presence_actors.actors.directory import Directory
from presence_actors.actors.health.metrics import Reading, families
from presence_actors.actors.local.addresses import bracketed
from presence_actors.core.ids import zone_of
from presence_actors.edge.auth.headers import bearer, is_loopback_host
from presence_actors.edge.http.responses import answer, failure
from presence_actors.edge.server import Handler, http_log
from presence_actors.errors import UsageError
from presence_actors.runtime.tcp import is_loopback

_log = logging.getLogger(__name__)

#: How long a scrape waits for a seat's answer, unless that is more than half of the scrape's time.
_WAIT_SECONDS: Final = 1.0
_SCRAPE_TIMEOUT: Final = "X-Prometheus-Scrape-Timeout-Seconds"
_CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"


class Address(NamedTuple):
    """Where a server listens."""

    host: str
    #: 0 for a free one.
    port: int
    #: The host that other machines use, which differs from a wildcard.
    public_host: str
    #: Whether to take a free port if `port` is in use.
    gives_way: bool = False
    #: Whether the machine's other gateways listen there too.
    is_shared: bool = False


class _Scrape(NamedTuple):
    """A collector in the sense of `prometheus_client`."""

    metrics: list[Metric]

    def collect(self) -> list[Metric]:
        return self.metrics


class MetricsServer:
    """Answers `GET /metrics` and `GET /targets`.

    Args:
        address: Where to listen.
        token: The bearer token that each request must send, or None.
        read: Takes the readings, and waits at most the given seconds for other seats.
        directory: Returns the current directory.
        pool_port: In a pool, the port with the metrics of a machine.
    """

    def __init__(
        self,
        address: Address,
        *,
        token: bytes | None,
        read: Callable[[float], Awaitable[Iterable[Reading]]],
        directory: Callable[[], Directory],
        pool_port: int | None = None,
    ) -> None:
        self._pool_port = pool_port
        self._address = address
        self._token = token
        self._read = read
        self._directory = directory
        application = web.Application(middlewares=[self._admit])
        application.add_routes(
            [web.get("/metrics", self._metrics), web.get("/targets", self._targets)]
        )
        self._runner = web.AppRunner(
            application, access_log=None, logger=http_log(), shutdown_timeout=_WAIT_SECONDS
        )

    async def start(self) -> str:
        """Start listening, and return the URL of the metrics.

        Raises:
            UsageError: The address cannot be used.
        """
        host, port, public_host, gives_way, is_shared = self._address
        try:
            await self._listen(port)
        except OSError as error:
            if not (gives_way and error.errno == errno.EADDRINUSE):
                reason = "is in use" if error.errno == errno.EADDRINUSE else "cannot be used"
                which = ", the pool's port below --metrics-port," if is_shared else ""
                raise UsageError(
                    f"port {port} on {host}{which} {reason}, so metrics cannot be served",
                    remedy="change --metrics-port or --metrics-host",
                ) from error
            await self._listen(0)
            _log.warning("MetricsPortInUse port=%d instead=%d", port, self._runner.addresses[0][1])
        return f"http://{bracketed(public_host)}:{self._runner.addresses[0][1]}/metrics"

    async def stop(self) -> None:
        """Stop listening."""
        await self._runner.cleanup()

    async def _listen(self, port: int) -> None:
        # One address only. Otherwise each address of `localhost` would get its own free port.
        host = "127.0.0.1" if self._address.host == "localhost" else self._address.host
        await self._runner.setup()
        try:
            await web.TCPSite(self._runner, host, port, reuse_port=self._address.is_shared).start()
        except OSError:
            await self._runner.cleanup()
            raise

    @web.middleware
    async def _admit(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        if self._token is not None:
            sent = bearer(request.headers.get("Authorization")) or ""
            if not hmac.compare_digest(sent.encode(errors="surrogateescape"), self._token):
                message = "send the token of --metrics-token-file as `Authorization: Bearer TOKEN`"
                return failure(401, "unauthorized", message)
        elif is_loopback(self._address.host) and not is_loopback_host(request.headers.get("Host")):
            # Otherwise a web page could read the metrics by DNS rebinding.
            message = "without --metrics-token-file, use a loopback host name such as localhost"
            return failure(403, "forbidden_host", message)
        try:
            return await handler(request)
        except web.HTTPNotFound:
            return failure(404, "not_found", "this port serves /metrics and /targets")

    async def _metrics(self, request: web.Request) -> web.Response:
        readings = await self._read(_wait_s(request.headers.get(_SCRAPE_TIMEOUT, "")))
        body = generate_latest(_Scrape(families(readings)))
        return web.Response(body=body, headers={"Content-Type": _CONTENT_TYPE})

    async def _targets(self, _request: web.Request) -> web.Response:
        """List the gateways, or a pool's machines, dead ones too, for HTTP service discovery."""
        names: dict[str, str] = {}
        for entry in self._directory().gateways:
            url = urlsplit(entry.metrics_url or "")
            if url.hostname is None:
                continue
            if self._pool_port is None:
                names[entry.name] = url.netloc
            else:
                target = f"{bracketed(url.hostname)}:{self._pool_port}"
                names[f"{zone_of(entry.name)}/{url.hostname}"] = target
        return answer(
            [{"targets": [target], "labels": {"gateway": name}} for name, target in names.items()]
        )


def _wait_s(scrape_timeout: str) -> float:
    try:
        half_s = float(scrape_timeout) / 2
    except ValueError:
        return _WAIT_SECONDS
    return half_s if 0 < half_s < _WAIT_SECONDS else _WAIT_SECONDS
