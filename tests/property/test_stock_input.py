"""Any input of a stock client is accepted or rejected, and no invalid JSON is broadcast."""

import json
from contextlib import suppress

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from presence_actors.core.vocabulary import Broadcast
from presence_actors.wire.stock.frames import Version
from presence_actors.wire.validation import FrameRefused
from tests import phoenix_wire
from tests.phoenix_wire import Line, frames_of
from tests.supabase_wire import LOBBY, join_params, line, said

pytestmark = pytest.mark.slow

_refs = st.none() | st.integers() | st.text(max_size=4) | st.sampled_from("13")
_topics = st.text(max_size=9) | st.sampled_from(
    [LOBBY, "phoenix", "realtime:", "realtime:user:a", "room:lobby", "room:", "user:a", "r:\u0301"]
)
_events = st.sampled_from(
    ["phx_join", "phx_leave", "heartbeat", "presence", "broadcast", "access_token", "dance"]
) | st.sampled_from(["track", "untrack", "phx_close"])
_words = st.sampled_from(
    ["track", "UNTRACK", "true", "false", "shout", "expired", "default/alice", "shop/bob", "\ud800"]
)
_names = st.sampled_from(
    [
        "config",
        "presence",
        "broadcast",
        "postgres_changes",
        "enabled",
        "key",
        "ack",
        "self",
        "replay",
        "event",
        "payload",
        "access_token",
    ]
) | st.sampled_from(["meta", "track", "phx_ref", "a"])
_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | _words | st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(_names, inner, max_size=4),
    max_leaves=10,
)
_frames = st.tuples(_refs, _refs, _topics, _events | st.text(max_size=9), _values)
_binary = st.tuples(
    st.sampled_from([0, 3, 4]), st.binary(max_size=6), st.sampled_from(list(b"\x00\x01\x02"))
)


def _take(at: Line, data: str | bytes) -> None:
    """Feed in a frame, and check that any broadcast is valid JSON or marked as binary."""
    with suppress(FrameRefused):
        turn = at.dialog.receive(data)
        frames_of(turn)
        for message in turn.messages:
            if isinstance(message, Broadcast) and not message.binary:
                heard = at.dialog.on_broadcast(said(message.event, message.payload))
                frames_of(heard)
            at.grant(message)


def _joined(version: Version) -> Line:
    at = line(version)
    join: object = ["1", "1", LOBBY, "phx_join", join_params()]
    if version is Version.V1:
        join = {"topic": LOBBY, "event": "phx_join", "payload": join_params(), "ref": "1"}
    _take(at, json.dumps(join))
    return at


@pytest.mark.parametrize("opened", [_joined, phoenix_wire.line])
@given(st.sampled_from(Version), st.lists(st.text() | st.binary(), max_size=4))
@example(Version.V2, ["[" * 2_000, "\ud800", b"\x03\x00\x00\x00\x00\x00\x01{", b"\0" + 4 * b"\xff"])
def test_no_text_and_no_bytes_raise_anything_but_a_refusal(opened, version, frames) -> None:
    """The connection stays usable after any input."""
    at = opened(version)
    for frame in frames:
        _take(at, frame)


@pytest.mark.parametrize("opened", [_joined, phoenix_wire.line])
@given(st.sampled_from(Version), st.lists(_frames, max_size=12))
def test_no_conversation_raises_anything_but_a_refusal(opened, version, frames) -> None:
    """Well-formed frames arrive in an arbitrary order."""
    at = opened(version)
    for frame in frames:
        named = dict(zip(("join_ref", "ref", "topic", "event", "payload"), frame, strict=True))
        _take(at, json.dumps(named if version is Version.V1 else frame))
    at.dialog.closed()


@given(st.lists(_binary, max_size=6))
def test_no_binary_frame_broadcasts_invalid_json(
    frames: list[tuple[int, bytes, int]],
) -> None:
    """A payload declared as JSON is parsed before it is broadcast."""
    at = _joined(Version.V2)
    for kind, payload, encoding in frames:
        texts = (b"1", b"2", LOBBY.encode(), b"shout", b"")
        sizes = bytes(len(text) for text in texts)
        _take(at, bytes((kind,)) + sizes + bytes((encoding,)) + b"".join(texts) + payload)
