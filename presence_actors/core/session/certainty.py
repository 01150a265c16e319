"""Decides from the state of a client's link whether anything is certain, and when to say so.

Statuses, rooms and groups that the application reads are stale at once. Only the events for a lost
connection wait, so that a quick reconnect makes nothing blink.
"""

import enum

from presence_actors.core.instants import Instant
from presence_actors.core.session.connection import Handshake, Heartbeat
from presence_actors.core.session.credentials import ServerClock
from presence_actors.core.session.groups import Groups
from presence_actors.core.session.interface import SessionEffect, Tell
from presence_actors.core.session.presence_state import PresenceState


class Link(enum.Enum):
    """What a client knows of its connection."""

    #: A gateway has welcomed it, and answers.
    LIVE = enum.auto()
    #: It is open, but an answer is overdue, or the client has just woken.
    SUSPECT = enum.auto()
    #: There is none, and another may follow.
    DOWN = enum.auto()
    #: The session was ended, and not by the application.
    ENDED = enum.auto()
    #: The application has closed the client, and so needs no events.
    CLOSED = enum.auto()


class Certainty:
    """Marks the state of a session whenever its link is not live."""

    def __init__(
        self,
        presence: PresenceState,
        groups: Groups,
        handshake: Handshake,
        heartbeat: Heartbeat,
        clock: ServerClock,
    ) -> None:
        self._presence, self._groups, self._handshake = presence, groups, handshake
        self._heartbeat, self._clock = heartbeat, clock
        self._link = Link.DOWN
        #: When the events for a lost connection are due.
        self.due_at: Instant | None = None

    def follow(self, link: Link, now: Instant) -> list[SessionEffect]:
        """Take the present state of the link, and return the events that are due."""
        presence, before, self._link = self._presence, self._link, link
        is_due = self.due_at is not None and now >= self.due_at
        if link is before and not is_due:
            return []
        groups = self._groups
        groups.is_stale = link is not Link.LIVE
        if link is Link.LIVE:
            presence.clear_stale()
        elif before is Link.LIVE:
            # A further loss must not put off what the application has yet to hear of the first.
            is_watching = presence.topics or presence.users or groups
            is_owed = self.due_at and (presence.has_untold or groups.has_untold)
            if link is Link.DOWN and is_watching and not is_owed:
                self.due_at, is_due = Instant(now + self._heartbeat.answer_ms), False
            if since := self._clock.at(self._heartbeat.received_at):
                presence.mark_stale(since, self._handshake.gateway)
        if link is Link.CLOSED or not (
            is_due or link is Link.ENDED or Link.SUSPECT in (link, before)
        ):
            return []
        self.due_at = None
        return [*map(Tell, presence.publish() + groups.publish())]
