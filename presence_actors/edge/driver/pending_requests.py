"""Requests that wait for the machine's answer: bounded in number and in time."""

import asyncio
import itertools
from collections import Counter
from collections.abc import Callable

from presence_actors.core.effects import Answer, CommandResult, GatewayEffect
from presence_actors.core.events import GatewayEvent, QueryDropped
from presence_actors.core.ids import RequestId
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.errors import GatewayBusy, Unavailable
from presence_actors.runtime.host import MachineHost

_RETRY_MS = 1_000


class PendingRequests:
    """Matches the machine's answers to the requests that wait for them.

    Args:
        host: Runs the machine.
        limits: Returns the current limits on the number of requests and their duration.
    """

    def __init__(
        self, host: MachineHost[GatewayEvent, GatewayEffect], limits: Callable[[], EdgeLimits]
    ) -> None:
        self._host = host
        self._limits = limits
        self._waiting: dict[RequestId, asyncio.Future[Answer | CommandResult]] = {}
        self._ids = itertools.count(1)
        #: The number of pending requests, keyed by whether they are long polls.
        self._counts = Counter[bool]()
        self._by_tenant = Counter[str]()

    def __len__(self) -> int:
        return len(self._waiting)

    async def ask[Kind: (Answer, CommandResult)](
        self,
        kind: type[Kind],
        event: Callable[[RequestId], GatewayEvent],
        *,
        tenant: str = "",
        wait_ms: int = 0,
    ) -> Kind:
        """Post a request under a new id, and wait for its answer.

        If the client disconnects first, a query is dropped, and a command keeps running.

        Args:
            kind: The expected type of the answer.
            event: Returns the request, given its id.
            tenant: The namespace. One with few requests finds room if others have taken it all.
            wait_ms: How long to wait for changes. Such long polls are counted separately.

        Raises:
            GatewayBusy: Too many requests are pending.
            Unavailable: The request timed out, or the gateway is stopping.
        """
        if self._host.stopped:
            raise _unavailable("the gateway is stopping")
        limits = self._limits()
        limit = limits.long_polls_max if wait_ms else limits.queries_max
        has_few = self._by_tenant[tenant] < limit // 10
        if self._counts[wait_ms > 0] >= (2 * limit if has_few else limit):
            raise GatewayBusy(
                what=f"{limit} requests are already pending",
                where="the gateway",
                retry_after_ms=_RETRY_MS,
            )
        request = RequestId(next(self._ids))
        answer: asyncio.Future[Answer | CommandResult] = asyncio.get_running_loop().create_future()
        self._waiting[request] = answer
        self._counts[wait_ms > 0] += 1
        self._by_tenant[tenant] += 1
        try:
            self._host.post(event(request))
            async with asyncio.timeout((wait_ms + limits.query_ms) / 1_000):
                answered = await answer
        except TimeoutError as error:
            late = f"no answer within {wait_ms + limits.query_ms} ms"
            if kind is CommandResult:
                late += "; a write may be in force, but is not saved yet: repeat the call"
            raise _unavailable(late) from error
        except asyncio.CancelledError:
            if kind is Answer:
                self._host.post(QueryDropped(request))
            raise
        finally:
            self._counts[wait_ms > 0] -= 1
            self._by_tenant[tenant] -= 1
            if not self._by_tenant[tenant]:
                del self._by_tenant[tenant]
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
