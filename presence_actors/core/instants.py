"""Two clocks that must never be mixed up.

An `Instant` is monotonic and local to one machine; it measures leases, grace periods and intervals.
A `WallMs` is the time of day, for stamps and display. Both arrive with each event, as `Now`.
Nothing in the core reads a clock.
"""

from __future__ import annotations

from typing import Final, NewType

import msgspec

__all__ = ["Instant", "Now", "WallClock", "WallMs"]

#: A smaller shift of the wall clock counts as drift, not as a step.
_STEP_MS_MIN: Final = 100

Instant = NewType("Instant", int)
"""Milliseconds of a monotonic clock that counts suspended time; only differences mean anything."""
WallMs = NewType("WallMs", int)
"""Milliseconds since the Unix epoch."""


class Now(msgspec.Struct, frozen=True, gc=False):
    """The time at which an event is handled."""

    instant: Instant
    wall: WallMs


class WallClock:
    """Detects steps of the wall clock, after which wall-time deadlines must be recomputed.

    >>> clock = WallClock()
    >>> times = [(0, 5_000), (10, 5_011), (20, 9_000), (30, 9_010)]
    >>> [clock.was_set(Now(Instant(instant), WallMs(wall))) for instant, wall in times]
    [False, False, True, False]
    """

    __slots__ = ("_ahead_ms",)

    def __init__(self) -> None:
        #: The offset of the wall clock from the monotonic clock.
        self._ahead_ms: int | None = None

    def was_set(self, now: Now) -> bool:
        """Return whether the wall clock was stepped since the last call."""
        ahead_ms = now.wall - now.instant
        if self._ahead_ms is not None and abs(ahead_ms - self._ahead_ms) < _STEP_MS_MIN:
            return False
        is_first, self._ahead_ms = self._ahead_ms is None, ahead_ms
        return not is_first
