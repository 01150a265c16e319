"""Serves the console at ``/``, and the JavaScript client for pages of any origin.

The client is the project's `js/presence.js` with the modules that it imports, which a wheel has
in `page/`. It is served as one file, so that a copy of it, or a proxy for this path, is enough.
"""

import hashlib
import posixpath
import re
from collections.abc import Callable, Iterable
from importlib.resources import files
from importlib.resources.abc import Traversable
from pathlib import Path
from typing import Final

from aiohttp import web

_TYPES: Final = {".html": "text/html", ".js": "text/javascript", ".css": "text/css"}
_CLIENT: Final = {"presence.js": "text/javascript", "presence.d.ts": "text/plain"}
#: Allows only this server's files, and connections to the zone's gateways.
_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'{gateways}; "
    "img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'"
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
_IMPORT: Final = re.compile(r'^import \{[\w, ]+\} from "(.+)"\n', re.MULTILINE)
_EXPORT: Final = re.compile(r"^export ", re.MULTILINE)


def _with_imports(folder: Traversable, name: str, included: set[str]) -> str:
    """Return a module with the text of each module that it imports in place of the first import."""

    def include(statement: re.Match[str]) -> str:
        path = posixpath.normpath(posixpath.join(posixpath.dirname(name), statement[1]))
        if path in included:
            return ""
        included.add(path)
        return _EXPORT.sub("", _with_imports(folder, path, included)) + "\n"

    return _IMPORT.sub(include, (folder / name).read_text(encoding="utf-8"))


class Pages:
    """Serves the files of `page/` from memory.

    Args:
        gateway_origins: Returns the origins to which the page may connect.
        others: The files of another page that builds on these. Each replaces its namesake.
        is_dev: Whether the gateway has no key. The page is told, so that it need not be refused.
    """

    def __init__(
        self,
        gateway_origins: Callable[[], set[str]],
        others: Iterable[Traversable] = (),
        *,
        is_dev: bool = False,
    ) -> None:
        self._gateway_origins = gateway_origins
        folder = files("presence_actors.edge") / "page"
        self._bodies = {
            one.name: one.read_bytes() for one in (*folder.iterdir(), *others) if one.is_file()
        }
        if is_dev:
            self._bodies["index.html"] = self._bodies["index.html"].replace(b" data-has-key", b"")
        client = folder if "presence.js" in self._bodies else Path(__file__).parents[3] / "js"
        self._bodies["presence.d.ts"] = (client / "presence.d.ts").read_bytes()
        self._bodies["presence.js"] = _with_imports(client, "presence.js", set()).encode()
        self._tags = {name: hashlib.sha256(self._bodies[name]).hexdigest()[:16] for name in _CLIENT}

    async def page_file(self, request: web.Request) -> web.Response:
        """Answer with the page, or with the file of it that the path names."""
        name = request.match_info.get("name", "index.html")
        kind = _TYPES.get(posixpath.splitext(name)[1])
        if kind is None or name not in self._bodies:
            raise web.HTTPNotFound
        origins = sorted(self._gateway_origins())
        gateways = "".join(f" {one} ws{one.removeprefix('http')}" for one in origins)
        headers = {**_HEADERS, "Content-Security-Policy": _POLICY.format(gateways=gateways)}
        return web.Response(
            body=self._bodies[name], content_type=kind, charset="utf-8", headers=headers
        )

    async def client_file(self, request: web.Request) -> web.Response:
        """Answer with the JavaScript client or its types, or with 304 if the caller has them."""
        name = request.path.rpartition("/")[2]
        body, tag = self._bodies[name], self._tags[name]
        if any(one.value in (tag, "*") for one in request.if_none_match or ()):
            response = web.Response(status=304, headers=_CLIENT_HEADERS)
        else:
            response = web.Response(
                body=body, content_type=_CLIENT[name], charset="utf-8", headers=_CLIENT_HEADERS
            )
            response.enable_compression()
        response.etag = tag
        return response
