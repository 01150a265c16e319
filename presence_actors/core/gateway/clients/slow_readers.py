"""Degrades the service in steps for clients that read too slowly, and reports each step to them.

1. A client that falls behind is paused. After reading its backlog it gets a snapshot, then diffs.
2. If it falls behind again within `LAG_MEMORY_MS`, it gets only the number of users and devices in
   each room (*counts*). After `LAG_MEMORY_MS` without a lag it gets diffs again.
3. If it falls behind even on counts, or stays paused for `LAG_MS_MAX`, the gateway closes the
   connection. The client can resume its session.

A lag shorter than `LAG_BRIEF_MS` does not lead to step 2, since every reader stalls occasionally.

Phoenix and Supabase clients have no frame for counts. In step 2 they get periodic snapshots, and
compute the diffs themselves. Falling behind on such a snapshot does not close the connection at
once: the next snapshot waits until the previous one is read.

`edge.driver.delivery` reports lags, and `subscribing` carries the steps out.
The `LAG_*` times may be tuned, with `LAG_MEMORY_MS` above `LAG_MS_MAX`. A backlog must stay bounded
and delay no other client. Clients and dashboards rely on `LagStep` and the names of the counters.
"""

import enum
from collections import Counter

from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import Instant
from presence_actors.core.limits import LAG_BRIEF_MS, LAG_MEMORY_MS, LAG_MS_MAX, LAG_STATE_MS
from presence_actors.core.shared.lease import LeaseTable, Timer


class LagStep(enum.StrEnum):
    """What a client receives after it has fallen behind."""

    #: One snapshot of each room in place of the missed diffs, then diffs again.
    SNAPSHOT = "snapshot"
    #: Only the counts of each room.
    COUNTS = "counts"
    #: For clients without counts: a snapshot of each changed room every `LAG_STATE_MS`.
    SPARSE = "sparse"
    #: Every diff again, after the client has kept up for `LAG_MEMORY_MS`.
    WHOLE = "whole"


class SlowReaderPolicy:
    """Tracks the clients that are behind, were recently behind, or get a degraded service."""

    def __init__(self) -> None:
        self.timer = Timer()
        #: Clients that are paused until they have read their backlog, and when each times out.
        self._paused: LeaseTable[ConnectionId] = LeaseTable(self.timer)
        #: Clients that were recently behind, and when each lag is forgotten.
        self._recent_lags: LeaseTable[ConnectionId] = LeaseTable(self.timer)
        self._counting: dict[ConnectionId, None] = {}
        self._sparse: dict[ConnectionId, None] = {}
        #: When each sparse client gets its next snapshots.
        self._next_snapshots: LeaseTable[ConnectionId] = LeaseTable(self.timer)
        #: How often each `LagStep` was taken, and clients were paused (`held`) or `closed`.
        self.taken: Counter[str] = Counter()

    @property
    def degraded(self) -> int:
        """The number of clients that are paused, or get only counts or periodic snapshots."""
        return len({*self._paused.keys(), *self._counting, *self._sparse})

    def is_paused(self, connection: ConnectionId) -> bool:
        """Return whether the client is paused."""
        return connection in self._paused

    def is_counting(self, connection: ConnectionId) -> bool:
        """Return whether the client receives only counts."""
        return connection in self._counting

    def is_sparse(self, connection: ConnectionId) -> bool:
        """Return whether the client receives only periodic snapshots."""
        return connection in self._sparse

    def note_lag(self, connection: ConnectionId, now: Instant) -> bool:
        """Pause a client. Return False if it lags even on counts and must be closed."""
        if connection in self._counting:
            self.taken["closed"] += 1
            return False
        if connection not in self._paused:
            self._paused.renew(connection, Instant(now + LAG_MS_MAX))
            self.taken["held"] += 1
        if connection in self._sparse:
            # A client must not recover while it is behind.
            self._recent_lags.renew(connection, Instant(now + LAG_MEMORY_MS))
        return True

    def note_caught_up(
        self, connection: ConnectionId, now: Instant, *, supports_counts: bool = True
    ) -> tuple[LagStep, int] | None:
        """Unpause a client. Return its new step and the length of the lag in ms.

        Return None if the client was not paused, or already receives periodic snapshots.
        """
        end = self._paused.expiry_of(connection)
        if end is None:
            return None
        self._paused.release(connection)
        behind_ms = now - (end - LAG_MS_MAX)
        again = connection in self._recent_lags
        if behind_ms >= LAG_BRIEF_MS or connection in self._sparse:
            self._recent_lags.renew(connection, Instant(now + LAG_MEMORY_MS))
        else:
            again = False
        if connection in self._sparse:
            if connection not in self._next_snapshots:
                self._next_snapshots.renew(connection, now)
            return None
        step = LagStep.SNAPSHOT
        if again and supports_counts:
            step = LagStep.COUNTS
            self._counting[connection] = None
        elif again:
            step = LagStep.SPARSE
            self._sparse[connection] = None
            self._next_snapshots.renew(connection, Instant(now + LAG_STATE_MS))
        self.taken[step] += 1
        return step, behind_ms

    def forget(self, connection: ConnectionId) -> None:
        """Remove a closed connection."""
        for leases in (self._paused, self._recent_lags, self._next_snapshots):
            leases.release(connection)
        self._counting.pop(connection, None)
        self._sparse.pop(connection, None)

    def take_lost(self, now: Instant) -> list[ConnectionId]:
        """Return the clients that have not caught up in time and must be closed."""
        lost = self._paused.take_expired(now)
        if lost:
            self.taken["closed"] += len(lost)
        return lost

    def take_due_snapshots(self, now: Instant) -> list[ConnectionId]:
        """Return the sparse clients that are due for snapshots and have no backlog."""
        due: list[ConnectionId] = []
        for connection in self._next_snapshots.take_expired(now):
            if connection not in self._paused:
                self._next_snapshots.renew(connection, Instant(now + LAG_STATE_MS))
                due.append(connection)
        return due

    def take_recovered(self, now: Instant) -> list[ConnectionId]:
        """Return the degraded clients that have kept up long enough to get every diff again."""
        recovered: list[ConnectionId] = []
        for connection in self._recent_lags.take_expired(now):
            if connection in self._counting or connection in self._sparse:
                self._counting.pop(connection, None)
                self._sparse.pop(connection, None)
                self._next_snapshots.release(connection)
                recovered.append(connection)
        if recovered:
            self.taken[LagStep.WHOLE] += len(recovered)
        return recovered
