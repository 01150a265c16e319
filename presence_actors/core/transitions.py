"""The transitions of a user's sessions and intent, as gateways and workers record them."""

from __future__ import annotations

import enum
from typing import Final

import msgspec

from presence_actors.core.instants import WallMs

__all__ = ["Cause", "Recorded", "describe"]


class Cause(enum.StrEnum):
    """The reason for a transition."""

    CONNECTED = "connected"
    RESUMED = "resumed"
    MOVED = "moved"
    REFUSED = "refused"
    TOKEN_REFUSED = "token_refused"  # noqa: S105  # a name
    STATUS_SET = "status_set"
    IDLE = "idle"
    ACTIVE = "active"
    CONNECTION_LOST = "connection_lost"
    LEASE_EXPIRED = "lease_expired"
    DRAINED = "drained"
    CLOSED = "closed"
    AWAITED = "awaited"
    GRACE_OVER = "grace_over"
    HTTP_LEASE_EXPIRED = "http_lease_expired"
    LINGERING = "lingering"
    BYE = "bye"
    KICKED = "kicked"
    REVOKED = "revoked"
    ENDED = "ended"
    UNREACHABLE = "unreachable"
    GATEWAY_LOST = "gateway_lost"
    RETIRED = "retired"
    INTENT_SET = "intent_set"
    INTENT_CLEARED = "intent_cleared"
    INTENT_EXPIRED = "intent_expired"


_TEXTS: Final[dict[str, str]] = {
    Cause.CONNECTED: "connected",
    Cause.RESUMED: "resumed the session",
    Cause.MOVED: "resumed at another gateway, coming from {}",
    Cause.REFUSED: "the gateway refused a connection: {}",
    Cause.TOKEN_REFUSED: "the gateway refused a connection with a revoked token",
    Cause.STATUS_SET: "the device's status became {}",
    Cause.IDLE: "idle: no activity for auto_away_ms, so the device is away",
    Cause.ACTIVE: "active again, so the device is online",
    Cause.CONNECTION_LOST: "connection lost; the grace period began",
    Cause.LEASE_EXPIRED: "lease expired without a heartbeat; the grace period began",
    Cause.DRAINED: "the gateway drained and sent the client elsewhere; the grace period began",
    Cause.CLOSED: "the gateway closed the connection ({}); the grace period began",
    Cause.AWAITED: "grace period over while clients are turned away; the session is unreachable",
    Cause.GRACE_OVER: "grace period over; the session ended",
    Cause.HTTP_LEASE_EXPIRED: "no HTTP request within the lease; the session ended",
    Cause.LINGERING: "the page was left; the session waits briefly for a reload",
    Cause.BYE: "signed off",
    Cause.KICKED: "kicked by an app server",
    Cause.REVOKED: "the token was revoked; the session ended",
    Cause.ENDED: "the session ended with the reason {}",
    Cause.UNREACHABLE: "last contact with the entry's client, gateway or replica",
    Cause.GATEWAY_LOST: "gateway lost and the client did not resume; a replica ended the session",
    Cause.RETIRED: "the gateway's zone was retired; a replica ended the session",
    Cause.INTENT_SET: "intent set to {}",
    Cause.INTENT_CLEARED: "intent set without a status, so the devices decide",
    Cause.INTENT_EXPIRED: "the intent {} expired",
}


class Recorded(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One transition, as a ring stores it and as seats exchange it."""

    at: WallMs
    #: A `Cause`. It is a string, because a newer release at another seat may have more causes.
    cause: str
    #: Empty for an intent and for a refused connection.
    session: str = ""
    device: str = ""
    #: The incarnation of the gateway; empty for an intent.
    gateway: str = ""
    #: The variable part of the cause's text.
    detail: str = ""
    #: When an intent expires.
    until: WallMs | None = None
    #: Whether a worker derived this from a row of `gateway`, which has a more exact record.
    is_derived: bool = False


def describe(recorded: Recorded) -> str:
    """Return a transition in words.

    >>> describe(Recorded(WallMs(0), Cause.INTENT_SET, detail="dnd"))
    'intent set to dnd'
    """
    text = _TEXTS.get(recorded.cause)
    return recorded.cause if text is None else text.format(recorded.detail)
