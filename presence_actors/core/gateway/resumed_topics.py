"""Topics with subscribers that resumed here and may have seen more than this gateway has."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from presence_actors.config import Knobs
from presence_actors.core.gateway.topic_view import TopicView
from presence_actors.core.gateway.upstreams import Upstreams
from presence_actors.core.ids import ShardId, Topic
from presence_actors.core.instants import Instant, Now

__all__ = ["ResumedTopics"]


class ResumedTopics:
    """Asks the replicas how far they have come: where nothing changes, they do not say."""

    __slots__ = ("_knobs", "_topics", "_upstreams", "due")

    def __init__(self, attachments: Upstreams, knobs: Knobs) -> None:
        self._upstreams = attachments
        self._knobs = knobs
        self._topics: dict[Topic, None] = {}
        #: When to ask next.
        self.due: Instant | None = None

    def note(self, topic: Topic, now: Now) -> None:
        """A subscriber resumed."""
        self._topics[topic] = None
        self.due = self.due or self._next(now)

    def drop(self, topic: Topic) -> None:
        """Nobody watches the topic any more."""
        self._topics.pop(topic, None)

    def take_news(self, views: Mapping[Topic, TopicView], shard: ShardId) -> Iterator[TopicView]:
        """Topics of the shard of which we may have seen by now what those subscribers saw."""
        for topic in list(self._topics):
            view = views[topic]
            if not view.resumed.is_ahead:
                del self._topics[topic]
            elif view.shard == shard:
                yield view

    def ask(self, views: Mapping[Topic, TopicView], now: Now) -> None:
        """Asks, if it is time to."""
        if self.due is None or now.instant < self.due:
            return
        ahead = [topic for topic in self._topics if views[topic].resumed.is_ahead]
        for topic in ahead:
            self._upstreams.of(topic).request_vectors(Instant(now.instant + self._knobs.flush_ms))
        self.due = self._next(now) if ahead else None

    def _next(self, now: Now) -> Instant:
        # Idle replicas have promised by then that they write no older stamps.
        return Instant(now.instant + self._knobs.drift_ms_max + 2 * self._knobs.gossip_idle_ms)
