"""The states of a session at a gateway, their transitions, and their deadlines."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from typing import Final

__all__ = ["EXPIRES_BY", "TRANSITIONS", "Announcement", "Deadline", "State"]


class State(enum.Enum):
    """What keeps a session alive."""

    #: Being admitted or resumed. The same event moves the session on to another state.
    OPENING = enum.auto()
    #: A connection carries the session.
    CONNECTED = enum.auto()
    #: HTTP requests renew the session's lease.
    POSTING = enum.auto()
    #: The connection is lost, and the client may still resume.
    GRACE = enum.auto()
    #: Another gateway took the session over. Each entry stays until that gateway announces it, or
    #: the grace period ends. Otherwise subscribers would see a leave followed by a join.
    REPLACED = enum.auto()
    ENDED = enum.auto()


TRANSITIONS: Final[Mapping[State, tuple[State, ...]]] = {
    State.OPENING: (State.CONNECTED, State.POSTING),
    State.CONNECTED: (State.GRACE, State.REPLACED, State.ENDED),
    State.POSTING: (State.OPENING, State.POSTING, State.REPLACED, State.ENDED),
    State.GRACE: (State.OPENING, State.POSTING, State.REPLACED, State.ENDED),
    State.REPLACED: (State.OPENING, State.ENDED),
    State.ENDED: (),
}


class Announcement(enum.Enum):
    """How a session's entries go to replicas. Only moves forward, and in any `State`."""

    #: Never sent: the session stands in until its guest has a slot. See `guest_arrivals`.
    PARKED = enum.auto()
    #: Withheld until the user's intent has loaded, because the user may be invisible.
    PENDING = enum.auto()
    #: The intent did not load in time. Replicas take the entries only in place of live ones.
    UNSURE = enum.auto()
    #: Sent with the user's intent.
    SURE = enum.auto()


class Deadline(enum.IntEnum):
    """What a session can wait for. Deadlines that are due together run in this order."""

    #: Ends a session in `GRACE` or `REPLACED`.
    GRACE = enum.auto()
    #: Ends a session in `POSTING`.
    HTTP_LEASE = enum.auto()
    #: Ends the entries in rooms that the client has not restated after a resume.
    CONFIRM_ROOMS = enum.auto()
    #: Stops waiting for the user's intent.
    ANNOUNCE = enum.auto()
    #: Marks the device as idle.
    IDLE = enum.auto()


#: The deadline that ends each state. `CONNECTED` ends with the lease of its connection.
EXPIRES_BY: Final[Mapping[State, Deadline]] = {
    State.POSTING: Deadline.HTTP_LEASE,
    State.GRACE: Deadline.GRACE,
    State.REPLACED: Deadline.GRACE,
}
