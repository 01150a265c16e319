"""Supabase's Swift, Kotlin and Flutter clients, as models written after reading their sources."""

import json
from typing import Any

import msgspec
import pytest

from presence_actors.core.messages import Said
from presence_actors.core.vocabulary import ServerMessage
from presence_actors.wire.stock.broadcasts import BroadcastCache
from presence_actors.wire.stock.frames import Version, quirks_of
from presence_actors.wire.stock.presence import Rooms
from tests.phoenix_wire import Line, diff, entry, frames_of, snap
from tests.supabase_wire import LOBBY, join_params, line, said

SWIFT = "supabase-swift/2.55.1; platform=iOS"
KOTLIN = "supabase-kt/3.7.0; runtime=kotlin"
FLUTTER = "supabase-flutter/2.0.0"
ONE_META = [SWIFT, "realtime-swift/2.55.1", KOTLIN]
PHONE, LAPTOP = entry("bob", "phone", on="phone"), entry("bob", "laptop", on="laptop")


def joined(info: str, version: Version = Version.V2, **shared: Any) -> Line:
    """Return a client with this `X-Client-Info` in the lobby."""
    one = line(version, quirks=quirks_of({"X-Client-Info": info}), **shared)
    join = {"join_ref": "0", "ref": "1", "topic": LOBBY, "event": "phx_join"}
    join["payload"] = join_params(presence={"key": "", "enabled": True})
    assert one.answers(*(join.values() if version is Version.V2 else [join]))
    return one


class Watcher:
    """Keeps a room as supabase-kt does, and as a Swift app does with its joins and leaves."""

    def __init__(self, info: str, **shared: Any) -> None:
        self.info, self.line = info, joined(info, **shared)
        self.users: dict[str, Any] = {}

    def hear(self, message: ServerMessage) -> dict[str, Any]:
        """Return the field `on` of each user after a message."""
        for frame in self.line.dialog.on_message(message).frames:
            event, payload = json.loads(frame)[3:]
            if self.info == KOTLIN:
                assert not isinstance(payload.get("status"), dict)
            else:
                assert len(frame) <= 1 << 20
            sides = payload if event == "presence_diff" else {"joins": payload, "leaves": {}}
            for key in sides["leaves"]:
                del self.users[key]
            self.users |= {key: one["metas"][0].get("on") for key, one in sides["joins"].items()}
        return self.users


@pytest.mark.parametrize("info", ONE_META)
def test_a_user_stays_until_the_last_device_leaves(info: str) -> None:
    rooms, state, left = Rooms(), snap(PHONE, LAPTOP), diff(leaves=(PHONE,))
    watcher, other = Watcher(info, rooms=rooms), joined(FLUTTER, rooms=rooms)
    watcher.hear(state)
    other.hear(state)
    assert watcher.hear(left) == {"bob": "laptop"}
    assert other.hear(left)[0][4]["joins"] == {}
    assert watcher.hear(diff(joins=(PHONE,), leaves=(LAPTOP,))) == {"bob": "phone"}
    assert watcher.hear(diff(leaves=(PHONE,))) == {}


@pytest.mark.parametrize("info", ONE_META)
def test_a_second_state_removes_departed_users(info: str) -> None:
    watcher = Watcher(info)
    watcher.hear(snap(entry("ann"), PHONE, LAPTOP))
    assert watcher.hear(snap(LAPTOP, entry("cy"))) == {"bob": "laptop", "cy": None}
    resumed = msgspec.structs.replace(diff(leaves=(LAPTOP,)), resumed=True)
    assert watcher.hear(resumed) == {"cy": None}


def test_swift_gets_a_large_room_in_frames_below_1_mib() -> None:
    watcher = Watcher(SWIFT)
    old, new = (tuple(entry(f"u{n}", f"{on}{n}", on=on * 3_500) for n in range(400)) for on in "ab")
    assert len(watcher.hear(snap(*old))) == 400
    assert list(watcher.hear(diff(joins=new, leaves=old)).values()) == ["b" * 3_500] * 400
    assert watcher.hear(snap()) == {}


def test_kotlin_can_read_a_room_with_a_user_named_status() -> None:
    assert Watcher(KOTLIN).hear(snap(entry("status"), PHONE)) == {"status": None, "bob": "phone"}


@pytest.mark.parametrize("info", ONE_META)
def test_a_client_that_stalls_on_phx_error_is_made_to_reconnect(info: str) -> None:
    turn = joined(info).say(None, "2", LOBBY, "access_token", {"access_token": "unknown key"})
    assert (turn.frames, turn.reconnect) == ([], "try again")


@pytest.mark.parametrize(
    ("data", "payload"),
    [({"x": 3, "y": 4}, {"x": 3, "y": 4}), ({"x": 3, "payload": {"y": 4}}, {"y": 4})],
)
def test_all_keys_of_a_flutter_broadcast_arrive(data: Any, payload: Any) -> None:
    envelope, cache = {"type": "broadcast", "event": "cursor"}, BroadcastCache()
    (sent,) = joined(FLUTTER).say("0", "2", LOBBY, "broadcast", data | envelope).messages
    relayed = Said("default/room:lobby", sent.event, sent.payload, whole=sent.whole)
    for info, expected in [(FLUTTER, data), (SWIFT, data), (KOTLIN, {"payload": payload})]:
        (frame,) = frames_of(joined(info, broadcasts=cache).dialog.on_broadcast(relayed))
        assert frame[4] == expected | envelope


@pytest.mark.parametrize("payload", [b"[1,2]", b'"text"', b"null"])
def test_json_that_is_no_object_is_binary_for_kotlin_and_text_for_swift(payload: bytes) -> None:
    word, cache = said("e", payload), BroadcastCache()
    turn = joined(KOTLIN, broadcasts=cache).dialog.on_broadcast(word)
    assert (turn.binary, turn.frames) == (True, [b"\x04\x0e\x01\x00\x01realtime:lobbye" + payload])
    (frame,) = frames_of(joined(SWIFT, broadcasts=cache).dialog.on_broadcast(word))
    assert frame[4]["payload"] == json.loads(payload)
    assert joined(KOTLIN, Version.V1).dialog.on_broadcast(word).frames == []
