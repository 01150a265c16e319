"""Marks: from where a client that only watches may go on.

Such a client watches many topics over one stream, and remembers one word of it. So after the frames
of a tick, and not between them, it is told a cursor for all its topics together.
"""

from __future__ import annotations

from collections.abc import Iterable

from crdt import VersionVector
from presence_actors.core.effects import Deliver, Mark
from presence_actors.core.gateway.subscriptions import Subscriptions
from presence_actors.core.gateway.upstreams import Upstreams
from presence_actors.core.ids import ConnectionId, ShardId, Topic
from presence_actors.core.instants import Instant, Now
from presence_actors.core.limits import EVENT_ID_CHARACTERS_MAX
from presence_actors.core.shared.cursors import write_cursor

__all__ = ["StreamCursors", "cursor_of", "mark_for"]

#: Least distance of two marks to one client: whoever resumes from an older one hears more twice.
INTERVAL_MS = 1_000


def cursor_of(
    topics: Iterable[Topic],
    connection: ConnectionId,
    *,
    subscriptions: Subscriptions,
    upstreams: Upstreams,
) -> str:
    """What a subscriber of these topics has been told, once this tick's frames have come.

    Of a shard of which it still waits for a topic, what it had been told when it came.
    """
    known: dict[ShardId, VersionVector] = {}
    beyond: dict[ShardId, VersionVector] = {}
    brought: dict[ShardId, VersionVector] = {}
    for topic in topics:
        link, view = upstreams.of(topic), subscriptions.get(topic)
        if view is not None and view.user is not None:
            continue  # What users show comes whole in any case.
        if view is None or connection not in view.subscribers.live:
            waiting = None if view is None else view.subscribers.pending.get(connection)
            cursor = None if waiting is None else waiting.cursor
            if cursor is None or link.shard not in brought:
                brought[link.shard] = cursor or VersionVector()
            continue
        ((_, elsewhere),) = view.resumed.by_cursor([connection])
        seen, before = subscriptions.published_vector(view), known.get(link.shard)
        known[link.shard] = seen if before is None or before is seen else before.meet(seen)
        if elsewhere is not None:
            beyond[link.shard] = beyond.get(link.shard, elsewhere).merge(elsewhere)
    known.update({shard: known[shard].merge(seen) for shard, seen in beyond.items()})
    told = {shard: seen for shard, seen in (known | brought).items() if seen}
    return write_cursor(told)


def mark_for(connection: ConnectionId, cursor: str) -> Mark | None:
    """The mark, if a client can bring it back."""
    return Mark(connection, cursor) if len(cursor) <= EVENT_ID_CHARACTERS_MAX else None


class StreamCursors:
    """Who only watches, and when each was told a mark."""

    def __init__(self) -> None:
        self._told_at: dict[ConnectionId, Instant | None] = {}

    def note_watcher(self, connection: ConnectionId) -> None:
        """A client that only watches has come."""
        self._told_at[connection] = None

    def forget(self, connection: ConnectionId) -> None:
        """A client is gone, whether it only watched or not."""
        self._told_at.pop(connection, None)

    def take_due(self, told: Iterable[Deliver], now: Now) -> list[ConnectionId]:
        """Whom to tell a mark behind these frames; it counts as told."""
        if not self._told_at:
            return []
        due: dict[ConnectionId, None] = {}
        for frame in told:
            for connection in frame.connections:
                if connection not in self._told_at:
                    continue
                at = self._told_at[connection]
                if at is None or now.instant - at >= INTERVAL_MS:
                    due[connection] = None
        self._told_at.update(dict.fromkeys(due, now.instant))
        return list(due)
