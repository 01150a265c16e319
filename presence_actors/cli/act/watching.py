"""Reaches the gateways for `presence watch` and `set`, without making the token's user online."""

import contextlib
from collections.abc import AsyncIterator, Callable
from http import HTTPStatus

from presence_actors.backend import AsyncBackend, RequestRefused
from presence_actors.backend.async_transport import AsyncTransport
from presence_actors.backend.gateways import Access, Gateways, base_urls
from presence_actors.cli.act.gateways import CONNECT_S, connected, no_gateway
from presence_actors.cli.output import warn
from presence_actors.client import Event, Status
from presence_actors.core.grants import Scope
from presence_actors.errors import Unavailable, UsageError
from presence_actors.wire.validation import FrameRefused, identifier

#: The statuses at the start, and the later events.
_Watch = tuple[list[Status], AsyncIterator[Event]]


def backend_with(urls: list[str], bearer: str | Callable[[], str]) -> AsyncBackend:
    """Return the kit, with this token in place of its own."""
    gateways = Gateways(Access(base_urls(urls), None, ()), "", CONNECT_S, AsyncTransport())
    gateways.token = bearer if callable(bearer) else lambda: bearer
    return AsyncBackend._over(gateways)  # noqa: SLF001  # of this package


@contextlib.asynccontextmanager
async def watching(
    urls: list[str], bearer: str | Callable[[], str], users: list[str]
) -> AsyncIterator[_Watch]:
    """Yield a watch over an event stream, which has no session. Use a socket only where it must."""
    async with contextlib.AsyncExitStack() as stack:
        try:
            watch = await _stream(stack, urls, bearer, users)
        except Unavailable as error:
            raise no_gateway(urls, error.what) from error
        except UsageError as error:
            if isinstance(error, RequestRefused) and not _needs_socket(error):
                raise
            client = await stack.enter_async_context(connected(urls, bearer))
            events = client.events()
            watch = [*(await client.watch(users)).statuses.values()], events
            events.clear()
            warn(f"the token's user is online while this runs, since no stream opens: {error}")
        yield watch


def _needs_socket(error: RequestRefused) -> bool:
    """Return whether a stream was refused for a cause that does not apply to sockets."""
    is_of_token = error.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
    return not (is_of_token and error.code) or Scope.READ in str(error)


async def _stream(
    stack: contextlib.AsyncExitStack,
    urls: list[str],
    bearer: str | Callable[[], str],
    users: list[str],
) -> _Watch:
    try:
        first: dict[str, Status | None] = {identifier(user, what="user"): None for user in users}
    except FrameRefused as refused:
        raise UsageError(refused.message) from refused
    events = backend_with(urls, bearer).changes(users=users)
    await stack.enter_async_context(contextlib.aclosing(events))
    while None in first.values():
        if isinstance(event := await anext(events), Status):
            first[event.user] = event
    return [*filter(None, first.values())], events
