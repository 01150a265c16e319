"""Tests one Phoenix connection: frames in, frames and machine messages out."""

import json
from typing import Any

import pytest

from presence_actors.core.limits import CLIENT_FRAME_BYTES_MAX, META_BYTES_MAX
from presence_actors.core.vocabulary import (
    Err,
    ErrorCode,
    Goaway,
    Ok,
    Pong,
    Quality,
    Set,
    Sub,
    Unset,
    Unsub,
    ViewFrame,
)
from presence_actors.wire.stock.channels import CHANNELS_MAX, Introduction, Turn
from presence_actors.wire.stock.frames import Version
from presence_actors.wire.stock.presence import Rooms, phx_ref
from presence_actors.wire.validation import FrameRefused
from tests.phoenix_wire import LOBBY, diff, entry, frames_of, line, snap

OK = {"status": "ok", "response": {}}


def error(reason: str) -> dict[str, object]:
    """Return the payload of a refusal."""
    return {"status": "error", "response": {"reason": reason}}


# --- control ------------------------------------------------------------------------------------


@pytest.mark.parametrize("ref", ["7", 7, None])
def test_a_heartbeat_is_answered_with_its_own_ref(ref: object) -> None:
    """Otherwise the client treats the connection as dead. The stock Python one sends null."""
    assert line().answers(None, ref, "phoenix", "heartbeat", {}) == [
        [None, ref, "phoenix", "phx_reply", OK]
    ]


def test_the_heartbeat_topic_cannot_be_joined() -> None:
    answer = [None, "7", "phoenix", "phx_reply", error("unmatched topic")]
    assert line().answers(None, "7", "phoenix", "phx_join", {}) == [answer]


# --- join ---------------------------------------------------------------------------------------


def test_a_join_sets_an_entry_and_subscribes() -> None:
    """The first join introduces the client. The reply waits until both requests are granted."""
    alice = line(device="tablet", device_id="d1")
    turn = alice.say("3", "4", LOBBY, "phx_join", {"meta": {"mood": "fine"}})
    assert turn.frames == []
    assert turn.messages == [
        Set(id=1, topic=LOBBY, meta={"mood": "fine"}),
        Sub(id=2, topics=[LOBBY]),
    ]
    introduction = turn.introduction
    assert isinstance(introduction, Introduction)
    assert (introduction.device, introduction.topic) == ("tablet", LOBBY)
    assert introduction.meta == {"mood": "fine"}
    assert alice.hear(Ok(id=1)) == []
    assert alice.hear(Ok(id=2)) == [["3", "4", LOBBY, "phx_reply", OK]]


def test_a_second_channel_has_no_introduction() -> None:
    """All channels of a socket share one session."""
    alice = line().joined()
    turn = alice.say("5", "5", "room:side", "phx_join", {})
    assert turn.introduction is None
    assert turn.messages == [Set(id=3, topic="room:side", meta={}), Sub(id=4, topics=["room:side"])]


def test_a_join_without_join_ref_is_known_by_its_ref() -> None:
    """Clients of version 1 send none."""
    alice = line()
    assert alice.answers(None, "9", LOBBY, "phx_join", {}) == [["9", "9", LOBBY, "phx_reply", OK]]
    assert alice.hear(snap())[0][0] == "9"


def test_a_join_without_tracking_only_subscribes() -> None:
    """With `track: false` the client has no entry until it pushes `track`."""
    alice = line()
    turn = alice.say("3", "3", LOBBY, "phx_join", {"track": False})
    assert turn.messages == [Sub(id=1, topics=[LOBBY])]
    assert alice.hear(Ok(id=1)) == [["3", "3", LOBBY, "phx_reply", OK]]
    assert alice.say("3", "4", LOBBY, "track", {"a": 1}).messages == [
        Set(id=2, topic=LOBBY, meta={"a": 1})
    ]


def test_socket_params_give_the_default_meta() -> None:
    """The client encodes nested params as `meta[mood]=fine`."""
    params: Any = {"meta[mood]": "fine", "meta[n]": "1"}
    alice = line(**params)
    assert alice.say("3", "3", LOBBY, "phx_join", {}).messages[0] == Set(
        id=1, topic=LOBBY, meta={"mood": "fine", "n": "1"}
    )


@pytest.mark.parametrize("topic", ["user:alice", "lobby", "realtime:lobby", "", "room", "rooms:x"])
def test_only_rooms_can_be_joined(topic: str) -> None:
    """This excludes user topics, which only gateways write."""
    reason = f"unmatched topic {topic!r}; begin it with 'room:'"
    answer = ["3", "4", topic, "phx_reply", error(reason)]
    assert line().answers("3", "4", topic, "phx_join", {}) == [answer]


@pytest.mark.parametrize(
    ("topic", "params"),
    [
        ("room:" + "x" * 200, {}),
        ("room:", {}),
        ("room:a\nb", {}),
        (LOBBY, None),
        (LOBBY, []),
        (LOBBY, {"meta": "text"}),
        (LOBBY, {"meta": {"a": "x" * META_BYTES_MAX}}),
        (LOBBY, {"meta": {"a": [[[[[[[[[1]]]]]]]]]}}),
        (LOBBY, {"meta": {"a": 1 << 53}}),
    ],
)
def test_an_invalid_join_is_refused_with_a_reason(topic: str, params: object) -> None:
    """It leaves no state behind, so a later join succeeds."""
    alice = line()
    [(join_ref, ref, same, event, payload)] = alice.answers("3", "4", topic, "phx_join", params)
    assert (join_ref, ref, same, event) == ("3", "4", topic, "phx_reply")
    assert payload["status"] == "error"
    assert len(payload["response"]["reason"]) > 10
    alice.joined()


def test_the_join_of_one_channel_too_many_is_refused() -> None:
    """Existing channels stay open, and leaving one frees a slot."""
    alice = line()
    for number in range(CHANNELS_MAX):
        alice.joined(f"room:{number}", ref=str(number))
    join: tuple[object, ...] = ("x", "x", "room:more", "phx_join", {})
    answer = ["x", "x", "room:more", "phx_reply", error("too many channels joined")]
    assert alice.answers(*join) == [answer]
    assert alice.answers(None, "y", "room:7", "phx_leave", {})[0][4] == OK
    assert alice.answers(*join)[0][4] == OK


def test_what_the_machine_refuses_is_refused_to_the_client() -> None:
    """Any part of the join that was granted is undone."""
    alice = line()
    turn = alice.say("3", "3", LOBBY, "phx_join", {})
    assert [type(message) for message in turn.messages] == [Set, Sub]
    refused = alice.dialog.on_message(Err(id=1, code=ErrorCode.RATE_LIMITED, message="slow down"))
    assert frames_of(refused) == [["3", "3", LOBBY, "phx_reply", error("slow down")]]
    assert refused.messages == [Unset(topic=LOBBY), Unsub(topics=[LOBBY])]
    assert alice.hear(Ok(id=2)) == []
    assert alice.hear(snap()) == []


def test_a_second_join_closes_the_first_incarnation() -> None:
    """The close has the old `join_ref` and precedes the reply. The new channel needs a state."""
    alice = line().joined(ref="3")
    alice.hear(snap(entry("alice")))
    frames = alice.answers("8", "8", LOBBY, "phx_join", {"meta": {"again": True}})
    assert frames == [
        ["3", "3", LOBBY, "phx_close", {}],
        ["8", "8", LOBBY, "phx_reply", OK],
    ]
    assert alice.hear(diff(joins=(entry("bob"),)))[0][3] == "phx_error"


def test_a_second_join_that_does_not_track_takes_the_entry_back() -> None:
    """The old incarnation had an entry, and the new one only subscribes.

    `Unsub` comes first. Otherwise a diff for the old one could reach the new one before its state.
    """
    alice = line().joined()
    turn = alice.say("8", "8", LOBBY, "phx_join", {"track": False})
    assert turn.messages == [
        Unsub(topics=[LOBBY]),
        Unset(topic=LOBBY),
        Sub(id=3, topics=[LOBBY]),
    ]


# --- pushes -------------------------------------------------------------------------------------


def test_track_and_untrack_are_answered_when_they_are_granted() -> None:
    """The reply has the push's ref and the channel's `join_ref`."""
    alice = line().joined()
    track = alice.say("3", "4", LOBBY, "track", {"mood": "new"})
    assert track.messages == [Set(id=3, topic=LOBBY, meta={"mood": "new"})]
    assert alice.hear(Ok(id=3)) == [["3", "4", LOBBY, "phx_reply", OK]]
    untrack = alice.say("3", "5", LOBBY, "untrack", {})
    assert untrack.messages == [Unset(id=4, topic=LOBBY)]
    assert alice.hear(Ok(id=4)) == [["3", "5", LOBBY, "phx_reply", OK]]
    assert alice.answers("3", "6", LOBBY, "untrack", {}) == [["3", "6", LOBBY, "phx_reply", OK]]


def test_a_push_without_ref_gets_no_reply() -> None:
    alice = line().joined()
    assert alice.answers("3", None, LOBBY, "track", {}) == []
    assert alice.answers("3", None, LOBBY, "dance", {}) == []
    assert alice.answers(None, None, "room:other", "dance", {}) == []


def test_an_untrack_that_comes_too_late_is_fine() -> None:
    """The entry may already have been removed. Other refusals reach the client."""
    alice = line().joined()
    alice.say("3", "4", LOBBY, "untrack", {})
    gone = Err(id=3, code=ErrorCode.NOT_JOINED, message="not in it")
    assert alice.hear(gone) == [["3", "4", LOBBY, "phx_reply", OK]]
    alice.say("3", "5", LOBBY, "track", {})
    busy = Err(id=4, code=ErrorCode.RATE_LIMITED, message="slow down")
    assert alice.hear(busy) == [["3", "5", LOBBY, "phx_reply", error("slow down")]]


def test_a_ref_of_the_server_cannot_be_forged() -> None:
    """Fields reserved for the server are removed from metas."""
    alice = line().joined()
    forged = {"mood": "fine", "phx_ref": "x", "phx_ref_prev": "y", "phx_refs": 1}
    assert alice.say("3", "4", LOBBY, "track", forged).messages == [
        Set(id=3, topic=LOBBY, meta={"mood": "fine"})
    ]


@pytest.mark.parametrize("payload", [None, [], "x", {"a": "x" * META_BYTES_MAX}])
def test_a_meta_that_cannot_be_shown_is_refused(payload: object) -> None:
    """The channel and its previous meta remain."""
    alice = line().joined()
    [answer] = alice.answers("3", "4", LOBBY, "track", payload)
    assert answer[4]["status"] == "error"
    assert alice.answers("3", "5", LOBBY, "track", {})[0][4] == OK


def test_an_unknown_event_is_refused_and_harms_nothing() -> None:
    """Only presence events are supported."""
    alice = line().joined()
    answer = ["3", "4", LOBBY, "phx_reply", error("unknown event 'shout'")]
    assert alice.answers("3", "4", LOBBY, "shout", {"a": 1}) == [answer]
    assert alice.answers(None, "5", LOBBY, "track", {}) == [["3", "5", LOBBY, "phx_reply", OK]]


def test_a_push_to_a_topic_that_is_not_joined_is_refused() -> None:
    """The reason is the one that Phoenix gives."""
    answer = ["3", "4", LOBBY, "phx_reply", error("unmatched topic")]
    assert line().answers("3", "4", LOBBY, "track", {}) == [answer]


@pytest.mark.parametrize("event", ["track", "untrack", "shout", "phx_leave"])
def test_what_was_meant_for_an_earlier_incarnation_is_dropped(event: str) -> None:
    """There is no reply, since the channel that would wait for it is gone."""
    alice = line().joined(ref="8")
    assert alice.say("3", "4", LOBBY, event, {}) == Turn()


# --- leave --------------------------------------------------------------------------------------


def test_a_leave_is_answered_and_closes_the_channel() -> None:
    """The reply is immediate and does not wait for the machine."""
    alice = line().joined()
    turn = alice.say("3", "9", LOBBY, "phx_leave", {})
    assert frames_of(turn) == [
        ["3", "9", LOBBY, "phx_reply", OK],
        ["3", "3", LOBBY, "phx_close", {}],
    ]
    assert turn.messages == [Unset(topic=LOBBY), Unsub(topics=[LOBBY])]
    assert alice.hear(snap()) == []


def test_untrack_and_leave_remove_the_entry_of_an_earlier_connection() -> None:
    """This connection tracked nothing, but an earlier entry may still be in its grace period."""
    alice = line().joined(track=False)
    assert alice.say("3", "8", LOBBY, "untrack", {}).messages == [Unset(id=2, topic=LOBBY)]
    nothing = Err(id=2, code=ErrorCode.NOT_JOINED, message="not in room:lobby")
    assert [answer[4]["status"] for answer in alice.hear(nothing)] == ["ok"]
    turn = alice.say("3", "9", LOBBY, "phx_leave", {})
    assert turn.messages == [Unset(topic=LOBBY), Unsub(topics=[LOBBY])]


def test_leaving_a_topic_that_is_not_joined_is_fine() -> None:
    """A client sends this after its join times out."""
    assert line().answers("3", "9", LOBBY, "phx_leave", {}) == [["3", "9", LOBBY, "phx_reply", OK]]


def test_two_spellings_of_a_room_are_one_channel() -> None:
    """Topics are normalised, but frames use the client's own spelling."""
    composed, decomposed = "room:Zo\u00eb", "room:Zoe\u0308"
    alice = line().joined(decomposed)
    answers = alice.answers("5", "5", composed, "phx_join", {})
    assert answers[0] == ["3", "3", decomposed, "phx_close", {}]
    assert alice.answers("5", "6", decomposed, "track", {})[0][4] == OK
    assert alice.answers("5", "6", "room:\u00e9\n", "track", {})[0][4]["status"] == "error"


# --- presence -----------------------------------------------------------------------------------


def test_the_state_comes_with_the_join_ref_of_its_join() -> None:
    """So do the diffs that follow."""
    alice = line().joined()
    here = entry("alice", mood="fine")
    [state] = alice.hear(snap(here))
    ref = phx_ref(here)
    meta = {"status": "online", "device": "web", "mood": "fine", "phx_ref": ref}
    assert state == ["3", None, LOBBY, "presence_state", {"alice": {"metas": [meta]}}]
    [change] = alice.hear(diff(joins=(entry("bob"),)))
    assert change[:4] == ["3", None, LOBBY, "presence_diff"]
    assert set(change[4]) == {"joins", "leaves"}
    assert set(change[4]["joins"]) == {"bob"}
    assert change[4]["leaves"] == {}


def test_a_diff_that_continues_no_state_ends_the_channel() -> None:
    """`phx_error` makes the client rejoin and get a state."""
    alice = line().joined()
    turn = alice.dialog.on_message(diff(joins=(entry("bob"),)))
    assert frames_of(turn) == [["3", "3", LOBBY, "phx_error", {"reason": "out of step"}]]
    assert turn.messages == [Unset(topic=LOBBY), Unsub(topics=[LOBBY])]
    alice.joined(ref="4")


def test_nothing_is_sent_for_rooms_that_are_not_joined() -> None:
    """Changes can still arrive after a leave."""
    alice = line().joined("room:other")
    assert alice.hear(snap(entry("bob"))) == []
    assert alice.hear(diff(joins=(entry("bob"),))) == []


def test_messages_without_a_phoenix_equivalent_are_dropped() -> None:
    """Older clients treat unknown events as errors."""
    alice = line().joined()
    for message in (
        Pong(t=None, server_ms=1),  # type: ignore[arg-type]
        Goaway(reason="restart"),
        ViewFrame(scope=LOBBY, quality=Quality.PARTIAL),
        Ok(id="unknown"),
        Ok(id=99),
        Err(id=99, code=ErrorCode.TOO_MANY, message="x"),
        Err(code=ErrorCode.TOKEN_EXPIRED, message="x"),
    ):
        assert alice.dialog.on_message(message) == Turn()


def test_a_room_is_forgotten_with_its_last_channel() -> None:
    """A leave, a second join and a disconnect each release a channel."""
    rooms = Rooms()
    alice, bob = line(rooms=rooms).joined(), line(rooms=rooms).joined()
    alice.joined("room:side", ref="4")
    assert len(rooms) == 2
    alice.say("4", "5", "room:side", "phx_leave", {})
    assert len(rooms) == 1
    alice.say("6", "6", LOBBY, "phx_join", {})
    alice.dialog.closed()
    assert len(rooms) == 1
    bob.dialog.closed()
    bob.dialog.closed()
    assert len(rooms) == 0


# --- version 1 and binary frames ----------------------------------------------------------------


def test_version_1_has_objects_without_join_ref() -> None:
    """`ref` is always present, because the stock Python client's parser requires it."""
    alice = line(Version.V1)
    join = {"topic": LOBBY, "event": "phx_join", "payload": {}, "ref": "1"}
    assert alice.answers(join) == [
        {"topic": LOBBY, "event": "phx_reply", "payload": OK, "ref": "1"}
    ]
    [state] = alice.hear(snap())
    assert state == {"topic": LOBBY, "event": "presence_state", "payload": {}, "ref": None}
    leave = {"topic": LOBBY, "event": "phx_leave", "payload": {}, "ref": "2"}
    assert alice.answers(leave)[1] == {
        "topic": LOBBY,
        "event": "phx_close",
        "payload": {},
        "ref": "1",
    }


def test_both_versions_receive_the_same_payloads() -> None:
    """Only the framing differs."""
    rooms = Rooms()
    old, new = line(Version.V1, rooms=rooms), line(rooms=rooms).joined()
    old.answers({"topic": LOBBY, "event": "phx_join", "payload": {}, "ref": "1"})
    for message in (snap(entry("alice")), diff(joins=(entry("bob"),))):
        [one], [other] = old.hear(message), new.hear(message)
        assert one["payload"] == other[4]
        assert one["event"] == other[3]


def binary(join_ref: str, ref: str, topic: str, event: str, payload: bytes) -> bytes:
    """Encode a client's binary push."""
    texts = [text.encode() for text in (join_ref, ref, topic, event)]
    return bytes([0, *map(len, texts)]) + b"".join(texts) + payload


def test_a_binary_push_gets_an_error_reply() -> None:
    """No event accepts a binary payload."""
    alice = line().joined()
    turn = alice.dialog.receive(binary("3", "4", LOBBY, "shout", b"\x00\xff"))
    answer = ["3", "4", LOBBY, "phx_reply", error("unknown event 'shout'")]
    assert frames_of(turn) == [answer]
    [track] = frames_of(alice.dialog.receive(binary("3", "5", LOBBY, "track", b"{}")))
    assert track[4] == error("a meta must be an object")


@pytest.mark.parametrize("version", Version)
@pytest.mark.parametrize(
    ("topic", "payload", "reason"),
    [
        # JavaScript sends a lone surrogate for a split emoji, and Python NaN for a missing number.
        (LOBBY, {"mood": "\ud83d"}, "half of a surrogate pair"),
        ("room:\ud83d", {}, "half of a surrogate pair"),
        (LOBBY, {"temperature": float("nan")}, "NaN is not a JSON value"),
    ],
)
def test_a_frame_that_others_could_not_read_is_refused_with_the_reason(
    version: Version, topic: str, payload: object, reason: str
) -> None:
    """Otherwise the client would get no reply, and be disconnected after the sixth such frame."""
    if version is Version.V1:
        frame = {"topic": topic, "event": "phx_join", "payload": payload, "ref": "4"}
        (refused,) = line(version).answers(frame)
        found = (refused["topic"], refused["ref"], refused["payload"])
    else:
        (refused,) = line(version).answers("4", "4", topic, "phx_join", payload)
        found = (refused[2], refused[1], refused[4])
    assert found[:2] == (topic, "4")
    assert found[2]["status"] == "error"
    assert reason in found[2]["response"]["reason"]


# --- what cannot be answered --------------------------------------------------------------------


@pytest.mark.parametrize(
    ("version", "frame"),
    [
        (Version.V2, ""),
        (Version.V2, "{"),
        (Version.V2, "{}"),
        (Version.V2, "null"),
        (Version.V2, '["1","1","room:lobby","phx_join"]'),
        (Version.V2, '["1","1",null,"phx_join",{}]'),
        (Version.V2, '["1","1","room:lobby",7,{}]'),
        (Version.V2, '[{},"1","room:lobby","phx_join",{}]'),
        (Version.V2, '["1",true,"room:lobby","phx_join",{}]'),
        (Version.V2, '["1",1.5,"room:lobby","phx_join",{}]'),
        (Version.V2, json.dumps(["1", "r" * 200, LOBBY, "phx_join", {}])),
        (Version.V2, json.dumps(["1", 1 << 64, LOBBY, "phx_join", {}])),
        (Version.V2, "\ud800"),
        (Version.V2, "[" * 10_000),
        (Version.V2, b""),
        (Version.V2, b"\x00\x01"),
        (Version.V2, b"\x01\x00\x00\x00\x00"),
        (Version.V2, b"\x00\x00\x00\x05\x00room"),
        (Version.V2, b"\x00\x00\x00\x01\x00\xff"),
        (Version.V1, "[]"),
        (Version.V1, '{"event":"phx_join"}'),
        (Version.V1, b"\x00\x00\x00\x00\x00"),
    ],
)
def test_a_malformed_frame_is_refused(version: Version, frame: str | bytes) -> None:
    """There is no ref to answer to; the edge counts such frames."""
    with pytest.raises(FrameRefused) as refused:
        line(version).dialog.receive(frame)
    assert refused.value.code is ErrorCode.BAD_FRAME
    assert refused.value.message


def test_elements_after_the_fifth_are_ignored() -> None:
    """A newer client may send more."""
    assert line().answers(None, "1", "phoenix", "heartbeat", {}, "more") != []


def test_a_frame_above_the_limit_that_cannot_be_read_is_too_big() -> None:
    """No reply is possible, and this code closes the connection."""
    with pytest.raises(FrameRefused) as refused:
        line().dialog.receive(" " * (CLIENT_FRAME_BYTES_MAX + 1))
    assert refused.value.code is ErrorCode.TOO_BIG


# --- kicks --------------------------------------------------------------------------------------


def test_a_kick_closes_every_channel_for_good() -> None:
    """A stock client does not rejoin after `phx_close`."""
    alice = line()
    for ref, room in (("1", LOBBY), ("2", "room:yard")):
        alice.say(ref, ref, room, "phx_join", {})
    turn = alice.dialog.on_message(Err(code=ErrorCode.KICKED, message="spam"))
    assert frames_of(turn) == [
        ["1", "1", LOBBY, "phx_close", {}],
        ["2", "2", "room:yard", "phx_close", {}],
    ]
    assert turn.messages == []
    assert frames_of(alice.dialog.on_message(snap(entry("bob")))) == []
