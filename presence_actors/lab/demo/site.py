"""Serves the demo's page, and takes the presses of its buttons.

These routes belong to the demo's own process, so no gateway has them. They carry no statuses: the
page gets those from the gateways, like any other client.
"""

import contextlib
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from importlib.resources import files
from typing import Final, Literal, cast, get_args

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from presence_actors.edge.auth.headers import is_loopback_host
from presence_actors.edge.http.pages import Pages
from presence_actors.errors import PresenceError
from presence_actors.lab.demo.caption import Caption

Button = Literal["join", "cut", "heal", "kill"]

_HOST: Final = "127.0.0.1"
_CLOSE_S: Final = 1.0


class PageState(msgspec.Struct, frozen=True, kw_only=True):
    """What the page cannot learn as a client."""

    #: {zone: the URLs of its gateways}
    zones: dict[str, list[str]]
    #: {simulated user: the zone that they connect to}
    homes: dict[str, str]
    caption: Caption
    cuts: list[tuple[str, str]]
    #: The buttons that can be pressed now.
    buttons: list[Button]
    #: Whether the demo still has faults of its own to come.
    is_automatic: bool


class Site:
    """The page's server. It takes its port at once, because the gateways must allow its origin.

    Args:
        port: The preferred port. If that cannot be had, the site takes a free one.
    """

    def __init__(self, port: int) -> None:
        self._socket = socket.socket()
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            self._socket.bind((_HOST, port))
        except OSError, OverflowError:
            self._socket.bind((_HOST, 0))
        self._socket.listen()
        port = self._socket.getsockname()[1]
        self.url = f"http://{_HOST}:{port}"
        self.origins = [self.url, f"http://localhost:{port}"]

    def close(self) -> None:
        """Give up the port."""
        self._socket.close()

    @contextlib.asynccontextmanager
    async def serving(
        self, state: Callable[[], PageState], press: Callable[[Button], Awaitable[None]]
    ) -> AsyncIterator[None]:
        """Answer requests for the length of an `async with`."""

        async def on_state(_request: web.Request) -> web.Response:
            return web.json_response(body=msgspec.json.encode(state()))

        async def on_press(request: web.Request) -> web.Response:
            try:
                await press(cast("Button", request.match_info["button"]))
            except PresenceError as error:
                raise web.HTTPServiceUnavailable(text=str(error)) from error
            return web.Response(status=204)

        gateways = {f"http{u.removeprefix('ws')}" for urls in state().zones.values() for u in urls}
        pages = Pages(lambda: gateways, (files(__package__) / "page").iterdir())
        app = web.Application(middlewares=[_refuse_other_sites])
        app.router.add_get("/", pages.page_file)
        app.router.add_get("/static/{name}", pages.page_file)
        app.router.add_get("/state", on_state)
        app.router.add_post(f"/press/{{button:{'|'.join(get_args(Button))}}}", on_press)
        runner = web.AppRunner(app, access_log=None, shutdown_timeout=_CLOSE_S)
        await runner.setup()
        try:
            await web.SockSite(runner, self._socket).start()
            yield
        finally:
            await runner.cleanup()


@web.middleware
async def _refuse_other_sites(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Keep out the other pages in the visitor's browser, which can reach loopback too.

    A browser names the sending page in the Origin of every POST. A site that points its own name at
    loopback passes that check, but has this name in Host.
    """
    host = request.headers.get("Host")
    is_foreign = request.method == "POST" and request.headers.get("Origin") != f"http://{host}"
    if is_foreign or not is_loopback_host(host):
        raise web.HTTPForbidden(text="only the demo's own page may ask; open the printed address")
    return await handler(request)
