"""Fetches permits from the application's functions."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from presence_actors.client.validation import checked
from presence_actors.core.events import PermitFetched
from presence_actors.core.ids import RequestId
from presence_actors.core.vocabulary import ShowPermit
from presence_actors.errors import Unavailable, UsageError
from presence_actors.wire.permit_claims import expiry_of

__all__ = ["PermitRenewals", "PermitSource", "text_of"]

#: A permit, or a plain or async function that returns one.
PermitSource = str | Callable[[], str | Awaitable[str]]

_FETCH_S: Final = 10.0


async def text_of(source: PermitSource) -> str:
    """Return the permit of a source. An exception of the application's function passes through.

    Raises:
        UsageError: The permit is not a string, or does not fit into a frame.
        Unavailable: The function did not return in time.
    """
    text = source() if callable(source) else source
    if inspect.isawaitable(text):
        try:
            text = await asyncio.wait_for(text, _FETCH_S)
        except TimeoutError as error:
            raise Unavailable(what="no permit in time", where="the permit function") from error
    if not text or not isinstance(text, str):
        raise UsageError("the permit is empty or not a string")
    checked(ShowPermit(permit=text))
    return text


class PermitRenewals:
    """Performs the effect `FetchPermit`.

    Args:
        post: Receives the result of each fetch.
    """

    def __init__(self, post: Callable[[PermitFetched], None]) -> None:
        self._post = post
        #: {offer: (its source, the number that equal sources share)}.
        self._sources: dict[RequestId, tuple[PermitSource, int]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def add(self, offer: RequestId, source: PermitSource, *, keep: Iterable[RequestId]) -> int:
        """Remember the source of an offer and return its number. Drop all but those to `keep`."""
        kept = {key: self._sources[key] for key in keep}
        number = next((number for other, number in kept.values() if other == source), offer)
        self._sources = {**kept, offer: (source, number)}
        return number

    def fetch(self, offer: RequestId) -> None:
        """Call the function of an offer in the background."""
        task = asyncio.create_task(self._fetch(offer, self._sources[offer][0]))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def cancel(self) -> None:
        """Cancel all fetches."""
        for task in self._tasks:
            task.cancel()

    async def _fetch(self, offer: RequestId, source: PermitSource) -> None:
        fetched = PermitFetched(offer)
        # After a failure, the session fetches again while the last permit is valid.
        with contextlib.suppress(Exception):
            text = await text_of(source)
            fetched = PermitFetched(offer, text, expiry_of(text))
        self._post(fetched)
