"""Simulates the wall clock of each host, with an optional offset and drift.

Only wall clocks can be wrong. All hosts share the virtual time as their monotonic clock, because
leases and timeouts never compare the monotonic clocks of two hosts.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from presence_actors.core.ids import NodeName
from presence_actors.core.instants import Instant, Now, WallMs

__all__ = ["INSTANT_START", "WallClocks"]

#: Initial values of the monotonic clock and the wall clock (an arbitrary time in the past). They
#: are far apart so that code which confuses them fails.
INSTANT_START: Final = 5_000
_WALL_START: Final = 1_700_000_000_000
_PPM = 1_000_000


@dataclass(frozen=True, slots=True)
class _Skew:
    """A clock's offset at `since`, and its drift from then on."""

    ahead_ms: int
    drift_ppm: int
    since: Instant


class WallClocks:
    """Tracks the offset of each host's wall clock from the true time."""

    def __init__(self) -> None:
        self._skews: dict[NodeName, _Skew] = {}
        self._now = Now(Instant(INSTANT_START), WallMs(_WALL_START))

    def now(self, instant: Instant) -> Now:
        """Return the true time."""
        if self._now.instant != instant:
            self._now = Now(instant, WallMs(_WALL_START - INSTANT_START + instant))
        return self._now

    def now_at(self, name: NodeName, instant: Instant) -> Now:
        """Return the time according to a host's clocks."""
        now = self.now(instant)
        ahead_ms = self.ahead_ms(name, instant) if self._skews else 0
        return Now(instant, WallMs(now.wall + ahead_ms)) if ahead_ms else now

    def set(self, name: NodeName, now: Instant, *, ahead_ms: int, drift_ppm: int = 0) -> None:
        """Set the offset and drift of a host's wall clock, starting at `now`."""
        if ahead_ms or drift_ppm:
            self._skews[name] = _Skew(ahead_ms, drift_ppm, now)
        else:
            self._skews.pop(name, None)

    def ahead_ms(self, name: NodeName, now: Instant) -> int:
        """Return how far a host's clock is ahead; negative if it is behind."""
        skew = self._skews.get(name)
        if skew is None:
            return 0
        return skew.ahead_ms + (now - skew.since) * skew.drift_ppm // _PPM
