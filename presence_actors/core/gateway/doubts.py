"""Tells subscribers that no `offline` is certain while a server is silent.

Published statuses have no mark. A client with `DOUBT_CAP` gets one `Doubt` frame when the mark
comes or goes. For the others, each `offline` frame gets `as_of`, and is sent again when that
changes. Hidden users take the same path as absent ones.

Stock clients have no marks, so a timeout during a silence leaves a room a moment late. The session
may have resumed at a gateway that had no replica either, and that is about to announce it.
A session that is known to have resumed stays in its rooms for the whole doubt.
"""

from __future__ import annotations

from collections import OrderedDict

import msgspec

from crdt import Row
from presence_actors.config import Knobs
from presence_actors.core import limits
from presence_actors.core.effects import Deliver
from presence_actors.core.gateway.connection_state import Connection
from presence_actors.core.gateway.event_context import EventContext
from presence_actors.core.gateway.friend_lists import FriendLists
from presence_actors.core.gateway.publish_schedule import TOPIC_WORK
from presence_actors.core.gateway.queries import Queries
from presence_actors.core.gateway.subscriptions import Subscriptions
from presence_actors.core.gateway.upstreams import Upstreams
from presence_actors.core.ids import ConnectionId, ShardId, Topic
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Changed
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.values import LeaveReason, decode_end
from presence_actors.core.vocabulary import Doubt, StatusFrame, UserStatus

__all__ = ["Doubts"]

_TIMEOUTS = (LeaveReason.TIMEOUT, LeaveReason.REPLACED)
_EVER = Instant(1 << 62)


class Doubts:
    """Follows `Upstreams.silence`, and passes its changes to all topics in slices."""

    def __init__(
        self,
        context: EventContext,
        upstreams: Upstreams,
        subscriptions: Subscriptions,
        lists: FriendLists,
        queries: Queries,
        knobs: Knobs,
    ) -> None:
        self._context = context
        self._upstreams = upstreams
        self._subscriptions = subscriptions
        #: Set when the silent servers may have changed. Cleared by `update`.
        self.is_outdated = False
        #: The connections that take `Doubt` frames.
        self._capable: dict[ConnectionId, None] = {}
        #: The other connections, and those that are still to be sent their offline users again.
        self._others: dict[ConnectionId, Connection] = {}
        self._repeats: OrderedDict[ConnectionId, Connection] = OrderedDict()
        self._lists = lists
        self._queries = queries
        self._knobs = knobs
        #: The tombstones that are held back, each with when it is due.
        self._held: LeaseTable[Row] = LeaseTable()
        #: Whether the last tick had no room for all of those that were due.
        self._is_releasing = False
        #: Per shard that was cut off: until when its tombstones stay held back.
        self._stays: dict[ShardId, Instant] = {}

    def add(self, connection_id: ConnectionId, connection: Connection) -> None:
        """Add a connection that takes no `Doubt` frames so far."""
        self._others[connection_id] = connection

    def note_capable(self, connection: ConnectionId) -> None:
        """Send `Doubt` frames to a connection, beginning with the present doubt."""
        self._capable[connection] = None
        self._others.pop(connection).takes_doubt = True
        if (since := self._upstreams.silence.since) is not None:
            self._context.send(connection, Doubt(as_of=since))

    def forget(self, connection: ConnectionId) -> None:
        """Remove a connection."""
        self._capable.pop(connection, None)
        self._others.pop(connection, None)
        self._repeats.pop(connection, None)

    def deadline(self) -> Instant | None:
        """Return when the next slice is due, or the silence ends."""
        is_due = self._repeats or self._is_releasing
        return self._context.now.instant if is_due else self._upstreams.silence.ends_at

    def screen(self, changed: Changed) -> Changed:
        """Return changes without the timeouts that are held back."""
        if self._upstreams.silence.since is None:
            return changed
        for row in filter(self._is_timeout, changed.rows):
            self._held.renew(row, self._due(row))
        rows = [row for row in changed.rows if row not in self._held]
        return msgspec.structs.replace(changed, rows=rows)

    def _due(self, row: Row) -> Instant:
        if decode_end(row.value).reason == LeaveReason.REPLACED:
            return self._context.after(self._knobs.unreachable_ms_max)
        return self._context.after(self._knobs.unreachable_after_ms)

    def _is_timeout(self, row: Row) -> bool:
        view = None if row.live else self._subscriptions.room(Topic(row.key[0]))
        is_shown = view is not None and row.key in view.published.entries
        return is_shown and decode_end(row.value).reason in _TIMEOUTS

    def update(self) -> None:
        """Find out whether the silence has changed, and if so, begin to tell the subscribers."""
        silence, now = self._upstreams.silence, self._context.now
        if not (self.is_outdated or self._held or self._is_releasing or silence.ends_at):
            return
        since, before, self.is_outdated = silence.since, (silence.names, silence.ends_at), False
        # The mark must outlast the changes that it covers.
        self._upstreams.note_silences(now, may_end=not self._subscriptions.schedule.is_behind)
        for upstream in filter(lambda one: one.cut_off, self._upstreams.by_shard):
            self._stays[upstream.shard] = self._context.after(self._knobs.unreachable_after_ms)
        limit = limits.WORK_PER_TICK // TOPIC_WORK
        due = self._held.take_expired(now.instant if silence.since else _EVER, at_most=limit)
        self._is_releasing = len(due) == limit
        for row in due:
            stays = self._stays.get(self._upstreams.of(Topic(row.key[0])).shard)
            if silence.since and stays and stays > now.instant:
                self._held.renew(row, stays)
            else:
                self._subscriptions.merge_late(row, now)
        if (since, before) != (silence.since, (silence.names, silence.ends_at)):
            self._subscriptions.review_rooms()
        if since != silence.since:
            self._repeats.update(self._others)
            self._queries.review_statuses()
            if self._capable:
                self._context.effects.append(Deliver([*self._capable], Doubt(as_of=silence.since)))

    def deliver(self, frames: list[Deliver]) -> None:
        """Send the frames of a tick with their marks, and then the next slice."""
        if self._upstreams.silence.since is None:
            self._context.effects.extend(frames)
        else:
            for frame in frames:
                self._deliver_marked(frame)
        left = limits.WORK_PER_TICK
        while self._repeats and left > 0:
            left -= self._lists.repeat_offline(*self._repeats.popitem(last=False))

    def _deliver_marked(self, frame: Deliver) -> None:
        status, effects = frame.message, self._context.effects
        if not isinstance(status, StatusFrame) or status.status != UserStatus.OFFLINE:
            effects.append(frame)
            return
        if plain := [one for one in frame.connections if one in self._capable]:
            effects.append(Deliver(plain, status))
        if others := [one for one in frame.connections if one not in self._capable]:
            effects.append(Deliver(others, self._subscriptions.reporter.marked(status)))
