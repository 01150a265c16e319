"""Allows cross-origin HTTP requests from exactly the origins that may open a socket."""

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress

import yarl
from aiohttp import web

from presence_actors.edge.auth.headers import origin_allowed
from presence_actors.edge.http.responses import failure
from presence_actors.wire.http_headers import COST_HEADER, TIME_HEADER

_PREFLIGHT_S = 600
_EXPOSED = f"ETag, Retry-After, {TIME_HEADER}, {COST_HEADER}"
_ALLOW_ORIGIN = "Access-Control-Allow-Origin"


class CorsPolicy:
    """Checks the origin of requests and sets the CORS headers.

    Args:
        allowed: The allowed origins, besides the server's own.
        gateway_urls: Returns the public URLs of the zone's gateways. Their origins are allowed too,
            so that a gateway's page can fail over to another gateway.
    """

    def __init__(self, allowed: Collection[str], gateway_urls: Callable[[], Iterable[str]]) -> None:
        self._allowed = allowed
        self._gateway_urls = gateway_urls

    def gateway_origins(self) -> set[str]:
        """Return the origins of the pages of the zone's gateways."""
        origins = set()
        for url in self._gateway_urls():
            with suppress(ValueError):  # A public URL may be invalid.
                origin = yarl.URL(url.replace("ws", "http", 1)).origin()
                origins.add(str(origin))
                if origin.host == "127.0.0.1":
                    origins.add(str(origin.with_host("localhost")))
        return origins

    def allows(self, origin: str | None, host: str | None) -> bool:
        """Return whether a request with these values of Origin and Host is allowed."""
        return origin_allowed(origin, host=host, allowed=self._allowed) or origin_allowed(
            origin, host=None, allowed=self.gateway_origins()
        )

    def refusal(self, request: web.Request) -> web.Response | None:
        """Return a 403 response if the request's origin is not allowed, or None."""
        origin = request.headers.get("Origin")
        if self.allows(origin, request.headers.get("Host")):
            return None
        return failure(
            403,
            "forbidden_origin",
            f"pages of {origin!r:.80} may not connect; allow them with --origin",
        )

    async def add_headers(self, request: web.Request, response: web.StreamResponse) -> None:
        """Add the headers that let an allowed origin read the response. Runs for every response.

        Requests that need a preflight (other methods, a token in a header) still work only on
        routes that serve `preflight`.
        """
        if _ALLOW_ORIGIN in response.headers:
            return
        response.headers.add("Vary", "Origin")
        origin = request.headers.get("Origin")
        if origin is not None and self.refusal(request) is None:
            response.headers[_ALLOW_ORIGIN] = origin
            response.headers["Access-Control-Expose-Headers"] = _EXPOSED

    async def preflight(self, request: web.Request) -> web.Response:
        """Answer a CORS preflight request."""
        refusal = self.refusal(request)
        if refusal is not None:
            return refusal
        headers = {
            "Access-Control-Allow-Methods": "GET, POST, PUT, PATCH, DELETE",
            "Access-Control-Allow-Headers": request.headers.get(
                "Access-Control-Request-Headers", "authorization, content-type"
            ),
            "Access-Control-Max-Age": str(_PREFLIGHT_S),
        }
        return web.Response(status=204, headers=headers)
