"""Allows cross-origin HTTP requests from exactly the origins that may open a socket."""

from __future__ import annotations

from collections.abc import Collection

from aiohttp import web

from presence_actors.edge.auth.origins import origin_allowed
from presence_actors.edge.http.responses import failure

__all__ = ["CorsPolicy"]

_PREFLIGHT_S = 600
_ALLOW_ORIGIN = "Access-Control-Allow-Origin"


class CorsPolicy:
    """Checks the origin of requests and sets the CORS headers.

    Args:
        allowed: The allowed origins, besides the server's own.
    """

    def __init__(self, allowed: Collection[str]) -> None:
        self._allowed = allowed

    def refusal(self, request: web.Request) -> web.Response | None:
        """Return a 403 response if the request's origin is not allowed, or None."""
        origin = request.headers.get("Origin")
        if origin_allowed(origin, host=request.headers.get("Host"), allowed=self._allowed):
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
            response.headers["Access-Control-Expose-Headers"] = "ETag, Retry-After"

    async def preflight(self, request: web.Request) -> web.Response:
        """Answer a CORS preflight request."""
        refusal = self.refusal(request)
        if refusal is not None:
            return refusal
        headers = {
            "Access-Control-Allow-Methods": "GET, POST",
            "Access-Control-Allow-Headers": request.headers.get(
                "Access-Control-Request-Headers", "authorization, content-type"
            ),
            "Access-Control-Max-Age": str(_PREFLIGHT_S),
        }
        return web.Response(status=204, headers=headers)
