"""Two clocks that must never be mixed up.

An `Instant` is monotonic and local to one machine; it measures leases, grace periods and intervals.
A `WallMs` is the time of day, for stamps and display. Both arrive with each event, as `Now`.
Nothing in the core reads a clock.
"""

from typing import Final, NewType

import msgspec

#: A smaller shift of the wall clock counts as drift, not as a step.
_STEP_MS_MIN: Final = 100

Instant = NewType("Instant", int)
"""Milliseconds of a monotonic clock that counts suspended time; only differences mean anything."""
WallMs = NewType("WallMs", int)
"""Milliseconds since the Unix epoch."""

#: The two clocks round differently, so a timer can fire this much before its wall time.
JITTER_MS: Final = 2


class Now(msgspec.Struct, frozen=True, gc=False):
    """The time at which an event is handled."""

    instant: Instant
    wall: WallMs

    def next_multiple(self, period_ms: int, *, after_ms: int = 0) -> Instant:
        """Return when the wall clock is a multiple of the period, at least `after_ms` from now.

        Periodic work that is scheduled this way coincides in all processes, which saves wake-ups.

        >>> now = Now(Instant(100), WallMs(7_010))
        >>> now.next_multiple(500), now.next_multiple(10), now.next_multiple(10, after_ms=1)
        (590, 100, 110)
        """
        return Instant(self.instant + after_ms + -(self.wall + after_ms) % period_ms)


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
