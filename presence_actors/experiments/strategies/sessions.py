"""Describes a session as the models store and send it, and folds sessions into a user's status."""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum
from typing import Final

import msgspec

from presence_actors.config import Knobs
from presence_actors.experiments.schedule import Schedule, Status

__all__ = [
    "End",
    "Session",
    "SessionKey",
    "belief_in_silence",
    "bulk_users_at",
    "deciding",
    "encode_bulk",
    "initial_sessions",
    "seconds",
    "why_ended",
]

#: (user, the number of the session among those of the user).
SessionKey = tuple[int, int]

#: The order of our service, for a user with several sessions.
_RANK: Final = {Status.OFFLINE: 0, Status.AWAY: 1, Status.ONLINE: 2, Status.DND: 3}


class End(IntEnum):
    """The reason for which a session is offline."""

    SIGNED_OFF = 0
    #: The grace period ran out after the connection closed.
    CLOSED = 1
    #: The lease and the grace period ran out on an open connection.
    SILENT = 2
    #: The key's time to live ran out.
    EXPIRED = 3


class Session(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """The state of one session, as one site knows it."""

    user: int
    number: int
    #: How often the device has resumed the session. The device counts.
    resumes: int
    status: Status
    end: End | None = None

    @property
    def key(self) -> SessionKey:
        """Identifies the session at all sites."""
        return self.user, self.number

    def ended(self, end: End) -> Session:
        """Return the session as offline."""
        return msgspec.structs.replace(self, status=Status.OFFLINE, end=end)


def deciding(sessions: Iterable[Session]) -> Session | None:
    """Return the session that gives a user's status: the highest status, then the newest."""
    return max(sessions, key=lambda session: (_RANK[session.status], session.number), default=None)


def belief_in_silence(sessions: Iterable[Session], knobs: Knobs) -> tuple[Status, str]:
    """Return what to show while a site is silent, for a user who is live at no other site.

    It follows our service, which shows `unreachable`, or else `offline` with `as_of`.
    """
    session = deciding(sessions)
    if session is not None and session.end is None:
        return Status.DOUBT, "the user's site was silent"
    why = "no session of the user had arrived" if session is None else why_ended(session, knobs)
    return Status.MARKED_OFFLINE, f"{why}, while a site was silent"


def initial_sessions(schedule: Schedule, site: int) -> list[Session]:
    """Return the sessions of the live users who are connected to a site at time 0."""
    return [_first_session(user) for user, home in enumerate(schedule.initial) if home == site]


def bulk_users_at(schedule: Schedule, site: int) -> range:
    """Return the users loaded in bulk who are connected to a site."""
    first, sites = len(schedule.initial), schedule.layout.sites
    return range(first + (site - first) % sites, first + schedule.bulk_users, sites)


def encode_bulk(users: range) -> bytes:
    """Encode the sessions of bulk users. They never change, so they travel as a block."""
    encode = msgspec.msgpack.Encoder().encode
    return b"".join(encode(_first_session(user)) for user in users)


def _first_session(user: int) -> Session:
    return Session(user, 0, 0, Status.ONLINE)


def why_ended(session: Session, knobs: Knobs) -> str:
    """Explain why a site ended a session, as a clause."""
    if session.end is End.CLOSED:
        return (
            f"a site ended the session {seconds(knobs.grace_connection_ms)} after its connection "
            "closed, with no news that the device had moved to another site"
        )
    if session.end is End.SILENT:
        silent_ms = knobs.client_lease_ms + knobs.grace_connection_ms
        return f"a site ended the session after {seconds(silent_ms)} without a heartbeat"
    return "the user had signed off, and no news of a later session had arrived"


def seconds(span_ms: int) -> str:
    """Return a duration as text, such as "1.5 s"."""
    return f"{span_ms / 1000:.10g} s"
