"""Tests the lifecycle and the pending requests of a connection's channels."""

import json

from presence_actors.core.vocabulary import Err, ErrorCode, Snap, Unlisten, Unset, Unsub
from presence_actors.wire.stock.channels import Channels
from presence_actors.wire.stock.frames import Frame, Version
from presence_actors.wire.stock.presence import Rooms
from presence_actors.wire.validation import FrameRefused
from tests.phoenix_wire import LOBBY, NAMESPACE, entry


def channels(rooms: Rooms | None = None) -> Channels:
    """Return the channels of a new connection."""
    rooms = Rooms() if rooms is None else rooms
    return Channels(version=Version.V2, namespace=NAMESPACE, rooms=rooms)


def frame(join_ref: str | None, ref: str | None = "9") -> Frame:
    """Return a client's frame for the lobby."""
    return Frame(join_ref=join_ref, ref=ref, topic=LOBBY, event="e", payload={})


def test_closing_a_channel_undoes_only_its_own_requests() -> None:
    """A channel that only listens needs only `Unlisten`."""
    found = channels()
    one = found.open(LOBBY, LOBBY, "1", "1")
    one.tracked, one.is_listening = {}, True
    found.subscribe(one)
    assert found.close(one) == [
        Unset(topic=LOBBY),
        Unsub(topics=[LOBBY]),
        Unlisten(topic=LOBBY),
    ]
    assert found.get(LOBBY) is None
    other = found.open(LOBBY, LOBBY, "2", "2")
    other.is_listening = True
    assert found.close(other) == [Unlisten(topic=LOBBY)]


def test_replies_for_a_removed_channel_are_dropped() -> None:
    """Other channels still get their replies."""
    found = channels()
    one, other = (found.open(topic, topic, "1", "1") for topic in ("room:a", "room:b"))
    first, second = found.ask("join", one, "1"), found.ask("track", other, "2")
    found.forget(one)
    assert found.granted(first, joined={}).frames == []
    assert found.denied(first, Err(code=ErrorCode.FORBIDDEN, message="no")).frames == []
    (frame,) = found.granted(second, joined={}).frames
    assert b"room:b" in frame
    assert found.granted(second, joined={}).frames == []


def test_a_join_waits_for_each_of_its_grants() -> None:
    """A track waits for its own answer alone."""
    found = channels()
    one = found.open(LOBBY, LOBBY, "1", "1")
    first, second = found.ask("join", one, "1"), found.ask("join", one, "1")
    track = found.ask("track", one, "2")
    assert found.granted(first, joined={"a": 1}).frames == []
    (tracked,) = found.granted(track, joined={"a": 1}).frames
    assert json.loads(tracked)[4] == {"status": "ok", "response": {}}
    (joined,) = found.granted(second, joined={"a": 1}).frames
    assert json.loads(joined)[4] == {"status": "ok", "response": {"a": 1}}


def test_a_state_in_parts_is_one_frame() -> None:
    """Nothing is sent before the last part."""
    found = channels()
    found.subscribe(found.open(LOBBY, LOBBY, "1", "1"))
    first = Snap(topic=LOBBY, state=[entry("ann")], part=0, last=False)
    assert found.publish(first).frames == []
    (text,) = found.publish(Snap(topic=LOBBY, state=[entry("bob")], part=1, last=True)).frames
    assert sorted(json.loads(text)[4]) == ["ann", "bob"]


def test_a_frame_without_a_ref_gets_no_reply() -> None:
    """Heartbeats and joins are the exceptions."""
    found = channels()
    one = found.open(LOBBY, LOBBY, "5", "5")
    assert found.refuse(frame("5", None), FrameRefused(ErrorCode.BAD_FRAME, "no")).frames == []
    for kind, answers in (("track", 0), ("join", 1)):
        asked = found.ask(kind, one, None)
        assert len(found.granted(asked, joined={}).frames) == answers
    (text,) = found.accept(frame(None, None)).frames
    assert json.loads(text)[1] is None
    assert json.loads(found.encode_close(one)) == ["5", "5", LOBBY, "phx_close", {}]
