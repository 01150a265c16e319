"""Requests that wait for the machine's answer: bounded in number and in time."""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from collections.abc import Callable
from typing import TypeVar

import msgspec

from presence_actors.core.effects import Answer, CommandResult
from presence_actors.core.ids import RequestId
from presence_actors.core.limits import QUERY_ENTRIES_MAX
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.errors import GatewayBusy, Unavailable

__all__ = ["PendingRequests", "QueryOptions"]

_RETRY_MS = 1_000

Kind = TypeVar("Kind", Answer, CommandResult)


class QueryOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The options of a query."""

    cursor: str | None = None
    wait_ms: int = 0
    max_staleness_ms: int | None = None
    limit: int = QUERY_ENTRIES_MAX
    after: str = ""


class PendingRequests:
    """Matches the machine's answers to the requests that wait for them."""

    def __init__(self) -> None:
        self._waiting: dict[RequestId, asyncio.Future[Answer | CommandResult]] = {}
        self._ids = itertools.count(1)
        #: The number of pending requests, keyed by whether they are long polls.
        self._counts = Counter[bool]()

    def __len__(self) -> int:
        return len(self._waiting)

    async def ask(
        self,
        kind: type[Kind],
        post: Callable[[RequestId], None],
        *,
        drop: Callable[[RequestId], None] | None = None,
        stopped: bool,
        limits: EdgeLimits,
        wait_ms: int = 0,
    ) -> Kind:
        """Post a request under a new id, and wait for its answer.

        Args:
            kind: The expected type of the answer.
            post: Posts the request with the given id.
            drop: Called if the client disconnects first. Without it the request keeps running.
            stopped: Whether the gateway is stopping.
            limits: Bounds the number of pending requests and their duration.
            wait_ms: How long to wait for changes. Such long polls are counted separately.

        Raises:
            GatewayBusy: Too many requests are pending.
            Unavailable: The request timed out, or the gateway is stopping.
        """
        if stopped:
            raise _unavailable("the gateway is stopping")
        limit = limits.long_polls_max if wait_ms else limits.queries_max
        if self._counts[wait_ms > 0] >= limit:
            raise GatewayBusy(
                what=f"{limit} requests are already pending",
                where="the gateway",
                retry_after_ms=_RETRY_MS,
            )
        request = RequestId(next(self._ids))
        answer: asyncio.Future[Answer | CommandResult] = asyncio.get_running_loop().create_future()
        self._waiting[request] = answer
        self._counts[wait_ms > 0] += 1
        try:
            post(request)
            async with asyncio.timeout((wait_ms + limits.query_ms) / 1_000):
                answered = await answer
        except TimeoutError as error:
            raise _unavailable(f"no answer within {wait_ms + limits.query_ms} ms") from error
        except asyncio.CancelledError:
            if drop is not None:
                drop(request)
            raise
        finally:
            self._counts[wait_ms > 0] -= 1
            del self._waiting[request]
        if not isinstance(answered, kind):
            raise TypeError(answered)
        return answered

    def answered(self, answer: Answer | CommandResult) -> None:
        """Complete the request that this answer belongs to. Drop a late answer."""
        waiting = self._waiting.get(answer.request)
        if waiting is not None and not waiting.done():
            waiting.set_result(answer)

    def stop(self, reason: str) -> None:
        """Fail all pending requests with `Unavailable`."""
        for waiting in self._waiting.values():
            if not waiting.done():
                waiting.set_exception(_unavailable(reason))


def _unavailable(what: str) -> Unavailable:
    return Unavailable(what=what, where="", retry_after_ms=_RETRY_MS)
