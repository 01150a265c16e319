"""Schedules the moments at which intents with an `until`, and last-seen times, expire."""

from __future__ import annotations

import msgspec

from presence_actors.config import FOREVER_MS
from presence_actors.core.gateway.topic_view import TopicView
from presence_actors.core.ids import Topic
from presence_actors.core.instants import Instant, Now
from presence_actors.core.limits import DUE_AT_ONCE
from presence_actors.core.messages import DURABLE
from presence_actors.core.shared.lease import Agenda, LeaseTable
from presence_actors.core.shared.user_status import intent_expiry
from presence_actors.core.values import Goodbye
from presence_actors.core.vocabulary import StatusFrame

__all__ = ["IntentExpiry"]


class IntentExpiry:
    """Schedules a tick for each watched user's topic when the user's intent expires."""

    __slots__ = ("_expiries", "_last_seen_ms")

    def __init__(self, agenda: Agenda, last_seen_ms: int) -> None:
        self._last_seen_ms = last_seen_ms
        self._expiries: LeaseTable[Topic] = LeaseTable(agenda)

    def note(self, view: TopicView, now: Now, instead: Goodbye | None = None) -> None:
        """Schedule the topic for the expiry of its current intent, if there is one.

        Call this as soon as the intent arrives. Otherwise it may expire before the next tick, and
        the user would stay invisible. Call it again when due, because the wall clock may have been
        set back. The goodbye that a block shows `instead` may have a text that expires, too.
        """
        records = view.rows[DURABLE]
        own = intent_expiry(records.values(), now.wall) if records else None
        for until in (own, None if instead is None else instead.until):
            if until is not None and until > now.wall:
                self._schedule(view.topic, until, now)

    def aged(self, topic: Topic, status: StatusFrame, now: Now) -> StatusFrame:
        """Return a status without an expired last seen, or schedule the topic for that expiry.

        Only the frame counts, so the time that is shown for a hidden user expires like any other.
        """
        if status.last_seen is None or self._last_seen_ms >= FOREVER_MS:
            return status
        if now.wall - status.last_seen >= self._last_seen_ms:
            return msgspec.structs.replace(status, last_seen=None, reason=None)
        self._schedule(topic, status.last_seen + self._last_seen_ms, now)
        return status

    def _schedule(self, topic: Topic, wall: int, now: Now) -> None:
        """Keep the earliest moment. Its tick schedules the next."""
        due = Instant(now.instant + wall - now.wall)
        self._expiries.renew(topic, min(due, self._expiries.expiry_of(topic) or due))

    def release(self, topic: Topic) -> None:
        """Stop tracking a topic."""
        self._expiries.release(topic)

    def deadline(self) -> Instant | None:
        """Return when the next topic is due."""
        return self._expiries.deadline()

    def take(self, now: Now) -> list[Topic]:
        """Return the next topics where an intent may have expired."""
        return self._expiries.take_expired(now.instant, at_most=DUE_AT_ONCE)
