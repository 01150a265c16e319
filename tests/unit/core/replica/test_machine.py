"""Tests what one replica stores and sends in response to its gateways."""

from collections.abc import Sequence

import pytest

from crdt import Origin, Row, epoch_resume, pack_epoch
from presence_actors.core.entries import EntryStatus
from presence_actors.core.epochs import made_at, turn_of
from presence_actors.core.events import ClusterChanged, Worker
from presence_actors.core.ids import name_of, user_topic
from presence_actors.core.instants import Now, WallMs
from presence_actors.core.messages import (
    DURABLE,
    PRESENCE,
    BeatAck,
    Memory,
    Operations,
    PeerMessage,
    Reach,
)
from presence_actors.core.replica.store import MergeResult, ShardStore
from presence_actors.core.replica.writer import resolve_unsure
from presence_actors.core.shared.reliable_stream import Stream
from presence_actors.core.values import (
    LAST_SEEN_KEY,
    Goodbye,
    LastSeenValue,
    decode_end,
    decode_intent,
    decode_last_seen,
    pack_status,
)
from presence_actors.core.views import AttachedView
from tests.unit.core.builders import (
    G0,
    G1,
    LOBBY,
    SHARD,
    W0,
    W1,
    WALL,
    at,
    end,
    entry,
    incarnation,
    intent,
    last_seen,
    stamp,
)
from tests.unit.core.replica.replica_stage import (
    BEAT,
    KNOBS,
    Stage,
    attach,
    gossip,
    operations,
)

ALICE = user_topic("default", "alice")
HOME = entry(topic=ALICE)
G0_LATER = incarnation("a/g0", 2)


def reason_of(stage: Stage) -> str:
    """Return the reason in the tombstone of HOME."""
    stored = stage.entry(HOME)
    assert stored is not None
    return decode_end(stored.value).reason


# --- attaching


def test_an_announcement_is_written_and_answered_with_the_requested_topics() -> None:
    """The answer also confirms the attachment, and has the reachability."""
    stage = Stage()
    assert stage.accepts(G0, attach(entry(), topics=[LOBBY]))
    stored = stage.entry(entry())
    assert stored is not None
    assert (stored.origin, stored.holder) == (Origin(W0), G0)
    (told,) = stage.flushes()
    assert (list(told.rows), told.loaded) == ([stored], [LOBBY])
    assert told.reach == Reach(
        ready=True, origins={}, holders={}, zones={}, members=("a/w0",), memory=Memory.NEW
    )
    assert told.vectors == tuple(source.vector for source in stage.machine.maps())


def test_an_announcement_without_topics_is_answered_too() -> None:
    """Only the first `Changed` tells the gateway that it is attached."""
    stage = Stage()
    assert [to for to, _ in stage.replies(G0, attach())] == [name_of(G0)]


def test_an_announcement_that_is_repeated_is_refused_and_changes_nothing() -> None:
    """Operations since then stay in effect."""
    stage = Stage()
    stage.hears(G0, attach(HOME))
    stage.operates(entry(session="s2"))
    assert not stage.accepts(G0, attach(HOME))
    assert not stage.ended(entry(session="s2"))


def test_an_announcement_older_than_the_attachment_is_refused() -> None:
    stage = Stage()
    stage.hears(G0, attach(HOME, number=2))
    assert not stage.accepts(G0, attach(number=1))
    assert not stage.ended(HOME)


def test_an_entry_missing_from_an_announcement_ends_as_left() -> None:
    """The gateway ended it while disconnected from us."""
    stage = Stage()
    stage.hears(G0, attach(HOME, entry(session="s2")))
    stage.hears(G0, attach(entry(session="s2"), number=2))
    assert stage.ended(HOME)
    assert reason_of(stage) == "left"
    assert not stage.ended(entry(session="s2"))


def test_an_announced_tombstone_is_written_with_its_reason() -> None:
    """Tombstones are announced, too, until the replica has them."""
    stage = Stage()
    stage.hears(G0, attach(HOME))
    stage.hears(G0, attach(end(HOME, written=2, reason="timeout"), number=2))
    assert stage.ended(HOME)
    assert reason_of(stage) == "timeout"


def test_an_announcement_that_the_gateway_has_moved_on_from_is_refused() -> None:
    """It is outdated, so the entries missing from it must not end."""
    stage = Stage(peers=[W1])
    stage.hears(W1, gossip(entry(attachment=2, origin=W1, topic=ALICE)))
    assert not stage.accepts(G0, attach(number=1))
    assert not stage.ended(HOME)


# --- operations and changes


def test_input_makes_a_tick_due_at_once_and_only_the_tick_sends() -> None:
    """All changes until then share one `Changed`."""
    stage = Stage()
    stage.hears(G0, attach(topics=[LOBBY]))
    stage.passes(100)
    assert stage.machine.deadline() > 100
    stage.operates(entry("alice"))
    stage.operates(entry("bob"))
    assert stage.machine.deadline() == 100
    (told,) = stage.flushes()
    assert [row.key[1] for row in told.rows] == ["alice", "bob"]
    assert stage.machine.deadline() > 100


def test_changes_reach_a_gateway_while_it_watches_their_topic() -> None:
    """The gateway first receives the whole topic."""
    stage = Stage()
    stage.hears(G0, attach(entry()))
    stage.hears(G1, attach(gateway=G1))
    stage.flushes()
    stage.operates(watch=[LOBBY], gateway=G1)
    (whole,) = stage.flushes()
    assert ([row.key for row in whole.rows], whole.loaded) == ([entry().key], [LOBBY])
    stage.operates(end(entry(), written=2))
    (change,) = stage.flushes()
    assert ([row.live for row in change.rows], change.loaded) == ([False], [])
    stage.operates(unwatch=[LOBBY], gateway=G1)
    stage.operates(entry(session="s2"))
    assert stage.flushes() == []


# --- beats


@pytest.mark.parametrize("message", [BEAT, operations(HOME)], ids=["beat", "operations"])
def test_a_message_counts_only_in_the_stream_of_its_attachment(message: PeerMessage) -> None:
    """The worker ends any other stream, so that the gateway attaches again."""
    stage = Stage()
    ours, other = (Stream(G0, number, resend_ms=KNOBS.resend_ms) for number in (1, 2))
    assert not stage.machine.receive(G0, message, at(0), ours)
    assert stage.machine.receive(G0, attach(), at(0), ours)
    assert not stage.machine.receive(G0, message, at(0), other)
    assert not stage.machine.receive(G1, message, at(0), ours)
    assert stage.entry(HOME) is None
    assert stage.machine.receive(G0, message, at(0), ours)


def test_messages_for_a_gateway_do_no_harm() -> None:
    assert Stage().replies(W1, BeatAck(W1, [])) == []


# --- ownership of keys


def test_an_outdated_row_is_refused_and_answered_with_the_superseding_row() -> None:
    """The client has resumed at another gateway since."""
    stage = Stage()
    newer = entry(resume=1, holder=G1, topic=ALICE)
    stage.hears(G1, attach(newer, gateway=G1))
    stage.hears(G0, attach(HOME))
    (told,) = stage.flushes()[-1:]
    assert [row.holder for row in told.superseding] == [G1]
    assert stage.entry(HOME) == told.superseding[0]


def test_a_row_of_the_same_epoch_does_not_revive_an_ended_entry() -> None:
    """Only a greater epoch refutes a tombstone. The gateway is sent the tombstone."""
    stage = Stage()
    stage.hears(G0, attach(HOME))
    stage.operates(end(HOME, written=2))
    stage.flushes()
    stage.operates(HOME)
    (told,) = stage.flushes()
    assert [row.live for row in told.superseding] == [False]
    stage.operates(HOME._replace(epoch=HOME.epoch + 1))
    assert not stage.ended(HOME)


def test_an_outdated_tombstone_is_ignored_without_an_answer() -> None:
    """Its gateway has already dropped the session."""
    stage = Stage()
    stage.hears(G1, attach(entry(resume=1, holder=G1, topic=ALICE), gateway=G1))
    stage.hears(G0, attach())
    stage.flushes()
    stage.operates(end(HOME, written=2))
    assert not stage.ended(HOME)
    assert stage.flushes() == []


def test_a_second_tombstone_keeps_the_reason_of_the_first() -> None:
    """Subscribers see one reason."""
    stage = Stage()
    stage.hears(G0, attach(HOME))
    stage.operates(end(HOME, written=2, reason="timeout"))
    stage.operates(end(HOME._replace(epoch=HOME.epoch + 1), written=3, reason="left"))
    assert reason_of(stage) == "timeout"


@pytest.mark.parametrize(
    ("epoch", "reason"),
    [(pack_epoch(epoch_resume(HOME.epoch) + 1, 0), "timeout"), (HOME.epoch + 1, "left")],
    ids=["resumed", "rejoined"],
)
def test_a_tombstone_is_rewritten_if_the_client_was_back_in_between(epoch, reason) -> None:
    """Other replicas may have seen its return, and would otherwise show the entry forever."""
    stage = Stage()
    stage.hears(G0, attach(HOME))
    stage.operates(end(HOME, written=2, reason=reason))
    stage.operates(end(HOME._replace(epoch=epoch), written=3))
    assert stage.entry(HOME).epoch == epoch


def test_the_tombstone_of_an_unknown_entry_is_stored() -> None:
    """The live row may arrive later by another path."""
    stage = Stage()
    stage.hears(G0, attach())
    stage.operates(end(HOME, written=2))
    assert stage.ended(HOME)


def test_a_gateway_is_notified_when_another_takes_over_its_session() -> None:
    """It is notified once, because it does not hold the key afterwards."""
    stage = Stage()
    stage.hears(G0, attach(HOME))
    stage.hears(G1, attach(gateway=G1))
    stage.flushes()
    stage.operates(entry(resume=1, holder=G1, topic=ALICE), gateway=G1)
    (told,) = stage.flushes()
    assert [(row.key, row.holder) for row in told.superseding] == [(HOME.key, G1)]
    stage.operates(entry(resume=2, holder=G1, topic=ALICE), gateway=G1)
    assert stage.flushes() == []


def test_an_entry_that_comes_back_to_a_gateway_that_had_lost_it_ends_as_left() -> None:
    """The gateway has not announced the entry again."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(HOME))
    stage.hears(W1, gossip(entry(resume=1, holder=G1, origin=W1, topic=ALICE)))
    back = entry(resume=2, origin=W1, topic=ALICE, written=2)
    stage.hears(W1, gossip(back))
    assert stage.ended(HOME)
    assert reason_of(stage) == "left"


def test_a_holder_is_sent_a_tombstone_that_a_peer_wrote_on_its_behalf() -> None:
    """The holder is alive and will refute it."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(HOME))
    stage.flushes()
    lost = end(HOME, written=9, reason="gateway_lost", origin=W1)._replace(holder="")
    stage.hears(W1, gossip(lost))
    assert stage.ended(HOME)
    (told,) = stage.flushes()
    assert list(told.superseding) == [lost]


@pytest.mark.slow
def test_all_entries_of_a_lost_gateway_end_in_one_batch(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """There may be thousands, and one write per entry would block other work."""
    stage = Stage()
    rows = [entry(f"u{number}") for number in range(40)]
    stage.hears(G0, attach(*rows))
    written: list[int] = []
    write = ShardStore.write

    def counted(self: ShardStore, which: int, rows: Sequence[Row], now: Now) -> MergeResult | None:
        if which == PRESENCE:
            written.append(len(rows))
        return write(self, which, rows, now)

    monkeypatch.setattr(ShardStore, "write", counted)
    stage.passes(KNOBS.gateway_lease_ms + KNOBS.unreachable_ms_max + 1_000)
    assert all(stage.ended(row) for row in rows)
    assert written == [40]


def test_an_entry_that_its_attached_gateway_does_not_know_ends_as_left() -> None:
    """The gateway has announced everything that it holds."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach())
    stage.hears(W1, gossip(HOME._replace(origin=Origin(W1))))
    assert stage.ended(HOME)
    assert reason_of(stage) == "left"


def test_an_entry_written_under_a_later_attachment_detaches_its_gateway() -> None:
    """The gateway has attached elsewhere, so our set of its keys is outdated."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach())
    stage.hears(W1, gossip(entry(attachment=2, origin=W1, topic=ALICE)))
    assert not stage.ended(HOME)
    assert not stage.accepts(G0, BEAT)


def test_an_unsure_entry_of_an_invisible_device_shows_nothing_new() -> None:
    status = pack_status(EntryStatus.DND, choice="invisible", unsure=True)
    new = HOME._replace(epoch=HOME.epoch + 1, status=status, value=b"a new activity")
    assert resolve_unsure(new, HOME) == HOME._replace(epoch=new.epoch)


def test_an_unsure_entry_only_replaces_a_live_one() -> None:
    """It keeps the stored intent, and never reveals a user that may be invisible."""
    unsure = pack_status(EntryStatus.AWAY, unsure=True)
    busy = HOME._replace(status=pack_status(EntryStatus.ONLINE, choice="dnd"))
    stage = Stage()
    unheard, over = entry(session="s2"), entry(session="s3")
    stage.hears(G0, attach(busy, over, unheard._replace(status=unsure)))
    stage.operates(HOME._replace(status=unsure), end(over, written=2))
    stage.operates(over._replace(status=unsure, epoch=over.epoch + 1))
    stored = [stage.entry(row) for row in (HOME, unheard, over)]
    assert [None if row is None else row.status for row in stored] == [
        pack_status(EntryStatus.AWAY, choice="dnd"),
        None,
        0,
    ]


# --- the durable map


def test_only_an_invisible_intent_advances_the_turn() -> None:
    """`invisible` takes the stored turn + 1. Other intents take the stored turn."""
    stage = Stage()
    stage.hears(G0, attach())
    turns: list[int] = []
    for made, status in enumerate(("dnd", "invisible", "", "invisible")):
        stage.operates(durable=[intent(status=status, epoch=made)])
        stored = stage.record(intent())
        assert stored is not None
        turns.append(turn_of(stored))
        assert made_at(stored) == made
    assert turns == [0, 1, 1, 2]


def test_a_device_that_leaves_updates_the_last_seen_time() -> None:
    """Only the user's own topic counts, so leaving a room does not."""
    stage = Stage()
    stage.hears(G0, attach(HOME, entry()))
    stage.passes(1_000)
    stage.operates(end(entry(), written=2))
    assert len(stage.machine.maps()[DURABLE]) == 0
    stage.operates(end(HOME, written=2))
    stored = stage.machine.maps()[DURABLE].get((ALICE, "alice", LAST_SEEN_KEY))
    assert stored is not None
    assert decode_last_seen(stored.value).at == WALL + 1_000


def test_becoming_invisible_records_a_goodbye() -> None:
    """The real goodbye is not recorded, since that would reveal the user once the intent ends."""
    stage = Stage()
    stage.hears(G0, attach(HOME))
    stage.passes(1_000)
    stage.operates(durable=[intent(status="invisible")])
    stage.passes(1_000)
    stage.operates(end(HOME, written=2))
    seen, chosen = stage.record(last_seen(when=0)), stage.record(intent())
    assert seen is not None
    assert chosen is not None
    assert decode_last_seen(seen.value) == LastSeenValue(WallMs(WALL + 1_000), "left")
    assert decode_intent(chosen.value).instead == Goodbye(WallMs(WALL + 1_000), "left")


def test_an_invisible_intent_reaches_every_gateway_regardless_of_its_topics() -> None:
    """So do that user's later intents. A gateway that attaches later receives the last one."""
    stage = Stage()
    stage.hears(G0, attach(HOME))
    stage.flushes()
    heard = []
    for made, status in enumerate(("dnd", "invisible", "")):
        stage.operates(durable=[intent(status=status, epoch=made)])
        records = [row for told in stage.flushes() for row in told.durable]
        heard += [decode_intent(row.value).status for row in records]
    assert heard == ["invisible", ""]
    stage.hears(G1, attach(gateway=G1))
    assert [row.key for told in stage.flushes() for row in told.durable] == [intent().key]


def test_a_gateway_receives_the_vectors_on_request() -> None:
    """They are sent even if none of its topics has changed."""
    stage = Stage()
    stage.hears(G0, attach(HOME))
    stage.passes(100)
    stage.hears(G0, Operations(SHARD, wants_vectors=True))
    (told,) = stage.flushes()
    assert len(told.rows) == 0
    assert told.vectors[PRESENCE] == stage.machine.maps()[PRESENCE].vector


# --- silent gateways


@pytest.mark.slow
def test_entries_of_a_silent_gateway_end_after_the_unreachable_timeout() -> None:
    """Until then the gateway may be partitioned rather than dead."""
    stage = Stage()
    stage.hears(G0, attach(HOME))
    until = KNOBS.gateway_lease_ms + KNOBS.unreachable_ms_max
    stage.passes(until - KNOBS.gossip_idle_ms)
    assert not stage.ended(HOME)
    stage.passes(until + KNOBS.gossip_idle_ms)
    assert stage.ended(HOME)
    assert reason_of(stage) == "gateway_lost"
    assert stage.machine.maps()[DURABLE].get((ALICE, "alice", LAST_SEEN_KEY)) is not None


@pytest.mark.slow
def test_entries_of_a_restarted_gateway_end_after_its_grace_period() -> None:
    """Sessions that have resumed by then have another holder."""
    stage = Stage()
    stage.hears(G0, attach(HOME, entry(session="s2")))
    stage.hears(G1, attach(gateway=G1))
    stage.operates(entry(session="s2", resume=1, holder=G1), gateway=G1)
    stage.hears(G0_LATER, attach(gateway=G0_LATER))
    stage.learns_of_restart(G0_LATER, G1)
    until = KNOBS.gateway_lease_ms + KNOBS.lost_grace_ms
    stage.passes(until - KNOBS.gossip_idle_ms, beating=[G0_LATER, G1])
    assert not stage.ended(HOME)
    stage.passes(until + 2 * KNOBS.gossip_idle_ms, beating=[G0_LATER, G1])
    assert stage.ended(HOME)
    assert not stage.ended(entry(session="s2"))


@pytest.mark.slow
def test_entries_that_another_replica_stamped_are_not_ours_to_end() -> None:
    """Their gateway has attached to that replica, which is responsible for them."""
    stage = Stage(peers=[W1])
    theirs = entry(session="s2", origin=W1)
    stage.hears(G0, attach(HOME, theirs))
    stage.hears(W1, gossip(theirs._replace(stamp=stamp(1_000))))
    stage.passes(KNOBS.gateway_lease_ms + KNOBS.unreachable_ms_max + 250)
    assert stage.ended(HOME)
    assert not stage.ended(theirs)


@pytest.mark.slow
def test_a_gateway_that_beats_keeps_its_entries_for_ever() -> None:
    """Beats alone are enough."""
    stage = Stage()
    stage.hears(G0, attach(HOME))
    stage.passes(2 * KNOBS.unreachable_ms_max, beating=[G0])
    assert not stage.ended(HOME)


@pytest.mark.parametrize("cluster_changes", [False, True])
def test_a_replica_expires_no_lease_right_after_a_stall(*, cluster_changes: bool) -> None:
    """The beats of its gateways are still unread, even if other input comes before the tick."""
    stage = Stage()
    stage.hears(G0, attach(HOME))
    stage.passes(1_000, beating=[G0])
    stage.at += 10 * KNOBS.unreachable_ms_max
    if cluster_changes:
        stage.happens(ClusterChanged([Worker(name_of(W0), "host")]))
    assert stage.flushes() == []
    assert stage.machine.inspect().gateways == [AttachedView(G0, None)]
    assert not stage.ended(HOME)
    assert stage.accepts(G0, BEAT)
    stage.passes(stage.at + 1_000)
    assert not stage.ended(HOME)
