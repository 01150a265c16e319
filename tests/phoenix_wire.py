"""Drives a Phoenix dialog in tests, with decoded frames and a machine that grants everything."""

import json
from typing import Any, Final

from presence_actors.core.ids import Namespace, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import (
    Broadcast,
    ClientMessage,
    Diff,
    Entry,
    Leave,
    Listen,
    Ok,
    ServerMessage,
    Set,
    Snap,
    Sub,
    Talk,
    Unset,
)
from presence_actors.edge.driver.connection import Dialog
from presence_actors.wire.stock.channels import Turn
from presence_actors.wire.stock.frames import Version
from presence_actors.wire.stock.phoenix import PhoenixDialog
from presence_actors.wire.stock.presence import Rooms

NAMESPACE: Final = Namespace("default")
LOBBY: Final = "room:lobby"


def entry(user: str, ref: str = "", *, status: str = "online", **meta: object) -> Entry:
    """Return an entry for one device of a user."""
    return Entry(
        ref=ref or f"{user}-1",
        key=UserId(user),
        status=status,
        device="web",
        since=WallMs(1_764_000_000_000),
        meta=dict(meta),
    )


def snap(*state: Entry) -> Snap:
    """Return a snapshot of the lobby."""
    return Snap(topic=LOBBY, state=list(state))


def diff(
    joins: tuple[Entry, ...] = (),
    updates: tuple[Entry, ...] = (),
    leaves: tuple[Entry, ...] = (),
) -> Diff:
    """Return a diff of the lobby."""
    return Diff(
        topic=LOBBY,
        joins=list(joins),
        updates=list(updates),
        leaves=[Leave(ref=gone.ref, key=gone.key, reason="left") for gone in leaves],
    )


def frames_of(turn: Turn) -> list[Any]:
    """Return the decoded frames of a turn."""
    return [json.loads(frame) for frame in turn.frames]


class Line:
    """Drives the dialog of one connection."""

    def __init__(self, dialog: Dialog) -> None:
        self.dialog = dialog

    def say(self, *frame: object) -> Turn:
        """Send one client frame, given as the fields of version 2 or the object of version 1."""
        parts = list(frame)
        return self.dialog.receive(json.dumps(parts[0] if isinstance(parts[0], dict) else parts))

    def answers(self, *frame: object) -> list[Any]:
        """Send a frame, grant its requests, and return the replies."""
        turn = self.say(*frame)
        frames = frames_of(turn)
        for message in turn.messages:
            frames += self.grant(message)
        return frames

    def grant(self, message: ClientMessage | Talk) -> list[Any]:
        """Grant a request and return the resulting frames."""
        if isinstance(message, Set | Sub | Unset | Listen | Broadcast) and message.id is not None:
            return self.hear(Ok(id=message.id))
        return []

    def hear(self, message: ServerMessage) -> list[Any]:
        """Deliver a message from the machine and return the resulting frames."""
        return frames_of(self.dialog.on_message(message))

    def joined(self, topic: str = LOBBY, ref: str = "3", **params: object) -> Line:
        """Join a room and return self."""
        assert [frame[3] for frame in self.answers(ref, ref, topic, "phx_join", params)] == [
            "phx_reply"
        ]
        return self


def line(version: Version = Version.V2, *, rooms: Rooms | None = None, **params: str) -> Line:
    """Return a new connection."""
    return Line(
        PhoenixDialog(
            version=version,
            namespace=NAMESPACE,
            params=params,
            rooms=Rooms() if rooms is None else rooms,
        )
    )
