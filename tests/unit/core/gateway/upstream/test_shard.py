"""One attachment of a gateway: queueing, sending, and requeueing after a failure."""

from crdt import Origin, Rows, Stamp, VersionVector
from presence_actors.core.epochs import attachment_of, refuting_epoch
from presence_actors.core.gateway.upstream.health import doubt_of
from presence_actors.core.gateway.upstream.shard import Upstream
from presence_actors.core.ids import NodeId, RequestId, Topic
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import ROWS_PER_SEGMENT_MAX, SEGMENTS_UNACKNOWLEDGED_MAX
from presence_actors.core.messages import Attach, Operations, Reach, Segment
from presence_actors.core.shared.contact import ShardState
from tests.unit.core.builders import (
    G0,
    G1,
    LOBBY,
    SHARD,
    W0,
    W1,
    at,
    end,
    entry,
    intent,
    name,
    unstamped,
)
from tests.unit.core.gateway.gateway_stage import ALL_REACHABLE, NOT_READY
from tests.unit.core.gateway.upstream_stage import (
    RESEND,
    Trial,
    changed,
    crowd,
    moved,
    operations,
    standing,
)

OTHER = Topic("default/room:other")
ALICE, BOB = unstamped(entry("alice")), unstamped(entry("bob"))
GONE = unstamped(end(ALICE, written=0))
INTENT = unstamped(intent("alice", status="dnd"))
NEWER_INTENT = unstamped(intent("alice", status="away"))


def lost_upstream() -> Upstream:
    """Return a new upstream without a replica."""
    return Upstream(SHARD, at(0), {})


def fill_window(trial: Trial) -> None:
    """Send as many segments as may be unacknowledged."""
    for number in range(SEGMENTS_UNACKNOWLEDGED_MAX):
        trial.upstream.queue.write(ALICE._replace(value=b"%d" % number))
        assert len(trial.sent()) == 1


# ----------------------------------------------------------------------------------------- queueing


def test_only_the_newest_version_of_each_row_goes_out_on_the_next_tick() -> None:
    """Rows are ordered by their last change."""
    trial = standing()
    for row in (ALICE, BOB, ALICE._replace(status=3)):
        trial.upstream.queue.write(row)
    assert trial.segments() == [Segment(W0, 1, 2, 1, [operations(BOB, ALICE._replace(status=3))])]
    assert trial.segments() == []


def test_the_last_watch_or_unwatch_within_a_tick_wins() -> None:
    trial = standing()
    trial.upstream.queue.watch(LOBBY)
    trial.upstream.queue.unwatch(LOBBY)
    trial.upstream.queue.unwatch(OTHER)
    trial.upstream.queue.watch(OTHER)
    assert trial.sent() == [Operations(SHARD, watch=[OTHER], unwatch=[LOBBY])]


def test_vectors_are_requested_once() -> None:
    """The request is sent even if nothing else is queued."""
    trial = standing()
    trial.upstream.queue.request_vectors()
    assert trial.sent() == [Operations(SHARD, wants_vectors=True)]
    trial.upstream.queue.write(ALICE)
    assert trial.sent() == [operations(ALICE)]


def test_an_end_request_is_answered_when_a_replica_has_it() -> None:
    """It does not replace a row with the same key."""
    trial = standing()
    trial.upstream.queue.write(ALICE)
    trial.upstream.queue.request_end(GONE)
    trial.upstream.queue.confirm(RequestId(7))
    assert trial.sent() == [Operations(SHARD, rows=[ALICE], end_requests=[GONE])]
    assert trial.receives(ack=1)[1] == []
    assert trial.receives(ack=2)[1] == [7]


def test_an_unacknowledged_end_request_goes_to_the_next_replica() -> None:
    """Its answer waits for that replica."""
    trial = standing()
    trial.upstream.queue.request_end(GONE)
    trial.upstream.queue.confirm(RequestId(7))
    assert len(trial.sent()) == 1
    assert trial.moves()[1] == Operations(SHARD, end_requests=[GONE])
    assert trial.confirms(W0) == []
    assert trial.confirms(W1) == [7]


def test_what_is_only_in_the_announcement_is_confirmed_by_operations_behind_it() -> None:
    """Otherwise the answer would wait for an unrelated write."""
    trial = standing()
    trial.upstream.queue.write(ALICE)
    trial.upstream.queue.confirm(RequestId(7))
    assert len(trial.sent()) == 1
    attach, behind = trial.moves(ALICE)
    assert (attach.rows, behind) == (Rows.of([ALICE]), operations())
    assert trial.confirms() == [7]
    assert trial.segments() == []


def test_nothing_goes_out_while_no_replica_is_chosen() -> None:
    """The writes stay queued for the first replica."""
    trial = Trial()
    trial.upstream.queue.write_durable(INTENT)
    assert trial.segments() == []
    trial.acks(W0)
    trial.runs(100)
    assert trial.sent()[1:] == [operations(durable=[INTENT])]


def test_a_full_window_queues_rows_until_the_replica_has_caught_up() -> None:
    """Then the newest version of each row goes in one segment."""
    trial = standing()
    fill_window(trial)
    for value in (b"a", b"b"):
        trial.upstream.queue.write(ALICE._replace(value=value))
        assert trial.segments(20) == []
    trial.receives(ack=3)
    assert trial.sent(21) == [operations(ALICE._replace(value=b"b"))]


# -------------------------------------------------------------------------------------- the stream


def test_changes_are_accepted_in_order_and_once() -> None:
    """A gap waits for the resend, and a duplicate is ignored."""
    trial = standing()
    first, second = changed(entry("alice"), upto=1), changed(entry("bob"), upto=2)
    assert trial.receives(second, sequence=3) == ([], [])
    assert trial.receives(first, sequence=2) == ([first], [])
    assert trial.receives(second, sequence=3) == ([second], [])
    assert trial.receives(first, sequence=2) == ([], [])


def test_a_segment_is_acknowledged_even_if_nothing_is_queued() -> None:
    """The acknowledgement is sent once, with our last sequence number."""
    trial = standing()
    assert trial.segments(RESEND // 2) == [Segment(W0, 1, 1, 1)]
    assert trial.segments(RESEND) == []


def test_a_full_window_does_not_keep_an_acknowledgement_back() -> None:
    """It is sent alone, and the rows stay queued."""
    trial = standing()
    fill_window(trial)
    trial.upstream.queue.write(BOB)
    trial.receives(changed(), sequence=2)
    assert trial.segments(RESEND // 2) == [Segment(W0, 1, 1 + SEGMENTS_UNACKNOWLEDGED_MAX, 2)]
    trial.confirms()
    assert trial.sent() == [operations(BOB)]


# ------------------------------------------------------------------------------------------ intents


def test_a_request_is_done_when_the_replica_has_its_record() -> None:
    """It is done once, on the acknowledgement rather than on sending."""
    trial = standing()
    upstream = trial.upstream
    upstream.queue.write_durable(INTENT)
    upstream.queue.confirm(RequestId(1))
    upstream.queue.write_durable(NEWER_INTENT)
    upstream.queue.confirm(RequestId(2))
    assert trial.receives(ack=9) == ([], [])
    assert trial.sent() == [operations(durable=[NEWER_INTENT])]
    upstream.queue.write_durable(INTENT)
    upstream.queue.confirm(RequestId(3))
    upstream.queue.write_durable(INTENT)
    trial.sent()
    assert [trial.receives(ack=ack)[1] for ack in (2, 2, 3)] == [[1, 2], [], [3]]


def test_only_a_segment_with_a_waiting_request_is_urgent() -> None:
    """Otherwise the answer would wait for a lazy acknowledgement."""
    trial = standing()
    trial.upstream.queue.write_durable(INTENT)
    assert [segment.urgent for segment in trial.segments()] == [False]
    trial.upstream.queue.confirm(RequestId(1))
    assert [segment.urgent for segment in trial.segments()] == [True]


def test_the_newest_record_that_no_replica_has_confirmed_can_be_asked_for() -> None:
    """The record may be queued or in flight, also behind an announcement."""
    trial = standing()
    upstream = trial.upstream
    assert upstream.queue.unacknowledged(INTENT.key) is None
    for record in (INTENT, NEWER_INTENT):
        upstream.queue.write_durable(record)
        assert upstream.queue.unacknowledged(INTENT.key) == record
        trial.sent()
        assert upstream.queue.unacknowledged(INTENT.key) == record
    trial.moves()
    assert upstream.queue.unacknowledged(INTENT.key) == NEWER_INTENT
    assert upstream.queue.unacknowledged(intent("bob").key) is None
    trial.confirms()
    assert upstream.queue.unacknowledged(INTENT.key) is None


# ---------------------------------------------------------------------------------------- attaching


def test_an_announcement_has_all_entries_and_the_unacknowledged_tombstones() -> None:
    """A queued live row is replaced by the announced entry. An unloaded topic follows."""
    trial = Trial()
    trial.upstream.queue.write(BOB)
    trial.upstream.queue.write(GONE)
    trial.upstream.queue.watch(LOBBY)
    current = BOB._replace(epoch=99)
    trial.entries, trial.topics = [current], ([OTHER], [LOBBY])
    trial.acks(W0)
    trial.runs(0)
    none = VersionVector()
    assert trial.sent() == [
        Attach(SHARD, G0, 1, Rows.of([current, GONE]), [OTHER], (none, none), is_first=True),
        Operations(SHARD, watch=[LOBBY]),
    ]


def test_an_announcement_has_the_rows_that_superseded_our_entries() -> None:
    """It omits the keys that the gateway holds again or has written since."""
    upstream = lost_upstream()
    elsewhere = ALICE._replace(stamp=Stamp(99), origin=Origin(W1), epoch=77, holder="a/g9/1")
    upstream.note_superseded(elsewhere)
    upstream.note_superseded(elsewhere._replace(key=BOB.key))
    upstream.choose(name(W0), W0)
    assert list(upstream.attach(G0, [BOB], [], []).beaten) == [elsewhere]
    # Remembered for the next replica, too, until the entry is ours again.
    upstream.choose(name(W1), W1)
    assert list(upstream.attach(G0, [BOB], [], []).beaten) == [elsewhere]
    upstream.queue.write(ALICE)
    upstream.choose(name(W0), W0)
    assert not list(upstream.attach(G0, [BOB], [], []).beaten)


def test_of_entries_given_up_a_bounded_number_is_remembered() -> None:
    """The newest ones are kept."""
    upstream = lost_upstream()
    for number in range(4_100):
        upstream.note_superseded(ALICE._replace(key=(*ALICE.key[:2], f"s{number}")))
    upstream.choose(name(W0), W0)
    kept = list(upstream.attach(G0, [], [], []).beaten)
    assert [row.key[2] for row in (kept[0], kept[-1])] == ["s4", "s4099"]


def test_an_announcement_is_repeated_unchanged_until_it_is_acknowledged() -> None:
    """Later changes follow it, because the replica may have accepted the first copy."""
    trial = standing()
    first = trial.moves(ALICE)
    trial.upstream.queue.write(BOB)
    assert trial.sent(5) == [operations(BOB)]
    assert trial.sent(RESEND) == [*first, operations(BOB)]
    trial.confirms()
    assert trial.sent(10 * RESEND) == []


def test_each_attempt_has_a_greater_number_and_a_fresh_stream() -> None:
    """No message of an older attempt can be mistaken for a current one."""
    trial = standing()
    trial.upstream.progress.take(changed(upto=3))
    trial.upstream.health.state = ShardState.CURRENT
    attach, _ = trial.moves(ALICE, to=W0)
    assert (attach.number, attach.cursors) == (2, changed(upto=3).vectors)
    segment = trial.newest[W0]
    assert (segment.stream, segment.sequence, segment.ack) == (2, 1, 0)


def test_the_next_attachment_number_exceeds_those_in_refuted_epochs() -> None:
    """Otherwise the replica would conclude from our own rows that the announcement is outdated."""
    trial = standing()
    theirs = entry(attachment=7)
    trial.upstream.note_superseded(theirs)
    trial.upstream.note_superseded(entry("bob", attachment=3))
    assert attachment_of(refuting_epoch(ALICE.epoch, superseded_by=theirs.epoch)) == 7
    assert [trial.moves()[0].number for _ in range(2)] == [8, 9]


def test_unacknowledged_writes_are_requeued_when_the_stream_ends() -> None:
    """The newest versions are kept. Tombstones go in the next announcement, records after it."""
    trial = standing()
    upstream = trial.upstream
    upstream.queue.write(ALICE)
    upstream.queue.write_durable(INTENT)
    upstream.queue.confirm(RequestId(1))
    trial.sent()
    upstream.queue.write(GONE)
    upstream.queue.confirm(RequestId(2))
    trial.sent()
    upstream.queue.write_durable(NEWER_INTENT)
    upstream.queue.confirm(RequestId(3))
    attach, behind = trial.moves(BOB)
    assert attach.rows == Rows.of([BOB, moved(GONE, 2)])
    assert behind == operations(durable=[NEWER_INTENT])
    assert trial.confirms() == [1, 2, 3]


def test_a_requeued_tombstone_does_not_end_an_entry_that_has_returned() -> None:
    trial = standing()
    for row in (GONE, ALICE):
        trial.upstream.queue.write(row)
        trial.sent()
    attach, behind = trial.moves(ALICE)
    assert (attach.rows, behind) == (Rows.of([ALICE]), operations())


def test_an_acknowledged_tombstone_is_not_announced_again() -> None:
    """A replica stored it, and the complete announcement implies it."""
    trial = standing()
    trial.upstream.queue.write(GONE)
    trial.sent()
    trial.confirms()
    assert trial.moves(BOB)[0].rows == Rows.of([BOB])


def test_the_tombstones_of_an_unacknowledged_announcement_go_into_the_next_one() -> None:
    """They may not have arrived. Its live rows are announced anyway, or have ended since."""
    trial = standing()
    trial.upstream.queue.write(GONE)
    trial.moves(BOB)
    assert trial.moves(to=W0)[0].rows == Rows.of([moved(GONE, 3)])


def test_an_upstream_is_lost_since_its_first_failure() -> None:
    """A failed attempt does not reset the time."""
    trial = standing()
    upstream = trial.upstream
    upstream.note_reach(ALL_REACHABLE)
    for instant in (10, 900):
        trial.at = instant
        trial.ends_stream()
        assert (upstream.worker, upstream.node, upstream.attached) == (None, None, False)
        trial.runs(instant)
        trial.segments()
    assert upstream.health.lost_at == 10


def test_only_a_synced_replica_ends_a_doubt() -> None:
    """Another one may have restarted, and know nothing of a silent server."""
    trial = standing()
    upstream, silent = trial.upstream, {W0: WallMs(7)}
    upstream.note_reach(Reach(ready=True, origins=silent, holders={}, zones={}))
    trial.at = 10
    trial.moves()
    trial.attached()
    upstream.note_reach(NOT_READY)
    assert (
        upstream.health.reach.ready,
        upstream.health.reach.origins,
        upstream.health.lost_at,
    ) == (False, silent, 10)
    upstream.note_reach(ALL_REACHABLE)
    assert (upstream.health.reach, upstream.health.is_current) == (ALL_REACHABLE, True)


def test_a_row_is_unreachable_since_the_last_contact_with_its_origin_holder_or_replica() -> None:
    upstream = standing().upstream
    row = entry("alice")
    assert doubt_of(upstream.health, G1, row) == upstream.health.last_contact_wall, "not synced yet"
    upstream.note_reach(ALL_REACHABLE)
    assert doubt_of(upstream.health, G1, row) is None
    upstream.note_reach(
        Reach(ready=True, origins={}, holders={NodeId(row.holder): WallMs(5)}, zones={})
    )
    assert doubt_of(upstream.health, G1, row) == 5
    upstream.note_reach(
        Reach(ready=True, origins={NodeId(row.origin): WallMs(6)}, holders={}, zones={})
    )
    assert doubt_of(upstream.health, G1, row) == 6
    upstream.health.state, upstream.health.last_contact_wall = ShardState.CUT_OFF, WallMs(9)
    assert doubt_of(upstream.health, G1, row) == 9


def test_many_rows_go_in_several_segments_and_are_confirmed_by_the_last() -> None:
    """The replica can do other work in between. A request waits until all rows are stored."""
    trial = standing()
    rows = crowd(ROWS_PER_SEGMENT_MAX + 1)
    for row in rows:
        trial.upstream.queue.write(row)
    trial.upstream.queue.confirm(RequestId(7))
    assert (trial.sent(), trial.confirms()) == ([operations(*rows[:-1])], [])
    assert (trial.sent(), trial.confirms()) == ([operations(rows[-1])], [7])


def test_a_request_waits_for_the_last_part_of_an_announcement() -> None:
    """Its requeued row may be in any part."""
    trial = standing()
    trial.upstream.queue.write(ALICE)
    trial.upstream.queue.confirm(RequestId(7))
    trial.moves(*crowd(2 * ROWS_PER_SEGMENT_MAX), ALICE)
    assert trial.confirms() == []
    assert (trial.sent()[0].rows, trial.confirms()) == ([ALICE], [7])


def test_a_large_announcement_goes_in_parts_with_its_tombstones_last() -> None:
    """Only the last part lets the replica end the entries that the announcement omits."""
    trial = standing()
    trial.upstream.queue.write(GONE)
    rows = crowd(2 * ROWS_PER_SEGMENT_MAX + 1)
    attach, second = trial.moves(*rows)
    (last,) = trial.sent()
    assert [*attach.rows, *second.rows, *last.rows] == [*rows, moved(GONE, 2)]
    assert (attach.more, second.whole, last.whole) == (True, False, True)
    assert trial.sent() == []
