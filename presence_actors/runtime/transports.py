"""A *transport* sends one HTTP request for the kit or a command, and never again by itself.

A transport offers coroutines, so that the code above it exists once for asyncio and for blocking
callers. Those of the blocking one never suspend: `finish` and `iterate` run them without a loop.
This module loads no HTTP library, so that a program pays only for the one that it uses.
"""

import contextlib
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from typing import Final, NamedTuple, Protocol, cast

from presence_actors.errors import InvariantBroken

CONNECT_S: Final = 3.0
#: How long an idle connection is used. A NAT or a firewall forgets it without telling either end.
IDLE_S: Final = 15.0
#: The calls of one queue that are under way in a loop or process. Thousands at once would use up
#: its open files, and keep it so busy that it takes the gateways for silent.
CALLS_MAX: Final = 64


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
