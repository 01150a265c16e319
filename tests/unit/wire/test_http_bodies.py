"""Tests the validation of HTTP request bodies and its error messages."""

import contextlib
import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from presence_actors.core.commands import Hide, Publish, Revoke, RevokeToken, http_session_id
from presence_actors.core.ids import UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import BLOCKS_PER_COMMAND_MAX
from presence_actors.core.vocabulary import ErrorCode, Intent
from presence_actors.wire.http_bodies import (
    BlocksBody,
    HeartbeatBody,
    IntentBody,
    PresenceBody,
    RevocationBody,
    blocks_of,
    decode_body,
    heartbeat_of,
    intent_of,
    kick_text,
    presence_of,
    ref_of,
    revocation_of,
    session_named,
)
from presence_actors.wire.validation import FrameRefused

ALICE = UserId("alice")
NOW = WallMs(1_764_000_000_000)


def beat(**fields: Any) -> Publish:
    """Decode a heartbeat body with these fields."""
    body = decode_body(json.dumps({"session": "door", **fields}).encode(), HeartbeatBody)
    return heartbeat_of(body, ALICE, lease_ms=60_000)


def chosen(**fields: Any) -> Intent:
    """Decode an intent body with these fields."""
    return intent_of(decode_body(json.dumps(fields).encode(), IntentBody), NOW)


def test_a_heartbeat_needs_no_more_than_the_name_of_its_device() -> None:
    """Everything else has a default."""
    assert beat() == Publish(ALICE, http_session_id("door"), "online", "web", {}, 60_000)


def test_a_heartbeat_carries_the_complete_presence() -> None:
    """The room prefix is optional, and the lease is a duration string."""
    asked = beat(
        rooms={"lobby": {"a": 1}, "room:yard": {}}, status="dnd", device="door", lease="90s"
    )
    assert asked == Publish(
        ALICE,
        http_session_id("door"),
        "dnd",
        "door",
        {"room:lobby": {"a": 1}, "room:yard": {}},
        90_000,
    )


def test_a_presence_body_has_no_session_name() -> None:
    """An app server gives the name in the URL."""
    body = decode_body(b'{"status":"away"}', PresenceBody)
    asked = presence_of(body, ALICE, "door", lease_ms=60_000)
    assert (asked.session, asked.status) == (session_named("door"), "away")


@pytest.mark.parametrize(
    ("fields", "code", "words"),
    [
        (
            {"sesion": "x"},
            "bad_frame",
            "`sesion`; expected one of rooms, status, device, lease, activities, session",
        ),
        ({"session": ""}, "bad_frame", "empty"),
        ({"session": "x" * 129}, "too_long", "129"),
        ({"session": "a\x1fb"}, "bad_frame", "control character"),
        ({"session": 7}, "bad_frame", "session"),
        ({"status": "invisible"}, "bad_frame", "'online'"),
        ({"device": ""}, "bad_frame", "device"),
        ({"device": "x" * 33}, "too_long", "device"),
        ({"rooms": ["lobby"]}, "bad_frame", "rooms"),
        ({"rooms": {"user:bob": {}}}, "forbidden", "user:bob"),
        ({"rooms": {"": {}}}, "bad_frame", "empty"),
        ({"rooms": {"lobby": {}, "room:lobby": {}}}, "bad_frame", "twice"),
        ({"rooms": {"lobby": {"a": "x" * 5_000}}}, "too_long", "meta"),
        ({"rooms": {"lobby": {"a": 1 << 70}}}, "bad_frame", "64 bits"),
        ({"rooms": {"lobby": {"id": 800356270543470622}}}, "bad_frame", "send it as a string"),
        ({"rooms": {str(number): {} for number in range(101)}}, "too_many", "101"),
        ({"lease": "soon"}, "bad_frame", "duration"),
        ({"lease": "1s"}, "bad_frame", "5000"),
        ({"lease": "2h"}, "bad_frame", "3600000"),
    ],
)
def test_a_bad_heartbeat_is_refused_with_a_code_and_a_sentence(
    fields: dict[str, Any], code: str, words: str
) -> None:
    """The same codes as for frames; the sentence names what is wrong."""
    with pytest.raises(FrameRefused) as refused:
        beat(**fields)
    assert refused.value.code == code
    assert words in refused.value.message


def test_an_intent_expires_at_a_time_or_after_a_duration() -> None:
    """`for` counts from the time of the request."""
    assert chosen(status="dnd", text="in class") == Intent(status="dnd", text="in class", emoji="")
    assert chosen(status="away", until=NOW + 5).until == NOW + 5
    assert chosen(status="invisible", **{"for": "30m"}).until == NOW + 1_800_000
    assert chosen(status="online").chosen == chosen(status="").chosen == ""


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"status": "gone"},
        {"status": "dnd", "until": 1, "for": "1s"},
        {"status": "dnd", "for": "a while"},
        {"status": "dnd", "for": "30"},
        {"status": "dnd", "until": -1},
        {"status": "dnd", "until": NOW // 1_000},
        {"status": "dnd", "text": "x" * 141},
        {"status": "dnd", "emoji": "x" * 17},
        {"status": "dnd", "color": "red"},
    ],
)
def test_a_bad_intent_is_refused(fields: dict[str, Any]) -> None:
    with pytest.raises(FrameRefused):
        chosen(**fields)


@pytest.mark.parametrize("ref", ["", "0123456789abcde", "0123456789ABCDEF", "0123456789abcdeg"])
def test_a_malformed_ref_is_refused(ref: str) -> None:
    """It is reported as an invalid request, not as an unknown session."""
    assert ref_of("0123456789abcdef") == "0123456789abcdef"
    with pytest.raises(FrameRefused):
        ref_of(ref)


def test_a_kick_reason_is_safe_to_display() -> None:
    """It must be short and free of control characters."""
    assert kick_text(None) == ""
    assert kick_text("take a break") == "take a break"
    for text in ("x" * 141, "a\nb"):
        with pytest.raises(FrameRefused):
            kick_text(text)


@given(st.binary(max_size=200))
def test_any_bytes_are_taken_or_refused(data: bytes) -> None:
    """Nothing else is ever raised."""
    with contextlib.suppress(FrameRefused):
        assert decode_body(data, HeartbeatBody).session is not None


def test_a_body_beyond_the_limit_is_not_even_read() -> None:
    """WebSocket frames have the same limit."""
    with pytest.raises(FrameRefused) as refused:
        decode_body(b" " * 65_537, HeartbeatBody)
    assert refused.value.code is ErrorCode.TOO_BIG
    with pytest.raises(FrameRefused) as refused:
        decode_body(b"[" * 60_000, HeartbeatBody)
    assert refused.value.code is ErrorCode.BAD_FRAME


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (b" \n", "the body is empty"),
        (b'{"session":"x","session":"y"}', "the field 'session' appears twice"),
        (b'{"session":"x","rooms":{"a":{"n":1,"n":2}}}', "the field 'n' appears twice"),
        (rb'{"session":"\ud83d"}', "half of a surrogate pair"),
        (rb'{"session":"x","device":"\udc4b, and more"}', "half of a surrogate pair"),
        (b'{"session":"x","rooms":{"a":{"n":NaN}}}', "NaN is not a JSON value"),
    ],
)
def test_a_body_that_readers_may_disagree_on_is_refused(data: bytes, words: str) -> None:
    """WebSocket frames follow the same rules."""
    with pytest.raises(FrameRefused, match=words):
        decode_body(data, HeartbeatBody)


def blocks(**fields: Any) -> tuple[Hide, Hide]:
    return blocks_of(decode_body(json.dumps(fields).encode(), BlocksBody), ALICE)


def revocation(**fields: Any) -> Revoke | RevokeToken:
    return revocation_of(decode_body(json.dumps(fields).encode(), RevocationBody))


def test_blocks_are_normalised_and_named_once() -> None:
    assert blocks(add=["Zoe\u0308", "Zo\u00eb", "*"], remove=["bob"]) == (
        Hide(ALICE, ["Zo\u00eb", "*"]),
        Hide(ALICE, ["bob"], hidden=False),
    )
    most = [f"user-{index}" for index in range(BLOCKS_PER_COMMAND_MAX)]
    assert blocks(add=most)[0].watchers == most


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({}, "at least one watcher"),
        ({"add": ["bob", "alice"]}, r"add\[1\]: a user cannot be hidden from themselves"),
        ({"remove": [""]}, r"remove\[0\] is empty"),
        ({"add": ["bob"], "remove": ["bob"]}, "'bob' is in both"),
        ({"add": ["bob"] * BLOCKS_PER_COMMAND_MAX, "remove": ["eve"]}, "too_many"),
        ({"add": "bob"}, "Expected `array`"),
        ({"hide": ["bob"]}, "expected one of add, remove"),
    ],
)
def test_bad_blocks_are_refused_with_the_cause(fields: dict[str, Any], reason: str) -> None:
    with pytest.raises(FrameRefused, match=reason):
        blocks(**fields)


@pytest.mark.parametrize(
    ("fields", "command"),
    [
        ({"user": "alice"}, Revoke(ALICE)),
        ({"user": "alice", "issued_before": 1_764_000_000}, Revoke(ALICE, NOW)),
        ({"issued_before": 1_764_000_000.5}, Revoke(None, NOW + 500)),
        ({"user": "alice", "room": "team"}, Revoke(ALICE, room="room:team")),
        ({"jti": "e\u0308", "exp": 1_764_000_000}, RevokeToken("e\u0308", NOW)),
        ({"user": "alice", "users": ["b*", "eve", "b*"]}, Revoke(ALICE, watched=["b*", "eve"])),
        ({"user": "alice", "group": "room:a"}, Revoke("alice", room="group:room:a")),
        ({"jti": 17, "exp": 1_764_000_000}, RevokeToken("17", NOW)),
    ],
)
def test_each_form_of_a_revocation(fields: dict[str, Any], command: object) -> None:
    assert revocation(**fields) == command


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({}, "give user, issued_before, or jti"),
        ({"user": None, "issued_before": 1}, "got `null`"),
        ({"user": "", "issued_before": 1}, "user is empty"),
        ({"users": ["alice"], "issued_before": 1}, "users requires user"),
        ({"user": "alice", "rooms": ["a"]}, "unknown field"),
        ({"user": "alice", "users": []}, "users is empty"),
        ({"user": "alice", "users": ["bob", ""]}, r"users\[1\] is empty"),
        ({"user": "alice", "users": ["bob"] * (BLOCKS_PER_COMMAND_MAX + 1)}, "too_many"),
        ({"room": "team", "issued_before": 1}, "room requires user"),
        ({"group": "team", "issued_before": 1}, "group requires user"),
        ({"user": "alice", "group": ""}, "group is empty"),
        ({"user": "alice", "room": "a", "group": "a"}, "not both"),
        ({"user": "alice", "room": "user:bob"}, "is a user topic"),
        ({"issued_before": NOW}, "issued_before = 1764000000000: give seconds"),
        ({"issued_before": -1}, "give seconds"),
        ({"jti": "a", "exp": NOW}, "exp = 1764000000000: give seconds"),
        ({"jti": "a"}, "give both jti and exp"),
        ({"user": "alice", "exp": 1}, "give both jti and exp"),
        ({"user": "alice", "jti": "a", "exp": 1}, "leave out user"),
        ({"jti": "", "exp": 1}, "1 to 256 printable"),
        ({"jti": "a\n", "exp": 1}, "1 to 256 printable"),
    ],
)
def test_a_bad_revocation_is_refused_with_the_cause(fields: dict[str, Any], reason: str) -> None:
    with pytest.raises(FrameRefused, match=reason):
        revocation(**fields)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_body_may_start_with_a_byte_order_mark(encoding: str) -> None:
    body = '{"session": "tür"}'.encode(encoding)
    assert decode_body(body, HeartbeatBody).session == "tür"
    with pytest.raises(FrameRefused):
        decode_body(body[:-1], HeartbeatBody)
