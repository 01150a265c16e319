"""One attachment of a gateway: queueing, sending, and requeueing after a failure."""

from __future__ import annotations

from crdt import Origin, Rows, Stamp, VersionVector
from presence_actors.core.ids import NodeId, RequestId, ShardId, Topic, ZoneId
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.limits import (
    ROWS_PER_SEGMENT_MAX,
    SEGMENTS_UNACKNOWLEDGED_MAX,
)
from presence_actors.core.messages import Attach, Operations, Reach, Segment
from tests.unit.core.builders import (
    G0,
    LOBBY,
    SHARD,
    W0,
    W1,
    at,
    end,
    entry,
    intent,
    name,
    stamp,
    unstamped,
)
from tests.unit.core.gateway.gateway_stage import NOT_READY
from tests.unit.core.gateway.upstream_stage import (
    RESEND,
    attached_upstream,
    attaching_upstream,
    bodies,
    changed,
    lost_upstream,
    moved,
    operations,
    received,
    sent,
)

OTHER = Topic("default/room:other")
ALICE, BOB = unstamped(entry("alice")), unstamped(entry("bob"))
INTENT = unstamped(intent("alice", status="dnd"))
NEWER_INTENT = unstamped(intent("alice", status="away"))
EMPTY = Rows.empty()


# ----------------------------------------------------------------------------------------- queueing


def test_only_the_newest_version_of_each_row_goes_out_when_its_time_has_come() -> None:
    """Rows are ordered by their last change, and the first change sets the time."""
    upstream = attached_upstream()
    upstream.write(ALICE, Instant(5))
    upstream.write(BOB, Instant(9))
    upstream.write(ALICE._replace(status=3), Instant(9))
    assert upstream.deadline() == 5
    assert sent(upstream, 4) == []
    assert sent(upstream, 5) == [
        Segment(SHARD, G0, W0, 1, 1, 0, operations(BOB, ALICE._replace(status=3)))
    ]
    assert sent(upstream, 5) == []


def test_the_last_watch_or_unwatch_within_a_flush_wins() -> None:
    upstream = attached_upstream()
    upstream.watch(LOBBY, Instant(5))
    upstream.unwatch(LOBBY, Instant(5))
    upstream.unwatch(OTHER, Instant(5))
    upstream.watch(OTHER, Instant(5))
    assert bodies(sent(upstream, 5)) == [Operations(EMPTY, EMPTY, [OTHER], [LOBBY])]


def test_vectors_are_requested_once() -> None:
    """The request is sent even if nothing else is queued."""
    upstream = attached_upstream()
    upstream.request_vectors(Instant(5))
    assert bodies(sent(upstream, 5)) == [Operations(EMPTY, EMPTY, [], [], wants_vectors=True)]
    assert sent(upstream, 9) == []


def test_an_end_request_is_answered_when_a_replica_has_it() -> None:
    """It does not replace a row with the same key."""
    upstream = attached_upstream()
    upstream.write(ALICE, Instant(5))
    upstream.request_end(unstamped(end(entry("alice"), written=2)), RequestId(7), Instant(5))
    (body,) = bodies(sent(upstream, 5))
    assert body.rows == Rows.of([ALICE])
    assert body.end_requests == Rows.of([unstamped(end(entry("alice"), written=2))])
    assert received(upstream, ack=0)[1] == []
    assert received(upstream, ack=1)[1] == [7]


def test_an_unacknowledged_end_request_goes_to_the_next_replica() -> None:
    """Its answer waits for that replica."""
    upstream = attached_upstream()
    upstream.request_end(unstamped(end(entry("alice"), written=2)), RequestId(7), Instant(5))
    assert len(bodies(sent(upstream, 5))) == 1
    upstream.detach(at(10))
    upstream.choose(name(W1), W1)
    upstream.attach(G0, [], [], [], Instant(RESEND))
    upstream.note_attached(at(20))
    (body,) = bodies(sent(upstream, 20))
    assert body.end_requests == Rows.of([unstamped(end(entry("alice"), written=2))])


def test_what_is_only_in_the_announcement_is_confirmed_by_a_segment_behind_it() -> None:
    """Otherwise the answer would wait for an unrelated write."""
    upstream = attached_upstream()
    upstream.write(ALICE, Instant(5))
    upstream.confirm(RequestId(7), Instant(5))
    assert len(bodies(sent(upstream, 5))) == 1
    upstream.detach(at(10))
    upstream.choose(name(W1), W1)
    upstream.attach(G0, [ALICE], [], [], Instant(RESEND))
    upstream.note_attached(at(20))
    (behind,) = sent(upstream, 20)
    assert behind.sequence == 1
    answer = Segment(ShardId(0), W1, G0, upstream.number, 0, 1, None)
    assert upstream.receive(answer, Instant(2 * RESEND))[1] == [7]
    assert sent(upstream, 30) == []


def test_nothing_goes_out_while_no_replica_is_attached() -> None:
    """Writes are queued, and only the announcement can be due."""
    upstream = lost_upstream()
    upstream.write(ALICE, Instant(5))
    assert upstream.deadline() is None
    assert sent(upstream, 100) == []
    waiting = attaching_upstream()
    waiting.write(ALICE, Instant(5))
    assert waiting.deadline() == RESEND
    assert sent(waiting, 100) == []


def test_a_full_window_queues_rows_until_the_replica_has_caught_up() -> None:
    """Then the newest version of each row goes in one segment."""
    upstream = attached_upstream()
    for number in range(SEGMENTS_UNACKNOWLEDGED_MAX):
        upstream.write(ALICE._replace(value=b"%d" % number), Instant(number))
        assert len(sent(upstream, number)) == 1
    for value in (b"a", b"b"):
        upstream.write(ALICE._replace(value=value), Instant(20))
        assert sent(upstream, 20) == []
    assert upstream.deadline() == RESEND  # Only the resend is due.
    received(upstream, ack=3)
    assert upstream.deadline() == 20
    assert bodies(sent(upstream, 21)) == [operations(ALICE._replace(value=b"b"))]


# -------------------------------------------------------------------------------------- the stream


def test_what_is_not_acknowledged_is_sent_again_under_its_number() -> None:
    """All such segments are resent, oldest first."""
    upstream = attached_upstream()
    upstream.write(ALICE, Instant(5))
    first = sent(upstream, 5)
    upstream.write(BOB, Instant(6))
    second = sent(upstream, 6)
    assert upstream.deadline() == 5 + RESEND
    assert sent(upstream, 4 + RESEND) == []
    assert sent(upstream, 5 + RESEND) == [*first, *second]
    received(upstream, ack=2)
    assert upstream.deadline() is None


def test_changes_are_accepted_in_order_and_once() -> None:
    """A gap waits for the resend, and a duplicate is ignored."""
    upstream = attached_upstream()
    first, second = changed(entry("alice"), upto=1), changed(entry("bob"), upto=2)
    assert received(upstream, sequence=2, body=second) == (None, [])
    assert upstream.progress.vectors[0].get(Origin(W0)) == 0
    assert received(upstream, sequence=1, body=first) == (first, [])
    assert received(upstream, sequence=2, body=second) == (second, [])
    assert received(upstream, sequence=1, body=first) == (None, [])
    assert (
        upstream.progress.vectors[0]
        == upstream.progress.vectors[1]
        == VersionVector({Origin(W0): stamp(2)})
    )


def test_a_segment_is_acknowledged_even_if_nothing_is_queued() -> None:
    """The acknowledgement is sent once, with our last sequence number."""
    upstream = attached_upstream()
    received(upstream, sequence=1, body=changed())
    upstream.want_acknowledgement(Instant(5))
    assert sent(upstream, 5) == [Segment(SHARD, G0, W0, 1, 0, 1, None)]
    assert upstream.deadline() is None
    upstream.want_acknowledgement(Instant(9))
    assert sent(upstream, 9) == []


def test_an_acknowledgement_is_piggybacked_on_operations() -> None:
    """Traffic in both directions thus needs no extra frames."""
    upstream = attached_upstream()
    received(upstream, sequence=1, body=changed())
    upstream.want_acknowledgement(Instant(5))
    upstream.write(ALICE, Instant(5))
    assert [segment.ack for segment in sent(upstream, 5)] == [1]


def test_a_full_window_does_not_keep_an_acknowledgement_back() -> None:
    """It is sent alone, and the queued rows stay due."""
    upstream = attached_upstream()
    for number in range(SEGMENTS_UNACKNOWLEDGED_MAX):
        upstream.write(ALICE._replace(value=b"%d" % number), Instant(number))
        sent(upstream, number)
    upstream.write(BOB, Instant(20))
    received(upstream, sequence=1, body=changed())
    full = SEGMENTS_UNACKNOWLEDGED_MAX
    assert sent(upstream, 20) == [Segment(SHARD, G0, W0, 1, full, 1, None)]
    received(upstream, ack=full)
    assert bodies(sent(upstream, 21)) == [operations(BOB)]


# ------------------------------------------------------------------------------------------ intents


def test_a_request_is_done_when_the_replica_has_its_record() -> None:
    """It is done once, on the acknowledgement rather than on sending."""
    upstream = attached_upstream()
    upstream.write_durable(INTENT, Instant(5))
    upstream.confirm(RequestId(1), Instant(5))
    upstream.write_durable(NEWER_INTENT, Instant(5))
    upstream.confirm(RequestId(2), Instant(5))
    assert received(upstream, ack=9) == (None, [])
    assert bodies(sent(upstream, 7)) == [operations(durable=[NEWER_INTENT])]
    upstream.write_durable(INTENT, Instant(9))
    upstream.confirm(RequestId(3), Instant(9))
    upstream.write_durable(INTENT, Instant(9))
    sent(upstream, 9)
    assert received(upstream, ack=1) == (None, [RequestId(1), RequestId(2)])
    assert received(upstream, ack=1) == (None, [])
    assert received(upstream, ack=2) == (None, [RequestId(3)])


def test_the_newest_record_that_no_replica_has_confirmed_can_be_asked_for() -> None:
    """The record may be queued or in flight."""
    upstream = attached_upstream()
    assert upstream.unacknowledged(INTENT.key) is None
    upstream.write_durable(INTENT, Instant(5))
    assert upstream.unacknowledged(INTENT.key) == INTENT
    sent(upstream, 5)
    assert upstream.unacknowledged(INTENT.key) == INTENT
    upstream.write_durable(NEWER_INTENT, Instant(6))
    assert upstream.unacknowledged(INTENT.key) == NEWER_INTENT
    sent(upstream, 6)
    assert upstream.unacknowledged(INTENT.key) == NEWER_INTENT
    assert upstream.unacknowledged(intent("bob").key) is None
    received(upstream, ack=2)
    assert upstream.unacknowledged(INTENT.key) is None


# ---------------------------------------------------------------------------------------- attaching


def test_an_announcement_has_all_entries_and_the_unacknowledged_tombstones() -> None:
    """A queued live row is replaced by the announced entry."""
    upstream = lost_upstream()
    upstream.write(ALICE, Instant(5))
    gone = end(BOB, written=0)._replace(stamp=BOB.stamp)
    upstream.write(gone, Instant(5))
    upstream.watch(LOBBY, Instant(5))
    upstream.choose(name(W0), W0)
    held = ALICE._replace(epoch=99)
    attach = upstream.attach(G0, [held], [OTHER], [LOBBY], Instant(RESEND))
    none = VersionVector()
    assert attach == Attach(SHARD, G0, 1, Rows.of([held, gone]), [OTHER], (none, none))
    upstream.note_attached(at(7))
    # The rows were in the announcement. The unloaded topic is requested after it.
    assert bodies(sent(upstream, 7)) == [Operations(EMPTY, EMPTY, [LOBBY], [])]


def test_an_announcement_has_the_rows_that_superseded_our_entries() -> None:
    """It omits the keys that the gateway holds again or has written since."""
    upstream = lost_upstream()
    elsewhere = ALICE._replace(stamp=Stamp(99), origin=Origin(W1), epoch=77, holder="a/g9/1")
    upstream.note_superseded(elsewhere)
    upstream.note_superseded(elsewhere._replace(key=BOB.key))
    upstream.choose(name(W0), W0)
    attach = upstream.attach(G0, [BOB], [], [], Instant(RESEND))
    assert list(attach.beaten) == [elsewhere]
    # Remembered for the next replica, too, until the entry is ours again.
    upstream.choose(name(W1), W1)
    assert list(upstream.attach(G0, [BOB], [], [], Instant(RESEND)).beaten) == [elsewhere]
    upstream.write(ALICE, Instant(5))
    upstream.choose(name(W0), W0)
    assert not list(upstream.attach(G0, [BOB], [], [], Instant(RESEND)).beaten)


def test_of_entries_given_up_a_bounded_number_is_remembered() -> None:
    """The newest ones are kept."""
    upstream = lost_upstream()
    for number in range(4_100):
        upstream.note_superseded(ALICE._replace(key=(*ALICE.key[:2], f"s{number}")))
    upstream.choose(name(W0), W0)
    kept = list(upstream.attach(G0, [], [], [], Instant(RESEND)).beaten)
    assert [row.key[2] for row in (kept[0], kept[-1])] == ["s4", "s4099"]


def test_an_announcement_is_repeated_unchanged_until_it_is_answered() -> None:
    """Later changes follow it, because the replica may have accepted the first copy."""
    upstream = attaching_upstream(ALICE)
    upstream.write(BOB, Instant(5))
    repeated = upstream.take_repeated_attach(Instant(RESEND), repeat_at=Instant(2 * RESEND))
    assert repeated is not None
    assert repeated.rows == Rows.of([ALICE])
    assert upstream.take_repeated_attach(Instant(RESEND), repeat_at=Instant(9_999)) is None
    upstream.note_attached(at(RESEND))
    assert upstream.take_repeated_attach(Instant(9_999), repeat_at=Instant(9_999)) is None
    assert bodies(sent(upstream, RESEND)) == [operations(BOB)]


def test_each_attempt_has_a_greater_number_and_fresh_streams() -> None:
    """No message of an older attempt can be mistaken for a current one."""
    upstream = attached_upstream()
    upstream.write(ALICE, Instant(5))
    sent(upstream, 5)
    received(upstream, sequence=1, body=changed(upto=3))
    upstream.detach(at(10))
    upstream.choose(name(W1), W1)
    attach = upstream.attach(G0, [ALICE], [], [], Instant(RESEND))
    assert (attach.number, attach.cursors) == (2, upstream.progress.vectors)
    upstream.note_attached(at(11))
    upstream.write(BOB, Instant(12))
    assert [
        (segment.receiver, segment.sequence, segment.ack) for segment in sent(upstream, 12)
    ] == [(W1, 1, 0)]


def test_unacknowledged_writes_are_requeued_when_the_replica_is_lost() -> None:
    """The newest versions are kept. Tombstones go in the next announcement, records after it."""
    upstream = attached_upstream()
    gone = end(ALICE, written=0)._replace(stamp=ALICE.stamp)
    upstream.write(ALICE, Instant(1))
    upstream.write_durable(INTENT, Instant(1))
    upstream.confirm(RequestId(1), Instant(1))
    sent(upstream, 1)
    upstream.write(gone, Instant(2))
    sent(upstream, 2)
    upstream.write_durable(NEWER_INTENT, Instant(3))
    upstream.confirm(RequestId(2), Instant(3))
    upstream.detach(at(10))
    assert (upstream.worker, upstream.node, upstream.attached, upstream.lost_at) == (
        None,
        None,
        False,
        10,
    )
    upstream.choose(name(W1), W1)
    announced = upstream.attach(G0, [BOB], [], [], Instant(RESEND)).rows
    assert announced == Rows.of([BOB, moved(gone, 2)])
    upstream.note_attached(at(11))
    assert bodies(sent(upstream, 11)) == [operations(durable=[NEWER_INTENT])]
    assert received(upstream, ack=1)[1] == [RequestId(1), RequestId(2)]


def test_an_acknowledged_tombstone_is_not_announced_again() -> None:
    """A replica stored it, and the complete announcement implies it."""
    upstream = attached_upstream()
    upstream.write(end(ALICE, written=0), Instant(1))
    sent(upstream, 1)
    received(upstream, ack=1)
    upstream.detach(at(10))
    upstream.choose(name(W1), W1)
    assert upstream.attach(G0, [BOB], [], [], Instant(RESEND)).rows == Rows.of([BOB])


def test_the_tombstones_of_an_unanswered_announcement_go_into_the_next_one() -> None:
    """They may not have arrived. Its live rows are announced anyway, or have ended since."""
    upstream = lost_upstream()
    gone = end(ALICE, written=0)._replace(stamp=ALICE.stamp)
    upstream.write(gone, Instant(1))
    upstream.choose(name(W0), W0)
    upstream.attach(G0, [BOB], [], [], Instant(RESEND))
    upstream.detach(at(10))
    upstream.choose(name(W1), W1)
    assert upstream.attach(G0, [], [], [], Instant(RESEND)).rows == Rows.of([moved(gone, 2)])


def test_an_upstream_is_lost_since_its_first_failure() -> None:
    """A failed attempt does not reset the time."""
    upstream = attached_upstream()
    upstream.detach(at(10))
    upstream.choose(name(W1), W1)
    upstream.detach(at(900))
    assert upstream.lost_at == 10


def test_an_upstream_is_lost_until_its_replica_has_sent_its_reach() -> None:
    """The previous replica's report does not apply to this one."""
    upstream = attached_upstream()
    upstream.detach(at(10))
    upstream.choose(name(W1), W1)
    upstream.note_attached(at(20))
    assert (upstream.attached, upstream.lost_at) == (True, 10)
    upstream.note_reach(NOT_READY)
    assert (upstream.reach, upstream.lost_at) == (NOT_READY, None)


def test_silent_lists_zones_replicas_and_all_candidates_while_cut_off() -> None:
    """The replicas of a silent zone are not listed separately."""
    upstream = attached_upstream()
    far, near = NodeId("b/w0/1"), NodeId("a/w9/1")
    silent = WallMs(7)
    origins = {far: silent, near: silent}
    upstream.note_reach(Reach(ready=True, origins=origins, holders={}, zones={ZoneId("b"): silent}))
    assert upstream.silent() == ["b", "a/w9"]
    upstream.candidates, upstream.cut_off = [name(W1), name(W0)], True
    assert upstream.silent() == ["a/w0", "a/w1", "a/w9", "b"]


def test_a_row_is_unreachable_since_the_last_contact_with_its_origin_holder_or_replica() -> None:
    upstream = attached_upstream()
    row = entry("alice")
    assert upstream.unreachable_since(row) is None
    upstream.note_reach(
        Reach(ready=True, origins={}, holders={NodeId(row.holder): WallMs(5)}, zones={})
    )
    assert upstream.unreachable_since(row) == 5
    upstream.note_reach(
        Reach(ready=True, origins={NodeId(row.origin): WallMs(6)}, holders={}, zones={})
    )
    assert upstream.unreachable_since(row) == 6
    upstream.cut_off, upstream.last_contact_wall = True, WallMs(9)
    assert upstream.unreachable_since(row) == 9


def test_many_rows_go_in_several_segments_and_are_confirmed_by_the_last() -> None:
    """The replica can do other work in between. A request waits until all rows are stored."""
    upstream = attached_upstream()
    rows = [unstamped(entry(f"user-{number}")) for number in range(ROWS_PER_SEGMENT_MAX + 1)]
    for row in rows:
        upstream.write(row, Instant(5))
    upstream.waiting_requests = [(0, RequestId(7))]
    (first,) = sent(upstream, 5)
    assert (upstream.waiting_requests, upstream.deadline()) == ([(0, RequestId(7))], 5)
    (second,) = sent(upstream, 5)
    assert upstream.waiting_requests == [(second.sequence, RequestId(7))]
    bodies = [segment.body for segment in (first, second)]
    assert [row for body in bodies if isinstance(body, Operations) for row in body.rows] == rows
