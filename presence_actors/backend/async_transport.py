"""Sends one HTTP request in asyncio. `runtime.blocking_transport` has the counterpart."""

import asyncio
import contextlib
import weakref
from collections.abc import AsyncIterator, Callable
from typing import Final

import aiohttp
import yarl

from presence_actors.runtime.http_proxy import via_proxy
from presence_actors.runtime.transports import (
    CALLS_MAX,
    CONNECT_S,
    IDLE_S,
    NotConnected,
    Reply,
    Request,
)


class _Pool:
    """The connections of one loop, and the number of transports that keep them open."""

    def __init__(self) -> None:
        self.connector, self.keepers = _connector(), 0


_POOLS: Final = weakref.WeakValueDictionary[asyncio.AbstractEventLoop, _Pool]()


class AsyncTransport:
    """Uses aiohttp. It keeps connections only after `start_pooling`, and shares them in its loop.

    Otherwise an app with a backend for each tenant would run out of open files.
    """

    def __init__(self) -> None:
        #: Each transport has a session of its own, since that holds a proxy's cookies.
        self._kept: dict[asyncio.AbstractEventLoop, tuple[_Pool, aiohttp.ClientSession]] = {}
        #: Only a loop's calls keep its entry, so that a finished loop leaves nothing behind.
        self._turns = weakref.WeakValueDictionary[tuple[object, str], asyncio.Semaphore]()

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), ()

    def start_pooling(self) -> None:
        """Keep the connections of the running loop open, until `close`."""
        loop = asyncio.get_running_loop()
        if loop not in self._kept:
            pool = _POOLS[loop] = _POOLS.get(loop) or _Pool()
            pool.keepers += 1
            self._kept[loop] = pool, _session(pool.connector)

    async def close(self) -> None:
        """Close the connections of the running loop, unless another transport keeps them."""
        loop = asyncio.get_running_loop()
        if loop not in self._kept:
            return
        pool, session = self._kept.pop(loop)
        session.detach()
        pool.keepers -= 1
        if not pool.keepers:
            del _POOLS[loop]
            await pool.connector.close()

    @contextlib.asynccontextmanager
    async def turn(self, queue: str, within_s: float | None) -> AsyncIterator[None]:
        """Wait in a queue of the running loop; see `Transport`."""
        loop = asyncio.get_running_loop()
        turns = self._turns.setdefault((loop, queue), asyncio.Semaphore(CALLS_MAX))
        async with asyncio.timeout(within_s):
            await turns.acquire()
        try:
            yield
        finally:
            turns.release()

    @contextlib.asynccontextmanager
    async def open(self, request: Request) -> AsyncIterator[Reply]:
        """Send a request; see `Transport`."""
        kept = None if request.is_retry else self._kept.get(asyncio.get_running_loop())
        silence_s = request.silence_s
        timeout = aiohttp.ClientTimeout(connect=min(CONNECT_S, silence_s), sock_read=silence_s)
        try:
            async with (
                contextlib.nullcontext(kept[1]) if kept else _session(_connector()) as session,
                session.request(
                    request.method,
                    yarl.URL(request.url, encoded=True),
                    headers=request.headers,
                    data=request.body,
                    timeout=timeout,
                    allow_redirects=False,
                ) as response,
            ):
                yield Reply(response.status, response.headers.get, response.content.readany)
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as error:
            raise NotConnected(str(error)) from error
        except aiohttp.ClientError as error:
            # The text of a response's error has the URL, and so the names of users.
            is_response = isinstance(error, aiohttp.ClientResponseError)
            raise ConnectionError("no valid HTTP" if is_response else str(error)) from error

    async def sleep(self, seconds: float) -> None:
        """Wait."""
        await asyncio.sleep(seconds)

    async def call[T](self, function: Callable[[], T]) -> T:
        """Call a function in a thread."""
        return await asyncio.to_thread(function)


def _connector() -> aiohttp.TCPConnector:
    # Without a limit, since event streams would otherwise use up the connections of the calls.
    return aiohttp.TCPConnector(limit=0, keepalive_timeout=IDLE_S)


def _session(connector: aiohttp.TCPConnector) -> aiohttp.ClientSession:
    return aiohttp.ClientSession(connector=connector, middlewares=[_once, via_proxy])


async def _once(
    request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Replace the errors after which aiohttp would repeat a PUT or DELETE, without its date."""
    try:
        return await send(request)
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        if isinstance(error, aiohttp.ClientConnectorError):
            raise
        raise aiohttp.ClientConnectionError(str(error)) from error
