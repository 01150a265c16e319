"""The output of a dialog: frames for the client and messages for the machine."""

from __future__ import annotations

import msgspec

from presence_actors.core.grants import Permit
from presence_actors.core.values import Device, Meta
from presence_actors.core.vocabulary import ClientMessage, ErrorCode, Identity, Talk

__all__ = ["Introduction", "Turn"]


class Introduction(msgspec.Struct, frozen=True, kw_only=True):
    """The data from which the gateway derives a guest's session."""

    family: str
    device: Device
    topic: str
    meta: Meta
    #: Whether the user is that of an API key, which all visitors of an app may share.
    is_shared: bool = False


class Turn(msgspec.Struct, kw_only=True):
    """The result of one frame or message. The driver applies the fields in order."""

    #: Frames for the client.
    frames: list[bytes] = []
    #: Whether the frames are binary.
    binary: bool = False
    #: The reason to close the connection, so that the client reconnects and joins again.
    reconnect: str | None = None
    #: Whether the user has signed out. The session ends, and the connection awaits a token.
    signed_out: bool = False
    #: The client's identity, if it has presented a newer token.
    identity: Identity | None = None
    #: Precedes the first message of a connection, and the first after a change of user.
    introduction: Introduction | None = None
    #: Verified permits, each with the id of the request that gets the answer, if any.
    permits: list[tuple[Permit, int | None]] = []
    #: Messages for the machine.
    messages: list[ClientMessage | Talk] = []
    #: Why the dialog itself has refused the frame, for the gateway's counters and log.
    refused: ErrorCode | None = None
