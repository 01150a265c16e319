"""What app servers are told of whether a user is using a device, whatever status she shows."""

import enum

import msgspec

from presence_actors.core.ids import UserId
from presence_actors.core.instants import WallMs


class AttentionState(enum.StrEnum):
    """Whether a user is at a device."""

    #: She is using one.
    ACTIVE = "active"
    #: She has sessions, and uses none of them.
    IDLE = "idle"
    #: She has no session, or is invisible.
    OFFLINE = "offline"
    #: She uses no device that is in contact, but may be behind a silent server or on her way back.
    UNKNOWN = "unknown"


class Attention(msgspec.Struct, frozen=True):
    """Whether a user is using a device. No status that she has chosen changes that."""

    user: UserId
    #: `active`, `idle`, `offline`, or `unknown` while she may be at a device out of contact.
    state: AttentionState
    #: The kinds of device that she is using, and the other kinds that have a session.
    devices: list[str] = []
    idle_devices: list[str] = []
    #: If `idle`, her last use; if `offline`, her last contact. None if that is not known.
    since: WallMs | None = None
