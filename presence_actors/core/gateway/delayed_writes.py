"""Tracks a gateway's own entries whose stored rows are outdated, since no replica was reachable."""

from __future__ import annotations

from collections.abc import Iterable

from crdt import Key, Row
from presence_actors.core.ids import Topic

__all__ = ["DelayedWrites"]


class DelayedWrites:
    """Keeps the newest status of each delayed entry, until a replica has the announcement."""

    __slots__ = ("_topics", "statuses")

    def __init__(self) -> None:
        #: {key: the status byte of its newest write}.
        self.statuses: dict[Key, int] = {}
        self._topics: dict[Topic, None] = {}

    def add(self, rows: Iterable[Row]) -> None:
        """Record writes, oldest first."""
        for row in rows:
            self.statuses[row.key] = row.status
            self._topics[Topic(row.key[0])] = None

    def clear(self) -> None:
        """Record that a replica has all writes."""
        self._topics.update(dict.fromkeys(Topic(key[0]) for key in self.statuses))
        self.statuses = {}

    def outdates(self, row: Row) -> bool:
        """Return whether a delayed write has another status than the stored row."""
        return self.statuses.get(row.key, row.status) != row.status

    def take_topics(self) -> list[Topic]:
        """Return the topics for which `outdates` may have changed since the last call."""
        topics, self._topics = self._topics, {}
        return list(topics)
