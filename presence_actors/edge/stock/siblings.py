"""Passes a long-poll request to the gateway of this machine that has its session.

A proxy can keep a client at one machine, but behind a shared port the kernel chooses the gateway.
So a session's token has a *route*, which names its gateway's own port. The route is signed for this
machine. Otherwise a client could have requests sent to any local port.
"""

import hashlib
import hmac
from collections.abc import Mapping
from typing import Final

import aiohttp
import yarl
from aiohttp import web

from presence_actors.edge.http.responses import HEADERS

_PORT_DIGITS_MAX: Final = 5


class Siblings:
    """The other gateways of this machine.

    Args:
        host: The address at which this machine's programs reach its gateways.
        key: A secret of this machine's gateways, which differs on other machines.
    """

    def __init__(self, host: str, key: bytes) -> None:
        self._host = host
        self._key = key
        #: This gateway's own port, once it listens.
        self.port = 0
        self._http: aiohttp.ClientSession | None = None

    @property
    def route(self) -> str:
        """The route to this gateway. It has no dot."""
        return self._route_to(str(self.port))

    def port_of(self, route: str) -> int | None:
        """Return the port that a route names, if it is that of another gateway of this machine."""
        port = route.partition("_")[0]
        if not route.isascii() or len(port) > _PORT_DIGITS_MAX or port == str(self.port):
            return None
        return int(port) if hmac.compare_digest(route, self._route_to(port)) else None

    async def forward(
        self,
        port: int,
        request: web.Request,
        headers: Mapping[str, str],
        body: bytes | None,
        *,
        timeout_ms: int,
    ) -> web.Response | None:
        """Return a sibling's answer, or None if it gives none. Cancelling drops the connection."""
        if self._http is None:
            # From loopback, or the sibling would count all requests against this machine's address.
            source = "::1" if ":" in self._host else "127.0.0.1"
            connector = aiohttp.TCPConnector(limit=0, local_addr=(source, 0))
            self._http = aiohttp.ClientSession(connector=connector)
        url = yarl.URL.build(scheme="http", host=self._host, port=port, path=request.path)
        try:
            async with self._http.request(
                request.method,
                url,
                headers=headers,
                data=body,
                allow_redirects=False,
                timeout=aiohttp.ClientTimeout(total=timeout_ms / 1_000),
            ) as response:
                return web.Response(
                    status=response.status,
                    body=await response.read(),
                    content_type="application/json",
                    headers=HEADERS,
                )
        except aiohttp.ClientError, TimeoutError:
            return None

    async def close(self) -> None:
        """Close the connections to the siblings."""
        if self._http is not None:
            await self._http.close()

    def _route_to(self, port: str) -> str:
        tag = hmac.digest(self._key, f"long poll at {port}".encode(), hashlib.sha256)
        return f"{port}_{tag[:8].hex()}"
