"""Schedules the moments at which intents with an `until` expire."""

from __future__ import annotations

from collections.abc import Mapping

from presence_actors.core.gateway.topic_view import TopicView
from presence_actors.core.ids import Topic
from presence_actors.core.instants import Instant, Now, WallClock
from presence_actors.core.messages import DURABLE
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.shared.user_status import has_expiry, intent_expiry

__all__ = ["IntentExpiry"]


class IntentExpiry:
    """Schedules a tick for each watched user's topic when the user's intent expires."""

    __slots__ = ("_clock", "_expiries")

    def __init__(self) -> None:
        self._expiries: LeaseTable[Topic] = LeaseTable()
        self._clock = WallClock()

    def note(self, view: TopicView, now: Now) -> None:
        """Schedule the topic for the expiry of its current intent, if there is one.

        Call this as soon as the intent arrives. Otherwise it may expire before the next tick, and
        the user would stay invisible. Call it again when due, because the wall clock may have been
        set back.
        """
        ends = [intent_expiry(view.rows[DURABLE].values(), now.wall)]
        # The goodbye in a block may have a text that expires, too.
        goodbyes = (mask.hidden.get(view.user or "") for mask in view.subscribers.masks.values())
        ends += (goodbye.until for goodbye in goodbyes if goodbye is not None)
        until = min((end for end in ends if end is not None and end > now.wall), default=None)
        if until is not None:
            self._expiries.renew(view.topic, Instant(now.instant + until - now.wall))

    def release(self, topic: Topic) -> None:
        """Stop tracking a topic."""
        self._expiries.release(topic)

    def deadline(self) -> Instant | None:
        """Return when the next topic is due."""
        return self._expiries.deadline()

    def take(self, views: Mapping[Topic, TopicView], now: Now) -> list[TopicView]:
        """Return topics where an intent may have expired, or applies again after a clock step."""
        expired = [views[topic] for topic in self._expiries.take_expired(now.instant)]
        if self._clock.was_set(now):
            expired = [view for view in views.values() if has_expiry(view.rows[DURABLE].values())]
        for view in expired:
            self.note(view, now)
        return expired
