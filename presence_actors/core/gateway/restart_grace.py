"""Clients on their way back whom no replica remembers.

After the end of all processes those that start anew know no user, and clients come back one after
the other. Until each client has had its time, a user without an entry may be about to return: then
absence of data is no absence (`Upstream.is_synced`).

A gateway expects such clients if the driver that starts it says so, or once a client names a
session that is older than the memory of the replicas. In a new cluster neither is so, and an empty
room is empty at once.
"""

from __future__ import annotations

from presence_actors.config import Knobs
from presence_actors.core.gateway.sessions import session_start
from presence_actors.core.ids import SessionId
from presence_actors.core.instants import Instant, Now, WallMs

__all__ = ["RestartGrace"]


class RestartGrace:
    """What one gateway knows of clients that were here before its replicas.

    Args:
        now: When the gateway starts.
        knobs: How long clients take to come back.
        ended: When an earlier life of the cluster ended; None if there was none.
    """

    __slots__ = ("_drift_ms", "_oldest", "_since", "_until")

    def __init__(self, now: Now, knobs: Knobs, *, ended: WallMs | None) -> None:
        longest_ms = knobs.returns_ms(knobs.reconnect_ms_max)
        span_ms = longest_ms if ended is None else knobs.returns_ms(max(0, now.wall - ended))
        self._until = Instant(now.instant + span_ms)
        #: Clients that are older than a memory that began before this have had their time.
        self._since = WallMs(now.wall - longest_ms)
        self._drift_ms = knobs.drift_ms_max
        #: The start of the oldest session that is known to have been here.
        self._oldest = None if ended is None else WallMs(0)

    def note_session(self, session: SessionId | None) -> None:
        """A client names a session that this gateway does not know."""
        started = None if session is None else session_start(session)
        if started is not None and (self._oldest is None or started < self._oldest):
            self._oldest = started

    def are_expected(self, began: WallMs, now: Now) -> bool:
        """Whether clients may be on their way that replicas cannot remember.

        Args:
            began: When the memory of the replicas began.
            now: The time.
        """
        if self._oldest is None or now.instant >= self._until:
            return False
        return began > max(self._since, self._oldest + self._drift_ms)
