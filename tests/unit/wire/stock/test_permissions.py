"""Tests permits and refusals in the Phoenix and Supabase dialogs."""

from typing import Any

import pytest

from presence_actors.core.grants import Action, Grants, Names, Permit
from presence_actors.core.ids import UserId
from presence_actors.core.vocabulary import Err, ErrorCode, Identity, Ok, Unset, Unsub
from presence_actors.edge.auth.tokens import PERMITS_PER_SECOND_MAX, PermitGate, TokenVerifier
from presence_actors.runtime.clock import SystemClock
from presence_actors.signing.tokens import mint, mint_permit
from presence_actors.wire.permit_claims import expiry_of, is_permit
from presence_actors.wire.stock.broadcasts import BroadcastCache
from presence_actors.wire.stock.frames import Version
from presence_actors.wire.stock.phoenix import PhoenixDialog
from presence_actors.wire.stock.presence import Rooms
from presence_actors.wire.stock.supabase import SupabaseDialog
from presence_actors.wire.validation import FrameRefused
from tests import supabase_wire
from tests.phoenix_wire import LOBBY, NAMESPACE, Line, diff, entry, frames_of, line, snap

KEY = b"thirty-two bytes that guard none"
VERIFIER = TokenVerifier(KEY)
CHANNEL = supabase_wire.LOBBY
MEMBER = Identity(NAMESPACE, UserId("alice"), grants=Grants(join=Names.literal(["lobby"])))


def permit_for(room: str = "lobby") -> str:
    return mint_permit("alice", key=KEY, join=[room])


def phoenix() -> Line:
    gate = PermitGate(VERIFIER, SystemClock())
    return Line(
        PhoenixDialog(
            version=Version.V2, namespace=NAMESPACE, params={}, rooms=Rooms(), verify_permit=gate
        )
    )


def supabase(identity: Identity = supabase_wire.ALICE) -> Line:
    return Line(
        SupabaseDialog(
            version=Version.V2,
            identity=identity,
            params={"apikey": "default/alice"},
            rooms=Rooms(),
            broadcasts=BroadcastCache(),
            verify=supabase_wire.verify,
            verify_permit=PermitGate(VERIFIER, SystemClock()),
        )
    )


def forbidden(action: Action, request: Any = None) -> Err:
    return Err(code=ErrorCode.FORBIDDEN, message="no", topic=LOBBY, action=action, id=request)


def pushes(frames: list[Any]) -> list[tuple[str, Any]]:
    return [(frame[3], frame[4]) for frame in frames]


def error(reason: str) -> tuple[str, Any]:
    return "phx_reply", {"status": "error", "response": {"reason": reason}}


def test_the_permit_of_a_join_reaches_the_machine_verified_and_nowhere_else() -> None:
    text = permit_for()
    turn = phoenix().say("1", "1", LOBBY, "phx_join", {"permit": text, "meta": {"a": 1}})
    plain = phoenix().say("1", "1", LOBBY, "phx_join", {"meta": {"a": 1}})
    assert [permit for permit, _ in turn.permits] == [VERIFIER.verify_permit(text)]
    assert turn.introduction == plain.introduction
    assert text not in repr(turn)


@pytest.mark.parametrize(
    "permit",
    [7, "nonsense", mint("alice", key=KEY, join=["lobby"])],
    ids=["number", "text", "login"],
)
def test_a_bad_permit_refuses_the_join_and_the_push(permit: object) -> None:
    for one, event in [(phoenix(), "phx_join"), (phoenix().joined(), "permit")]:
        turn = one.say("3", "4", LOBBY, event, {"permit": permit})
        assert "permit" in frames_of(turn)[0][4]["response"]["reason"]
        assert (turn.permits, turn.messages) == ([], [])


def test_a_permit_that_the_machine_refuses_undoes_the_whole_join() -> None:
    one = phoenix()
    turn = one.say("1", "1", LOBBY, "phx_join", {"permit": permit_for()})
    assert one.hear(Err(code=ErrorCode.FORBIDDEN, message="revoked", id=turn.permits[0][1])) == []
    assert one.grant(turn.messages[0]) == []
    last = one.dialog.on_message(Ok(id=turn.messages[1].id))
    assert pushes(frames_of(last)) == [error("revoked")]
    assert last.messages == [Unset(topic=LOBBY), Unsub(topics=[LOBBY])]


def test_a_pushed_permit_gets_the_answer_of_the_machine() -> None:
    for one, topic in [(phoenix().joined(), LOBBY), (supabase().joined(CHANNEL), CHANNEL)]:
        ((_, request),) = one.say("3", "4", topic, "permit", {"permit": permit_for()}).permits
        assert one.hear(Ok(id=request))[0][4]["status"] == "ok"
        assert one.answers("3", "5", topic, "permit", {})[0][4]["status"] == "error"


def test_a_client_that_may_only_watch_gets_a_channel_without_an_entry() -> None:
    one = line()
    enter, watch = one.say("1", "1", LOBBY, "phx_join", {}).messages
    assert one.hear(forbidden(Action.JOIN, enter.id)) == []
    assert one.grant(watch)[0][4] == {"status": "ok", "response": {"track": False}}
    assert "bob" in one.hear(snap(entry("bob")))[0][4]


def test_a_refused_channel_gets_the_reason_and_no_presence() -> None:
    one = line()
    enter, watch = one.say("1", "1", LOBBY, "phx_join", {}).messages
    one.hear(forbidden(Action.JOIN, enter.id))
    assert pushes(one.hear(forbidden(Action.WATCH, watch.id))) == [error("no")]
    assert one.hear(snap(entry("bob"))) == []


def test_a_channel_outlives_the_permission_to_join_and_ends_with_that_to_watch() -> None:
    one = line().joined()
    one.hear(snap())
    notice = {"action": "join", "reason": "no"}
    assert pushes(one.hear(forbidden(Action.JOIN))) == [("forbidden", notice)]
    assert one.hear(diff(joins=(entry("bob"),)))
    ended = pushes(one.hear(forbidden(Action.WATCH)))
    assert ended == [("forbidden", {**notice, "action": "watch"}), ("phx_close", {})]
    assert one.hear(diff(joins=(entry("carol"),))) == []


def test_a_revoked_token_closes_all_channels_so_that_none_is_joined_again() -> None:
    one = supabase().joined(CHANNEL)
    one.say("5", "5", "realtime:other", "phx_join", {})
    frames = pushes(one.hear(Err(code=ErrorCode.UNAUTHORIZED, message="revoked")))
    assert (frames[0][0], frames[0][1]["message"]) == ("system", "revoked")
    assert frames[1:] == [("phx_close", {}), error("revoked"), ("phx_close", {})]


def test_a_forbidden_broadcast_leaves_the_channel_open() -> None:
    assert supabase().joined(CHANNEL).hear(forbidden(Action.SAY)) == []


@pytest.mark.parametrize("field", ["permit", "access_token"])
def test_a_private_channel_takes_a_permit_for_its_own_room_only(field: str) -> None:
    for room, count in [("lobby", 1), ("other", 0)]:
        params = supabase_wire.join_params(private=True, **{field: permit_for(room)})
        turn = supabase().say("1", "1", CHANNEL, "phx_join", params)
        assert (len(turn.permits), bool(turn.messages), turn.identity) == (count, bool(count), None)


@pytest.mark.parametrize("token", ["default/anon", "sb_publishable_key"])
def test_signing_out_closes_a_private_channel(token: str) -> None:
    one = supabase(MEMBER).joined(CHANNEL, **supabase_wire.join_params(private=True))
    renewed = one.say("3", "4", CHANNEL, "access_token", {"access_token": permit_for()})
    assert [type(permit) for permit, _ in renewed.permits] == [Permit]
    frames = one.answers("3", "5", CHANNEL, "access_token", {"access_token": token})
    assert [frame[3] for frame in frames] == ["system", "phx_close"]


def test_unverified_claims_are_read_from_any_text() -> None:
    text = permit_for()
    assert (is_permit(text), expiry_of(text)) == (True, VERIFIER.verify_permit(text).expires)
    assert not is_permit(mint("alice", key=KEY))
    for nonsense in ["", "a.b.c", "a.é.c", "a.W10.c", "a.eyJleHAiOjFlMzA4fQ.c"]:
        assert (is_permit(nonsense), expiry_of(nonsense)) == (False, None)


def test_permits_are_verified_at_a_limited_rate_and_long_ones_cost_more() -> None:
    class Stopped:
        def now(self, at: Any = SystemClock().now()) -> Any:  # noqa: B008  # read once
            return at

    gate, codes = PermitGate(VERIFIER, Stopped()), []
    for _ in range(PERMITS_PER_SECOND_MAX // 50 + 1):
        with pytest.raises(FrameRefused) as refused:
            gate("x" * 49 * 1024)
        codes.append(refused.value.code)
    assert (set(codes[:-1]), codes[-1]) == ({ErrorCode.FORBIDDEN}, ErrorCode.RATE_LIMITED)
    assert refused.value.retry_after_ms
