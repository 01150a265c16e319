"""Finds out how a client reaches one particular gateway.

Without a proxy, each has its own URL. Behind one, the supervisor asks the public URL which gateway
answers for each *route*, a number that the proxy hashes. So it needs to know nothing of the proxy,
and no client can mislead it. A proxy that ignores routes gives no ways, and homes then do nothing.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Final

import msgspec

from presence_actors.core.homes import ROUTE, Way
from presence_actors.core.ids import NodeName
from presence_actors.core.instants import Instant
from presence_actors.runtime.blocking_transport import BlockingTransport
from presence_actors.runtime.gateway_urls import api_root, base_url
from presence_actors.runtime.transports import Request, finish

_log = logging.getLogger(__name__)

#: The routes to try for each entry of the proxy, and at most while an entry has none.
_ROUTES: Final = 8
_ROUTES_MAX: Final = 32
#: So many answers must agree, for all but this share of the routes. nginx stops hashing a route
#: that has led it to many entries without a gateway.
_ASKS: Final = 3
_UNSTEADY_MAX: Final = 0.2
#: The pause between two searches. It doubles while they find the same.
_PAUSE_MS_FIRST: Final = 10_000
_PAUSE_MS_MAX: Final = 240_000
_SILENCE_S: Final = 3.0

#: The proxy's entry for each gateway: its machine in a pool, and otherwise itself.
_Entries = Mapping[NodeName, str]


class _Health(msgspec.Struct):
    gateway: NodeName


class WayFinder:
    """Keeps the ways up to date. It searches in the background, so that no round waits."""

    def __init__(self) -> None:
        self._entries: _Entries = {}
        self._routes: dict[str, list[int]] | None = None
        self._search: asyncio.Task[None] | None = None
        self._due: Instant | None = None
        self._pause_ms = _PAUSE_MS_FIRST

    def ways(
        self, urls: Mapping[NodeName, str], entries: _Entries, now: Instant
    ) -> dict[NodeName, Way]:
        """Return the known ways, and begin a search if one is due."""
        if len({*urls.values()}) == len(urls) or len({*entries.values()}) == 1:
            return {name: Way(url) for name, url in urls.items()}
        if self._search is None or self._search.done():
            if entries != self._entries:
                self._entries, self._routes, self._due = entries, None, None
            if self._due is None or now >= self._due:
                self._search = asyncio.create_task(self._renew(next(iter(urls.values())), now))
        routes = (self._routes or {}) if entries == self._entries else {}
        return {
            name: Way(url, routes[at])
            for name, url in urls.items()
            if (at := entries[name]) in routes
        }

    async def _renew(self, url: str, now: Instant) -> None:
        try:
            routes = await asyncio.to_thread(_ask_proxy, url, self._entries)
            reason = "the proxy does not choose a gateway by the parameter route"
        except (OSError, msgspec.DecodeError) as error:
            # What has worked is kept. A failure would otherwise scatter all homes.
            routes, reason = self._routes or {}, str(error)
        is_same = routes == self._routes
        if not (routes or is_same):
            _log.warning("HomesUnreachable url=%s reason=%r", url, reason)
        self._pause_ms = min(2 * self._pause_ms, _PAUSE_MS_MAX) if is_same else _PAUSE_MS_FIRST
        self._routes, self._due = routes, Instant(now + self._pause_ms)


def find_routes(entries: _Entries, ask: Callable[[int], NodeName]) -> dict[str, list[int]]:
    """Return the routes to each entry, or nothing if routes do not decide where a client lands.

    Args:
        entries: The proxy's entry for each gateway.
        ask: Returns the gateway that answers a request with this route.
    """
    count = len({*entries.values()})
    routes: dict[str, list[int]] = {}
    unsteady = 0
    for route in range(_ROUTES_MAX * count):
        if route >= _ROUTES * count and len(routes) == count:
            break
        entry, *others = {entries.get(ask(route)) for _ in range(_ASKS)}
        if others:
            unsteady += 1
            if unsteady > 1 + _UNSTEADY_MAX * route:
                return {}
        elif entry is not None:
            routes.setdefault(entry, []).append(route)
    return routes if len(routes) > 1 else {}


def _ask_proxy(url: str, entries: _Entries) -> dict[str, list[int]]:
    transport = BlockingTransport()

    async def ask(route: int) -> NodeName:
        request = Request(
            "GET", f"{root}/healthz?{ROUTE}={route}", {}, None, _SILENCE_S, is_retry=False
        )
        async with transport.open(request) as reply:
            if reply.status != HTTPStatus.OK:
                raise ConnectionError(f"/healthz answers with HTTP {reply.status}")
            return msgspec.json.decode(await reply.body(), type=_Health).gateway

    try:
        root = finish(api_root(base_url(url), transport, _SILENCE_S))
        return find_routes(entries, lambda route: finish(ask(route)))
    finally:
        transport.close()
