"""Sends one HTTP request, and blocks. `backend.async_transport` has the counterpart in asyncio."""

import contextlib
import functools
import os
import re
import ssl
import threading
import time
import weakref
from collections.abc import AsyncIterator, Callable
from http.client import HTTPException, IncompleteRead
from queue import Empty
from typing import Any, Final, cast

import urllib3
import yarl

from presence_actors.runtime.http_proxy import proxy_for
from presence_actors.runtime.transports import (
    CALLS_MAX,
    CONNECT_S,
    IDLE_S,
    NotConnected,
    Reply,
    Request,
)

_CHUNK_BYTES: Final = 64 * 1024
#: The idle connections to one server: enough for all queues of a backend.
_IDLE_MAX: Final = 4 * CALLS_MAX
#: A name may be `.` or `..`. In a URL for a proxy, urllib3 takes that for a step to another route.
_DOTS: Final = re.compile(r"/\.(?=\.?(?:[/?]|$))")


class _Unreached(Exception):
    """Carries a failure to connect through urllib3, whose errors do not say what has been sent."""


class _Connection(urllib3.connection.HTTPConnection):
    """Adds `CONNECT_S` and `IDLE_S`. urllib3's limit for connecting would also end a long body."""

    _used_at = 0.0

    def connect(self) -> None:
        silence_s = cast("float", self.timeout)
        self.timeout = min(CONNECT_S, silence_s)
        try:
            super().connect()
        except (OSError, ValueError, HTTPException, urllib3.exceptions.HTTPError) as error:
            raise _Unreached(_reason(error)) from error
        self.timeout = silence_s
        self.sock.settimeout(silence_s)

    def getresponse(self) -> urllib3.HTTPResponse:  # type: ignore[override]  # as in urllib3
        self._used_at = time.monotonic()
        return super().getresponse()

    @property
    def is_connected(self) -> bool:
        return time.monotonic() - self._used_at < IDLE_S and super().is_connected


class _TlsConnection(_Connection, urllib3.connection.HTTPSConnection):
    pass


#: By process id, origin, proxy and TLS context. After a `fork` the child must not write to the
#: parent's connections. They close once no transport that used them is left.
_POOLS: Final = weakref.WeakValueDictionary[tuple[object, ...], urllib3.HTTPConnectionPool]()


class BlockingTransport:
    """Uses urllib3. All threads and transports of a process share the idle connections.

    Otherwise an app with a backend for each tenant would run out of open files.
    """

    def __init__(self) -> None:
        self._pools: set[urllib3.HTTPConnectionPool] = set()
        #: By process id, since a child does not have the threads that would end their turns.
        self._turns: dict[tuple[int, str], threading.Semaphore] = {}

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), ()

    def close(self) -> None:
        """Close the idle connections to the servers that this transport has called."""
        for pool in list(self._pools):
            _close_idle(pool)

    @contextlib.asynccontextmanager
    async def turn(self, queue: str, within_s: float | None) -> AsyncIterator[None]:
        """Block until it is this thread's turn; see `Transport`."""
        turns = self._turns.setdefault((os.getpid(), queue), threading.Semaphore(CALLS_MAX))
        if not turns.acquire(timeout=within_s and min(within_s, threading.TIMEOUT_MAX)):
            raise TimeoutError
        try:
            yield
        finally:
            turns.release()

    @contextlib.asynccontextmanager
    async def open(self, request: Request) -> AsyncIterator[Reply]:
        """Send a request; see `Transport`."""
        pool = _pool_for(request.url)
        self._pools.add(pool)
        if request.is_retry:
            _close_idle(pool)
        try:
            with _send(request, pool) as response:

                async def read() -> bytes:
                    return response.read1(_CHUNK_BYTES)

                yield Reply(response.status, response.headers.get, read)
        except _Unreached as error:
            raise NotConnected(str(error)) from error
        except urllib3.exceptions.HTTPError as error:
            _close_idle(pool)  # The other idle connections may be as dead.
            raise ConnectionError(_reason(error)) from error

    async def sleep(self, seconds: float) -> None:
        """Block."""
        time.sleep(seconds)  # noqa: ASYNC251  # there is no loop

    async def call[T](self, function: Callable[[], T]) -> T:
        """Call a function."""
        return function()


def _send(request: Request, pool: urllib3.HTTPConnectionPool) -> urllib3.BaseHTTPResponse:
    url = yarl.URL(request.url, encoded=True)
    is_relayed = pool.proxy is not None and url.scheme == "http"
    return pool.urlopen(
        request.method,
        _DOTS.sub("/%2E", request.url) if is_relayed else url.raw_path_qs,
        # Headers are written in Latin-1, and ours are to arrive in UTF-8.
        headers={name: value.encode().decode("latin-1") for name, value in request.headers.items()},
        body=request.body,
        timeout=request.silence_s,
        redirect=False,
        assert_same_host=False,
        retries=False,
        preload_content=False,
        decode_content=False,
    )


def _pool_for(url: str) -> urllib3.HTTPConnectionPool:
    origin, proxy = yarl.URL(url, encoded=True).origin(), proxy_for(url)
    tls = _tls(ssl.SSLContext) if origin.scheme == "https" else None
    key = (os.getpid(), origin, proxy, tls)
    if (pool := _POOLS.get(key)) is not None:
        return pool
    options: dict[str, Any] = {
        "maxsize": _IDLE_MAX,
        "ssl_context": tls,
        # Towards a proxy, urllib3 would otherwise let a body wait for the answer to its headers.
        "socket_options": _Connection.default_socket_options,
    }
    if proxy is None:
        manager = urllib3.PoolManager(**options)
    else:
        address = yarl.URL(proxy)
        login = address.user and f"{address.user}:{address.password or ''}"
        made = urllib3.make_headers(proxy_basic_auth=login, proxy_basic_auth_encoding="utf-8")
        headers = {name.title(): value for name, value in made.items()}
        manager = urllib3.ProxyManager(str(address.origin()), proxy_headers=headers, **options)
    pool = manager.connection_from_url(str(origin))
    pool.ConnectionCls = _Connection if tls is None else _TlsConnection
    return _POOLS.setdefault(key, pool)


def _close_idle(pool: urllib3.HTTPConnectionPool) -> None:
    """Close the idle connections. The pool's own `close` would fail the calls of other threads."""
    with contextlib.suppress(Empty):
        while pool.pool is not None:
            if (connection := pool.pool.get_nowait()) is not None:
                connection.close()


@functools.cache
def _tls(_kind: type) -> ssl.SSLContext:
    """Return one context for each class: gevent replaces it, and cannot use an earlier context."""
    return ssl.create_default_context()


def _reason(error: BaseException) -> str:
    """Return what has failed beneath urllib3, whose own texts are about its objects."""
    while isinstance(error, urllib3.exceptions.HTTPError) and not isinstance(error, IncompleteRead):
        if error.__context__ is None:
            break
        error = error.__context__
    if isinstance(error, IncompleteRead):
        return "the response was cut short"
    if isinstance(error, HTTPException):
        return f"no valid HTTP ({type(error).__name__})"
    return getattr(error, "strerror", None) or str(error)
