"""Schedules when the changes of topics are published.

Joins and updates are published on the next tick of the process. Other changes, such as leaves, wait
for `gateway_tick_ms`, because a change that undoes them may be in flight: the user's next device,
or a message from a gateway that was presumed dead.

After a diff, a room rests for `gateway_tick_ms`, so a busy room costs each subscriber a bounded
number of frames. After many joins or leaves at once, it rests for `BURST_DELAY_MS`.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from presence_actors.core import limits
from presence_actors.core.gateway.room_view import RoomView
from presence_actors.core.gateway.topic_view import TopicView
from presence_actors.core.ids import Topic
from presence_actors.core.instants import Instant
from presence_actors.core.limits import BURST_DELAY_MS, BURST_ENTRIES
from presence_actors.core.vocabulary import Diff

__all__ = ["TOPIC_WORK", "PublishSchedule"]

#: The work of the tick of one topic, without its deliveries.
TOPIC_WORK: Final = 5


class PublishSchedule:
    """Tracks the topics with unpublished changes, and when each is due."""

    def __init__(self, *, delay_ms: int) -> None:
        self._delay_ms = delay_ms
        #: {topic: (when it is due, whether it has been delayed)}, in the order of the first change.
        self._due: dict[Topic, tuple[Instant, bool]] = {}
        #: The earliest time at which a topic may be due, or None if no topic waits.
        self.at: Instant | None = None
        #: Whether the last `take` left due topics.
        self.is_behind = False

    def __contains__(self, topic: Topic) -> bool:
        return topic in self._due

    def add(self, view: TopicView, now: Instant, *, soon: bool = False) -> None:
        """Schedule a changed topic. Pass `soon` if the change is unlikely to be undone.

        A topic is delayed only once. Otherwise a room with constant leaves would never be due.
        """
        scheduled = self._due.get(view.topic)
        if scheduled is None or not (soon or scheduled[1]):
            rest = view.published.rests_until if isinstance(view, RoomView) else now
            due = Instant(max(now if soon else now + self._delay_ms, rest))
            self._due[view.topic] = due, not soon
            self.at = min(self.at or due, due)

    def hurry(self, topic: Topic, now: Instant) -> None:
        """Make a topic due at once, regardless of any delay."""
        self._due[topic] = now, True
        self.at = now

    def drop(self, topic: Topic) -> None:
        """Remove a topic from the schedule."""
        self._due.pop(topic, None)

    def note_published(self, view: RoomView, diff: Diff, now: Instant) -> None:
        """Let a room rest after a diff was sent to its subscribers."""
        is_burst = len(diff.joins) + len(diff.leaves) >= BURST_ENTRIES
        view.published.rests_until = now + (BURST_DELAY_MS if is_burst else self._delay_ms)

    def take(self, now: Instant) -> Iterator[Topic]:
        """Yield due topics in the order in which they changed. Those not taken stay due."""
        if self.at is None or now < self.at:
            return
        limit = limits.WORK_PER_TICK // TOPIC_WORK
        taken = [*islice((topic for topic, (due, _) in self._due.items() if due <= now), limit)]
        self.is_behind = True
        for topic in taken:
            del self._due[topic]
            yield topic
        if len(taken) < limit:
            self.is_behind = False
            self.at = min(self._due.values())[0] if self._due else None
