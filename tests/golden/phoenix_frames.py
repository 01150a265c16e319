"""The golden frames of Phoenix clients, and an exchange that produces the gateway's.

See frames.py for how the files are written. Released files must not change.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from presence_actors.core.ids import Namespace
from presence_actors.core.vocabulary import Diff, Leave, Ok, Snap
from presence_actors.wire.stock.channels import Turn
from presence_actors.wire.stock.frames import Frame, Version
from presence_actors.wire.stock.phoenix import PhoenixDialog
from presence_actors.wire.stock.presence import Rooms
from tests.golden.frames import ALICE, BOB

_LOBBY: Final = "room:lobby"


def _frame(
    event: str,
    payload: dict[str, object],
    *,
    ref: str,
    join_ref: str | None = "3",
    topic: str = _LOBBY,
) -> Frame:
    return Frame(join_ref=join_ref, ref=ref, topic=topic, event=event, payload=payload)


CLIENT_V2: Final = {
    "heartbeat": _frame("heartbeat", {}, ref="7", join_ref=None, topic="phoenix"),
    "join": _frame("phx_join", {"meta": {"mood": "curious"}}, ref="3"),
    "join-watching": _frame("phx_join", {"track": False}, ref="3"),
    "track": _frame("track", {"mood": "calm"}, ref="8"),
    "untrack": _frame("untrack", {}, ref="9"),
    "leave": _frame("phx_leave", {}, ref="10"),
}
CLIENT_V1: Final = {
    "heartbeat": _frame("heartbeat", {}, ref="7", join_ref=None, topic="phoenix"),
    "join": _frame("phx_join", {"meta": {"mood": "curious"}}, ref="3", join_ref=None),
    "track": _frame("track", {"mood": "calm"}, ref="8", join_ref=None),
    "leave": _frame("phx_leave", {}, ref="10", join_ref=None),
}


def encoded(version: Version, frame: Frame) -> dict[str, object] | list[object]:
    """Return the JSON value that a client of this version sends for the frame."""
    if version is Version.V1:
        return {
            "topic": frame.topic,
            "event": frame.event,
            "payload": frame.payload,
            "ref": frame.ref,
        }
    return [frame.join_ref, frame.ref, frame.topic, frame.event, frame.payload]


def server_frames(version: Version) -> dict[str, bytes]:
    """Return the gateway's frames in a short exchange, by golden file name."""
    return dict(_conversation(version))


def _conversation(version: Version) -> Iterator[tuple[str, bytes]]:
    dialog = PhoenixDialog(
        version=version, namespace=Namespace("default"), params={}, rooms=Rooms()
    )

    def say(join_ref: str | None, ref: str, topic: str, event: str, payload: str) -> Turn:
        if version is Version.V1:
            return dialog.receive(
                f'{{"topic":"{topic}","event":"{event}","payload":{payload},"ref":"{ref}"}}'
            )
        first = "null" if join_ref is None else f'"{join_ref}"'
        return dialog.receive(f'[{first},"{ref}","{topic}","{event}",{payload}]')

    yield "heartbeat", say(None, "7", "phoenix", "heartbeat", "{}").frames[0]
    yield "unmatched", say("2", "2", "user:bob", "track", "{}").frames[0]
    yield "no-room", say("2", "2", "user:bob", "phx_join", "{}").frames[0]
    say("3", "3", _LOBBY, "phx_join", '{"meta":{"mood":"curious"}}')
    dialog.on_message(Ok(id=1))
    yield "joined", dialog.on_message(Ok(id=2)).frames[0]
    yield "state", dialog.on_message(Snap(topic=_LOBBY, state=[ALICE])).frames[0]
    yield "join", dialog.on_message(Diff(topic=_LOBBY, joins=[BOB])).frames[0]
    calm = type(ALICE)(
        ref=ALICE.ref,
        key=ALICE.key,
        status=ALICE.status,
        device=ALICE.device,
        since=ALICE.since,
        meta={"mood": "calm"},
    )
    yield "update", dialog.on_message(Diff(topic=_LOBBY, updates=[calm])).frames[0]
    gone = Leave(ref=BOB.ref, key=BOB.key, reason="left")
    yield "leave", dialog.on_message(Diff(topic=_LOBBY, leaves=[gone])).frames[0]
    left = say("3", "10", _LOBBY, "phx_leave", "{}")
    yield "left", left.frames[0]
    yield "close", left.frames[1]
    say("11", "11", _LOBBY, "phx_join", "{}")
    yield "error", dialog.on_message(Diff(topic=_LOBBY, joins=[BOB])).frames[0]
