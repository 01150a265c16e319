"""Measures the time from a change's stamp at its replica to its frame for subscribers.

Each tick of a topic measures at most one row: the first that arrived for it. The row counts only if
the tick changes what subscribers see of it. A row that was merely announced again does not.
"""

from __future__ import annotations

from crdt import Row
from crdt.hlc import stamp_wall
from presence_actors.core.gateway.room_view import RoomView
from presence_actors.core.gateway.topic_view import UserView
from presence_actors.core.ids import Topic, ZoneId, zone_of
from presence_actors.core.instants import WallMs
from presence_actors.core.shared.histogram import Histogram

__all__ = ["ChangeDelays"]


class ChangeDelays:
    """The delays of the changes that a gateway has published."""

    def __init__(self, zone: ZoneId) -> None:
        #: By the zone in which the change was made.
        self.by_zone = {zone: Histogram()}
        #: For topics that wait for a tick: the row to measure, and what was published in its place.
        self._waiting: dict[Topic, tuple[Row, object]] = {}

    def note_merged(self, view: RoomView | UserView, row: Row) -> None:
        """Record a new row of a topic. Leave out the rows that load the topic, which are old."""
        audience = view.watchers if isinstance(view, UserView) else view.subscribers.live
        if view.loaded and audience and view.topic not in self._waiting:
            self._waiting[view.topic] = row, _published(view, row)

    def note_ticked(self, view: RoomView | UserView, wall: WallMs) -> None:
        """Count the topic's row, if the tick has published it."""
        row, before = self._waiting.pop(view.topic, (None, None))
        if row is None or _published(view, row) == before:
            return
        zone = zone_of(row.origin)
        if zone not in self.by_zone:
            self.by_zone[zone] = Histogram()
        self.by_zone[zone].add(wall - stamp_wall(row.stamp))

    def drop(self, topic: Topic) -> None:
        """Forget a topic that gets no further tick."""
        self._waiting.pop(topic, None)


def _published(view: RoomView | UserView, row: Row) -> object:
    return view.status if isinstance(view, UserView) else view.published.entries.get(row.key)
