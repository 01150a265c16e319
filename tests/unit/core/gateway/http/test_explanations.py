"""A gateway's explanation of a status, with its own report and those of other seats."""

import msgspec

from presence_actors.core.commands import Choose, Explain, Hide, Revoke
from presence_actors.core.explanation import Cause, Explanation, Recorded, SeatReport, explain
from presence_actors.core.messages import Memory
from presence_actors.core.vocabulary import Intent, Set
from presence_actors.wire.peer import answer_question, decode_report, encode_question
from tests.unit.core.builders import G0, G1, W0, W1, WALL, at, entry, incarnation, name
from tests.unit.core.gateway.access_stage import AccessStage, token
from tests.unit.core.gateway.gateway_stage import ALL_REACHABLE

ALICE = "default/user:alice"


def explained(stage: AccessStage, *others: SeatReport, watcher: str | None = None) -> Explanation:
    standing = stage.commands(Explain("alice", watcher)).standing
    own = decode_report(answer_question(stage.machine, encode_question(ALICE), at(stage.at)))
    return explain(standing, {name(one.node): one for one in (own, *others)})


def report(node: str, *transitions: Recorded, since: int = 0) -> SeatReport:
    return SeatReport(node=node, since=since, is_full=since > 0, transitions=list(transitions))


def test_a_session_keeps_the_time_of_its_last_frame_in_the_grace_period():
    stage = AccessStage()
    alice = stage.enters()
    stage.says(alice, Set(topic="room:lobby"))
    spoke = WALL + stage.at
    (held,) = explained(stage).entries
    assert (held.state, held.last_heard, held.rooms) == ("connected", spoke, ["room:lobby"])
    stage.loses(alice)
    ends = WALL + stage.at + stage.knobs.grace_connection_ms
    found = explained(stage)
    assert (found.rule, found.entries[0].last_heard, found.entries[0].ends) == (
        "grace",
        spoke,
        ends,
    )


def test_the_rule_follows_intents_blocks_and_revocations():
    stage = AccessStage()
    stage.opens(token("alice"))
    assert explained(stage).rule == "device"
    stage.commands(Choose("alice", Intent(status="dnd", until=WALL + stage.at + 9_000)))
    assert explained(stage).rule == "intent"
    stage.commands(Hide("alice", ["bob"]))
    assert explained(stage, watcher="bob").rule == "blocked"
    stage.passes(9_000)
    stage.commands(Revoke("alice"))
    found = explained(stage)
    assert found.rule == "revoked"
    reasons = [one.reason for one in found.transitions]
    assert reasons == ["connected", "intent_set", "intent_expired", "revoked"]


def test_an_entry_of_another_gateway_has_the_state_that_its_answer_proves():
    stage = AccessStage()
    stage.replica.stamped(entry(topic=ALICE, holder=G1))
    answers = ([], [report(incarnation("a/g1", 2))], [report(G1)])
    found = [explained(stage, *others) for others in answers]
    assert [(one.entries[0].state, one.rule) for one in found] == [
        ("gateway_silent", "gateway_grace"),
        ("gateway_restarted", "gateway_grace"),
        ("ending", "device"),
    ]


def test_a_session_that_waits_for_the_intent_is_listed_as_not_replicated():
    stage = AccessStage()
    stage.replica.loads = False
    stage.opens(token("alice"))
    found = explained(stage)
    assert (found.rule, [one.is_replicated for one in found.entries]) == ("not_synced", [False])
    assert explained(stage, watcher="bob").shown.status == "unknown"


def test_workers_fill_in_once_for_what_a_full_ring_has_overwritten():
    arrived = Recorded(10, Cause.CONNECTED, "s1", "phone", G1, is_derived=True)
    ended = Recorded(31, Cause.ENDED, "s1", "phone", G1, "left", is_derived=True)
    holder = report(G1, Recorded(30, Cause.BYE, "s1", "phone", G1), since=20)
    found = explained(AccessStage(), holder, report(W0, arrived, ended), report(W1, arrived, ended))
    assert [one.reason for one in found.transitions] == ["connected", "bye"]
    assert (found.reaches_back_to, found.complete_since) == (0, 20)


def test_a_resume_at_another_gateway_is_a_move():
    stage = AccessStage()
    stage.enters(resume=1)
    found = explained(stage, report(G1, Recorded(10, Cause.CONNECTED, "s1", "phone", G1)))
    moved = found.transitions[-1]
    assert (moved.reason, moved.gateway) == ("moved", name(G0))


def test_a_cause_of_a_newer_release_is_shown_by_its_name_and_garbage_counts_as_silence():
    newer = msgspec.msgpack.encode(report(G1, Recorded(10, "teleported", "s1", "phone", G1)))
    assert explained(AccessStage(), decode_report(newer)).transitions[0].text == "teleported"
    assert decode_report(b"garbage") is None


def test_an_absent_user_after_a_restart_is_explained_with_the_end_of_the_wait():
    stage = AccessStage()
    lacking = msgspec.structs.replace(ALL_REACHABLE, memory=Memory.LACKING)
    stage.hears(stage.replica.says(reach=lacking))
    stage.passes(1_000)
    found = explained(stage)
    assert (found.rule, found.shown.status) == ("not_synced", "unknown")
    assert "restarted" in found.because
    assert (
        found.awaits_clients_until == stage.machine.inspect().awaits_clients_until == WALL + 78_000
    )
    stage.hears(stage.replica.says(reach=ALL_REACHABLE))
    stage.passes(1_000)
    found = explained(stage)
    assert (found.shown.status, found.awaits_clients_until) == ("offline", None)
