"""Grace periods, resumes, intents, and conflicts over a gateway's entries."""

import pytest
from msgspec.structs import replace

from crdt import Row
from crdt.hlc import pack_stamp
from presence_actors.config import Knobs
from presence_actors.core.effects import CloseClient
from presence_actors.core.entries import EntryStatus
from presence_actors.core.epochs import entry_epoch, refuting_epoch
from presence_actors.core.events import DeadlineReached
from presence_actors.core.gateway.access.credentials import Revocations
from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.sessions.registry import SessionRegistry
from presence_actors.core.gateway.sessions.session import Deadline, SessionTable, mint_session
from presence_actors.core.gateway.topics.subscriptions import Subscriptions
from presence_actors.core.gateway.upstream.upstreams import Upstreams
from presence_actors.core.ids import Namespace, SessionId, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import DUE_AT_ONCE
from presence_actors.core.shared.placement import shard_of
from presence_actors.core.values import UNSURE, decode_entry, entry_intent, entry_status
from presence_actors.core.vocabulary import (
    Bye,
    CloseCode,
    ErrorCode,
    Hello,
    Identity,
    Intent,
    Ok,
    Patch,
    Ping,
    Pong,
    Set,
    StatusFrame,
    Sub,
    Welcome,
)
from presence_actors.errors import InvariantBroken
from tests.unit.core.builders import G0, G1, LOBBY, WALL, at, end, entry, intent
from tests.unit.core.gateway.gateway_stage import (
    ALL_REACHABLE,
    KNOBS,
    Stage,
    closed,
    ends,
    last_row,
    only,
    refused,
    told,
)

OWN = "default/user:alice"
S1 = SessionId("s1")


def shows(stage: Stage) -> tuple[str, bool]:
    """Return the intent in Alice's own entry, and whether she is in the lobby."""
    return entry_intent(last_row(stage, OWN).status), last_row(stage).live


# ------------------------------------------------------------------------ grace periods and resumes


def test_a_lost_connection_has_no_effect_during_its_grace_period() -> None:
    """Afterwards its entries end with the reason `timeout`."""
    stage = Stage()
    watcher = stage.enters("bob")
    stage.says(watcher, Sub(users=["alice"]))
    alice = stage.enters()
    stage.ticks()
    assert stage.loses(alice) == []
    assert stage.machine.inspect().lingering == 1
    stage.says(watcher, Ping())
    assert stage.passes(KNOBS.grace_connection_ms - 1) == []
    assert ends(stage) == []
    shown = only(stage.passes(2 * KNOBS.gateway_beat_ms), watcher)
    assert ends(stage) == [(OWN, "timeout")]
    assert isinstance(shown, StatusFrame)
    assert shown.status == "offline"


@pytest.mark.slow
def test_thousands_that_went_together_end_a_few_at_a_time() -> None:
    """Other events are handled in between. Ending 10,000 at once can take 200 ms."""
    stage, count = Stage(), 2 * DUE_AT_ONCE + 50
    crowd = [stage.connects(f"user-{number}") for number in range(count)]
    for connection in crowd:
        stage.says(connection, Hello())
    stage.ticks()
    for connection in crowd:
        stage.loses(connection)
    stage.passes(KNOBS.grace_connection_ms - 1)
    while stage.machine.inspect().lingering == count:
        stage.at = max(stage.at, stage.machine.deadline())
        stage.happens(DeadlineReached())
    left = [stage.machine.inspect().lingering]
    while stage.machine.inspect().lingering:
        assert stage.machine.deadline() == at(stage.at).instant
        stage.happens(DeadlineReached())
        left.append(stage.machine.inspect().lingering)
    assert left == [DUE_AT_ONCE + 50, 50, 0]
    stage.ticks()
    assert len(ends(stage)) == count


def test_a_resume_within_the_grace_period_keeps_the_session() -> None:
    """No tombstone is written, and the session keeps its start and its rooms."""
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Set(topic="room:lobby", meta={"a": 1}))
    since = decode_entry(last_row(stage, OWN).value).since
    stage.loses(alice)
    stage.passes(KNOBS.grace_connection_ms - 1)
    alice = stage.enters(resume=1)
    stage.passes(KNOBS.grace_connection_ms)
    assert ends(stage) == []
    assert decode_entry(last_row(stage).value).meta == {"a": 1}
    assert decode_entry(last_row(stage, OWN).value).since == since
    assert stage.says(alice, Patch(id=1, topic="room:lobby", meta={"b": 2})) != []


def test_a_newer_connection_of_a_session_replaces_the_older_one() -> None:
    """The older connection gets a close code that forbids a retry."""
    stage = Stage()
    old = stage.enters()
    new = stage.connects()
    effects = stage.says(new, Hello(session=S1, resume=1))
    assert closed(effects) == [
        CloseClient(old, CloseCode.REPLACED, "replaced by a newer connection")
    ]
    assert isinstance(only(effects, new), Welcome)
    assert stage.loses(old) == []
    assert stage.machine.inspect().lingering == 0


def test_an_older_connection_does_not_replace_a_newer_one() -> None:
    """The older connection's `hello` was delayed."""
    stage = Stage()
    new = stage.enters(resume=2)
    old = stage.connects()
    assert stage.says(old, Hello(session=S1, resume=1)) == [
        CloseClient(old, CloseCode.REPLACED, "this session has been resumed since")
    ]
    assert isinstance(only(stage.says(new, Ping()), new), Pong)


def test_a_session_that_was_resumed_at_another_gateway_is_given_up() -> None:
    """Its connection is closed for good, and no tombstone is written."""
    stage = Stage()
    alice = stage.enters()
    winner = entry(topic=OWN, resume=1, holder=G1, written=900)
    effects = stage.hears(stage.replica.says(defeats=[winner]))
    assert effects == [CloseClient(alice, CloseCode.REPLACED, "the session was resumed elsewhere")]
    stage.passes(2 * KNOBS.grace_connection_ms)
    assert ends(stage) == []
    assert stage.machine.inspect().sessions == 0


def test_a_disconnected_session_that_was_resumed_elsewhere_is_dropped_silently() -> None:
    stage = Stage()
    stage.loses(stage.enters())
    winner = entry(topic=OWN, resume=1, holder=G1, written=900)
    assert stage.hears(stage.replica.says(defeats=[winner])) == []
    assert stage.machine.inspect().sessions == 0


def test_an_intent_is_answered_when_a_replica_has_it() -> None:
    """An `ok` means that the intent survives this gateway."""
    stage = Stage()
    alice = stage.enters()
    assert stage.says(alice, Intent(id=1, status="dnd")) == []
    assert stage.replica.chosen == []
    assert told(stage.ticks(), alice) == [Ok(id=1)]
    assert len(stage.replica.chosen) == 1


def test_an_intent_is_stored_even_if_its_client_disconnects() -> None:
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Intent(id=1, status="dnd"))
    stage.loses(alice)
    assert stage.ticks() == []
    assert len(stage.replica.chosen) == 1


def test_an_unknown_intent_is_refused() -> None:
    stage = Stage()
    alice = stage.enters()
    words = "intent 'lost' must be one of online, away, dnd, invisible, or empty for none"
    message = Intent(id=1, status="lost")
    assert stage.refuses(alice, message) == refused(ErrorCode.BAD_FRAME, words, 1)


@pytest.mark.parametrize(("left_ms", "hidden"), [(0, False), (1_000, True)])
def test_an_expired_intent_does_not_make_its_user_invisible(left_ms: int, hidden: bool) -> None:
    """This also holds while the replica's answer is pending."""
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Intent(id=1, status="invisible", until=WALL + stage.at + left_ms))
    stage.ticks()
    written = [entry_intent(row.status) for row in stage.replica.written]
    assert written == ["", *(["invisible"] if hidden else [])]


def test_an_invisible_user_leaves_all_rooms_and_rejoins_when_the_intent_ends() -> None:
    """The session keeps its rooms and their metas in the meantime."""
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Set(topic="room:lobby"))
    stage.says(alice, Intent(status="invisible"))
    stage.ticks()
    assert shows(stage) == ("invisible", False)
    assert ends(stage) == [(LOBBY, "left")]
    stage.says(alice, Set(topic="room:lobby", meta={"a": 1}))
    stage.ticks()
    assert shows(stage) == ("invisible", False)
    stage.says(alice, Intent(status=""))
    stage.ticks()
    assert shows(stage) == ("", True)
    assert decode_entry(last_row(stage).value).meta == {"a": 1}


def test_an_entry_has_both_the_intent_and_the_device_status() -> None:
    """This includes entries in rooms, so that a user has the same status everywhere."""
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Set(topic="room:lobby"))
    stage.says(alice, Intent(status="dnd"))
    stage.ticks()
    row = last_row(stage)
    assert (entry_status(row.status), entry_intent(row.status)) == (EntryStatus.ONLINE, "dnd")


# --------------------------------------------------------------------- before the intent has loaded


def sent_row(stage: Stage, topic: str = OWN) -> Row:
    """Return Alice's newest row as the gateway sent it, with its flags."""
    return stage.replica.heard[topic, "alice", "s1"]


@pytest.mark.parametrize(
    ("known", "age_ms", "expected"),
    [
        (None, 60_000, "invisible"),
        ("dnd", 60_000, "dnd"),
        ("dnd", 0, "dnd"),
    ],
    ids=["forgotten", "older than the known one", "the known one"],
)
def test_an_intent_in_a_hello_applies_if_the_cluster_has_lost_it(
    known: str | None, age_ms: int, expected: str
) -> None:
    """It applies from the session's first row."""
    stage = Stage()
    if known is not None:
        chosen = intent(status=known)._replace(stamp=pack_stamp(WALL, 0))
        stage.replica.durable[chosen.key] = chosen
    said = Intent(status="invisible", age_ms=age_ms)
    stage.says(stage.connects(), Hello(session=S1, intent=said))
    stage.ticks()
    rows = [row for row in stage.replica.written if row.key[0] == OWN]
    assert [entry_intent(row.status) for row in rows] == [expected]
    assert len(stage.replica.chosen) == (known is None)


def test_an_entry_waits_until_the_intent_has_loaded() -> None:
    """Otherwise an invisible user would be visible for a round trip."""
    stage = Stage()
    stage.replica.loads = False
    alice = stage.connects()
    stage.says(alice, Hello(session=S1))
    stage.says(alice, Set(topic="room:lobby"))
    stage.passes(KNOBS.snapshot_wait_ms - 1)
    assert stage.replica.written == []
    stage.hears(stage.replica.says(loaded=[OWN]))
    stage.ticks()
    assert [row.key[0] for row in stage.replica.written] == [OWN, LOBBY]
    assert not sent_row(stage).status & UNSURE


def test_an_entry_is_sent_as_unsure_if_the_intent_does_not_load_in_time() -> None:
    """The replica creates no entry from it. It is sent again once the intent has loaded."""
    stage = Stage()
    stage.replica.loads = False
    stage.says(stage.connects(), Hello(session=S1))
    stage.passes(KNOBS.snapshot_wait_ms + KNOBS.flush_ms)
    assert sent_row(stage).status & UNSURE
    assert stage.replica.written == []
    stage.hears(stage.replica.says(loaded=[OWN]))
    stage.ticks()
    assert not sent_row(stage).status & UNSURE
    assert last_row(stage, OWN).live


def test_an_unsynced_replica_leaves_the_intent_unknown() -> None:
    """A missing record proves nothing until the replica is synced."""
    stage = Stage(ready=False)
    stage.says(stage.connects(), Hello(session=S1))
    stage.passes(KNOBS.snapshot_wait_ms + KNOBS.flush_ms)
    assert sent_row(stage).status & UNSURE
    stage.hears(stage.replica.says(reach=ALL_REACHABLE))
    stage.ticks()
    assert not sent_row(stage).status & UNSURE


def test_a_session_that_resumes_as_invisible_hides_before_her_records_can_say_so() -> None:
    """She has chosen that at another gateway, while this one kept her session."""
    stage = Stage()
    alice = stage.connects()
    stage.says(alice, Hello(session=S1))
    stage.says(alice, Set(topic="room:lobby"))
    stage.ticks()
    stage.loses(alice)
    stage.hears(stage.replica.says(reach=replace(ALL_REACHABLE, ready=False)))
    stage.says(stage.connects(), Hello(session=S1, resume=3, intent=Intent(status="invisible")))
    stage.ticks()
    assert (entry_intent(sent_row(stage).status), sent_row(stage, LOBBY).live) == (
        "invisible",
        False,
    )


def test_the_first_row_of_an_invisible_user_is_invisible() -> None:
    stage = Stage()
    stage.replica.stamped(intent("alice", status="invisible"), durable=True)
    stage.enters()
    (row,) = stage.replica.written
    assert entry_intent(row.status) == "invisible"
    assert not sent_row(stage).status & UNSURE


def test_an_invisible_intent_from_another_gateway_ends_the_entries_here() -> None:
    """They return when the intent expires."""
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Set(topic="room:lobby"))
    stage.ticks()
    until = stage.at + 5_000
    chosen = stage.replica.stamped(intent(status="invisible", until=until), durable=True)
    stage.hears(stage.replica.says(durable=[chosen]))
    stage.ticks()
    assert shows(stage) == ("invisible", False)
    stage.passes(5_000)
    stage.ticks()
    assert shows(stage) == ("", True)


def test_an_unacknowledged_intent_applies_to_a_second_device() -> None:
    stage = Stage()
    alice = stage.enters()
    stage.replica.is_there = False
    stage.says(alice, Intent(status="invisible"))
    stage.passes(KNOBS.flush_ms)
    stage.says(stage.connects(), Hello(session=SessionId("s2")))
    stage.replica.is_there = True
    stage.passes(KNOBS.resend_ms)
    assert entry_intent(stage.replica.rows[OWN, "alice", "s2"].status) == "invisible"


def test_a_session_that_ends_before_it_was_announced_leaves_nothing_behind() -> None:
    """No entry was written, so no tombstone is needed."""
    stage = Stage()
    stage.replica.loads = False
    alice = stage.connects()
    stage.says(alice, Hello(session=S1))
    stage.says(alice, Bye())
    stage.passes(2 * KNOBS.snapshot_wait_ms)
    assert stage.replica.written == []
    assert stage.machine.inspect().sessions == 0


def test_an_intent_rewrites_only_the_entries_of_its_user() -> None:
    """Nothing is written for a user without a session here."""
    stage = Stage()
    stage.enters()
    bob = stage.enters("bob")
    stage.says(bob, Sub(users=["carol"]))
    stage.ticks()
    changes = [stage.machine.inspect().changes_in]
    for user in ("carol", "bob"):
        chosen = stage.replica.stamped(intent(user, status="away"), durable=True)
        stage.hears(stage.replica.says(durable=[chosen]))
        changes.append(stage.machine.inspect().changes_in)
    assert changes == [2, 2, 3]


# ---------------------------------------------------------------------------------------- conflicts


def test_a_superseding_row_with_our_resume_number_is_refuted() -> None:
    """The gateway uses the smallest greater epoch, and clients see no change."""
    stage = Stage()
    stage.enters(resume=1)
    ended = end(entry(topic=OWN, resume=1, attachment=4), written=900, reason="gateway_lost")
    assert stage.hears(stage.replica.says(defeats=[ended])) == []
    stage.ticks()
    row = last_row(stage, OWN)
    assert (row.live, row.epoch) == (True, refuting_epoch(ended.epoch, superseded_by=ended.epoch))


@pytest.mark.parametrize(
    "winner",
    [
        entry("bob", topic=OWN, written=900, holder=G1),
        entry(topic="default/room:other", resume=2, written=900, holder=G1),
        entry(topic=OWN, resume=1, attachment=0, written=900, holder=G1),
        entry(topic=OWN, resume=1, attachment=9, written=900, holder=G0),
        entry(topic=OWN, session="s2", resume=2, written=900, holder=G1),
    ],
    ids=["another user", "another topic", "a smaller epoch", "our own row", "another session"],
)
def test_an_irrelevant_superseding_row_changes_nothing(winner: Row) -> None:
    """It is outdated, or concerns an entry that this gateway does not hold."""
    stage = Stage()
    stage.enters(resume=1)
    before = stage.machine.inspect()
    assert stage.hears(stage.replica.says(defeats=[winner])) == []
    after = stage.machine.inspect()
    assert (after.sessions, after.changes_in) == (before.sessions, before.changes_in)


def test_a_replaced_session_keeps_what_it_has_not_announced_elsewhere_for_the_grace() -> None:
    """Subscribers see no leave and join. A room that is never announced ends as `replaced`."""
    stage = Stage()
    alice = stage.enters()
    for room in ("room:lobby", "room:other", "room:third"):
        stage.says(alice, Set(topic=room))
    stage.ticks()
    winners = [entry(topic=topic, resume=1, holder=G1, written=900) for topic in (OWN, LOBBY)]
    effects = stage.hears(stage.replica.says(defeats=winners))
    assert [close.code for close in closed(effects)] == [CloseCode.REPLACED]
    assert stage.machine.inspect().lingering == 1
    later = entry(topic="default/room:other", resume=1, holder=G1, written=901)
    assert stage.hears(stage.replica.says(defeats=[later])) == []
    stage.passes(KNOBS.grace_connection_ms + 2 * KNOBS.gateway_beat_ms)
    assert ends(stage) == [("default/room:third", "replaced")]
    assert stage.machine.inspect().sessions == 0


def test_a_replaced_session_that_comes_back_announces_itself_again() -> None:
    """It restores the entry in its user's topic under the new resume number.

    A room follows only when the client restates it, since the client may have left it elsewhere.
    """
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Set(topic="room:lobby"))
    stage.ticks()
    winner = entry(topic=OWN, resume=1, holder=G1, written=900)
    stage.hears(stage.replica.says(defeats=[winner]))
    back = stage.enters(resume=2)
    old, new = (entry_epoch(resume=resume, attachment=1) for resume in (0, 2))
    assert [last_row(stage, topic).epoch for topic in (OWN, LOBBY)] == [new, old]
    stage.says(back, Set(topic="room:lobby"))
    stage.ticks()
    assert [last_row(stage, topic).epoch for topic in (OWN, LOBBY)] == [new, new]
    stage.passes(2 * KNOBS.grace_connection_ms)
    assert ends(stage) == []


def test_a_room_ends_if_a_client_that_was_elsewhere_does_not_restate_it() -> None:
    """It ends as `left` after the grace period. A client that skipped no resume keeps its rooms."""
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Set(topic="room:lobby"))
    stage.ticks()
    stage.loses(alice)
    again = stage.enters(resume=1)
    stage.passes(KNOBS.grace_connection_ms + KNOBS.flush_ms)
    assert ends(stage) == []
    stage.loses(again)
    stage.enters(resume=3)
    stage.passes(KNOBS.grace_connection_ms + KNOBS.flush_ms)
    assert ends(stage) == [(LOBBY, "left")]
    assert stage.machine.inspect().sessions == 1


def test_what_was_done_elsewhere_before_a_client_came_back_does_not_close_it() -> None:
    """A row from the gateway in between arrives late, and only that room is lost."""
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Set(topic="room:lobby"))
    stage.ticks()
    stage.loses(alice)
    stage.enters(resume=3)
    meanwhile = end(entry(resume=2, holder=G1, written=900), written=901)
    effects = stage.hears(stage.replica.says(defeats=[meanwhile]))
    assert closed(effects) == []
    stage.passes(KNOBS.grace_connection_ms + KNOBS.flush_ms)
    assert ends(stage) == []
    assert stage.machine.inspect().connections == 1


def test_all_entries_are_announced_to_the_next_replica_under_its_number() -> None:
    """Sessions that wait for their user's intent are left out."""
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Set(topic="room:lobby"))
    stage.ticks()
    left, stage.replica.is_there = stage.replica, False
    for replica in stage.replicas.values():
        replica.loads = False
    stage.passes(KNOBS.peer_silence_ms)
    stage.says(stage.connects("bob"), Hello())
    stage.passes(KNOBS.gateway_beat_ms + KNOBS.gateway_beat_ms // 2)
    assert stage.replica is not left
    (attach,) = stage.replica.attachments
    assert [(row.key[:2], row.epoch) for row in attach.rows] == [
        ((topic, "alice"), entry_epoch(resume=0, attachment=attach.number))
        for topic in (OWN, LOBBY)
    ]


# -------------------------------------------------------------------------------------------- times


@pytest.mark.parametrize(("began", "since"), [(-500, -500), (1_999, 1_999), (9_999, 10)])
def test_a_session_starts_at_the_time_in_its_id_unless_that_is_in_the_future(
    began: int, since: int
) -> None:
    """The start survives a change of gateway, but other clocks are trusted within limits."""
    stage = Stage()
    assert stage.at == 10
    session = mint_session(Identity("default", "alice"), WallMs(WALL + began), stage.rng)
    alice = stage.connects()
    welcome = only(stage.says(alice, Hello(session=session)), alice)
    assert isinstance(welcome, Welcome)
    assert welcome.since == WALL + since


def test_an_unchanged_resume_writes_nothing() -> None:
    """A client repeats its resume number if it never got the `welcome`."""
    stage = Stage()
    stage.loses(stage.enters(resume=1))
    before = stage.machine.inspect().changes_in
    stage.enters(resume=1)
    assert stage.machine.inspect().changes_in == before
    stage.enters(resume=1, status="away")
    assert stage.machine.inspect().changes_in == before + 1
    assert entry_status(last_row(stage, OWN).status).word == "away"


def test_a_session_without_connection_and_without_grace_is_a_contradiction() -> None:
    """It would live for ever."""
    stage = Stage(Knobs(grace_connection_ms=10))
    stage.loses(stage.enters())
    (session,) = stage.machine._gateway.sessions
    stage.machine._gateway.sessions.cancel(session, Deadline.GRACE)
    with pytest.raises(InvariantBroken, match="have a grace period"):
        stage.machine.check()


def test_an_announcement_has_only_the_entries_of_its_shard() -> None:
    """The user's topic and the room are in different shards."""
    context = Context(G0, KNOBS, at(0))
    upstreams = Upstreams(context, host="", shards=8, replicas=1)
    subscriptions = Subscriptions(context, upstreams)
    revocations = Revocations(context, upstreams, subscriptions.markers)
    registry = SessionRegistry(context, SessionTable(G0), upstreams, subscriptions, revocations)
    identity = Identity(Namespace("default"), UserId("alice"))
    session = registry.admit(identity, Hello(), S1, EntryStatus.ONLINE)
    registry.set_entry(session, LOBBY, WallMs(WALL), {})
    context.now = at(KNOBS.snapshot_wait_ms)
    registry.run_due()
    found = {
        row.key[0]: upstream.shard for upstream in upstreams for row in registry.rows_of(upstream)
    }
    assert found == {topic: shard_of(topic, shards=8) for topic in (session.topic, LOBBY)}
    assert len(set(found.values())) == 2
