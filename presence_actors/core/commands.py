"""Commands from app servers and from clients without a socket, one per HTTP request.

Every command is idempotent.
"""

from __future__ import annotations

import msgspec

from presence_actors.core.ids import SessionId, Topic, UserId
from presence_actors.core.values import Device, Meta
from presence_actors.core.vocabulary import Intent

__all__ = ["Choose", "Command", "Kick", "Publish", "Withdraw", "http_session_id"]

_HTTP_SESSION_PREFIX = "beat-"


def http_session_id(name: str) -> SessionId:
    """Return the id of an HTTP session. It never collides with an id that a gateway assigns.

    >>> http_session_id("door-3")
    'beat-door-3'
    """
    return SessionId(_HTTP_SESSION_PREFIX + name)


class Kick(msgspec.Struct, frozen=True, tag=True):
    """End all current sessions of a user, or only the session that owns the entry `ref`."""

    user: UserId
    ref: str | None = None
    #: The reason, for display to the user.
    text: str = ""


class Choose(msgspec.Struct, frozen=True, tag=True):
    """Set a user's intent, which applies to all devices."""

    user: UserId
    intent: Intent


class Publish(msgspec.Struct, frozen=True, tag=True):
    """Keep a device without a socket present in exactly these rooms until its lease expires."""

    user: UserId
    session: SessionId
    status: str
    device: Device
    #: {topic without namespace: meta}
    rooms: dict[str, Meta]
    lease_ms: int

    def topics(self, namespace: str) -> dict[Topic, Meta]:
        """Return the rooms, keyed by topic with namespace."""
        return {Topic(f"{namespace}/{name}"): meta for name, meta in self.rooms.items()}


class Withdraw(msgspec.Struct, frozen=True, tag=True):
    """End the session of a device without a socket."""

    user: UserId
    session: SessionId


Command = Kick | Choose | Publish | Withdraw
