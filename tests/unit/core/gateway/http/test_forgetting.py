"""A gateway's part in forgetting a user: the command, and what a marker removes."""

import msgspec
import pytest

from presence_actors.core.commands import Choose, Forget, Kick, Revoke
from presence_actors.core.effects import CommandResult
from presence_actors.core.epochs import turn_of
from presence_actors.core.events import ActRequested
from presence_actors.core.messages import ErasureReport
from presence_actors.core.shared import rules
from presence_actors.core.shared.rules import Marker, generation_of, marker_row
from presence_actors.core.values import RETURNED, decode_end
from presence_actors.core.vocabulary import CloseCode, ErrorCode, Identity, Intent, StatusFrame, Sub
from tests.unit.core.builders import WALL
from tests.unit.core.gateway.gateway_stage import Stage, closed, told

ALICE = ("default/user:alice", "alice", "s1")


def results(stage: Stage, command, *, span_ms: int = 100) -> list[CommandResult]:
    effects = [*stage.happens(ActRequested(1, "default", command)), *stage.passes(span_ms)]
    return [one for one in effects if isinstance(one, CommandResult)]


def test_the_command_answers_with_the_reports_and_moves_its_time_only_after_a_new_record() -> None:
    stage = Stage()
    assert results(stage, Forget("alice", only_reports=True)) == [CommandResult(1)]
    (silent,) = results(stage, Forget("alice"), span_ms=1_000)
    (marker,) = stage.replica.chosen
    assert (silent.at, silent.awaited) == (marker.epoch, ["shard 0"])
    stage.hears(stage.replica.says(durable=[marker]))
    assert results(stage, Forget("alice")) == []
    segment = stage.replica.says()
    report = ErasureReport(marker.key, marker.epoch, ["b/w0"])
    segment.bodies[0] = msgspec.structs.replace(segment.bodies[0], erasures=[report])
    stage.hears(segment)
    assert stage.ticks() == [CommandResult(1, marker.epoch, awaited=["b/w0"])]
    results(stage, Choose("alice", Intent(status="dnd")))
    assert turn_of(stage.replica.chosen[-1]) == generation_of(marker.epoch)
    assert results(stage, Forget("alice"), span_ms=1_000)[0].at > marker.epoch


def test_the_command_is_refused_while_the_user_s_records_are_unknown() -> None:
    stage = Stage()
    stage.replica.loads = False
    (result,) = results(stage, Forget("alice"), span_ms=2_000)
    assert (result.refusal.code, stage.replica.chosen) == (ErrorCode.UNAVAILABLE, [])


def test_a_marker_ends_the_sessions_and_drops_the_records_and_a_new_token_works() -> None:
    stage = Stage()
    alice, bob = stage.enters("alice"), stage.enters("bob")
    stage.says(bob, Sub(users=["alice"]))
    stage.says(alice, Intent(status="invisible"))
    stage.ticks()
    room = rules.revocation(rules.rule_key("default", "alice", "revoked_room/a"), 5, ends=None)
    marker = marker_row("default", "alice", Marker(WALL + stage.at, b"secret"), kept_ms=10**9)
    for rule in (room, marker):
        stage.hears(stage.replica.says(durable=[stage.replica.stamped(rule, durable=True)]))
    stage.says(alice, Intent(status="dnd", text="too late"))
    effects = stage.passes(1_500)
    assert [(one.connection, one.code) for one in closed(effects)] == [
        (alice, CloseCode.UNAUTHORIZED)
    ]
    assert decode_end(stage.replica.heard[ALICE].value).reason == "erased"
    assert (len(stage.replica.chosen), [*stage.machine._gateway.revocations.rows]) == (1, [])
    stage.enters("alice", resume=1)
    assert stage.replica.heard[ALICE].status & RETURNED
    answer = stage.says(bob, Sub(users=["alice"]))
    frames = [one for one in told(answer, bob) if isinstance(one, StatusFrame)]
    assert frames[-1].status == "online"


def forgets(offset_s: int) -> Forget:
    return Forget("alice", issued_before=WALL + 1_000 * offset_s)


@pytest.mark.parametrize(
    ("commands", "last_revoked_s"),
    [
        ([forgets(5)], 5),
        ([forgets(-5)], -5),
        ([forgets(-60)], -10),
        ([Revoke("alice", WALL - 2_000), forgets(-5)], -2),
        ([forgets(-5), Revoke("alice", WALL - 2_000)], 1),
        ([forgets(5), Choose("alice", Intent(status="dnd")), Forget("alice")], 5),
    ],
)
def test_a_marker_revokes_by_the_issuer_s_clock_and_revives_no_token(commands, last_revoked_s):
    stage = Stage()
    stage.says(stage.enters("bob"), Sub(users=["alice"]))
    for command in commands:
        results(stage, command)
        stage.hears(stage.replica.says(durable=stage.replica.chosen[-1:]))
    stage.passes(2_000)
    revocations, alice = stage.machine._gateway.revocations, Identity("default", "alice")
    revoked = [s for s in range(-20, 20) if revocations.is_revoked(alice, WALL + 1_000 * s)]
    assert revoked == [*range(-20, last_revoked_s + 1)]


@pytest.mark.parametrize(
    "command", [forgets(60), Kick("alice", revoke=True, issued_before=WALL + 60_000)]
)
def test_an_issuer_s_time_far_in_the_future_is_refused(command):
    stage = Stage()
    (result,) = results(stage, command)
    assert (result.refusal.code, stage.replica.chosen) == (ErrorCode.BAD_FRAME, [])


def test_a_stored_marker_with_the_issuer_s_time_opens_for_ever():
    stored = bytes.fromhex("94cf0000019ab697ebe8c0c406736563726574cf0000019ab697fb88")
    row = marker_row("default", "alice", Marker(WALL, b""), kept_ms=1)._replace(value=stored)
    assert rules.marker_in(row) == Marker(WALL, b"secret", 1_764_000_005_000)
