"""Schedules the ticks on which the changes of topics are published.

Joins and updates are batched for `flush_ms`, and then all changed topics tick together. After its
tick, a topic has a cooldown of `gateway_tick_ms`. A quiet topic is thus published promptly, and a
busy one costs each subscriber a bounded number of frames.

Other changes, such as leaves, always wait for a cooldown, because a change that undoes them may be
in flight: the user's next device, or a message from a gateway that was presumed dead. After many
joins or leaves at once, a room's cooldown is `BURST_DELAY_MS`.

A gateway that runs a tick late is busy, and batches for longer: topics cost less in one tick than
one by one.
"""

from __future__ import annotations

from presence_actors.core.ids import Topic
from presence_actors.core.instants import Instant
from presence_actors.core.limits import BURST_DELAY_MS, BURST_ENTRIES
from presence_actors.core.shared.lease import LeaseTable

__all__ = ["PublishSchedule"]


class PublishSchedule:
    """Tracks the topics with unpublished changes, and when each is due."""

    def __init__(self, *, batch_ms: int, cooldown_ms: int) -> None:
        self._batch_ms = batch_ms
        self._cooldown_ms = cooldown_ms
        self._due: dict[Topic, None] = {}
        #: The time of the next tick, or None if no topic waits for one.
        self.at: Instant | None = None
        #: Whether the last tick ran late.
        self._busy = False
        #: When the cooldown of each topic ends.
        self._cooldowns: LeaseTable[Topic] = LeaseTable()

    def __contains__(self, topic: Topic) -> bool:
        return topic in self._due

    def add(self, topic: Topic, now: Instant, *, soon: bool = False) -> None:
        """Schedule a changed topic. Pass `soon` if the change is unlikely to be undone."""
        until = self._cooldowns.expiry_of(topic)
        if not soon and (until is None or until <= now):
            until = Instant(now + self._cooldown_ms)
            self._cooldowns.renew(topic, until)
        if topic not in self._due:
            self._due[topic] = None
            batch_ms = self._cooldown_ms if self._busy else self._batch_ms
            self._tick_by(max(Instant(now + batch_ms), until or now))

    def hurry(self, topic: Topic, now: Instant) -> None:
        """Make a topic due at once, regardless of its cooldown."""
        self._due[topic] = None
        self._cooldowns.release(topic)
        self.at = now

    def drop(self, topic: Topic) -> None:
        """Remove a topic from the schedule."""
        self._due.pop(topic, None)

    def note_published(self, topic: Topic, entries: int, now: Instant) -> None:
        """Start the long cooldown if many joins and leaves were just published."""
        if entries >= BURST_ENTRIES:
            self._cooldowns.renew(topic, Instant(now + BURST_DELAY_MS))

    def take(self, now: Instant) -> list[Topic]:
        """Return the topics that are due, in the order in which they changed."""
        if self.at is None or now < self.at:
            return []
        self._busy = now - self.at >= self._batch_ms
        self.at = None
        due, self._due = self._due, {}
        self._cooldowns.take_expired(now)
        cooldown_end = Instant(now + self._cooldown_ms)
        taken = []
        for topic in due:
            until = self._cooldowns.expiry_of(topic)
            if until is None:
                taken.append(topic)
                self._cooldowns.renew(topic, cooldown_end)
            else:
                self._due[topic] = None
                self._tick_by(until)
        return taken

    def _tick_by(self, instant: Instant) -> None:
        if self.at is None or instant < self.at:
            self.at = instant
