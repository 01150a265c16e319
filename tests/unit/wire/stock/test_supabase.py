"""One connection of a Supabase client, as transcripts."""

import json
import re
from typing import Any

import pytest

from presence_actors.core.vocabulary import (
    Broadcast,
    Err,
    ErrorCode,
    Identity,
    Listen,
    Ok,
    Set,
    Sub,
    Unlisten,
    Unset,
    Unsub,
)
from presence_actors.wire.stock.broadcasts import BroadcastCache
from presence_actors.wire.stock.channels import CHANNELS_MAX, Introduction
from presence_actors.wire.stock.frames import NO_QUIRKS, PYTHON, Version, decode_frame
from presence_actors.wire.stock.presence import Rooms
from tests.golden import supabase_frames as golden
from tests.phoenix_wire import Line, diff, entry, frames_of, snap
from tests.phoenix_wire import line as phoenix_line
from tests.project_files import ROOT
from tests.supabase_wire import ALICE, LOBBY, join_params, line, said

OK = {"status": "ok", "response": {}}
JOINED = {"status": "ok", "response": {"postgres_changes": []}}
TRACK = {"type": "presence", "event": "track", "payload": {"mood": "calm"}}
ROOM = "room:lobby"


def error(reason: str) -> dict[str, object]:
    """Return the payload of a refusal."""
    return {"status": "error", "response": {"reason": reason}}


def joined(one: Line | None = None, ref: str = "1", **params: Any) -> Line:
    """Return a connection that has joined the lobby."""
    one = line() if one is None else one
    assert one.answers(ref, ref, LOBBY, "phx_join", join_params(**params)) == [
        [ref, ref, LOBBY, "phx_reply", JOINED]
    ]
    return one


# --- joining ------------------------------------------------------------------------------------


def test_a_join_listens_and_subscribes_but_does_not_track() -> None:
    """The reply waits until both requests are granted, and lists no `postgres_changes`."""
    one = line()
    turn = one.say("1", "1", LOBBY, "phx_join", join_params())
    assert turn.frames == []
    assert turn.messages == [Listen(id=1, topic=ROOM), Sub(id=2, topics=[ROOM])]
    assert isinstance(turn.introduction, Introduction)
    assert (turn.introduction.topic, turn.introduction.meta) == (ROOM, {})
    assert one.hear(Ok(id=1)) == []
    assert one.hear(Ok(id=2)) == [["1", "1", LOBBY, "phx_reply", JOINED]]


def test_one_room_looks_the_same_to_both_dialects() -> None:
    """What Phoenix clients see under `room:lobby`, Supabase clients see under `realtime:lobby`."""
    rooms = Rooms()
    one, other = joined(line(rooms=rooms)), phoenix_line(rooms=rooms).joined()
    message = snap(entry("alice", mood="calm"))
    mine, theirs = one.hear(message), other.hear(message)
    assert [mine[0][2], theirs[0][2]] == [LOBBY, ROOM]
    assert mine[0][3:] == theirs[0][3:]


@pytest.mark.parametrize(
    ("enabled", "hears"),
    [({}, True), (True, True), ("true", True), (False, False), ("false", False), (None, True)],
)
def test_presence_is_enabled_by_default(enabled: Any, hears: bool) -> None:
    """Older clients omit the option, and some send it as a string."""
    presence = {} if enabled == {} else {"enabled": enabled}
    turn = line().say("1", "1", LOBBY, "phx_join", join_params(presence=presence))
    assert (Sub in map(type, turn.messages)) is hears


def test_tracking_subscribes_a_channel_that_disabled_presence() -> None:
    """Until then it gets no state, even if the gateway has one for the room."""
    one = joined(presence={"enabled": False})
    assert one.hear(snap(entry("bob"))) == []
    turn = one.say("1", "2", LOBBY, "presence", TRACK)
    assert turn.messages == [
        Sub(topics=[ROOM]),
        Set(id=2, topic=ROOM, meta={"mood": "calm"}),
    ]
    (state,) = one.hear(snap(entry("bob")))
    assert state[3] == "presence_state"


@pytest.mark.parametrize(
    ("asked", "reason"),
    [
        ({"changes": [{"event": "*"}]}, "postgres_changes are not spoken here: this gateway has"),
        ({"broadcast": {"replay": {"since": 1}}}, "replay is not supported: broadcasts are not"),
        ({"broadcast": {"replication_ready": True}}, "replication_ready is not supported: this"),
        ({"private": True}, "a private channel needs a token with the claim rooms"),
    ],
)
def test_an_unsupported_option_is_refused_by_name(asked: Any, reason: str) -> None:
    """Otherwise an app would wait for events that never come, or treat a channel as private."""
    one = line()
    (answer,) = one.answers("1", "1", LOBBY, "phx_join", join_params(**asked))
    assert answer[4]["status"] == "error"
    assert answer[4]["response"]["reason"].startswith(reason)
    joined(one, "2", broadcast={"ack": True, "replication_ready": False})


def test_a_broadcast_that_is_to_be_kept_is_refused() -> None:
    """The client gets the reason if it expects a reply."""
    one = joined(broadcast={"ack": True})
    shout = {"type": "broadcast", "event": "shout", "payload": {}}
    reason = "persist is not supported: broadcasts are not stored"
    assert one.answers("1", "2", LOBBY, "broadcast", {**shout, "persist": {"ttl": 60}}) == [
        ["1", "2", LOBBY, "phx_reply", error(reason)]
    ]
    assert one.answers("1", "3", LOBBY, "broadcast", {**shout, "persist": False}) == [
        ["1", "3", LOBBY, "phx_reply", OK]
    ]
    words = ("1", "4", LOBBY, "shout", '{"persist":true}')
    sizes = bytes(len(word) for word in words)
    turn = one.dialog.receive(b"\x03" + sizes + b"\x01" + "".join(words).encode() + b"{}")
    assert frames_of(turn) == [["1", "4", LOBBY, "phx_reply", error(reason)]]


@pytest.mark.parametrize("topic", ["room:lobby", "lobby", "realtime:"])
def test_a_topic_that_names_no_room_is_refused(topic: str) -> None:
    """Only `realtime:` names rooms here."""
    (answer,) = line().answers("1", "1", topic, "phx_join", join_params())
    assert answer[4]["status"] == "error"


def test_a_channel_may_be_called_like_a_user() -> None:
    """Apps use such names for notifications. They are separate from the gateway's user topics."""
    turn = line().say("1", "1", "realtime:user:42", "phx_join", join_params())
    assert turn.messages == [Listen(id=1, topic="room:user:42"), Sub(id=2, topics=["room:user:42"])]


def test_one_channel_too_many_is_refused() -> None:
    """The token in the refused join is ignored."""
    one = line()
    for number in range(CHANNELS_MAX):
        one.say(str(number), str(number), f"realtime:{number}", "phx_join", join_params())
    turn = one.say("x", "x", "realtime:more", "phx_join", join_params(access_token="default/alice"))
    assert frames_of(turn)[0][4] == error("too many channels joined")
    assert turn.identity is None


def test_a_second_join_closes_the_first_incarnation() -> None:
    """The close has the old ref, and the old entry and subscriptions end."""
    one = joined()
    one.answers("1", "2", LOBBY, "presence", TRACK)
    turn = one.say("5", "5", LOBBY, "phx_join", join_params())
    assert frames_of(turn) == [["1", "1", LOBBY, "phx_close", {}]]
    assert turn.messages[:3] == [Unset(topic=ROOM), Unsub(topics=[ROOM]), Unlisten(topic=ROOM)]
    assert one.answers("1", "6", LOBBY, "presence", TRACK) == []


def test_a_refused_join_leaves_nothing_behind() -> None:
    """The granted part is undone and the channel is removed."""
    one = line()
    one.say("1", "1", LOBBY, "phx_join", join_params())
    one.hear(Ok(id=1))
    refused = Err(id=2, code=ErrorCode.TOO_MANY, message="too many")
    turn = one.dialog.on_message(refused)
    assert frames_of(turn) == [["1", "1", LOBBY, "phx_reply", error("too many")]]
    assert turn.messages == [Unsub(topics=[ROOM]), Unlisten(topic=ROOM)]
    (answer,) = one.answers("1", "2", LOBBY, "presence", TRACK)
    assert answer[4] == error("unmatched topic")


def test_a_leave_is_answered_and_ends_all() -> None:
    """The client waits for the reply, so a leave without a channel also succeeds."""
    one = joined()
    one.answers("1", "2", LOBBY, "presence", TRACK)
    turn = one.say("1", "3", LOBBY, "phx_leave", {})
    assert frames_of(turn) == [
        ["1", "3", LOBBY, "phx_reply", OK],
        ["1", "1", LOBBY, "phx_close", {}],
    ]
    assert turn.messages == [Unset(topic=ROOM), Unsub(topics=[ROOM]), Unlisten(topic=ROOM)]
    assert one.answers("1", "4", LOBBY, "phx_leave", {}) == [["1", "4", LOBBY, "phx_reply", OK]]


# --- presence -----------------------------------------------------------------------------------


@pytest.mark.parametrize("word", ["track", "TRACK"])
def test_track_sets_an_entry(word: str) -> None:
    """The promise of `track()` waits for the answer."""
    one = joined()
    turn = one.say("1", "2", LOBBY, "presence", {**TRACK, "event": word})
    assert turn.messages == [Set(id=3, topic=ROOM, meta={"mood": "calm"})]
    assert one.hear(Ok(id=3)) == [["1", "2", LOBBY, "phx_reply", OK]]


def test_untrack_removes_the_entry_and_keeps_the_subscription() -> None:
    """`Unset` is sent even if nothing is tracked: an earlier connection may have left an entry."""
    one = joined()
    untrack = {"type": "presence", "event": "untrack"}
    one.answers("1", "3", LOBBY, "presence", TRACK)
    for ref, request in (("4", 4), ("5", 5)):
        asked = one.say("1", ref, LOBBY, "presence", untrack).messages
        assert asked == [Unset(id=request, topic=ROOM)]
        gone = Err(id=request, code=ErrorCode.NOT_JOINED, message="not in room:lobby")
        assert one.hear(gone) == [["1", ref, LOBBY, "phx_reply", OK]]


def test_an_invalid_presence_push_is_refused() -> None:
    """The client receives the reason, and its channel stays open."""
    one = joined()
    huge = {**TRACK, "payload": {"a": "x" * 5_000}}
    (answer,) = one.answers("1", "2", LOBBY, "presence", huge)
    assert answer[4]["status"] == "error"
    (answer,) = one.answers("1", "3", LOBBY, "presence", {"event": "dance"})
    assert answer[4] == error("a presence event must be track or untrack")
    assert one.answers("1", "4", LOBBY, "presence", TRACK) == [["1", "4", LOBBY, "phx_reply", OK]]


def test_a_diff_comes_as_in_phoenix() -> None:
    """It has this client's spelling of the topic."""
    one = joined()
    one.hear(snap())
    (push,) = one.hear(diff(joins=(entry("bob"),)))
    assert push[:4] == ["1", None, LOBBY, "presence_diff"]
    assert list(push[4]["joins"]) == ["bob"]
    assert push[4]["leaves"] == {}


def test_the_configured_key_identifies_the_device() -> None:
    """The published presence key is still the user id."""

    def family(presence: dict[str, object], **params: Any) -> str:
        turn = line(**params).say("1", "1", LOBBY, "phx_join", join_params(presence=presence))
        assert turn.introduction is not None
        return turn.introduction.family

    assert family({"key": "tab-1"}) == family({"key": "tab-1"}, app="another")
    assert family({"key": "tab-1"}) != family({"key": "tab-2"})
    assert family({"key": ""}) == family({}) == family({}, apikey="default/renewed")
    assert family({"key": "tab-1"}, device_id="d") == family({"key": "tab-2"}, device_id="d")


# --- broadcasts ---------------------------------------------------------------------------------

SHOUT = {"type": "broadcast", "event": "shout", "payload": {"n": 1}}


def test_a_broadcast_gets_no_reply_by_default() -> None:
    one = joined()
    turn = one.say("1", "2", LOBBY, "broadcast", SHOUT)
    assert turn.frames == []
    assert turn.messages == [Broadcast(topic=ROOM, event="shout", payload=b'{"n":1}')]


def test_the_config_enables_broadcast_acks_and_echoes() -> None:
    one = joined(broadcast={"ack": True, "self": "true"})
    (word,) = one.say("1", "2", LOBBY, "broadcast", SHOUT).messages
    assert word == Broadcast(topic=ROOM, event="shout", payload=b'{"n":1}', echo=True, id=3)
    assert one.hear(Ok(id=3)) == [["1", "2", LOBBY, "phx_reply", OK]]
    one.say("1", "4", LOBBY, "broadcast", SHOUT)
    limited = Err(id=4, code=ErrorCode.RATE_LIMITED, message="too fast")
    assert one.hear(limited) == [["1", "4", LOBBY, "phx_reply", error("too fast")]]


def test_a_broadcast_is_delivered_in_the_framing_of_each_version() -> None:
    """Version 2 has the channel's `join_ref`, and version 1 has a null ref."""
    broadcasts = BroadcastCache()
    new, old = joined(line(broadcasts=broadcasts)), line(Version.V1, broadcasts=broadcasts)
    old.say({"topic": LOBBY, "event": "phx_join", "payload": join_params(), "ref": "1"})
    old.hear(Ok(id=1))
    old.hear(Ok(id=2))
    word = said()
    assert frames_of(new.dialog.on_broadcast(word)) == [["1", None, LOBBY, "broadcast", SHOUT]]
    assert frames_of(old.dialog.on_broadcast(word)) == [
        {"topic": LOBBY, "event": "broadcast", "payload": SHOUT, "ref": None}
    ]


def test_bytes_go_as_a_binary_frame_to_version_2_alone() -> None:
    """Kind 4: three sizes, an encoding, the texts, the bytes."""
    broadcasts = BroadcastCache()
    new, old = joined(line(broadcasts=broadcasts)), line(Version.V1, broadcasts=broadcasts)
    old.say({"topic": LOBBY, "event": "phx_join", "payload": join_params(), "ref": "1"})
    for request in (1, 2):
        old.hear(Ok(id=request))
    word = said("stroke", b"\x00\xff", binary=True)
    turn = new.dialog.on_broadcast(word)
    assert turn.binary
    assert turn.frames == [b"\x04\x0e\x06\x00\x00realtime:lobbystroke\x00\xff"]
    assert old.dialog.on_broadcast(word).frames == []


def test_a_binary_push_is_a_broadcast_of_bytes_or_of_json() -> None:
    """Newer clients send every broadcast as kind 3."""
    one = joined()
    head = bytes((3, 1, 1, 14, 5, 0))
    texts = b"12realtime:lobbyshout"
    turn = one.dialog.receive(head + b"\x01" + texts + b'{"n": 1}')
    assert turn.messages == [Broadcast(topic=ROOM, event="shout", payload=b'{"n":1}')]
    turn = one.dialog.receive(head + b"\x00" + texts + b"\xff")
    assert turn.messages == [Broadcast(topic=ROOM, event="shout", payload=b"\xff", binary=True)]
    turn = one.dialog.receive(head + b"\x01" + texts + b"\xff")
    assert frames_of(turn)[0][4]["status"] == "error"
    assert turn.messages == []


@pytest.mark.parametrize("name", ["café", "привет", "会议室", "🎉 party 🎉"])
def test_a_broadcast_is_known_by_its_channel_where_the_topic_is_garbled(name: str) -> None:
    """Before 2.111 realtime-js writes the low byte of each character, and counts an emoji twice."""
    topic = f"realtime:{name}"
    one = line()
    one.say("12", "12", topic, "phx_join", join_params())
    texts = ["12", "3", topic, "shout", ""]
    sizes = [len(text.encode("utf-16-le")) // 2 for text in texts]
    low = bytes(character.encode("utf-16-le")[0] for character in "".join(texts))
    frame = bytes((3, *sizes, 1)) + low.ljust(sum(sizes), b"\0") + b'{"n":1}'
    turn = one.dialog.receive(frame)
    assert turn.messages == [Broadcast(topic=f"room:{name}", event="shout", payload=b'{"n":1}')]


def test_only_a_joined_channel_receives_broadcasts() -> None:
    """A channel counts as joined only once its join is answered."""
    one = joined()
    assert one.dialog.on_broadcast(said(room="den")).frames == []
    one.say("5", "5", "realtime:den", "phx_join", join_params())
    assert one.dialog.on_broadcast(said(room="den")).frames == []


# --- tokens -------------------------------------------------------------------------------------


def test_the_token_of_the_first_join_may_replace_the_identity() -> None:
    """The key in the URL may be the app's, and the join's token the user's."""
    one = line()
    params = join_params(access_token="shop/bob")
    turn = one.say("1", "1", LOBBY, "phx_join", params)
    assert turn.identity == Identity("shop", "bob")  # type: ignore[arg-type]
    assert turn.introduction is not None


def test_a_newer_token_of_the_same_user_renews_the_connection() -> None:
    """An unchanged token, which every channel repeats, is ignored. So are API keys."""
    one = joined()
    for token in ("default/alice", None, "", "sb_publishable_x", 7):
        turn = one.say("1", None, LOBBY, "access_token", {"access_token": token})
        assert (turn.identity, turn.frames, turn.messages) == (None, [], [])
    newer = joined(line(apikey="old"))
    turn = newer.say("1", None, LOBBY, "access_token", {"access_token": "default/alice"})
    assert (turn.identity, turn.frames) == (ALICE, [])


def test_a_later_sign_in_changes_the_user_and_keeps_the_channels() -> None:
    """The key in the URL is the app's, and the user's token arrives after sign-in."""
    one = joined()
    one.answers("1", "2", LOBBY, "presence", TRACK)
    one.say("5", "5", "realtime:den", "phx_join", join_params(presence={"enabled": False}))
    turn = one.say("1", None, LOBBY, "access_token", {"access_token": "default/bob"})
    assert turn.frames == []
    assert turn.identity == Identity("default", "bob")  # type: ignore[arg-type]
    assert turn.introduction is not None
    # The den's join is still unanswered, and waits for the new request.
    assert turn.messages == [
        Listen(topic=ROOM),
        Sub(topics=[ROOM]),
        Listen(id=5, topic="room:den"),
    ]
    assert one.hear(Ok(id=4)) == []
    assert one.hear(Ok(id=5)) == [["5", "5", "realtime:den", "phx_reply", JOINED]]
    again = one.say("1", None, LOBBY, "access_token", {"access_token": "default/bob"})
    assert (again.identity, again.introduction, again.messages) == (None, None, [])


def signed_in(one: Line) -> Line:
    """Join the lobby as ann, and track."""
    one.joined(LOBBY, "1", **join_params(access_token="default/ann"))
    one.answers("1", "2", LOBBY, "presence", TRACK)
    one.hear(snap(entry("ann")))
    return one


@pytest.mark.parametrize(
    ("apikey", "token"),
    [("sb_publishable_x", "sb_publishable_x"), ("sb_publishable_x", None), ("expired", "expired")],
)
def test_a_sign_out_ends_the_session_and_passes_no_meta_on(apikey: str, token: str | None) -> None:
    one = signed_in(line(identity=None, apikey=apikey))
    out = one.say("1", None, LOBBY, "access_token", {"access_token": token})
    assert (out.signed_out, out.introduction) == (True, None)
    assert frames_of(out) == [["1", None, LOBBY, "presence_state", {}]]
    assert not one.say("1", None, LOBBY, "access_token", {"access_token": token}).signed_out
    (answer,) = one.answers("1", "3", LOBBY, "presence", TRACK)
    assert answer[4] == error("the user has signed out: send an access_token")
    (answer,) = one.answers("4", "4", "realtime:den", "phx_join", {"access_token": "shop/ben"})
    assert "namespace" in answer[4]["response"]["reason"]
    ben = one.say("1", None, LOBBY, "access_token", {"access_token": "default/ben"})
    assert (ben.identity.user, ben.introduction is not None) == ("ben", True)
    assert ben.messages == [Listen(topic=ROOM), Sub(topics=[ROOM])]


@pytest.mark.parametrize("token", ["default/alice", None])
def test_after_a_sign_out_the_shared_token_applies_again(token: str | None) -> None:
    out = signed_in(line()).say("1", None, LOBBY, "access_token", {"access_token": token})
    assert (out.identity, out.introduction.is_shared) == (ALICE, True)
    assert out.messages == [Listen(topic=ROOM), Sub(topics=[ROOM])]


def test_a_join_with_the_project_key_is_not_the_previous_users() -> None:
    one = signed_in(line(identity=None, apikey="sb_publishable_x"))
    assert not one.say("3", "3", "realtime:den", "phx_join", {"access_token": None}).signed_out
    turn = one.say("4", "4", "realtime:hall", "phx_join", {"access_token": "sb_publishable_x"})
    assert (turn.signed_out, turn.refused.code, turn.messages) == (True, ErrorCode.UNAUTHORIZED, [])


def test_a_join_may_bring_another_user_for_all_channels() -> None:
    """The incarnation that the join replaces ends with the previous user's session."""
    one = joined()
    one.answers("1", "2", LOBBY, "presence", TRACK)
    one.say("5", "5", "realtime:den", "phx_join", join_params(presence={"enabled": False}))
    turn = one.say("6", "6", LOBBY, "phx_join", join_params(access_token="default/bob"))
    assert frames_of(turn) == [["1", "1", LOBBY, "phx_close", {}]]
    assert turn.introduction is not None
    assert [type(message) for message in turn.messages] == [Listen, Listen, Sub]
    assert turn.messages[0] == Listen(id=5, topic="room:den")


def test_a_client_with_an_expired_key_joins_with_a_newer_token() -> None:
    """A client never updates the key in its URL."""
    one = line(identity=None, apikey="old")
    for params in (join_params(), join_params(access_token="old")):
        (answer,) = one.answers("1", "1", LOBBY, "phx_join", params)
        assert answer[4] == error("the token has expired: join with a newer one")
    turn = one.say("1", "2", LOBBY, "phx_join", join_params(access_token="default/alice"))
    assert (turn.identity, len(turn.messages)) == (ALICE, 2)
    assert turn.introduction is not None


def test_a_token_whose_key_is_being_loaded_makes_the_client_rejoin() -> None:
    turn = joined().say("1", None, LOBBY, "access_token", {"access_token": "unknown key"})
    assert frames_of(turn) == [["1", "1", LOBBY, "phx_error", {"reason": "try again"}]]
    assert turn.messages == [Unsub(topics=[ROOM]), Unlisten(topic=ROOM)]


@pytest.mark.parametrize("token", ["expired", "shop/alice"])
def test_a_refused_token_closes_the_channel_with_a_reason(token: str) -> None:
    """A `system` event, which the app can listen to, precedes the close."""
    one = joined()
    turn = one.say("1", None, LOBBY, "access_token", {"access_token": token})
    system, close = frames_of(turn)
    assert system[:4] == ["1", None, LOBBY, "system"]
    assert system[4] | {"message": ""} == {
        "extension": "system",
        "status": "error",
        "message": "",
        "channel": "lobby",
    }
    assert system[4]["message"]
    assert close == ["1", "1", LOBBY, "phx_close", {}]
    assert turn.messages == [Unsub(topics=[ROOM]), Unlisten(topic=ROOM)]


def test_a_join_with_a_token_that_is_refused_is_refused() -> None:
    """The client tries again with another one."""
    (answer,) = line().answers("1", "1", LOBBY, "phx_join", join_params(access_token="expired"))
    assert answer[4] == error("the token is refused")


# --- the rest -----------------------------------------------------------------------------------


def test_a_heartbeat_without_a_ref_is_answered_without_one() -> None:
    """The Python client sends such heartbeats."""
    assert line().answers(None, None, "phoenix", "heartbeat", {}) == [
        [None, None, "phoenix", "phx_reply", OK]
    ]
    (answer,) = line().answers(None, "7", "phoenix", "phx_join", {})
    assert answer[4] == error("unmatched topic")


def test_an_unknown_event_is_refused_and_harms_nothing() -> None:
    """So is a known event with a payload that is not an object."""
    one = joined()
    (answer,) = one.answers("1", "2", LOBBY, "dance", {})
    assert answer[4] == error("unknown event 'dance'")
    for event in ("presence", "broadcast", "access_token"):
        (answer,) = one.answers("1", "3", LOBBY, event, json.loads("[1]"))
        assert answer[4]["status"] == "error"
    assert one.answers("1", "4", LOBBY, "presence", TRACK)


def test_a_closed_connection_releases_its_rooms() -> None:
    rooms = Rooms()
    one = joined(line(rooms=rooms))
    joined_without = line(rooms=rooms)
    joined(joined_without, presence={"enabled": False})
    assert len(rooms) == 1
    one.dialog.closed()
    joined_without.dialog.closed()
    assert len(rooms) == 0


# --- golden frames ------------------------------------------------------------------------------

GOLDEN = ROOT / "tests" / "golden"


@pytest.mark.parametrize("version", list(Version))
@pytest.mark.parametrize("name", golden.CLIENT_V2)
def test_a_golden_frame_of_a_client_decodes_for_ever(name: str, version: Version) -> None:
    """Both versions decode to the same fields."""
    text = (GOLDEN / f"supabase-v{version}" / f"client-{name}.json").read_text(encoding="utf-8")
    frame = decode_frame(version, text)
    assert [frame.join_ref, frame.ref, frame.topic, frame.event, frame.payload] == (
        golden.CLIENT_V2[name]
    )


@pytest.mark.parametrize("version", list(Version))
def test_server_frames_match_the_golden_frames(version: Version) -> None:
    """Stock clients parse them; each file is checked."""
    folder = GOLDEN / f"supabase-v{version}"
    said_now = golden.server_frames(version)
    kept = {
        path.stem.removeprefix("server-"): path.read_bytes().removesuffix(b"\n")
        for path in folder.iterdir()
        if path.name.startswith("server-")
    }
    assert kept == said_now
    clients = {path.stem for path in folder.iterdir()} - {f"server-{name}" for name in kept}
    assert clients == {f"client-{name}" for name in golden.CLIENT_V2}


def test_the_document_shows_golden_frames() -> None:
    """What docs/clients/supabase.md shows is what goes over the wire."""
    document = (GOLDEN.parents[1] / "docs" / "clients/supabase.md").read_text(encoding="utf-8")
    shown = {
        text
        for block in re.findall(r"```json\n(.*?)```", document, re.DOTALL)
        for text in block.splitlines()
    }
    frames = {
        path.read_text(encoding="utf-8").strip() for path in (GOLDEN / "supabase-v2").glob("*.json")
    }
    assert shown
    assert shown <= frames


# --- kicks --------------------------------------------------------------------------------------


def test_a_kick_closes_every_channel_for_good() -> None:
    """After `phx_close` a client's channel is `closed` and does not rejoin."""
    alice = joined()
    assert alice.hear(Err(code=ErrorCode.KICKED, message="spam")) == [
        ["1", "1", LOBBY, "phx_close", {}]
    ]
    assert alice.hear(snap(entry("bob"))) == []


@pytest.mark.parametrize("python", [False, True])
def test_a_channel_that_is_left_in_version_1_is_closed(python: bool) -> None:
    """Swift and Kotlin clients wait for the close. Python's would apply it to a later channel."""
    one = line(Version.V1, quirks=PYTHON if python else NO_QUIRKS)
    # The Kotlin client joins without a ref.
    join = {"topic": LOBBY, "event": "phx_join", "payload": join_params(), "ref": None}
    (answer,) = one.answers(join)
    assert (answer["event"], answer["payload"]) == ("phx_reply", JOINED)
    answers = one.answers({**join, "event": "phx_leave", "payload": {}})
    assert [frame["event"] for frame in answers] == ["phx_reply"] + ["phx_close"] * (not python)
