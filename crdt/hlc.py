"""Hybrid logical time: stamps, and the clock that issues them.

A *stamp* is one integer: 48 bits of wall-clock milliseconds above a 16-bit counter, so integer
order is time order. An *origin* is one incarnation of a writer, and is never reused. A clock never
issues a stamp twice, so (origin, stamp) identifies one write. That pair is therefore also the *dot*
of the write, and a map from origin to newest stamp is a version vector.

Rules:

1. A tick is greater than every stamp this clock has ticked, observed or promised. So if the writer
   of y had seen x, then stamp(x) < stamp(y), regardless of wall clocks.
2. A full counter carries into the milliseconds. This keeps the order without waiting or failing.
3. If the wall clock jumps back, the counter continues from the last stamp. Readers that are behind
   by more than the drift bound reject such stamps until they catch up. A writer that stopped
   instead could not even report that its sessions had ended.
4. A stamp more than ``drift_ms_max`` ahead is rejected and changes nothing. It is never clamped,
   because two readers would clamp it differently and diverge permanently. For the local clock a
   jump back does not count (rule 3), but a wrong initial ``last`` does, and makes `tick` raise.

The clock never reads the time: every call takes the current wall time as an argument.

Based on Kulkarni et al., "Logical Physical Clocks" (2014). The carry of rule 2 is an addition.
"""

from typing import Final, NewType

from crdt.errors import CrdtError, StampTooFar

#: One incarnation of a writer, "zone/worker/incarnation". Compared as a string; new at each start.
Origin = NewType("Origin", str)
#: Wall milliseconds << 16 | counter; 0 is before every write.
Stamp = NewType("Stamp", int)

COUNTER_BITS: Final = 16
COUNTER_MAX: Final = (1 << COUNTER_BITS) - 1
WALL_MS_MAX: Final = (1 << 48) - 1
STAMP_MAX: Final = (1 << 64) - 1


class HybridClock:
    """Issues the stamps of one origin.

    >>> clock = HybridClock(drift_ms_max=500)
    >>> first, second = clock.tick(1000), clock.tick(1000)
    >>> first < second, stamp_wall(second), stamp_counter(second)
    (True, 1000, 1)
    >>> clock.observe(pack_stamp(1400, 7), 1000)
    >>> stamp_wall(clock.tick(1000)), clock.promise(1000) == clock.last
    (1400, True)
    """

    __slots__ = ("_drift_ms_max", "_last", "_wall_ms_seen")

    def __init__(self, *, drift_ms_max: int, last: Stamp = Stamp(0)) -> None:
        if drift_ms_max < 0:
            raise CrdtError(
                "HybridClock", f"drift_ms_max is {drift_ms_max}", "give milliseconds, 0 or more"
            )
        if not 0 <= last <= STAMP_MAX:
            raise CrdtError("HybridClock", f"last is {last}", "give a stamp of 64 bits")
        self._drift_ms_max = drift_ms_max
        #: The greatest stamp ticked, observed or promised.
        self._last = last
        #: The greatest wall time of any successful call, kept to tolerate a jump back.
        self._wall_ms_seen = 0

    @property
    def last(self) -> Stamp:
        """The greatest stamp that this clock has ticked, observed or promised."""
        return self._last

    def tick(self, wall_ms: int) -> Stamp:
        """Return a stamp greater than all earlier ones.

        Raises:
            StampTooFar: `last` is ahead of every wall time so far by more than the drift bound.
        """
        return self._advance(wall_ms, 1)

    def tick_many(self, wall_ms: int, count: int) -> list[Stamp]:
        """Return ``count`` (possibly 0) consecutive stamps, greater than all earlier ones."""
        if count < 0:
            raise CrdtError("HybridClock.tick_many", f"count is {count}", "give 0 or more")
        if count == 0:
            return []
        first = self._advance(wall_ms, count)
        return [Stamp(stamp) for stamp in range(first, first + count)]

    def observe(self, stamp: Stamp, wall_ms: int) -> None:
        """Ensure that every later tick is greater than ``stamp``.

        Raises:
            StampTooFar: The stamp is ahead of ``wall_ms`` by more than the drift bound.
        """
        _require_wall(wall_ms, "HybridClock.observe")
        if stamp >> COUNTER_BITS > wall_ms + self._drift_ms_max:
            raise StampTooFar(stamp, wall_ms, self._drift_ms_max)
        self._wall_ms_seen = max(self._wall_ms_seen, wall_ms)
        self._last = max(self._last, stamp)

    def promise(self, wall_ms: int) -> Stamp:
        """Return a stamp at or above every past tick, and below every future tick.

        Apply the writes of earlier ticks before sending the promise: a vector that includes the
        promise covers those writes.
        """
        _require_wall(wall_ms, "HybridClock.promise")
        self._wall_ms_seen = max(self._wall_ms_seen, wall_ms)
        self._last = max(self._last, Stamp(wall_ms << COUNTER_BITS))
        return self._last

    def _advance(self, wall_ms: int, count: int) -> Stamp:
        """Advance by ``count`` stamps and return the first."""
        _require_wall(wall_ms, "HybridClock.tick")
        wall_ms_seen = max(self._wall_ms_seen, wall_ms)
        first = max(wall_ms << COUNTER_BITS, self._last + 1)
        last = first + count - 1
        if last >> COUNTER_BITS > min(wall_ms_seen + self._drift_ms_max, WALL_MS_MAX):
            raise StampTooFar(Stamp(last), wall_ms, self._drift_ms_max)
        self._wall_ms_seen = wall_ms_seen
        self._last = Stamp(last)
        return Stamp(first)


def pack_stamp(wall_ms: int, counter: int) -> Stamp:
    """Return the stamp for a wall time in milliseconds and a counter.

    >>> pack_stamp(1, 2)
    65538
    """
    _require_wall(wall_ms, "pack_stamp")
    if not 0 <= counter <= COUNTER_MAX:
        raise CrdtError("pack_stamp", f"counter is {counter}", f"give 0 to {COUNTER_MAX}")
    return Stamp(wall_ms << COUNTER_BITS | counter)


def stamp_wall(stamp: Stamp) -> int:
    """Return the wall time of a stamp in milliseconds."""
    return stamp >> COUNTER_BITS


def stamp_counter(stamp: Stamp) -> int:
    """Return the counter of a stamp."""
    return stamp & COUNTER_MAX


def _require_wall(wall_ms: int, where: str) -> None:
    if not 0 <= wall_ms <= WALL_MS_MAX:
        raise CrdtError(where, f"wall_ms is {wall_ms}", "give milliseconds since 1970 in 48 bits")
