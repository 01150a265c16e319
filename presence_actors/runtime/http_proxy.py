"""Chooses the proxy of an outgoing request from ``HTTPS_PROXY``, ``HTTP_PROXY`` and ``NO_PROXY``.

aiohttp's `trust_env` does not fit: it proxies loopback, knows no networks in ``NO_PROXY``, and adds
the passwords in ``~/.netrc`` to requests.
"""

from __future__ import annotations

import contextlib
import functools
import ipaddress
import logging
import os
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

if TYPE_CHECKING:
    from aiohttp import ClientHandlerType, ClientRequest, ClientResponse

_log: Final = logging.getLogger(__name__)

#: Entries that count as part of ``NO_PROXY``.
_direct: Final = {"localhost", "127.0.0.0/8", "::1", "0.0.0.0/32", "::"}


def bypass_proxy(urls: Iterable[str]) -> None:
    """Make this process reach the hosts of these URLs directly, such as a cluster's own."""
    _direct.update(host for url in urls if (host := urlsplit(url).hostname))


def proxy_for(url: str) -> str | None:
    """Return the URL of the proxy for an HTTP or WebSocket URL, or None to connect directly."""
    target = urlsplit(url)
    name, port = ("HTTPS_PROXY", 443) if target.scheme in ("https", "wss") else ("HTTP_PROXY", 80)
    proxy = _variable(name)
    exempt = [*_direct, *_variable("NO_PROXY").lower().replace(",", " ").split()]
    if not proxy or any(_covers(one, target.hostname or "", target.port or port) for one in exempt):
        return None
    with contextlib.suppress(ValueError):
        parts = urlsplit(proxy if "://" in proxy else f"http://{proxy}")
        if parts.scheme == "http" and parts.hostname and parts.port != 0:
            return f"http://{parts.netloc}"
    # A variable that is meant for other programs, such as one for SOCKS, must not cut this one off.
    _warn_once(name)
    return None


@functools.cache
def _warn_once(name: str) -> None:
    # The value may contain a password.
    _log.warning("ProxyIgnored variable=%s reason=%r", name, "it must look like http://HOST:PORT")


async def via_proxy(request: ClientRequest, send: ClientHandlerType) -> ClientResponse:
    """Send a request through its proxy, if it has one. A middleware for aiohttp's client.

    Raises:
        ConnectionError: The proxy cannot be reached, or refuses.
    """
    # `presence status` needs this module, and starts faster without aiohttp.
    import aiohttp  # noqa: PLC0415
    import yarl  # noqa: PLC0415

    proxy = proxy_for(str(request.url))
    if proxy is None:
        return await send(request)
    request.proxy = yarl.URL(proxy)
    # Without TLS the proxy gets the whole URL, and it knows only the schemes of HTTP.
    request.url = request.url.with_scheme(request.url.scheme.replace("ws", "http"))
    try:
        return await send(request)
    except aiohttp.ClientHttpProxyError as error:
        # The error's own text contains the proxy's password.
        reason = f"answers {error.status} {error.message}"
    except aiohttp.ClientProxyConnectionError as error:
        reason = f"cannot be reached: {error.os_error}"
    raise ConnectionError(f"the proxy {request.proxy.origin()} {reason}")


def _variable(name: str) -> str:
    return os.environ.get(name.lower(), os.environ.get(name, "")).strip()


def _covers(entry: str, host: str, port: int) -> bool:
    """Return whether an entry of ``NO_PROXY`` covers a host."""
    entry = entry.removesuffix(f":{port}").strip("[]")
    try:
        return ipaddress.ip_address(host) in ipaddress.ip_network(entry, strict=False)
    except ValueError:
        return entry == "*" or f".{host}".endswith(f".{entry.lstrip('*.')}")
