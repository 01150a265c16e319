"""When subscribers are told what is new in their topics.

What somebody changed gathers for `flush_ms`, then all topics with news get their tick together.
After its tick a topic rests: what comes to it within `gateway_tick_ms` gathers until then, so that
a quiet one is told of at once, and a busy one costs each subscriber no more than so many frames.
All else waits for as long in any case, since what takes it back may be on its way: somebody's next
device, or the word of a gateway whose people were taken for lost. A room into which many have just
come rests for `CROWD_REST_MS`.

A gateway that comes late to its ticks has much to do, and gathers longer: many topics in one tick
cost less than one by one.
"""

from __future__ import annotations

from presence_actors.core.ids import Topic
from presence_actors.core.instants import Instant
from presence_actors.core.limits import CROWD_ENTRIES, CROWD_REST_MS
from presence_actors.core.shared.lease import LeaseTable

__all__ = ["PublishSchedule"]


class PublishSchedule:
    """The topics with something to tell, and when it is told."""

    def __init__(self, *, gather_ms: int, rest_ms: int) -> None:
        self._gather_ms = gather_ms
        self._rest_ms = rest_ms
        self._due: dict[Topic, None] = {}
        #: When the next ones are told; None if there are none.
        self.at: Instant | None = None
        #: Whether the last tick came late, since there was much else to do.
        self._busy = False
        #: Topics that wait for more, until when.
        self._resting: LeaseTable[Topic] = LeaseTable()

    def __contains__(self, topic: Topic) -> bool:
        return topic in self._due

    def add(self, topic: Topic, now: Instant, *, soon: bool = False) -> None:
        """There is something to tell; soon, if it is not likely to be taken back."""
        until = self._resting.end_of(topic)
        if not soon and (until is None or until <= now):
            until = Instant(now + self._rest_ms)
            self._resting.renew(topic, until)
        if topic not in self._due:
            self._due[topic] = None
            gather_ms = self._rest_ms if self._busy else self._gather_ms
            self._come_by(max(Instant(now + gather_ms), until or now))

    def hurry(self, topic: Topic, now: Instant) -> None:
        """There is something to tell, and it has waited long enough."""
        self._due[topic] = None
        self._resting.release(topic)
        self.at = now

    def drop(self, topic: Topic) -> None:
        """Nobody is to be told of it any more."""
        self._due.pop(topic, None)

    def note_published(self, topic: Topic, entries: int, now: Instant) -> None:
        """So many entries that joined or left were just told of."""
        if entries >= CROWD_ENTRIES:
            self._resting.renew(topic, Instant(now + CROWD_REST_MS))

    def take(self, now: Instant) -> list[Topic]:
        """The topics whose time has come, in the order in which they had news."""
        if self.at is None or now < self.at:
            return []
        self._busy = now - self.at >= self._gather_ms
        self.at = None
        due, self._due = self._due, {}
        self._resting.take_expired(now)
        rested = Instant(now + self._rest_ms)
        taken = []
        for topic in due:
            until = self._resting.end_of(topic)
            if until is None:
                taken.append(topic)
                self._resting.renew(topic, rested)
            else:
                self._due[topic] = None
                self._come_by(until)
        return taken

    def _come_by(self, instant: Instant) -> None:
        if self.at is None or instant < self.at:
            self.at = instant
