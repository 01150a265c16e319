"""Computes marks: the cursors from which event streams resume.

A stream carries many topics, but its client remembers only one event id. A mark therefore covers
all of the stream's topics, and is sent after the frames of a tick, never between them.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import reduce

from crdt import VersionVector
from presence_actors.core.effects import Deliver, Mark
from presence_actors.core.gateway.blocks import NO_BLOCKS
from presence_actors.core.gateway.room_view import RoomView
from presence_actors.core.gateway.subscriptions import Subscriptions
from presence_actors.core.gateway.upstreams import Upstreams
from presence_actors.core.ids import ConnectionId, ShardId, Topic
from presence_actors.core.instants import Instant, Now
from presence_actors.core.limits import EVENT_ID_CHARACTERS_MAX
from presence_actors.core.shared.cursors import write_cursor

__all__ = ["StreamCursors", "cursor_of", "mark_for"]

#: The minimum time between two marks on a stream. Resuming from an older mark repeats more changes.
INTERVAL_MS = 1_000


def cursor_of(
    topics: Iterable[Topic],
    connection: ConnectionId,
    now: Now,
    *,
    subscriptions: Subscriptions,
    upstreams: Upstreams,
) -> str:
    """Return a cursor for all that a subscriber has been sent, including this tick's frames.

    A shard with a topic that is still pending keeps the vector that the subscriber arrived with.
    """
    sent: dict[ShardId, VersionVector] = {}
    beyond: dict[ShardId, VersionVector] = {}
    initial: dict[ShardId, VersionVector] = {}
    rooms: dict[ShardId, list[RoomView]] = {}
    for topic in topics:
        upstream, view = upstreams.of(topic), subscriptions.room(topic)
        if view is None or connection not in view.subscribers.live:
            pending = None if view is None else view.subscribers.pending.get(connection)
            cursor = None if pending is None else pending.cursor
            if cursor is None or upstream.shard not in initial:
                initial[upstream.shard] = cursor or VersionVector()
            continue
        rooms.setdefault(upstream.shard, []).append(view)
        ((_, elsewhere),) = view.resumed.by_cursor([connection])
        vector, before = subscriptions.published_vector(view), sent.get(upstream.shard)
        sent[upstream.shard] = vector if before is None or before is vector else before.meet(vector)
        if elsewhere is not None:
            beyond[upstream.shard] = beyond.get(upstream.shard, elsewhere).merge(elsewhere)
    sent.update({shard: sent[shard].merge(vector) for shard, vector in beyond.items()})
    if hidden := subscriptions.blocks.get(connection, NO_BLOCKS).hidden:
        floor = subscriptions.cursor_floor(now)
        for shard, views in rooms.items():
            masked = [view.masked(sent[shard], hidden, floor) for view in views]
            sent[shard] = reduce(VersionVector.merge, masked)
    vectors = {shard: vector for shard, vector in (sent | initial).items() if vector}
    return write_cursor(vectors)


def mark_for(connection: ConnectionId, cursor: str) -> Mark | None:
    """Return the mark, or None if the cursor is too long for an event id."""
    return Mark(connection, cursor) if len(cursor) <= EVENT_ID_CHARACTERS_MAX else None


class StreamCursors:
    """Tracks when each event stream was last sent a mark."""

    def __init__(self) -> None:
        self._sent_at: dict[ConnectionId, Instant | None] = {}

    def add_stream(self, connection: ConnectionId) -> None:
        """Add an event stream."""
        self._sent_at[connection] = None

    def forget(self, connection: ConnectionId) -> None:
        """Remove a connection, if it is an event stream."""
        self._sent_at.pop(connection, None)

    def take_due(self, frames: Iterable[Deliver], now: Now) -> list[ConnectionId]:
        """Return the streams that need a mark after these frames, and record it as sent."""
        if not self._sent_at:
            return []
        due: dict[ConnectionId, None] = {}
        for frame in frames:
            for connection in frame.connections:
                if connection not in self._sent_at:
                    continue
                at = self._sent_at[connection]
                if at is None or now.instant - at >= INTERVAL_MS:
                    due[connection] = None
        self._sent_at.update(dict.fromkeys(due, now.instant))
        return list(due)
