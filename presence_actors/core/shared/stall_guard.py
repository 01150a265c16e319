"""Keeps a machine from expiring leases right after a stall.

After a process was suspended or its event loop blocked, every lease looks expired while the
heartbeats that would renew it are still unread. So a machine that runs `stall_ms` late expires
nothing for `span_ms`. It still handles input and sends.
"""

from __future__ import annotations

from presence_actors.core.instants import Instant

__all__ = ["StallGuard"]


class StallGuard:
    """Tracks whether a machine has just resumed from a stall.

    >>> guard = StallGuard(Instant(0), stall_ms=1_000, span_ms=500)
    >>> guard.note(due=Instant(100), now=Instant(1_100))
    >>> guard.is_active(Instant(1_599)), guard.is_active(Instant(1_600))
    (True, False)
    """

    __slots__ = ("_ran_at", "_span_ms", "_stall_ms", "_stalled_at", "until")

    def __init__(self, now: Instant, *, stall_ms: int, span_ms: int) -> None:
        self._stall_ms = stall_ms
        self._span_ms = span_ms
        #: Nothing expires before this instant.
        self.until = now
        #: When the machine last ran, and when it last ran before the latest stall.
        self._ran_at = self._stalled_at = now

    def note(self, *, due: Instant | None, now: Instant) -> None:
        """Record that the machine runs at `now` and was scheduled for `due`."""
        if due is not None and now - due >= self._stall_ms:
            # A machine stays late for each input until its next tick, which is still one stall.
            self._stalled_at = self._stalled_at if self.is_active(now) else self._ran_at
            self.until = Instant(now + self._span_ms)
        self._ran_at = now

    def unread_since(self, now: Instant) -> Instant:
        """Return the earliest time at which input that is read now can have arrived."""
        return self._stalled_at if self.is_active(now) else now

    def is_active(self, now: Instant) -> bool:
        """Return whether expiry is suspended."""
        return now < self.until
