"""Tests the validation and encoding of Supabase broadcasts."""

import json
from typing import Any

import pytest

from presence_actors.core.ids import Topic
from presence_actors.core.limits import BROADCAST_DEPTH_MAX
from presence_actors.core.messages import Said
from presence_actors.core.vocabulary import Broadcast
from presence_actors.wire.stock.broadcasts import (
    POSTED_MAX,
    BroadcastCache,
    broadcast_of,
    checked_broadcast,
    decode_broadcasts,
)
from presence_actors.wire.stock.frames import TEXT_BYTES_MAX, BroadcastPayload, Version
from presence_actors.wire.validation import FrameRefused
from tests.supabase_wire import LOBBY, said


def nested(depth: int) -> Any:
    """Return lists nested this many levels deep."""
    value: Any = 1
    for _ in range(depth):
        value = [value]
    return value


@pytest.mark.parametrize("payload", [{"a": 1}, [1, "ü"], "text", 7, None, True, nested(64)])
def test_any_json_value_may_be_broadcast(payload: Any) -> None:
    """Text frames and binary frames give the same result."""
    fields = {"event": "e", "payload": payload}
    word = checked_broadcast(fields, topic=LOBBY)
    assert json.loads(word.payload) == payload
    data = json.dumps(payload, indent=1).encode()
    assert checked_broadcast(BroadcastPayload("e", data, binary=False), topic=LOBBY) == word


def test_without_a_payload_it_is_an_empty_object() -> None:
    """A broadcast may consist of only its event."""
    assert checked_broadcast({"event": "e"}, topic=LOBBY).payload == b"{}"


@pytest.mark.parametrize(
    "payload",
    [
        [1],
        {},
        {"event": 7},
        {"event": "x" * (TEXT_BYTES_MAX + 1)},
        {"event": "\ud800"},
        {"event": "e", "payload": "\ud800"},
        {"event": "e", "payload": nested(BROADCAST_DEPTH_MAX + 1)},
        {"event": "e", "payload": 1 << 70},
        {"event": "e", "payload": [float("inf")]},
        BroadcastPayload("e", b"{", binary=False),
        BroadcastPayload("e", b'"\xff"', binary=False),
        BroadcastPayload("e", b"[" * 100_000, binary=False),
    ],
)
def test_a_payload_that_other_parsers_may_fail_on_is_refused(payload: Any) -> None:
    """Otherwise it would reach the handlers of all listeners."""
    with pytest.raises(FrameRefused):
        checked_broadcast(payload, topic=LOBBY)


def test_bytes_need_a_room_whose_name_fits_into_their_frame() -> None:
    """A binary frame has one byte for the topic's length. A text frame has no such limit."""
    topic = "realtime:" + "ü" * 125
    with pytest.raises(FrameRefused, match="255 bytes"):
        checked_broadcast(BroadcastPayload("e", b"\xff", binary=True), topic=topic)
    assert checked_broadcast({"event": "e"}, topic=topic).event == "e"


def test_a_broadcast_is_encoded_once() -> None:
    """There is one encoding per version and spelling of the topic."""
    cache, word = BroadcastCache(), said()
    first = cache.frame(word, version=Version.V2, topic=LOBBY)
    assert cache.frame(word, version=Version.V2, topic=LOBBY) is first
    assert cache.frame(word, version=Version.V1, topic=LOBBY) != first
    again = cache.frame(said(payload=b"2"), version=Version.V2, topic=LOBBY)
    assert again != first


def test_a_binary_broadcast_skips_a_listener_with_too_long_a_topic() -> None:
    """The frame has one byte for the topic's length. A longer topic must not crash the gateway."""
    cache, word = BroadcastCache(), said(payload=b"\x00", binary=True)
    longest = "realtime:" + "é" * ((TEXT_BYTES_MAX - 9) // 2)
    assert cache.frame(word, version=Version.V2, topic=longest) is not None
    assert cache.frame(word, version=Version.V2, topic=longest + "é") is None


def test_several_may_be_posted_at_once() -> None:
    """The prefix of the topic may be left out, as Supabase's clients leave it out."""
    body = {
        "messages": [
            {"topic": "lobby", "event": "e", "payload": {"n": 1}, "private": False},
            {"topic": "realtime:den", "event": "f"},
        ]
    }
    assert decode_broadcasts(json.dumps(body).encode()) == [
        Broadcast(topic="room:lobby", event="e", payload=b'{"n":1}'),
        Broadcast(topic="room:den", event="f", payload=b"{}"),
    ]


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"[]",
        b"{}",
        b'{"messages":[]}',
        b'{"messages":[7]}',
        b'{"messages":[{"event":"e"}]}',
        b'{"messages":[{"topic":"","event":"e"}]}',
        json.dumps({"messages": [{"topic": "a", "event": "e"}] * (POSTED_MAX + 1)}).encode(),
    ],
)
def test_an_invalid_body_is_refused_as_a_whole(body: bytes) -> None:
    with pytest.raises(FrameRefused):
        decode_broadcasts(body)


def test_a_room_is_named_by_its_topic() -> None:
    """A binary payload is unchanged, and a name that looks like a user topic names a room."""
    word = broadcast_of("lobby", BroadcastPayload("e", b"\xff", binary=True))
    assert word == Broadcast(topic="room:lobby", event="e", payload=b"\xff", binary=True)
    assert broadcast_of("user:bob", {"event": "e"}).topic == "room:user:bob"


@pytest.mark.parametrize("binary", [False, True])
def test_only_the_gateway_marks_a_broadcast_as_the_backends(binary: bool) -> None:
    for from_backend in (False, True):
        broadcast = Said(Topic("default/room:a"), "e", b"{}", binary, from_backend=from_backend)
        frame = BroadcastCache().frame(broadcast, version=Version.V2, topic=LOBBY)
        assert (b'{"from_backend":true}' in frame) == from_backend
    with pytest.raises(FrameRefused, match="only the gateway"):
        checked_broadcast({"event": "e", "meta": {"from_backend": True}}, topic=LOBBY)
