"""Tests server-sent events by splitting them into lines, as their readers do."""

import msgspec
import pytest

from presence_actors.core.ids import UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import Diff, Entry, Err, ErrorCode, Goaway, Snap, StatusFrame
from presence_actors.wire.event_stream import EventAdapter, close_event, mark_event, retry_event
from presence_actors.wire.validation import FrameRefused


def fields(event: bytes) -> dict[str, str]:
    """Parse exactly one event into its fields."""
    assert event.endswith(b"\n\n")
    lines = event.decode()[:-2].split("\n")
    pairs = [line.partition(": ") for line in lines]
    assert len({name for name, _, _ in pairs}) == len(pairs)
    return {name: value for name, _, value in pairs}


@pytest.mark.parametrize("text", ["plain", "two\nlines", "a\r\nb", "\u2028", "\x00", "data: x\n\n"])
def test_no_text_of_a_client_can_make_an_event_of_its_own(text: str) -> None:
    """Line breaks are escaped within JSON."""
    entry = Entry(
        ref="r",
        key=UserId("alice"),
        status="online",
        device="web",
        since=WallMs(1),
        meta={"text": text},
    )
    for message in (Snap(topic="room:a", state=[entry]), Diff(topic="room:a", joins=[entry])):
        event = EventAdapter().encode(message)
        assert b"\r" not in event
        found = fields(event)
        assert found["event"] == message.__struct_config__.tag
        assert msgspec.json.decode(found["data"], type=type(message)) == message


def test_an_event_has_the_native_frame_as_its_data() -> None:
    """Its name is the type of the frame."""
    event = EventAdapter().encode(Err(code=ErrorCode.TOO_MANY, message="too many"))
    assert event == b'event: err\ndata: {"type":"err","code":"too_many","message":"too many"}\n\n'
    assert fields(EventAdapter().encode(Goaway(reason="restart")))["event"] == "goaway"


def test_cursor_close_and_retry_have_their_own_events() -> None:
    assert fields(mark_event("gQA~1f")) == {"id": "gQA~1f", "event": "mark", "data": "{}"}
    assert fields(close_event(1012, "drain")) == {
        "event": "close",
        "data": '{"code":1012,"reason":"drain"}',
    }
    assert retry_event(2_000) == b"retry: 2000\n\n"


def test_an_event_stream_refuses_input() -> None:
    with pytest.raises(FrameRefused):
        EventAdapter().decode("{}")


@pytest.mark.parametrize(
    ("status", "as_of", "certain"),
    [("offline", None, True), ("offline", 5, False), ("unknown", None, False)],
)
def test_a_status_always_says_whether_it_is_certain(status, as_of, certain) -> None:
    event = fields(EventAdapter().encode(StatusFrame(user="bob", status=status, as_of=as_of)))
    assert (event["event"], msgspec.json.decode(event["data"])["certain"]) == ("status", certain)
