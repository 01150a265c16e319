"""Sends one HTTP request, for the kit and the commands, and never sends it again by itself.

A transport offers coroutines, so that the code above it exists once for asyncio and for blocking
callers. Those of the blocking one never suspend: `finish` and `iterate` run them without a loop.
This module does without aiohttp, so that `presence status` starts quickly.
"""

import base64
import contextlib
import functools
import http.client
import os
import selectors
import ssl
import threading
import time
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Generator
from typing import Final, NamedTuple, Protocol, cast

import yarl

from presence_actors.errors import InvariantBroken
from presence_actors.runtime.http_proxy import proxy_for

CONNECT_S: Final = 3.0
#: How long an idle connection is used. A NAT or a firewall forgets it without telling either end.
IDLE_S: Final = 15.0
_CHUNK_BYTES: Final = 64 * 1024
#: The calls of one queue that are under way in a loop or process. Thousands at once would use up
#: its open files, and keep it so busy that it takes the gateways for silent.
CALLS_MAX: Final = 64

#: Idle connections, each with the time of its last use.
_Idle = list[tuple[http.client.HTTPConnection, float]]


class NotConnected(ConnectionError):
    """No connection could be opened, so the server has nothing of the request."""


class Request(NamedTuple):
    """An HTTP request."""

    method: str
    #: Percent-encoded.
    url: str
    headers: dict[str, str]
    body: bytes | None
    #: How long the server may be silent.
    silence_s: float
    #: A retry takes a new connection, since all idle ones may be as dead as the one that failed.
    is_retry: bool


class Reply(NamedTuple):
    """The start of a response."""

    status: int
    #: Returns the value of a header.
    header: Callable[[str], str | None]
    #: Returns the next part of the body, and nothing at its end.
    read: Callable[[], Awaitable[bytes]]

    async def body(self) -> bytes:
        """Return the rest of the body."""
        parts = []
        while part := await self.read():
            parts.append(part)
        return b"".join(parts)


class Transport(Protocol):
    """Everything that a call waits for."""

    def turn(
        self, queue: str, within_s: float | None
    ) -> contextlib.AbstractAsyncContextManager[object]:
        """Wait until fewer than `CALLS_MAX` calls of a queue are under way, and count as one.

        Raises:
            TimeoutError: The turn has not come within the time, if one is given.
        """
        ...

    def open(self, request: Request) -> contextlib.AbstractAsyncContextManager[Reply]:
        """Send a request, and follow no redirect. Any failure in the block is an `OSError`."""
        ...

    async def sleep(self, seconds: float) -> None:
        """Wait."""
        ...

    async def call[T](self, function: Callable[[], T]) -> T:
        """Call a function that blocks."""
        ...


class _Pool:
    """The idle connections to one server. They close once no transport that used them is left."""

    def __init__(self) -> None:
        self.idle: _Idle = []
        weakref.finalize(self, _close, self.idle)


#: By process id, origin and proxy. After a `fork` the child must not write to the parent's.
_POOLS: Final = weakref.WeakValueDictionary[tuple[int, yarl.URL, yarl.URL | None], _Pool]()


class BlockingTransport:
    """Uses `http.client`. All threads and transports of a process share the idle connections.

    Otherwise an app with a backend for each tenant would run out of open files.
    """

    def __init__(self) -> None:
        self._pools: set[_Pool] = set()
        #: By process id, since a child does not have the threads that would end their turns.
        self._turns: dict[tuple[int, str], threading.Semaphore] = {}

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), ()

    def close(self) -> None:
        """Close the idle connections to the servers that this transport has called."""
        for pool in list(self._pools):
            _close(pool.idle)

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
        url = yarl.URL(request.url, encoded=True)
        proxy = yarl.URL(address) if (address := proxy_for(request.url)) else None
        key = (os.getpid(), url.origin(), proxy)
        pool = _POOLS.get(key) or _POOLS.setdefault(key, _Pool())
        self._pools.add(pool)
        try:
            with contextlib.ExitStack() as unfinished:
                connection, response = _send(request, url, proxy, pool.idle)
                unfinished.callback(connection.close)

                async def read() -> bytes:
                    part = response.read1(_CHUNK_BYTES)
                    if not part and response.length:
                        raise ConnectionError("the response was cut short")
                    if not part and not response.will_close:
                        unfinished.pop_all()
                        response.close()
                        pool.idle.append((connection, time.monotonic()))
                    return part

                with response:
                    yield Reply(response.status, response.getheader, read)
        except http.client.HTTPException as error:
            raise ConnectionError(f"no valid HTTP ({type(error).__name__})") from error

    async def sleep(self, seconds: float) -> None:
        """Block."""
        time.sleep(seconds)  # noqa: ASYNC251  # there is no loop

    async def call[T](self, function: Callable[[], T]) -> T:
        """Call a function."""
        return function()


def _send(
    request: Request, url: yarl.URL, proxy: yarl.URL | None, idle: _Idle
) -> tuple[http.client.HTTPConnection, http.client.HTTPResponse]:
    """Send a request on an idle connection, or on a new one if the server has closed those."""
    is_relayed = proxy is not None and url.scheme == "http"
    headers = {**request.headers, **(_login(proxy) if is_relayed else {})}
    target = request.url if is_relayed else url.raw_path_qs
    if request.is_retry:
        _close(idle)
    connection = _take(idle) or _connection(url, proxy, min(CONNECT_S, request.silence_s))
    try:
        if connection.sock is None:
            _connect(connection)
        connection.sock.settimeout(request.silence_s)
        encoded = {name: value.encode() for name, value in headers.items()}
        connection.request(request.method, target, request.body, encoded)
        return connection, connection.getresponse()
    except BaseException:
        connection.close()
        _close(idle)
        raise


def _connect(connection: http.client.HTTPConnection) -> None:
    try:
        connection.connect()
    except OSError as error:
        raise NotConnected(error.strerror or str(error)) from error


def _take(idle: _Idle) -> http.client.HTTPConnection | None:
    """Remove and return the connection that was used last. Close those that are of no use."""
    with contextlib.suppress(IndexError):
        while True:
            connection, used = idle.pop()
            if time.monotonic() - used < IDLE_S and not _is_closed(connection):
                return connection
            connection.close()
    return None


def _is_closed(idle: http.client.HTTPConnection) -> bool:
    """Return whether the server has closed an idle connection, which makes it readable."""
    with selectors.DefaultSelector() as selector:
        selector.register(idle.sock, selectors.EVENT_READ)
        return bool(selector.select(0))


def _connection(url: yarl.URL, proxy: yarl.URL | None, wait_s: float) -> http.client.HTTPConnection:
    peer = url if proxy is None else proxy
    if url.scheme == "http":
        return http.client.HTTPConnection(peer.raw_host or "", peer.port, timeout=wait_s)
    connection = http.client.HTTPSConnection(
        peer.raw_host or "", peer.port, timeout=wait_s, context=_tls(ssl.SSLContext)
    )
    if proxy is not None:
        connection.set_tunnel(url.raw_host or "", url.port, _login(proxy))
    return connection


@functools.cache
def _tls(_kind: type) -> ssl.SSLContext:
    """Return one context for each class: gevent replaces it, and cannot use an earlier context."""
    return ssl.create_default_context()


def _login(proxy: yarl.URL | None) -> dict[str, str]:
    if proxy is None or proxy.user is None:
        return {}
    login = base64.b64encode(f"{proxy.user}:{proxy.password or ''}".encode())
    return {"Proxy-Authorization": f"Basic {login.decode()}"}


def _close(idle: _Idle) -> None:
    with contextlib.suppress(IndexError):
        while True:
            idle.pop()[0].close()


def finish[T](work: Awaitable[T]) -> T:
    """Return the result of a coroutine that waits only for a `BlockingTransport`."""
    try:
        next(work.__await__())
    except StopIteration as done:
        return cast("T", done.value)
    raise InvariantBroken("a blocking call has tried to suspend")


def iterate[T](items: AsyncGenerator[T]) -> Generator[T]:
    """Yield the items of such a generator."""
    try:
        while True:
            yield finish(anext(items))
    except StopAsyncIteration:
        return
    finally:
        finish(items.aclose())
