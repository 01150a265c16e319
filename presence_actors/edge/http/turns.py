"""Shares a gateway among the callers of its HTTP API.

Quotas bound what a user does in a minute, but not at once, and app servers have none. A thousand
large reads that arrive together would stop the process for seconds. So each tenant has only so much
work under way, and the rest waits, while its callers take turns. A unit is the read of one user.

A tenant has four such *lanes*: reads and writes, of users and of app servers. Otherwise a user
could slow the backend down, and polls could keep heartbeats waiting until their sessions end.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from typing import Final

from presence_actors.core.shared.round_robin import RoundRobin
from presence_actors.core.vocabulary import ErrorCode, Identity
from presence_actors.wire.validation import FrameRefused

#: The work of a lane that may be under way. Beyond: requests wait.
_WORK_MAX: Final = 1_000
#: The longest wait. With the 2 s for the answer, it is the time that the kits allow. Beyond: 429.
_WAIT_S: Final = 1.0
#: A request that takes longer is waiting, as for a lost shard, and no longer counts as work.
_WORKS_S: Final = 0.25
#: The same for each unit of a long poll or a stream, which are meant to wait.
_POLL_WORKS_S: Final = 0.000_03
_BUSY: Final = "this tenant sends more requests at once than the gateway can serve; send fewer"


@dataclass
class _Lane:
    work: int = 0
    waiting: RoundRobin[_Turn] = field(default_factory=RoundRobin)


@dataclass(eq=False)
class _Turn:
    work: int
    has_come: asyncio.Event = field(default_factory=asyncio.Event)


class Turns:
    """Admits the requests of one gateway. `report` gets the limit and the user of each refusal."""

    def __init__(self, report: Callable[[str, str], None]) -> None:
        self._report = report
        #: All and only the lanes with work under way.
        self._lanes: dict[str, _Lane] = {}

    @contextlib.asynccontextmanager
    async def taken(
        self, caller: Identity, work: int, *, waits: bool, reads: bool = True
    ) -> AsyncIterator[None]:
        """Run the block in the caller's turn, or raise `FrameRefused` if none comes in time."""
        loop, turn = asyncio.get_running_loop(), _Turn(work)
        name = f"{caller.namespace} {reads} {bool(caller.scopes)}"
        lane = self._lanes.setdefault(name, _Lane())
        lane.waiting.add(caller.user, turn)
        self._admit(name)
        with contextlib.ExitStack() as stack:
            # In the next iteration, so that the sockets are read in between.
            stack.callback(loop.call_soon, self._end, name, turn)
            stack.callback(lane.waiting.discard, caller.user, turn)
            if not turn.has_come.is_set():
                await self._wait(caller, turn)
            span_s = min(_WORKS_S, work * _POLL_WORKS_S) if waits else _WORKS_S
            stack.callback(loop.call_later(span_s, self._end, name, turn).cancel)
            yield

    async def _wait(self, caller: Identity, turn: _Turn) -> None:
        try:
            async with asyncio.timeout(_WAIT_S):
                await turn.has_come.wait()
        except TimeoutError as error:
            self._report("tenant_work", f"{caller.namespace}/{caller.user}")
            raise FrameRefused(ErrorCode.RATE_LIMITED, _BUSY) from error

    def _end(self, name: str, turn: _Turn) -> None:
        if turn.has_come.is_set():
            turn.has_come.clear()
            self._lanes[name].work -= turn.work
            self._admit(name)

    def _admit(self, name: str) -> None:
        lane = self._lanes[name]
        while lane.waiting and lane.work < _WORK_MAX:
            turn = lane.waiting.take()
            lane.work += turn.work
            turn.has_come.set()
        if not lane.work:
            del self._lanes[name]
