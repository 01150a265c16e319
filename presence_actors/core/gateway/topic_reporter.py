"""Computes a user's status, the completeness of a room, and cursors, from a topic and its shard."""

from __future__ import annotations

import msgspec

from crdt import Row, VersionVector
from presence_actors.core.gateway.blocks import NO_BLOCKS, Hidden
from presence_actors.core.gateway.intent_expiry import IntentExpiry
from presence_actors.core.gateway.room_view import RoomView
from presence_actors.core.gateway.topic_view import NO_ROWS, Status, TopicView, UserView
from presence_actors.core.gateway.upstream import Upstream
from presence_actors.core.gateway.upstreams import Upstreams
from presence_actors.core.ids import ConnectionId, Namespace, NodeId, UserId, user_topic
from presence_actors.core.instants import Now, WallMs
from presence_actors.core.messages import PRESENCE
from presence_actors.core.shared.cursors import mark_of_range, write_cursor
from presence_actors.core.shared.user_status import OnRule, fold_user
from presence_actors.core.values import overdue_since
from presence_actors.core.vocabulary import KeyRange, StatusFrame, UserStatus, ViewFrame

__all__ = ["TopicReporter", "marked"]


def marked(status: StatusFrame, since: WallMs | None) -> StatusFrame:
    """Return a status with this mark, if it is `offline`."""
    if since is None or status.status != UserStatus.OFFLINE:
        return status
    return msgspec.structs.replace(status, as_of=since)


class TopicReporter:
    """Describes topics to subscribers and queries. `hidden` is from the watcher's blocks."""

    def __init__(self, node: NodeId, upstreams: Upstreams, intent_expiry: IntentExpiry) -> None:
        self._node = node
        self._upstreams = upstreams
        self._intent_expiry = intent_expiry

    def status(
        self,
        view: UserView,
        now: Now,
        hidden: Hidden = NO_BLOCKS.hidden,
        *,
        on_rule: OnRule | None = None,
    ) -> StatusFrame:
        """Return the user's status without the mark of doubt, and schedule the intent's expiry."""
        user = view.user
        self._intent_expiry.note(view, now, hidden.get(user))
        entries, durable = view.rows
        upstream = self._upstream(view)
        status = fold_user(
            user,
            entries.values(),
            durable.values(),
            doubt=lambda row: self._unreachable_since(upstream, row),
            is_synced=view.loaded and upstream.knows_absence,
            wall=now.wall,
            instead=hidden.get(user),
            on_rule=on_rule,
        )
        return self._intent_expiry.aged(view.topic, status, now)

    def brief_status(self, view: UserView, now: Now, hidden: Hidden = NO_BLOCKS.hidden) -> Status:
        """Return `status`, or only its word if it has no details, whatever the reason for that."""
        if view.rows is NO_ROWS and view.user not in hidden:
            is_known = view.loaded and self._upstreams.by_shard[view.shard].knows_absence
            return UserStatus.OFFLINE if is_known else UserStatus.UNKNOWN
        frame = self.status(view, now, hidden)
        return frame.status if frame == StatusFrame(user=frame.user, status=frame.status) else frame

    @property
    def mark(self) -> WallMs | None:
        """The `as_of` that every `offline` has at present, if any."""
        return self._upstreams.silence.since

    def marked(self, status: StatusFrame) -> StatusFrame:
        """Set `as_of` on an `offline` while a server is silent, since the user may be behind it."""
        return marked(status, self.mark)

    def view_frame(self, view: RoomView, hidden: Hidden = NO_BLOCKS.hidden) -> ViewFrame:
        """Return the frame that reports how complete this gateway's view of a room is."""
        upstream = self._upstream(view)
        return view.view_frame(
            (lambda row: None if row.key[1] in hidden else self._unreachable_since(upstream, row))
            if upstream.has_unreachable or view.has_overdue
            else None,
            self._upstreams.silence.names,
            is_synced=upstream.is_synced,
            silent_since=self._upstreams.silence.since,
        )

    def withholds(self, upstream: Upstream, row: Row) -> bool:
        """Return whether an entry's holder is silent, and its user's intent was never loaded."""
        if self._unreachable_since(upstream, row) is None:
            return False
        topic = user_topic(Namespace(row.key[0].partition("/")[0]), UserId(row.key[1]))
        return not self._upstreams.of(topic).was_synced

    def unreachable_since(self, view: TopicView, row: Row) -> WallMs | None:
        """Return the last contact with the origin or holder of an entry, if it is unreachable."""
        return self._unreachable_since(self._upstream(view), row)

    def _unreachable_since(self, upstream: Upstream, row: Row) -> WallMs | None:
        if row.status and (lost_at := overdue_since(row.value)):
            return lost_at
        if row.holder == self._node:
            return upstream.outdated_since(row)
        return upstream.unreachable_since(row)

    def _upstream(self, view: TopicView) -> Upstream:
        return self._upstreams.by_shard[view.shard]

    def cursor_for(self, view: RoomView, connection: ConnectionId) -> str:
        """Return the cursor for a subscriber that has had the frames of this tick."""
        ((_, theirs),) = view.resumed.by_cursor([connection])
        return self.cursor(view, theirs, view.subscribers.ranges.get(connection))

    def cursor(self, view: RoomView, theirs: VersionVector | None, keys: KeyRange | None) -> str:
        """Return a cursor for a range of users that covers both our vector and `theirs`."""
        upstream = self._upstream(view)
        both = upstream.progress.vectors[PRESENCE].merge(theirs or VersionVector())
        return write_cursor({upstream.shard: both}, mark=mark_of_range(keys))
