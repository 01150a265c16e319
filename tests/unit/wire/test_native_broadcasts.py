"""The frames `say` and `message` of the native protocol."""

import msgpack
import msgspec
import pytest

from presence_actors.core.limits import BROADCAST_DEPTH_MAX
from presence_actors.core.messages import Said
from presence_actors.core.vocabulary import ErrorCode, MessageFrame, Speak
from presence_actors.wire import native_msgpack
from presence_actors.wire.native_broadcasts import message_frame
from presence_actors.wire.validation import FrameRefused
from tests.unit.core.builders import LOBBY
from tests.unit.wire.test_native import nested, refusal

SAY = {"type": "say", "topic": "lobby", "event": "e", "id": 1}


def test_the_deepest_payload_reaches_a_listener() -> None:
    payload = nested(BROADCAST_DEPTH_MAX)
    said = native_msgpack.decode_client(msgpack.packb({**SAY, "payload": payload}))
    assert said == Speak(topic="room:lobby", event="e", payload=payload, id=1)
    frame = message_frame(Said(LOBBY, "e", msgspec.json.encode(payload), sender="a", is_named=True))
    assert frame == MessageFrame(topic="room:lobby", event="e", payload=payload, user="a")


@pytest.mark.parametrize(
    ("fields", "code", "cause"),
    [
        ({"event": "é" * 128}, ErrorCode.TOO_LONG, "255 bytes"),
        ({"event": 1}, ErrorCode.BAD_FRAME, "event"),
        ({"topic": "user:bob"}, ErrorCode.FORBIDDEN, "user topic"),
        ({"payload": 2**53}, ErrorCode.BAD_FRAME, "2^53"),
        ({"payload": [2**53]}, ErrorCode.BAD_FRAME, "2^53"),
        ({"payload": nested(BROADCAST_DEPTH_MAX + 1)}, ErrorCode.BAD_FRAME, "64 levels"),
    ],
)
def test_a_bad_say_is_refused_with_its_cause(fields: dict, code: ErrorCode, cause: str) -> None:
    refused = refusal({**SAY, **fields})
    assert (refused.code, refused.id) == (code, 1)
    assert cause in refused.message


def test_a_payload_is_measured_as_json() -> None:
    with pytest.raises(FrameRefused, match="payload has 120002 bytes"):
        native_msgpack.decode_client(msgpack.packb({**SAY, "payload": "\x00" * 20_000}))


def test_s_invis_a_broadcast_names_its_sender_only_if_it_says_so() -> None:
    unnamed = msgpack.packb([LOBBY, "e", b"9007199254740993", False, "alice", b""])
    frame = message_frame(msgspec.msgpack.decode(unnamed, type=Said))
    assert frame == MessageFrame(topic="room:lobby", event="e", payload=2**53 + 1)


@pytest.mark.parametrize("payload", [b"", b'"\xff"', b"1e999", b"9" * 30, b"[" * 99 + b"]" * 99])
def test_a_payload_that_an_encoding_cannot_carry_has_no_frame(payload: bytes) -> None:
    assert message_frame(Said(LOBBY, "e", payload)) is None


def test_a_binary_broadcast_has_no_frame() -> None:
    assert message_frame(Said(LOBBY, "e", b"1", binary=True)) is None
