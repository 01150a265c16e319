"""Leads from a gateway's URL to its socket and its HTTP API, for client, kit and commands alike."""

from http import HTTPStatus
from typing import Final

import yarl

from presence_actors.errors import UsageError
from presence_actors.runtime.transports import (
    NotConnected,
    Request,
    Transport,
    finish,
)

_SCHEMES: Final = {"ws": "ws", "wss": "wss", "http": "ws", "https": "wss"}
#: A public file of every gateway, which an app at the same address is unlikely to have.
_LANDMARK: Final = "/v1/presence.d.ts"


def gateway_url(url: str) -> str:
    """Normalise a gateway's URL. The path defaults to ``/ws``.

    Raises:
        UsageError: `url` is not a valid gateway address.
    """
    try:
        parsed = yarl.URL(url)
    except ValueError, TypeError:
        parsed = yarl.URL()
    scheme = _SCHEMES.get(parsed.scheme)
    if scheme is None or not parsed.host:
        raise UsageError(
            f"{url!r} is not the address of a gateway",
            remedy="write ws://HOST:PORT or wss://HOST:PORT, such as ws://127.0.0.1:4000",
        )
    if parsed.path in ("", "/"):
        parsed = parsed.with_path("/ws", keep_query=True)
    return str(parsed.with_scheme(scheme))


def base_url(url: str) -> str:
    """Return the root of a gateway's HTTP API, from that or from the URL of its WebSocket.

    >>> base_url("wss://example.org/presence/ws"), base_url("http://127.0.0.1:4000/")
    ('https://example.org/presence', 'http://127.0.0.1:4000')
    """
    socket = yarl.URL(gateway_url(url))
    origin = socket.with_scheme("https" if socket.scheme == "wss" else "http").origin()
    return f"{origin}{socket.raw_path.rstrip('/').removesuffix('/ws')}"


async def api_root(base: str, transport: Transport, silence_s: float) -> str:
    """Return where the API of a `base_url` is. Raise `NotConnected` if that cannot be told now.

    Behind a proxy, `/live` may be the prefix of all routes, or only the name of the socket beside
    `/v1/`. The root may also belong to another program, so a request without a token finds out.
    """
    origin = str(yarl.URL(base).origin())
    for root in (base, origin) if base != origin else ():
        request = Request("GET", root + _LANDMARK, {}, None, silence_s, is_retry=False)
        try:
            async with transport.open(request) as reply:
                status, kind = reply.status, reply.header("Content-Type") or ""
        except OSError as error:
            raise NotConnected(str(error)) from error
        if status == HTTPStatus.OK and kind.startswith("text/plain"):
            return root
        if root == base and (
            status >= HTTPStatus.INTERNAL_SERVER_ERROR or status == HTTPStatus.TOO_MANY_REQUESTS
        ):
            raise NotConnected(f"HTTP {status}")
    return base


def get(url: str, path: str, token: str | None, *, silence_s: float) -> tuple[int, bytes]:
    """Read a route of one gateway, and return the status and the body. May raise `OSError`."""
    # Imported lazily: a client needs only the functions above.
    from presence_actors.runtime.blocking_transport import BlockingTransport  # noqa: PLC0415

    transport, headers = BlockingTransport(), {"Authorization": f"Bearer {token}"} if token else {}

    async def read() -> tuple[int, bytes]:
        target = await api_root(base_url(url), transport, silence_s) + path
        request = Request("GET", target, headers, None, silence_s, is_retry=False)
        async with transport.open(request) as reply:
            return reply.status, await reply.body()

    return finish(read())
