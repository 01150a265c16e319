"""Schedules when the changes of topics are published.

Joins and updates are published on the next tick of the process. Other changes, such as leaves,
wait for `gateway_tick_ms`, because a change that undoes them may be in flight: the user's next
device, or a message from a gateway that was presumed dead.

After a diff, a room rests for `gateway_tick_ms`, so a busy room costs each subscriber a bounded
number of frames. After many joins or leaves at once, it rests for `BURST_DELAY_MS`.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from crdt import Row
from crdt.hlc import stamp_wall
from presence_actors.core import limits
from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.topics.rooms import RoomView
from presence_actors.core.gateway.topics.views import TopicView, UserView
from presence_actors.core.ids import Topic, ZoneId, zone_of
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.limits import BURST_DELAY_MS, BURST_ENTRIES
from presence_actors.core.shared.histogram import Histogram
from presence_actors.core.shared.lease import NEVER, Timer
from presence_actors.core.vocabulary import Diff

__all__ = ["TOPIC_WORK", "ChangeDelays", "PublishSchedule"]


#: The work of the tick of one topic, without its deliveries.
TOPIC_WORK: Final = 5


class PublishSchedule:
    """Tracks the topics with unpublished changes, and when each is due."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._delay_ms = context.knobs.gateway_tick_ms
        #: {topic: (when it is due, whether it has been delayed)}, in the order of the first change.
        self._due: dict[Topic, tuple[Instant, bool]] = {}
        #: Changes are the most urgent work, so they may take half of a tick's budget.
        self.timer = Timer(slices=4)
        #: Whether the last `take` left due topics.
        self.is_behind = False

    def __contains__(self, topic: Topic) -> bool:
        return topic in self._due

    def add(self, view: TopicView, *, soon: bool = False) -> None:
        """Schedule a changed topic. Pass `soon` if the change is unlikely to be undone.

        A topic is delayed only once. Otherwise a room with constant leaves would never be due.
        """
        scheduled = self._due.get(view.topic)
        now = self._context.now.instant
        if scheduled is None or not (soon or scheduled[1]):
            rest = view.published.rests_until if isinstance(view, RoomView) else now
            due = Instant(max(now if soon else now + self._delay_ms, rest))
            self._due[view.topic] = due, not soon
            self.timer.wake(due)

    def hurry(self, topic: Topic) -> None:
        """Make a topic due at once, regardless of any delay."""
        now = self._context.now.instant
        self._due[topic] = now, True
        self.timer.wake(now)

    def drop(self, topic: Topic) -> None:
        """Remove a topic from the schedule."""
        self._due.pop(topic, None)

    def note_published(self, view: RoomView, diff: Diff) -> None:
        """Let a room rest after a diff was sent to its subscribers."""
        is_burst = len(diff.joins) + len(diff.leaves) >= BURST_ENTRIES
        now = self._context.now.instant
        view.published.rests_until = now + (BURST_DELAY_MS if is_burst else self._delay_ms)

    def take(self) -> Iterator[Topic]:
        """Yield due topics in the order in which they changed. Those not taken stay due."""
        now = self._context.now.instant
        self.timer.wake(now)
        limit = limits.WORK_PER_TICK // TOPIC_WORK
        taken = [*islice(filter(lambda topic: self._due[topic][0] <= now, self._due), limit)]
        self.is_behind = True
        for topic in taken:
            del self._due[topic]
            yield topic
        if len(taken) < limit:
            self.is_behind = False
            self.timer.at = self.timer.woken = min(self._due.values())[0] if self._due else NEVER


class ChangeDelays:
    """Measures the time from a change's stamp at its replica to its frame for subscribers.

    Each tick of a topic measures at most one row: the first that arrived for it. The row counts
    only if the tick changes what subscribers see of it. A row that was merely announced again does
    not.
    """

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
