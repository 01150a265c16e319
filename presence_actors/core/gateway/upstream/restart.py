"""Gives the replicas a gateway's signs of a restart, and decides how their verdict is shown.

A replica says whether it lacks sessions whose clients may yet return (`core.shared.returns`). If
all shards do and all processes are new, the zone has restarted: absent users are `unknown`, and
rooms `starting`. Otherwise absent users get a mark instead. Stock clients cannot be sent a room
that is `starting`, and must not go without the rooms of a zone that otherwise serves.
"""

import math
from collections import deque
from typing import Final

from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.upstream.health import ShardHealth
from presence_actors.core.ids import NodeId, started_wall
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import Memory
from presence_actors.core.shared.returns import LONG_AGO

#: The late clients of one grace period are a crowd from this number on, and from this share of all
#: that have returned. Some are always late, such as laptops that wake up.
_CROWD_MIN: Final = 20
_CROWD_SHARE_MIN: Final = 0.01


class Restart:
    """What one gateway knows of the time before the replicas started."""

    def __init__(self, context: Context) -> None:
        self._context = context
        #: Whether the operator wants no wait, even if clients of an earlier run return.
        self.is_skipped = False
        #: The starts of the oldest client and of the oldest replica.
        self._oldest_client = 0 if context.returns.had_clients else math.inf
        self._zone_began = math.inf
        #: The earliest start in a worker's id. Cursors name it, and a slow clock may have set it.
        self._oldest_worker = math.inf
        #: Since when the oldest process that we know of has run, by its age.
        self._running_since: int = context.started
        #: When no shard was last known to be whole, and whether some then awaited clients.
        self._unsure_at, self._is_waiting = LONG_AGO, False
        #: How many clients have returned, and when the late ones since the last crowd did.
        self._returned = 0
        self._late: deque[int] = deque()

    # Signs.

    def note_worker(self, worker: NodeId, runs_ms: int) -> None:
        """Record a running worker and its age."""
        self._oldest_worker = min(self._oldest_worker, started_wall(worker))
        self._running_since = min(self._running_since, self._context.now.instant - runs_ms)

    def note_began(self, began: WallMs) -> None:
        """Record how far back the state of a synced replica reaches."""
        self._zone_began = min(self._zone_began, began)

    def note_client(self, started: WallMs) -> bool:
        """Record the start of a session or cursor. Return whether it first shows a restart."""
        had_any, self._oldest_client = self.has_earlier_clients, min(self._oldest_client, started)
        return self.has_earlier_clients and not had_any

    @property
    def has_earlier_clients(self) -> bool:
        """Whether a client is older than all replicas and workers, and these are still new."""
        now = self._context.now
        running_since = now.wall - now.instant + self._running_since
        can_tell = self._zone_began < math.inf and not self.is_skipped
        return (
            can_tell
            and self._oldest_client < self._oldest_worker
            and self._predates(self._oldest_client, min(self._zone_began, running_since))
        )

    def restarted_ms(self) -> int | None:
        """Return that field of a `Beat`."""
        return self._context.now.instant - self._running_since if self.has_earlier_clients else None

    def _predates(self, started: float, began: float) -> bool:
        context = self._context
        is_recent = context.now.wall - context.returns.restart_ms < began
        return is_recent and started + context.knobs.drift_ms_max < began

    def count_return(self, started: WallMs, *, replica_began: WallMs) -> None:
        """Record a resumed session by its start, if its replica does not know it.

        A crowd that arrives as the wait runs out shows a queue before the gateway, such as in a
        proxy. The clients that are still in it are being kept out. That is only a guess, so it
        ends after a second wait. A young replica also lacks the sessions that were back long ago.
        """
        context, now = self._context, self._context.now.instant
        grace_ms, wait_ms = context.knobs.grace_connection_ms, context.returns.restart_ms
        if not self._is_waiting or started >= self._zone_began:
            return
        self._returned += 1
        is_young = context.now.wall - replica_began < wait_ms // 2
        waited_ms = now - context.returns.restart_counts_from(self._running_since)
        if is_young or not wait_ms - grace_ms <= waited_ms < 2 * wait_ms:
            return
        self._late.append(now)
        while self._late[0] < now - grace_ms:
            self._late.popleft()
        if len(self._late) >= max(_CROWD_MIN, _CROWD_SHARE_MIN * self._returned):
            self._late.clear()
            context.returns.keep_out(context.now)

    # The verdict.

    def awaits_clients(self, health: ShardHealth) -> bool:
        """Return the verdict of a shard's replica.

        One that takes the cluster for new will hear of earlier clients with our next beat.
        """
        reach = health.reach
        if not reach.ready:
            return False
        is_new = reach.memory is Memory.NEW
        return self.has_earlier_clients if is_new else reach.memory is Memory.LACKING

    def shows_unknown(self, *, has_whole: bool, has_awaiting: bool) -> bool:
        """Return whether the shards that await clients are `starting`, given those of the zone.

        They end their waits within a moment of each other, which must cause no marks.
        """
        context, now = self._context, self._context.now.instant
        self._unsure_at = self._unsure_at if has_whole else now
        self._is_waiting = has_awaiting and not has_whole
        earliest = now - context.knobs.unreachable_after_ms
        return self._unsure_at > earliest and self._due() > earliest

    def _due(self) -> int:
        return self._context.returns.restart_ends_at(self._running_since)

    def ends_at(self) -> WallMs:
        """Return for operators when the replicas will probably end their wait."""
        now = self._context.now
        return WallMs(now.wall + max(0, self._due() - now.instant))
