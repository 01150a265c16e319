"""Stores a gateway's sessions with their deadlines, and enforces the legal states."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from presence_actors.core.commands import http_session_name
from presence_actors.core.gateway.session_states import (
    EXPIRES_BY,
    TRANSITIONS,
    Announcement,
    Deadline,
    State,
)
from presence_actors.core.gateway.sessions import Session, SessionKey
from presence_actors.core.ids import NodeId, Topic
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.limits import DUE_AT_ONCE
from presence_actors.core.shared.lease import Agenda, LeaseTable, earliest_deadline
from presence_actors.core.views import HttpSessionsView
from presence_actors.errors import InvariantBroken

__all__ = ["SessionTable"]


class SessionTable:
    """All and only the sessions of one gateway that have not ended."""

    def __init__(self, node: NodeId, agenda: Agenda | None = None) -> None:
        self._node = node
        self._sessions: dict[SessionKey, Session] = {}
        #: The same sessions, by the topic of their user.
        self._by_user: dict[Topic, dict[SessionKey, Session]] = {}
        #: The table of deadlines: a column for each kind, a row for each session.
        self._deadlines: dict[Deadline, LeaseTable[SessionKey]] = {
            kind: LeaseTable(agenda) for kind in Deadline
        }

    def __len__(self) -> int:
        return len(self._sessions)

    def __iter__(self) -> Iterator[Session]:
        return iter(self._sessions.values())

    @property
    def in_grace(self) -> int:
        """The number of sessions in `GRACE` or `REPLACED`."""
        return len(self._deadlines[Deadline.GRACE])

    @property
    def users(self) -> Collection[Topic]:
        """The topics of the users with a session."""
        return self._by_user.keys()

    def get(self, key: SessionKey) -> Session | None:
        """Return the session, if this gateway holds it."""
        return self._sessions.get(key)

    def of_user(self, topic: Topic) -> list[Session]:
        """Return the sessions of the user with this topic, oldest first."""
        sessions = self._by_user.get(topic)
        return [] if sessions is None else list(sessions.values())

    def http_sessions(self, now: Now) -> HttpSessionsView | None:
        """Summarise the sessions in `POSTING`, if there are any."""
        leases = self._deadlines[Deadline.HTTP_LEASE]
        if not leases:
            return None
        (namespace, user, session), end = leases.latest()
        until = WallMs(now.wall + end - now.instant)
        return HttpSessionsView(len(leases), namespace, user, http_session_name(session), until)

    def add(self, session: Session) -> None:
        """Add a session in the state `OPENING`."""
        self._sessions[session.key] = session
        self._by_user.setdefault(session.topic, {})[session.key] = session

    def enter(self, session: Session, state: State, until: Instant | None = None) -> None:
        """Move a session to `state`. The states in `EXPIRES_BY` need `until`."""
        if state not in TRANSITIONS[session.state]:
            raise self._broken(session, f"cannot become {state.name}")
        old, new = EXPIRES_BY.get(session.state), EXPIRES_BY.get(state)
        session.state = state
        if old is not None and old is not new:
            self.cancel(session, old)
        if until is not None:
            self.schedule(session, EXPIRES_BY[state], until)
        if state is State.ENDED:
            self._remove(session)

    def _remove(self, session: Session) -> None:
        for deadline in self._deadlines:
            self.cancel(session, deadline)
        del self._sessions[session.key]
        del self._by_user[session.topic][session.key]
        if not self._by_user[session.topic]:
            del self._by_user[session.topic]

    def schedule(self, session: Session, deadline: Deadline, at: Instant) -> None:
        """Set or move a deadline."""
        self._deadlines[deadline].renew(session.key, at)

    def cancel(self, session: Session, deadline: Deadline) -> None:
        """Remove a deadline, if it is set."""
        self._deadlines[deadline].release(session.key)

    def due_at(self, session: Session, deadline: Deadline) -> Instant | None:
        """Return when a deadline is due, or None if it is not set."""
        return self._deadlines[deadline].expiry_of(session.key)

    def deadline(self) -> Instant | None:
        """Return an instant at or before the next deadline of any session."""
        return earliest_deadline(*self._deadlines.values())

    def take_due(self, now: Instant) -> Iterator[tuple[Session, Deadline]]:
        """Yield the due deadlines, up to `DUE_AT_ONCE` of each kind."""
        for deadline, column in self._deadlines.items():
            for key in column.take_expired(now, at_most=DUE_AT_ONCE):
                yield self._sessions[key], deadline

    def check(self) -> None:
        """Raise `InvariantBroken` unless every session is legal between two events."""
        deadlines: dict[SessionKey, list[Deadline]] = {}
        for deadline, column in self._deadlines.items():
            for key in column.keys():  # noqa: SIM118  # not a dict
                deadlines.setdefault(key, []).append(deadline)
        for key, session in self._sessions.items():
            for holds, rule in _rules(session, deadlines.pop(key, [])):
                if not holds:
                    raise self._broken(session, f"breaks the rule: {rule}")
        if deadlines:
            raise InvariantBroken(f"{self._node}: ended sessions have deadlines: {deadlines}")
        if sum(map(len, self._by_user.values())) != len(self):
            raise InvariantBroken(f"{self._node}: the index by user is out of date")

    def _broken(self, session: Session, problem: str) -> InvariantBroken:
        return InvariantBroken(
            f"{self._node}: {session.state.name} session {session.key} {problem}"
        )


def _rules(session: Session, deadlines: list[Deadline]) -> list[tuple[bool, str]]:
    """Return every rule for a session, each with whether it holds."""
    state = session.state
    is_pending = session.announcement is Announcement.PENDING
    return [
        (state not in (State.OPENING, State.ENDED), "OPENING and ENDED do not outlast an event"),
        (
            (session.connection is not None) == (state is State.CONNECTED),
            "all and only CONNECTED sessions have a connection",
        ),
        (
            (Deadline.GRACE in deadlines) == (state in (State.GRACE, State.REPLACED)),
            "all and only sessions in GRACE or REPLACED have a grace period",
        ),
        (
            (Deadline.HTTP_LEASE in deadlines) == (state is State.POSTING),
            "all and only POSTING sessions have an HTTP lease",
        ),
        (
            state is State.REPLACED or session.is_http == (state is State.POSTING),
            "unless REPLACED, all and only POSTING sessions have a last post",
        ),
        (
            (Deadline.ANNOUNCE in deadlines) == is_pending,
            "all and only unannounced sessions wait for the user's intent",
        ),
        (
            session.overdue is None or Deadline.GRACE in deadlines,
            "only sessions with a grace period are overdue",
        ),
        (state is State.CONNECTED or not session.is_parked, "a parked session has a connection"),
        (is_pending or not session.leaving, "only unannounced sessions withhold leaves"),
        (
            Deadline.CONFIRM_ROOMS in deadlines or not session.unconfirmed,
            "unconfirmed rooms have a deadline",
        ),
        (
            all(topic in session.entries for topic in session.unconfirmed),
            "each unconfirmed room has an entry",
        ),
    ]
