"""Serves the web page at ``/``, and the JavaScript client for pages of any origin.

The client is the project's `js/presence.js`, symlinked into the package.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable
from importlib.resources import files
from typing import Final

from aiohttp import web

__all__ = ["page_routes"]

_TYPES: Final = {
    "index.html": "text/html",
    "app.js": "text/javascript",
    "presence.js": "text/javascript",
    "style.css": "text/css",
}
_CLIENT: Final = {"presence.js": "text/javascript", "presence.d.ts": "text/plain"}
#: Allows only this server's files, and connections to the zone's gateways.
_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'{gateways}; "
    "img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
_HEADERS: Final = {
    "Cache-Control": "no-cache",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}
_CLIENT_HEADERS: Final = {
    # The file is public, and `/ws` checks which origins may connect.
    "Access-Control-Allow-Origin": "*",
    "Cross-Origin-Resource-Policy": "cross-origin",
    "Cache-Control": "no-cache",
    "X-Content-Type-Options": "nosniff",
}


def page_routes(gateway_origins: Callable[[], set[str]]) -> list[web.RouteDef]:
    """Return the routes of the web page and the JavaScript client."""
    folder = files("presence_actors.edge") / "page"
    contents = {name: (folder / name).read_bytes() for name in _TYPES}

    def send(name: str) -> web.Response:
        gateways = "".join(
            f" {one} ws{one.removeprefix('http')}" for one in sorted(gateway_origins())
        )
        headers = {**_HEADERS, "Content-Security-Policy": _POLICY.format(gateways=gateways)}
        return web.Response(
            body=contents[name], content_type=_TYPES[name], charset="utf-8", headers=headers
        )

    async def index(_request: web.Request) -> web.Response:
        return send("index.html")

    async def static(request: web.Request) -> web.Response:
        name = request.match_info["name"]
        if name not in contents:
            raise web.HTTPNotFound
        return send(name)

    return [
        web.get("/", index),
        web.get("/static/{name}", static),
        *(web.get(f"/v1/{name}", _client_file(name)) for name in _CLIENT),
    ]


def _client_file(name: str) -> Callable[[web.Request], Awaitable[web.Response]]:
    body = (files("presence_actors.edge") / "page" / name).read_bytes()
    tag = hashlib.sha256(body).hexdigest()[:16]

    async def send(request: web.Request) -> web.Response:
        cached_tags = [one.value for one in request.if_none_match or ()]
        if tag in cached_tags or "*" in cached_tags:
            response = web.Response(status=304, headers=_CLIENT_HEADERS)
        else:
            response = web.Response(
                body=body, content_type=_CLIENT[name], charset="utf-8", headers=_CLIENT_HEADERS
            )
            response.enable_compression()
        response.etag = tag
        return response

    return send
