"""Decides when a process ticks.

A machine answers input at once, but sends its changes on only when it gets `DeadlineReached`. A
*tick* gives that event to each machine of a process that is due, in the order of `tick_order`. In a
node, one tick thus carries a change from the gateway to the store, to the peers and to subscribers.

A quiet process ticks at once, so that a change is not delayed. A busy process ticks every
`gateway_tick_ms`, so that all changes in between share the cost of a tick and its frames.
"""

from __future__ import annotations

from typing import Final, TypeVar

from presence_actors.config import Knobs
from presence_actors.core.instants import Instant

__all__ = ["TickSchedule", "tick_order"]

Seat = TypeVar("Seat")

#: A process is busy if it gets more inputs than this per `gateway_tick_ms`, beyond a burst.
_QUIET_INPUTS: Final = 2
_BURST_INPUTS: Final = 16


def tick_order(gateway: Seat | None, worker: Seat | None) -> list[Seat]:
    """Return the steps of a tick: the gateway writes, the worker stores, the gateway publishes.

    >>> tick_order("g0", "w0"), tick_order(None, "w0")
    (['g0', 'w0', 'g0'], ['w0'])
    """
    if gateway is None or worker is None:
        return [seat for seat in (gateway, worker) if seat is not None]
    return [gateway, worker, gateway]


class TickSchedule:
    """Measures the input of a process with a leaky bucket, and spaces its ticks accordingly.

    >>> ticks = TickSchedule(Knobs())
    >>> ticks.note_tick(Instant(100))
    >>> ticks.next_tick(Instant(101)), ticks.next_tick(Instant(110))
    (105, 110)
    >>> for _ in range(20):
    ...     ticks.note_input(Instant(101))
    >>> ticks.next_tick(Instant(101))
    120
    """

    __slots__ = ("_busy_ms", "_cost_ms", "_drained_at", "_quiet_ms", "_ticked_at")

    def __init__(self, knobs: Knobs) -> None:
        self._quiet_ms = min(knobs.flush_ms, knobs.gateway_tick_ms)
        self._busy_ms = knobs.gateway_tick_ms
        self._cost_ms = knobs.gateway_tick_ms / _QUIET_INPUTS
        #: When the bucket is empty again.
        self._drained_at = 0.0
        self._ticked_at = -self._busy_ms

    def note_input(self, now: Instant) -> None:
        """Record an input from outside the process that needs a tick."""
        full = now + 2 * _BURST_INPUTS * self._cost_ms
        self._drained_at = min(max(self._drained_at, now) + self._cost_ms, full)

    def note_tick(self, now: Instant) -> None:
        """Record that a tick starts."""
        self._ticked_at = now

    @property
    def is_busy(self) -> bool:
        """Whether the input since the last tick, and shortly before, was more than a burst."""
        return self._drained_at - self._ticked_at > _BURST_INPUTS * self._cost_ms

    def next_tick(self, due: Instant) -> Instant:
        """Return when to tick, given the earliest deadline of the machines."""
        gap_ms = self._busy_ms if self.is_busy else self._quiet_ms
        return Instant(max(due, self._ticked_at + gap_ms))
