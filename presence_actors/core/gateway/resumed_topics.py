"""Tracks the topics with resumed subscribers that may be ahead of this gateway."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from crdt import VersionVector
from presence_actors.config import Knobs
from presence_actors.core.gateway.topic_view import TopicView
from presence_actors.core.gateway.upstreams import Upstreams
from presence_actors.core.ids import ShardId, Topic
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.shared.cursors import is_stale, replaced_origins, with_forgotten

__all__ = ["ResumedTopics"]


class ResumedTopics:
    """Polls replicas for their vectors, which they otherwise send only with changes."""

    __slots__ = ("_knobs", "_upstreams", "due", "topics")

    def __init__(self, upstreams: Upstreams, knobs: Knobs) -> None:
        self._upstreams = upstreams
        self._knobs = knobs
        self.topics: dict[Topic, None] = {}
        #: The time of the next poll.
        self.due: Instant | None = None

    def waits_ms(self) -> tuple[int, int]:
        """Return how long a replica must be silent, and a subscriber wait, to give up its rows."""
        knobs = self._knobs
        if self._upstreams.silence.lasts:
            return knobs.unreachable_ms_max, knobs.unreachable_ms_max
        return knobs.unreachable_after_ms, -knobs.drift_ms_max

    def usable(
        self, theirs: VersionVector | None, ours: VersionVector, now: Now, *, checked: bool
    ) -> VersionVector | None:
        """Return a client's cursor, unless it is too old or has rows that died with a replica."""
        if theirs is None:
            return None
        span_ms = self._knobs.horizon_ms
        theirs = with_forgotten(theirs, ours, WallMs(now.wall - span_ms))
        before = WallMs(now.wall - self._knobs.unreachable_after_ms)
        lost = () if self._upstreams.silence.lasts else replaced_origins(ours, before)
        is_old = is_stale(theirs, ours, wall=now.wall, horizon_ms=span_ms, checked=checked)
        return None if is_old or any(theirs[one] > ours[one] for one in lost) else theirs

    def note(self, topic: Topic, now: Now) -> None:
        """Record that a subscriber of the topic has resumed."""
        self.topics[topic] = None
        self.due = self.due or self._next(now)

    def drop(self, topic: Topic) -> None:
        """Stop tracking a topic."""
        self.topics.pop(topic, None)

    def still_ahead(self, views: Mapping[Topic, TopicView], shard: ShardId) -> Iterator[TopicView]:
        """Yield the shard's topics in which a subscriber still counts as ahead."""
        for topic in list(self.topics):
            view = views[topic]
            if not view.resumed.is_ahead:
                del self.topics[topic]
            elif view.shard == shard:
                yield view

    def poll(self, views: Mapping[Topic, TopicView], now: Now) -> None:
        """Request the vectors of the replicas, if a poll is due."""
        if self.due is None or now.instant < self.due:
            return
        ahead = [topic for topic in self.topics if views[topic].resumed.is_ahead]
        for topic in ahead:
            self._upstreams.of(topic).request_vectors()
        self.due = self._next(now) if ahead else None

    def _next(self, now: Now) -> Instant:
        # Idle replicas have promised by then that they write no older stamps.
        return Instant(now.instant + self._knobs.drift_ms_max + 2 * self._knobs.gossip_idle_ms)
