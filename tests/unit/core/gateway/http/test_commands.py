"""What commands write to the replica, and when they are answered."""

import pytest

from presence_actors.core.commands import (
    AmendIntent,
    Choose,
    Command,
    Kick,
    Publish,
    ReadIntent,
    Withdraw,
    http_session_id,
)
from presence_actors.core.effects import CommandResult, GatewayEffect
from presence_actors.core.events import ActRequested, DrainCancelled, DrainRequested
from presence_actors.core.ids import Namespace, RequestId, SessionId, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import (
    COMMANDS_PENDING_MAX,
    HTTP_SESSIONS_PER_USER_MAX,
    REPEAT_MS_MAX,
    RESUME_MAX,
)
from presence_actors.core.shared.end_requests import is_end_request
from presence_actors.core.values import LeaveReason, decode_end, decode_entry, decode_intent
from presence_actors.core.vocabulary import Amend, ErrorCode, Intent
from tests.unit.core.builders import LOBBY, WALL
from tests.unit.core.gateway.gateway_stage import KNOBS, Stage

ALICE = UserId("alice")
DOOR = http_session_id("door")
OWN_DOOR = ("default/user:alice", "alice", DOOR)
LOBBY_DOOR = (LOBBY, "alice", DOOR)


def asks(stage: Stage, command: Command, *, request: int = 1) -> list[GatewayEffect]:
    """Submit a command."""
    return stage.happens(ActRequested(RequestId(request), Namespace("default"), command))


def acted(effects: list[GatewayEffect]) -> list[CommandResult]:
    """Return the command results among the effects."""
    return [effect for effect in effects if isinstance(effect, CommandResult)]


def posts(*, meta: object = 1, session: SessionId = DOOR, lease_ms: int = 60_000) -> Publish:
    """Return a post that puts Alice's device "door" into the lobby."""
    rooms: dict[str, dict[str, object]] = {"room:lobby": {"a": meta}}
    return Publish(ALICE, session, "online", "door", rooms, lease_ms)


def refusal(effects: list[GatewayEffect]) -> ErrorCode:
    """Return the error code of the only command result."""
    (answer,) = acted(effects)
    assert answer.refusal is not None
    return answer.refusal.code


def test_a_choose_command_is_answered_when_a_replica_has_the_intent() -> None:
    """An `ok` means that the intent survives this gateway."""
    stage = Stage()
    assert acted(asks(stage, Choose(ALICE, Intent(status="dnd")))) == []
    assert acted(stage.ticks()) == [CommandResult(RequestId(1), WallMs(WALL + stage.at - 50))]
    (row,) = stage.replica.chosen
    assert (row.key, decode_intent(row.value).status) == (
        ("default/user:alice", "alice", "intent"),
        "dnd",
    )


def test_a_zone_that_is_taken_over_confirms_no_write_until_that_is_undone() -> None:
    stage, hide = Stage(), Choose(ALICE, Intent(status="invisible"))
    asks(stage, posts())
    stage.ticks()
    stage.happens(DrainRequested("takeover", to=["ws://b"], pause_ms=500))
    stage.happens(DrainRequested("the gateway stops"))
    assert refusal(asks(stage, hide)) is ErrorCode.UNAVAILABLE
    for harmless in (ReadIntent(ALICE), Withdraw(ALICE, DOOR)):
        assert [one.refusal for one in acted(asks(stage, harmless) + stage.ticks())] == [None]
    assert not stage.replica.chosen
    stage.happens(DrainCancelled())
    stage.happens(DrainRequested("a restart", to=["ws://a"]))
    assert [one.refusal for one in acted(asks(stage, hide) + stage.ticks())] == [None]


def test_a_kick_ends_the_session_when_its_end_request_comes_back() -> None:
    """The gateway that wrote the request applies it like any other, and closes the connection."""
    stage = Stage()
    stage.enters()
    asks(stage, Kick(ALICE, text="enough"))
    effects = stage.ticks()
    assert [answer.refusal for answer in acted(effects)] == [None]
    (dismissal,) = [row for row in stage.replica.rows.values() if is_end_request(row)]
    assert not dismissal.live
    effects += stage.ticks()
    own = stage.replica.heard["default/user:alice", "alice", "s1"]
    assert decode_end(own.value).reason == LeaveReason.KICKED
    told = [effect for effect in effects if not isinstance(effect, CommandResult)]
    assert [type(effect).__name__ for effect in told][-2:] == ["Deliver", "CloseClient"]
    assert stage.machine.inspect().sessions == 0


def test_a_post_is_answered_when_each_replica_has_its_entries() -> None:
    """It writes to the user's topic and to the room, and returns the session's start."""
    stage = Stage()
    assert acted(asks(stage, posts())) == []
    (answer,) = acted(stage.ticks())
    assert answer.refusal is None
    for key in (OWN_DOOR, LOBBY_DOOR):
        entry = decode_entry(stage.replica.rows[key].value)
        assert (entry.device, entry.since) == ("door", answer.at)


def test_a_post_that_changes_nothing_costs_nothing() -> None:
    """It is answered in the same event, and nothing is written."""
    stage = Stage()
    asks(stage, posts())
    stage.ticks()
    written = len(stage.replica.written)
    (answer,) = acted(asks(stage, posts(), request=2))
    assert answer.refusal is None
    stage.ticks()
    assert len(stage.replica.written) == written


def test_a_repeated_post_waits_until_the_first_is_acknowledged() -> None:
    """Otherwise its answer would confirm rows that no replica has."""
    stage = Stage()
    asks(stage, posts())
    stage.passes(stage.knobs.flush_ms)
    stage.replica.is_there = False
    asks(stage, posts(meta=2), request=2)
    assert acted(asks(stage, posts(meta=2), request=3)) == []
    assert acted(stage.passes(stage.knobs.resend_ms)) == []


def test_a_first_post_is_refused_while_the_shard_is_unsynced() -> None:
    """The session might exist or have been kicked. Nothing is written."""
    stage = Stage(ready=False)
    assert acted(asks(stage, posts())) == []
    assert refusal(stage.passes(KNOBS.snapshot_wait_ms)) is ErrorCode.UNAVAILABLE
    assert OWN_DOOR not in stage.replica.rows


def test_a_lease_that_is_not_renewed_ends_the_session() -> None:
    """The reason is `timeout`, as for a lost connection, but there is no grace period."""
    stage = Stage()
    asks(stage, posts(lease_ms=5_000))
    stage.ticks()
    stage.passes(4_000)
    asks(stage, posts(lease_ms=5_000), request=2)
    stage.passes(4_900)
    assert stage.replica.rows[OWN_DOOR].live
    stage.passes(300 + stage.knobs.gateway_beat_ms)
    for key in (OWN_DOOR, LOBBY_DOOR):
        assert decode_end(stage.replica.rows[key].value).reason == LeaveReason.TIMEOUT


def test_a_device_that_withdraws_is_gone_at_once() -> None:
    """A second withdrawal writes only an end request, in case another gateway is the holder."""
    stage = Stage()
    asks(stage, posts())
    stage.ticks()
    asks(stage, Withdraw(ALICE, DOOR), request=2)
    assert [answer.refusal for answer in acted(stage.ticks())] == [None]
    for key in (OWN_DOOR, LOBBY_DOOR):
        assert decode_end(stage.replica.rows[key].value).reason == LeaveReason.LEFT
    written = len(stage.replica.written)
    effects = asks(stage, Withdraw(ALICE, DOOR), request=3)
    assert [answer.refusal for answer in acted(effects + stage.ticks())] == [None]
    assert all(is_end_request(row) for row in stage.replica.written[written:])


@pytest.mark.slow
def test_devices_of_one_user_have_a_limit() -> None:
    """A new device is refused, while existing ones can still post."""
    stage = Stage()
    for number in range(HTTP_SESSIONS_PER_USER_MAX):
        asks(stage, posts(session=http_session_id(str(number))), request=number)
        stage.ticks()
    effects = asks(stage, posts(session=http_session_id("more")), request=777)
    assert refusal(effects + stage.ticks()) is ErrorCode.TOO_MANY
    (answer,) = acted(asks(stage, posts(session=http_session_id("0")), request=778))
    assert answer.refusal is None


@pytest.mark.slow
@pytest.mark.parametrize("command", [Kick(ALICE), Choose(ALICE, Intent(status="dnd"))])
def test_pending_commands_are_limited(command: Command) -> None:
    """A partitioned gateway does not queue commands without bound."""
    stage = Stage()
    for replica in stage.replicas.values():
        replica.is_there = False
    for number in range(COMMANDS_PENDING_MAX):
        asks(stage, command, request=number)
    assert refusal(asks(stage, command, request=COMMANDS_PENDING_MAX)) is ErrorCode.UNAVAILABLE


def test_a_connection_takes_over_an_http_session() -> None:
    """A client may resume any session of its user. The HTTP lease must not end it afterwards."""
    stage = Stage()
    asks(stage, posts(lease_ms=5_000))
    stage.ticks()
    connection = stage.enters(session=DOOR, resume=RESUME_MAX)
    assert refusal(asks(stage, posts(), request=2)) is ErrorCode.FORBIDDEN
    stage.passes(6_000)
    assert stage.replica.rows[OWN_DOOR].live
    stage.loses(connection)
    (answer,) = acted(asks(stage, posts(), request=3) + stage.ticks())
    assert answer.refusal is None
    stage.passes(KNOBS.grace_connection_ms + 1_000)
    assert stage.replica.rows[OWN_DOOR].live


def test_a_renewal_that_waited_out_a_stall_keeps_its_session() -> None:
    stage = Stage()
    asks(stage, posts(lease_ms=5_000))
    stage.ticks()
    stage.at += 6_000
    asks(stage, posts(lease_ms=5_000), request=2)
    stage.passes(3_000)
    assert stage.replica.rows[OWN_DOOR].live


def test_a_command_whose_deadline_passes_while_its_topics_load_writes_nothing() -> None:
    stage = Stage()
    stage.replica.loads = False
    assert not acted(stage.happens(ActRequested(1, "default", Kick(ALICE), deadline=stage.at + 1)))
    assert refusal(stage.passes(2 * KNOBS.snapshot_wait_ms)) is ErrorCode.UNAVAILABLE
    assert not stage.replica.written


@pytest.mark.parametrize("command", [ReadIntent(ALICE), AmendIntent(ALICE, Amend(text="lunch"))])
def test_an_intent_that_has_not_loaded_is_not_taken_for_none(command: Command) -> None:
    stage = Stage()
    stage.replica.loads = False
    asks(stage, command)
    assert refusal(stage.passes(2 * KNOBS.snapshot_wait_ms)) is ErrorCode.UNAVAILABLE
    assert not stage.replica.chosen


# --- repeats


def repeats(stage: Stage, command: Command, *, made_at: int) -> list[GatewayEffect]:
    """Submit a command that was first made at this time of the stage, and let it finish."""
    event = ActRequested(RequestId(99), Namespace("default"), command, made=WallMs(WALL + made_at))
    return stage.happens(event) + stage.ticks() + stage.ticks()


def after(command: Command) -> tuple[Stage, int]:
    """Return a stage a second after a command, and the time of that command."""
    stage = Stage()
    stage.passes(1_000)
    at = stage.at
    asks(stage, command)
    stage.passes(1_000)
    return stage, at


@pytest.mark.parametrize(("lead_ms", "status"), [(-500, "invisible"), (500, "dnd")])
def test_a_repeated_intent_applies_only_if_it_was_made_later(lead_ms: int, status: str) -> None:
    stage, at = after(Choose(ALICE, Intent(status="invisible")))
    effects = repeats(stage, Choose(ALICE, Intent(status="dnd")), made_at=at + lead_ms)
    assert [answer.refusal for answer in acted(effects)] == [None]
    assert decode_intent(stage.replica.chosen[-1].value).status == status


@pytest.mark.parametrize(("lead_ms", "stays"), [(-500, True), (500, False)])
@pytest.mark.parametrize("command", [Withdraw(ALICE, DOOR), Kick(ALICE)])
def test_a_repeat_ends_only_a_session_from_before_it(command, lead_ms: int, stays: bool) -> None:
    stage, at = after(posts())
    effects = repeats(stage, command, made_at=at + lead_ms)
    assert [answer.refusal for answer in acted(effects)] == [None]
    assert stage.replica.heard[OWN_DOOR].live == stays


def test_a_repeated_post_does_not_undo_a_later_withdrawal() -> None:
    stage, at = after(Withdraw(ALICE, DOOR))
    assert [answer.refusal for answer in acted(repeats(stage, posts(), made_at=at - 500))] == [None]
    assert OWN_DOOR not in stage.replica.rows


def test_a_repeat_is_refused_if_later_acts_are_forgotten_or_not_loaded() -> None:
    stage = Stage()
    effects = repeats(stage, Kick(ALICE), made_at=stage.at - REPEAT_MS_MAX - 1)
    assert refusal(effects) is ErrorCode.BAD_FRAME
    stage.replica.loads = False
    effects = repeats(stage, Kick(ALICE), made_at=stage.at - 1)
    assert refusal(effects + stage.passes(2 * KNOBS.snapshot_wait_ms)) is ErrorCode.UNAVAILABLE
    assert not stage.replica.written
