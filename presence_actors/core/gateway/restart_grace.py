"""Gives clients time to reconnect after a restart of the whole cluster.

Restarted replicas have no entries, and clients reconnect one by one. Until all have had time to
reconnect, a missing entry does not prove that a user is offline (`Upstream.is_synced`).

A gateway expects such clients if its driver reports a previous run, or once a client resumes a
session or a cursor that is older than the state of the replicas. Neither happens in a new cluster,
so an empty room is reported as empty at once.
"""

from __future__ import annotations

from presence_actors.config import Knobs
from presence_actors.core.instants import Instant, Now, WallMs

__all__ = ["RestartGrace"]


class RestartGrace:
    """Tracks whether clients that predate the replicas may still reconnect.

    Args:
        now: When the gateway starts.
        knobs: The settings that determine how long clients take to reconnect.
        ended: When the previous run of the cluster ended, or None if there was none.
    """

    __slots__ = ("_drift_ms", "_oldest", "_since", "_until")

    def __init__(self, now: Now, knobs: Knobs, *, ended: WallMs | None) -> None:
        longest_ms = knobs.returns_ms(knobs.reconnect_ms_max)
        span_ms = longest_ms if ended is None else knobs.returns_ms(max(0, now.wall - ended))
        self._until = Instant(now.instant + span_ms)
        #: If the replicas started before this time, older clients have had time to reconnect.
        self._since = WallMs(now.wall - longest_ms)
        self._drift_ms = knobs.drift_ms_max
        #: The start of the oldest session that is known to have existed.
        self._oldest = None if ended is None else WallMs(0)

    def note_start(self, started: WallMs | None) -> None:
        """Record the start of a session that a client resumes, or of a replica in its cursor."""
        if started is not None and (self._oldest is None or started < self._oldest):
            self._oldest = started

    def ends_at(self, now: Now) -> WallMs:
        """Return when all clients have had time to reconnect."""
        return WallMs(now.wall + self._until - now.instant)

    def is_possible(self, now: Now) -> bool:
        """Return whether `are_expected` can be true for any replica."""
        return self._oldest is not None and now.instant < self._until

    def are_expected(self, began: WallMs, now: Now) -> bool:
        """Return whether clients that predate the replicas may still reconnect.

        Args:
            began: How far back the state of the replicas reaches.
            now: The current time.
        """
        if self._oldest is None or now.instant >= self._until:
            return False
        return began > max(self._since, self._oldest + self._drift_ms)
