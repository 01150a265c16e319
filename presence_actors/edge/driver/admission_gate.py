"""Runs the `AdmissionQueue` in the event loop, and tells the machine who was turned away."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Final

from presence_actors.core.events import ClientTurnedAway
from presence_actors.edge.driver.admission_queue import STEP_MS, AdmissionQueue, Lane, Waiter
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.edge.driver.machine_interface import GatewayLike

__all__ = ["AdmissionGate"]

#: One event stands for the refusals whose retries are due within this time.
_REPORTED_MS: Final = 250


class AdmissionGate:
    """Decides when each client of any protocol may start its session."""

    def __init__(
        self,
        machine: GatewayLike,
        post: Callable[[ClientTurnedAway], None],
        limits: EdgeLimits,
        counts: Counter[str],
    ) -> None:
        self._machine = machine
        self._post = post
        self._limits = limits
        self._counts = counts
        self._queue = AdmissionQueue(
            per_s=limits.admissions_per_s,
            burst=limits.admissions_burst,
            retry_ms_max=limits.retry_ms_max,
        )
        self._timer: asyncio.TimerHandle | None = None
        #: The machine knows of retries up to this time.
        self._reported_ms = 0.0

    @property
    def waiting(self) -> int:
        """The number of clients in the queue."""
        return len(self._queue)

    def is_saturated(self) -> bool:
        """Return whether a further handshake would be wasted at present."""
        return self._queue.is_saturated

    def enter(self, lane: Lane, admit: Callable[[], bool], refuse: Callable[[int], None]) -> None:
        """Call one of two functions, at once or within the client's patience.

        Args:
            lane: The kind of client.
            admit: Admits the client, or returns False if it has gone.
            refuse: Refuses the client, given its retry delay in ms.
        """

        def admit_late() -> bool:
            is_there = admit()
            if not is_there and lane is not Lane.NEW:
                self.await_return(0)
            return is_there

        def turn_away() -> None:
            retry_ms = self.assign_retry()
            self.note_turned_away(retry_ms, may_return=lane is not Lane.NEW)
            refuse(retry_ms)

        patience_ms = self._limits.upgrade_wait_ms_max
        if lane is not Lane.STOCK:
            patience_ms = min(self._limits.hello_wait_ms_max, self._machine.patience_ms)
        if self._queue.take(lane, _now_ms(), is_loading=self._is_loading):
            admit()
        elif self._queue.wait_ms(lane) > patience_ms:
            turn_away()
        else:
            self._counts["kept_waiting"] += 1
            self._queue.add(lane, Waiter(admit_late, turn_away, _now_ms() + patience_ms))
        self._arm()

    async def admit_stock(self) -> int:
        """Wait for a stock client's turn and return 0, or return its retry delay in ms."""
        outcome: asyncio.Future[int] = asyncio.get_running_loop().create_future()

        def settle(retry_ms: int) -> None:
            if not outcome.cancelled():
                outcome.set_result(retry_ms)

        def admit() -> bool:
            settle(0)
            return not outcome.cancelled()

        self.enter(Lane.STOCK, admit, settle)
        return await outcome

    def note_turned_away(self, retry_ms: int = 0, *, may_return: bool = True) -> None:
        """Record that the gateway had no time for a client."""
        self._counts["turned_away"] += 1
        if may_return:
            self.await_return(retry_ms)

    def assign_retry(self) -> int:
        """Return the retry delay in ms for a client that is refused for any reason."""
        return self._queue.assign_retry(_now_ms())

    def await_return(self, retry_ms: int) -> None:
        """Report a refused client that may have a session, so that the zone keeps it."""
        if _now_ms() + retry_ms >= self._reported_ms:
            self._reported_ms = _now_ms() + retry_ms + _REPORTED_MS
            self._post(ClientTurnedAway(retry_ms + _REPORTED_MS))

    @property
    def _is_loading(self) -> bool:
        return self._machine.backlog > self._limits.backlog_max

    def _arm(self) -> None:
        if self._timer is None and self._queue.needs_steps:
            self._timer = asyncio.get_running_loop().call_later(STEP_MS / 1_000, self._step)

    def _step(self) -> None:
        self._timer = None
        try:
            self._queue.step(_now_ms(), is_loading=self._is_loading)
        finally:
            self._arm()


def _now_ms() -> float:
    return asyncio.get_running_loop().time() * 1_000
