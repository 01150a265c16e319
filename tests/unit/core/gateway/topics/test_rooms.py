"""A gateway's view of one topic: net diffs, snapshots, resuming, and view quality."""

import pytest

from crdt import Origin, Row, Stamp, VersionVector
from crdt.hlc import STAMP_MAX
from presence_actors.core.entries import EntryStatus, checksum_of, entry_ref
from presence_actors.core.gateway.topics import rooms as module
from presence_actors.core.gateway.topics.rooms import RoomView
from presence_actors.core.gateway.topics.subscribers import PendingSubscriber
from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.messages import PRESENCE
from presence_actors.core.values import pack_status
from presence_actors.core.vocabulary import Diff, Entry, Leave, Quality
from tests.unit.core.builders import (
    LOBBY,
    NOTHING,
    SHARD,
    W1,
    WALL,
    end,
    entry,
    stamp,
    user,
)

CLIENT = ConnectionId(1)


def view(*rows: Row, hidden: dict[str, int] | None = None) -> RoomView:
    """Return the loaded lobby with these rows published."""
    found = RoomView(LOBBY, SHARD, invisible={} if hidden is None else hidden)
    found.loaded = True
    for row in rows:
        found.merge(PRESENCE, row)
    found.take_diff()
    return found


def shown(row: Row, **parts: object) -> Entry:
    """Return the published entry of a row."""
    fields = {"status": "online", "device": "desktop", "since": WALL, "meta": {}, **parts}
    return Entry(ref=entry_ref(row.key), key=user(row.key[1]), **fields)  # type: ignore[arg-type]


def left(row: Row, reason: str = "left") -> Leave:
    """Return the published leave of a row."""
    return Leave(ref=entry_ref(row.key), key=user(row.key[1]), reason=reason)


# Names.


def test_a_topic_is_wanted_while_it_has_subscribers_or_pins() -> None:
    found = view()
    wanted = [found.is_wanted]
    found.pins = 1
    wanted.append(found.is_wanted)
    found.pins = 0
    found.subscribers.pending[CLIENT] = PendingSubscriber(None, Instant(5))
    wanted.append(found.is_wanted)
    found.subscribers.live[CLIENT] = None
    found.drop(CLIENT)
    wanted.append(found.is_wanted)
    assert wanted == [False, True, True, False]


# Diffs.


def test_a_diff_has_joins_updates_and_leaves() -> None:
    """Each change is published once."""
    alice, bob = entry("alice"), entry("bob")
    found = view(alice, bob)
    found.merge(PRESENCE, entry("alice", written=2, status=EntryStatus.DND))
    found.merge(PRESENCE, end(bob, written=2, reason="timeout"))
    carol = entry("carol", written=2, meta={"a": 1})
    found.merge(PRESENCE, carol)
    assert found.take_diff() == Diff(
        topic="room:lobby",
        joins=[shown(carol, meta={"a": 1})],
        updates=[shown(alice, status="dnd")],
        leaves=[left(bob, "timeout")],
    )
    assert found.take_diff() is None


def test_a_row_that_looks_the_same_is_no_update() -> None:
    """Stamps, holders and epochs are not visible to subscribers."""
    found = view(entry("alice"))
    found.merge(PRESENCE, entry("alice", written=9, resume=1))
    assert found.take_diff() is None


def test_an_older_row_changes_nothing() -> None:
    """Neither its replica nor a repetition matters."""
    found = view(entry("alice", written=5))
    assert not found.merge(PRESENCE, entry("alice", written=4, status=EntryStatus.DND))
    assert not found.merge(PRESENCE, entry("alice", written=5))
    assert found.take_diff() is None


def test_a_greater_epoch_wins_over_a_later_stamp() -> None:
    """The order is the same as in the map."""
    found = view(entry("alice", written=1, resume=1))
    assert not found.merge(PRESENCE, end(entry("alice"), written=9))


def test_the_entries_of_invisible_users_are_left_out() -> None:
    """Subscribers cannot distinguish this from a leave."""
    alice = entry("alice")
    hidden: dict[str, int] = {}
    found = view(alice, hidden=hidden)
    hidden["alice"] = WALL
    found.mark(alice.key)
    assert found.take_diff() == Diff(topic="room:lobby", leaves=[left(alice)])
    assert found.invisible_leaves() == [left(alice)]
    found.merge(PRESENCE, entry("alice", written=2, meta={"n": 1}))
    assert found.take_diff() is None
    del hidden["alice"]
    found.mark(alice.key)
    again = shown(alice, meta={"n": 1})
    assert found.take_diff() == Diff(topic="room:lobby", joins=[again])
    assert found.invisible_leaves() == []


def test_a_resumed_diff_does_not_reveal_where_an_invisible_user_has_been_since() -> None:
    """Behind a partition, alice's gateway lacks her intent and goes on writing."""
    old, new = entry(written=9_000), entry(session="s2", written=9_001, since=9_001)
    ended_soon = end(entry(session="s3"), written=20)
    ended_late = end(entry(session="s4"), written=9_002)
    found = view(old, new, ended_soon, ended_late, hidden={"alice": WALL})
    assert found.invisible_leaves() == [left(old)]
    theirs = VersionVector().with_component(old.origin, stamp(2))
    diff, _ = found.resumption(theirs, ours=theirs.with_component(old.origin, stamp(9_002)))
    assert diff.leaves == [left(ended_soon)]


def test_an_entry_that_is_marked_as_invisible_is_left_out() -> None:
    """A driver that writes rows itself can hide a user this way, without an intent record."""
    marked = entry("alice")._replace(status=pack_status(EntryStatus.ONLINE, hidden=True))
    assert [one.key for one in view(marked, entry("bob")).published.entries.values()] == ["bob"]


# Snapshots.


# Resuming.


def test_a_cursor_is_continued_with_what_it_does_not_cover() -> None:
    """The diff has changed entries in full and leaves by ref, and repeats no covered row."""
    alice, bob, carol = (
        entry("alice", written=1),
        entry("bob", written=2),
        entry("carol", written=3),
    )
    found = view(alice, bob, carol)
    found.merge(PRESENCE, end(bob, written=9, reason="timeout"))
    found.take_diff()
    seen = VersionVector({alice.origin: stamp(2)})
    news = Diff(
        topic="room:lobby",
        updates=[shown(carol)],
        leaves=[left(bob, "timeout")],
        resumed=True,
    )
    assert found.resumption(seen, ours=seen) == (news, seen)


def test_an_empty_cursor_or_a_topic_that_is_not_loaded_gets_no_continuation() -> None:
    """The client needs a snapshot."""
    assert view(entry()).resumption(NOTHING, ours=NOTHING) is None
    found = view(entry())
    found.loaded = False
    assert found.resumption(VersionVector({entry().origin: stamp(9)}), ours=NOTHING) is None


def test_dropped_tombstones_force_a_snapshot_on_older_cursors(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A cursor that covers the dropped tombstones can resume."""
    monkeypatch.setattr(module, "TOMBSTONES_PER_TOPIC_VIEW_MAX", 2)
    found = view()
    gone = [entry(f"user{number}", written=number + 1) for number in range(4)]
    for number, row in enumerate(gone):
        found.merge(PRESENCE, end(row, written=10 + number))
    assert len(found.rows[PRESENCE]) == 2
    origin = gone[0].origin
    assert found.resumption(VersionVector({origin: stamp(10)}), ours=NOTHING) is None
    later = found.resumption(VersionVector({origin: stamp(11)}), ours=NOTHING)
    assert later is not None
    assert [leave.key for leave in later[0].leaves] == ["user2", "user3"]


def test_a_tombstone_is_kept_until_its_leave_is_published(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a subscriber would keep the entry forever."""
    monkeypatch.setattr(module, "TOMBSTONES_PER_TOPIC_VIEW_MAX", 0)
    alice = entry("alice")
    found = view(alice)
    found.merge(PRESENCE, end(alice, written=2))
    assert found.take_diff() == Diff(topic="room:lobby", leaves=[left(alice)])


def test_a_rejoined_entry_does_not_count_as_a_tombstone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "TOMBSTONES_PER_TOPIC_VIEW_MAX", 1)
    alice, bob = entry("alice"), entry("bob")
    found = view()
    found.merge(PRESENCE, end(alice, written=2))
    found.merge(PRESENCE, entry("alice", written=3))
    found.merge(PRESENCE, end(bob, written=4))
    assert set(found.rows[PRESENCE]) == {alice.key, bob.key}


def test_a_settled_subscriber_gets_one_checksum() -> None:
    """The checksum depends only on the published entries."""
    alice, bob = entry("alice"), entry("bob")
    found = view(alice, bob, entry("eve"), hidden={"eve": WALL})
    found.resumed.add(CLIENT, NOTHING, WallMs(WALL + 1))
    found.resumed.take_unknown_leaves(NOTHING)
    assert found.resumed.take_settled() == []
    found.resumed.take_unknown_leaves(VersionVector({alice.origin: stamp(1)}))
    both = int(entry_ref(alice.key), 16) ^ int(entry_ref(bob.key), 16)
    assert found.resumed.take_settled() == [CLIENT]
    assert checksum_of(entry.ref for entry in found.published.entries.values()) == f"{both:x}"
    assert found.resumed.take_settled() == []
    assert not found.resumed.is_ahead


def test_resumed_subscribers_are_grouped_by_their_vectors() -> None:
    """Subscribers with equal vectors share a frame."""
    found = view()
    seen = VersionVector({entry().origin: stamp(5)})
    other = ConnectionId(CLIENT + 1)
    found.resumed.add(CLIENT, seen, WallMs(WALL + 100))
    found.resumed.add(other, seen, WallMs(WALL + 200))
    third = ConnectionId(CLIENT + 2)
    assert list(found.resumed.by_cursor([CLIENT, third, other])) == [
        ([CLIENT, other], seen),
        ([third], None),
    ]


# Subscribers that are ahead of the gateway.


def test_rows_that_a_cursor_covers_count_as_received() -> None:
    """Newer rows do not, and a subscriber without a cursor has received none."""
    old, new = entry("alice", written=5), entry("bob", written=60)
    found = view()
    seen = VersionVector({old.origin: stamp(50)})
    found.resumed.add(CLIENT, seen, WallMs(WALL + 100))
    for row in (old, new):
        found.merge(PRESENCE, row)
    found.take_diff()
    assert found.resumed.already_received(seen) == {entry_ref(old.key)}
    assert found.resumed.already_received(None) == set()


def test_sending_an_old_row_moves_the_vector_back_before_it() -> None:
    """Newer versions must be sent again. This applies both on resuming and to later diffs."""
    alice, bob = entry("alice", written=50), entry("bob", written=30)
    elsewhere = Origin("a/w9/01")
    found = view(alice)
    seen = VersionVector({elsewhere: stamp(60)})
    resumed = found.resumption(seen, ours=NOTHING)
    assert resumed is not None
    _, left = resumed
    assert (left.covers(elsewhere, stamp(49)), left.covers(elsewhere, stamp(50))) == (True, False)
    found.resumed.add(CLIENT, left, WallMs(WALL + 100))
    found.merge(PRESENCE, bob)
    found.take_diff()
    after = found.resumed.advance([CLIENT], left, NOTHING)
    assert after is not None
    assert (after.covers(elsewhere, stamp(29)), after.covers(elsewhere, stamp(30))) == (True, False)
    assert list(found.resumed.by_cursor([CLIENT])) == [([CLIENT], after)]
    assert found.resumed.advance([CLIENT], None, NOTHING) is None


def test_sending_a_leave_moves_the_vector_back_by_outlasts_ms() -> None:
    """A partitioned replica may end an entry long after its session has moved.

    Otherwise a client that resumes from there would miss the entry until that replica is given up.
    """
    found, there = RoomView(LOBBY, SHARD, outlasts_ms=20), Origin("a/w9/01")
    found.loaded = True
    found.merge(PRESENCE, entry("alice", written=30))
    found.take_diff()
    found.merge(PRESENCE, end(entry("alice", written=30), written=60))
    found.take_diff()
    resumed = found.resumption(VersionVector({there: stamp(70)}), ours=NOTHING)
    assert resumed is not None
    news, left = resumed
    assert [leave.key for leave in news.leaves] == ["alice"]
    assert (left.covers(there, stamp(39)), left.covers(there, stamp(40))) == (True, False)


def test_a_subscriber_is_ahead_until_its_original_cursor_is_covered() -> None:
    """Covering the vector that was moved back is not enough."""
    found, old, new = view(), Origin("a/w9/01"), Origin("a/w9/02")
    counts, covered = VersionVector({old: stamp(40)}), VersionVector({old: stamp(70)})
    found.resumed.add(CLIENT, counts, WallMs(WALL + 100), covered=covered)
    ours = VersionVector({old: stamp(45), new: stamp(100)})
    found.resumed.take_unknown_leaves(ours)
    assert found.resumed.is_ahead
    found.resumed.take_unknown_leaves(ours, [old], WallMs(WALL + 100))
    assert found.resumed.take_settled() == [CLIENT]


def test_a_removal_without_a_tombstone_leaves_the_vector_unchanged() -> None:
    """There is no stamp to move the vector back to."""
    alice = entry("alice", written=50)
    found = view(alice)
    seen = VersionVector({alice.origin: stamp(60)})
    found.resumed.add(CLIENT, seen, WallMs(WALL + 100))
    found.forget(alice)
    assert found.take_diff() is not None
    assert found.resumed.advance([CLIENT], seen, NOTHING) == seen


def test_a_subscriber_is_settled_once_the_gateway_has_caught_up() -> None:
    """The cursor is covered, and each worker's stamp has reached the time of the resume."""
    found = view()
    origin = entry().origin
    found.resumed.add(CLIENT, VersionVector({origin: stamp(50)}), WallMs(WALL + 100))
    covered = VersionVector({origin: stamp(100), entry(origin=W1).origin: stamp(99)})
    found.resumed.take_unknown_leaves(covered)
    found.merge(PRESENCE, end(entry("alice"), written=60))
    found.take_diff()
    assert found.resumed.take_unknown_leaves(covered) is not None
    whole = covered.with_component(entry(origin=W1).origin, stamp(100))
    found.resumed.take_unknown_leaves(whole)
    found.merge(PRESENCE, end(entry("bob"), written=60))
    found.take_diff()
    assert found.resumed.take_unknown_leaves(whole) is None


def test_a_subscriber_stops_waiting_for_a_replica_that_is_given_up() -> None:
    """Both its covered rows and its later stamps are waived, but only after the full wait."""
    found = view()
    mine, lost = entry().origin, entry(origin=W1).origin
    seen = VersionVector({mine: stamp(50), lost: stamp(70)})
    ours = VersionVector({mine: stamp(200), lost: stamp(20)})
    found.resumed.add(CLIENT, seen, WallMs(WALL + 100))
    found.resumed.take_unknown_leaves(ours)
    assert found.resumed.is_ahead
    found.resumed.take_unknown_leaves(ours, [lost], WallMs(WALL + 99))
    assert found.resumed.is_ahead
    found.resumed.take_unknown_leaves(ours, [lost], WallMs(WALL + 100))
    assert found.resumed.take_settled() == [CLIENT]
    assert not found.resumed.is_ahead


def test_a_bogus_cursor_does_not_delay_the_checksums_of_others() -> None:
    """Otherwise they could keep the entry of a user who has become invisible."""
    found, origin, liar = view(), entry().origin, ConnectionId(CLIENT + 1)
    found.resumed.add(liar, VersionVector({origin: Stamp(STAMP_MAX)}), WallMs(WALL))
    found.resumed.add(CLIENT, VersionVector({origin: stamp(50)}), WallMs(WALL + 100))
    found.resumed.take_unknown_leaves(VersionVector({origin: stamp(100)}))
    assert found.resumed.take_settled() == [CLIENT]
    assert found.resumed.is_ahead


def test_a_subscriber_that_is_gone_is_not_ahead() -> None:
    found = view()
    found.resumed.add(CLIENT, NOTHING, WallMs(WALL + 100))
    found.drop(CLIENT)
    found.merge(PRESENCE, end(entry("alice"), written=60))
    found.take_diff()
    assert found.resumed.take_unknown_leaves(NOTHING) is None


# View quality.


def test_a_view_is_complete_only_if_loaded_synced_and_reachable() -> None:
    """The worst of the three decides."""
    found = view(entry("alice"))

    def quality(*, is_synced: bool = True, silent: list[str] | None = None) -> Quality:
        return found.view_frame(lambda _: None, silent or [], is_synced=is_synced).quality

    assert quality() == Quality.COMPLETE
    assert quality(silent=["a/w1"]) == Quality.PARTIAL
    assert quality(is_synced=False, silent=["a/w1"]) == Quality.STARTING
    found.loaded = False
    assert quality() == Quality.STARTING


def test_unreachable_entries_are_listed_with_the_oldest_last_contact() -> None:
    """Only published entries are listed."""
    alice, bob = entry("alice", origin=W1), entry("bob")
    found = view(alice, bob, entry("carol", origin=W1), hidden={"carol": WALL})
    frame = found.view_frame(
        lambda row: WallMs(7) if row.origin == Origin(W1) else None, [], is_synced=True
    )
    assert (frame.quality, frame.unreachable, frame.as_of) == (
        Quality.PARTIAL,
        [entry_ref(alice.key)],
        7,
    )


def test_a_row_that_is_removed_without_a_tombstone_leaves() -> None:
    """Removing an older version of the row has no effect."""
    found = view(entry())
    found.take_diff()
    assert not found.forget(entry()._replace(stamp=stamp(0, 0), epoch=0))
    assert found.forget(entry())
    assert not found.forget(entry())
    diff = found.take_diff()
    assert diff is not None
    assert [leave.key for leave in diff.leaves] == ["alice"]


def test_the_rows_of_a_forgotten_incarnation_leave_the_view() -> None:
    """The rows of other origins stay."""
    theirs = entry("bob")._replace(origin=Origin("a/w9/1"))
    found = view(entry("alice"), theirs)
    found.take_diff()
    assert found.forget_origins([theirs.origin])
    assert not found.forget_origins([theirs.origin])
    diff = found.take_diff()
    assert diff is not None
    assert [leave.key for leave in diff.leaves] == ["bob"]


def test_a_full_resync_keeps_received_rows_and_rows_that_the_replica_lacks() -> None:
    """All other entries have ended, although their tombstones are gone."""
    stays, new, ended = entry("alice"), entry("bob", written=50), entry("carol")
    found = view(stays, new, ended)
    found.take_diff()
    found.full_resync({stays.key}, VersionVector({ended.origin: stamp(40)}))
    diff = found.take_diff()
    assert diff is not None
    assert [leave.key for leave in diff.leaves] == ["carol"]
    assert set(found.rows[PRESENCE]) == {stays.key, new.key}


def test_a_row_that_supersedes_a_sent_leave_by_epoch_is_sent_again() -> None:
    """This holds although the cursor covers the row and its stamp is older than the tombstone."""
    back = entry(resume=2, origin=W1, written=5)
    found = view(end(entry(resume=1), written=9))
    seen = VersionVector({back.origin: back.stamp})
    resumed = found.resumption(seen, ours=NOTHING)
    assert resumed is not None
    news, left_of_it = resumed
    assert [leave.key for leave in news.leaves] == ["alice"]
    found.resumed.add(CLIENT, left_of_it, WallMs(WALL + 100), news.leaves)
    found.merge(PRESENCE, back)
    diff = found.take_diff()
    assert diff is not None
    assert [joined.key for joined in diff.joins] == ["alice"]
    assert found.resumed.already_received(left_of_it) == set()


def test_a_withheld_entry_joins_with_the_first_diff_after_its_release() -> None:
    found = view()
    found.withholds = lambda row: row.key[1] == "bob"
    for name in ("alice", "bob"):
        found.merge(PRESENCE, entry(name))
    assert [one.key for one in found.take_diff().joins] == ["alice"]
    found.withholds = lambda _: False
    assert [one.key for one in found.take_diff().joins] == ["bob"]
