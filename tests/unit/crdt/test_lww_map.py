"""Tests for `LWWMap`."""

from collections.abc import Callable
from dataclasses import replace

import numpy as np
import pytest

from crdt import (
    REMOVED,
    BaseNotSeen,
    CrdtError,
    Delta,
    Key,
    LWWMap,
    Origin,
    Row,
    Rows,
    Stamp,
    StampTooFar,
    VersionVector,
    pack_stamp,
)

A, B = Origin("a"), Origin("b")
ALICE: Key = ("room:lobby", "alice", "s1")
BOB: Key = ("room:lobby", "bob", "s2")
HOME: Key = ("user:alice", "alice", "s1")
NOW_MS = 1000


def new_map() -> LWWMap:
    """Return an empty map with a drift bound of 100 ms."""
    return LWWMap(drift_ms_max=100)


def row_of(
    key: Key, stamp: int, *, origin: Origin = A, epoch: int = 0, status: int = 1, holder: str = "g"
) -> Row:
    """Return a row with its stamp as its value."""
    return Row(key, Stamp(stamp), origin, epoch, status, holder, str(stamp).encode())


def delta_of(*rows: Row, base: VersionVector | None = None, new: int = 0) -> Delta:
    """Return a delta of these rows that covers origin "a" up to ``new``."""
    return Delta(base or VersionVector(), VersionVector({A: Stamp(new)}), Rows.of(rows), Stamp(0))


def map_of(*rows: Row, new: int = 0) -> LWWMap:
    """Return a map with these rows."""
    presences = new_map()
    presences.apply(delta_of(*rows, new=new), wall_ms=NOW_MS)
    return presences


def put(presences: LWWMap, *keys: Key, stamps: list[int], status: int = 1) -> Delta:
    """Return a delta that writes keys as origin "a"."""
    count = len(keys)
    return presences.put(
        keys=keys,
        epochs=[0] * count,
        statuses=[status] * count,
        holders=["g"] * count,
        values=[b""] * count,
        origin=A,
        stamps=list(map(Stamp, stamps)),
    )


def test_put_makes_a_delta_and_changes_nothing() -> None:
    """Only apply changes the map, and it takes the delta of a local write like any other."""
    presences = new_map()
    delta = put(presences, ALICE, BOB, stamps=[5, 6])
    assert (len(presences), presences.vector, presences.log_position) == (0, VersionVector(), 0)
    assert (delta.base, delta.new) == (VersionVector(), VersionVector({A: Stamp(6)}))
    assert delta.clock == 6
    changes = presences.apply(delta, wall_ms=NOW_MS)
    assert (changes.rows, changes.previous) == (delta.rows, [None, None])
    assert (len(presences), presences.vector) == (2, delta.new)


def test_the_next_put_builds_on_the_last() -> None:
    """Its base contains only the component of its own origin."""
    presences = map_of(row_of(BOB, 9, origin=B), new=5)
    delta = put(presences, ALICE, stamps=[7])
    assert (delta.base, delta.new) == (VersionVector({A: Stamp(5)}), VersionVector({A: Stamp(7)}))


def test_a_put_of_nothing_is_a_delta_of_nothing() -> None:
    """It claims no more than was seen."""
    presences = map_of(new=5)
    delta = put(presences, stamps=[])
    assert (len(delta.rows), delta.base, delta.new) == (0, presences.vector, presences.vector)


@pytest.mark.parametrize("stamps", [[5, 6], [7, 7], [8, 7]])
def test_stamps_that_do_not_ascend_from_what_was_seen_are_refused(stamps: list[int]) -> None:
    """Every replica would skip a stamp that the vector covers."""
    presences = map_of(new=5)
    with pytest.raises(CrdtError, match="does not exceed"):
        put(presences, ALICE, BOB, stamps=stamps)


def test_a_put_of_uneven_columns_is_refused() -> None:
    """Each key needs one stamp."""
    with pytest.raises(CrdtError, match="length"):
        put(new_map(), ALICE, BOB, stamps=[5])


def test_a_put_of_half_a_surrogate_pair_is_refused() -> None:
    """It could never be encoded, and would block every row in the same message."""
    with pytest.raises(CrdtError, match="Unicode"):
        put(new_map(), ("room:\ud800", "k", "s"), stamps=[5])


def test_a_promise_moves_the_vector_without_rows() -> None:
    """A promise below the current component is rejected."""
    presences = map_of(row_of(ALICE, 5), new=5)
    promise = presences.promise(A, Stamp(9))
    assert presences.vector[A] == 5
    assert len(presences.apply(promise, wall_ms=NOW_MS)) == 0
    assert presences.vector[A] == 9
    with pytest.raises(CrdtError, match="below 9"):
        presences.promise(A, Stamp(8))


def test_apply_reports_rows_that_lost_beside_those_that_beat_them() -> None:
    """A replica needs this to notify a holder that its write was superseded."""
    held = row_of(ALICE, 5, epoch=2)
    presences = map_of(held, row_of(BOB, 6, origin=B))
    late = row_of(ALICE, 9, epoch=1, origin=B)
    changes = presences.apply(delta_of(late, row_of(BOB, 6, origin=B)), wall_ms=NOW_MS)
    assert (list(changes.lost), list(changes.winners)) == ([late], [held])
    assert (len(changes), presences.get(ALICE)) == (0, held)


def test_of_one_key_twice_in_a_batch_the_greatest_wins() -> None:
    """One change is reported, in either order."""
    first, second = row_of(ALICE, 5), row_of(ALICE, 6)
    for pair in ([first, second], [second, first]):
        presences = new_map()
        changes = presences.apply(delta_of(*pair, row_of(BOB, 7), new=7), wall_ms=NOW_MS)
        assert [row.stamp for row in changes.rows] == [6, 7]
        assert (len(changes.lost), presences.log_position) == (0, 2)


def test_a_topic_gives_live_rows_or_what_a_vector_lacks() -> None:
    """A snapshot has no tombstones. A difference includes them, and omits covered rows."""
    gone = row_of(BOB, 6, status=REMOVED)
    presences = map_of(row_of(ALICE, 5), gone, row_of(HOME, 7), new=7)
    assert list(presences.topic_rows("room:lobby")) == [row_of(ALICE, 5)]
    seen = VersionVector({A: Stamp(5)})
    assert list(presences.topic_rows("room:lobby", beyond=seen)) == [gone]
    assert len(presences.topic_rows("room:lobby", beyond=presences.vector)) == 0
    assert len(presences.topic_rows("room:other", beyond=VersionVector())) == 0


def test_holders_and_origins_find_their_live_rows() -> None:
    """A row leaves the index of its old holder. A tombstone is returned by neither query."""
    presences = map_of(row_of(ALICE, 5, holder="g1"), row_of(BOB, 6, holder="g1"))
    presences.apply(
        delta_of(
            row_of(ALICE, 7, origin=B, holder="g2"),
            row_of(BOB, 8, status=REMOVED, holder="g1"),
            row_of(HOME, 9, holder=""),
        ),
        wall_ms=NOW_MS,
    )
    assert len(presences.holder_rows("g1")) == 0
    assert [row.key for row in presences.holder_rows("g2")] == [ALICE]
    assert len(presences.holder_rows("")) == 0
    assert [row.key for row in presences.origin_rows(B)] == [ALICE]
    assert [row.key for row in presences.origin_rows(A)] == [HOME]


def test_the_log_is_read_in_parts() -> None:
    """Each read continues from the returned position, in order of latest change."""
    presences = map_of(row_of(ALICE, 5), row_of(BOB, 6), row_of(HOME, 7), new=7)
    presences.apply(put(presences, ALICE, stamps=[8]), wall_ms=NOW_MS)
    nothing = VersionVector()
    rows, position, complete = presences.missing(nothing, limit=2)
    assert ([row.key for row in rows], position, complete) == ([BOB, HOME], 3, False)
    rows, position, complete = presences.missing(nothing, after=position, limit=2)
    assert ([row.key for row in rows], position, complete) == ([ALICE], 4, True)
    assert presences.missing(nothing, after=position) == (Rows.empty(), 4, True)


def test_the_log_leaves_out_what_was_seen() -> None:
    """Only returned rows count towards the limit."""
    presences = map_of(row_of(ALICE, 5), row_of(BOB, 6), row_of(HOME, 7, origin=B), new=6)
    rows, position, complete = presences.missing(VersionVector({A: Stamp(6)}), limit=1)
    assert ([row.key for row in rows], position, complete) == ([HOME], 3, True)
    with pytest.raises(CrdtError, match="limit is 0"):
        presences.missing(VersionVector(), limit=0)


def test_a_base_that_was_not_seen_is_refused_and_nothing_changes() -> None:
    """Otherwise a lost delta would count as seen, and its rows would never be sent again."""
    presences = map_of(row_of(ALICE, 5), new=5)
    before = presences.state().encode()
    delta = delta_of(row_of(BOB, 8), base=VersionVector({A: Stamp(7)}), new=8)
    with pytest.raises(BaseNotSeen) as caught:
        presences.apply(delta, wall_ms=NOW_MS)
    assert (caught.value.base, caught.value.seen) == (delta.base, presences.vector)
    assert (presences.state().encode(), presences.log_position) == (before, 1)


FAR = pack_stamp(NOW_MS + 101, 0)
NEAR = pack_stamp(NOW_MS + 100, 9)


@pytest.mark.parametrize(
    "delta_at",
    [
        lambda stamp: delta_of(row_of(ALICE, 5), new=5).with_clock(stamp),
        lambda stamp: delta_of(row_of(ALICE, 5), row_of(BOB, stamp), new=5),
        lambda stamp: delta_of(row_of(ALICE, 5), new=stamp),
    ],
    ids=["clock", "row", "component"],
)
def test_far_future_stamp_refuses_the_whole_delta_and_moves_nothing(
    delta_at: Callable[[Stamp], Delta],
) -> None:
    """The stamp may be in the clock, a row or a component. At the bound it is accepted.

    Invariant A6.
    """
    presences = new_map()
    with pytest.raises(StampTooFar) as caught:
        presences.apply(delta_at(FAR), wall_ms=NOW_MS)
    assert (caught.value.stamp, caught.value.drift_ms_max) == (FAR, 100)
    assert (presences.rows_total, presences.vector, presences.log_position) == (
        0,
        VersionVector(),
        0,
    )
    assert len(presences.apply(delta_at(NEAR), wall_ms=NOW_MS)) >= 1


def test_pruning_forgets_tombstones_alone() -> None:
    """Each existing tombstone is counted once, and removed from its topic and the log."""
    presences = map_of(row_of(ALICE, 5, status=REMOVED), row_of(BOB, 6), new=6)
    assert presences.prune([ALICE, HOME, ALICE]) == 1
    assert (presences.get(ALICE), presences.rows_total, len(presences)) == (None, 1, 1)
    assert [row.key for row in presences.missing(VersionVector())[0]] == [BOB]
    assert [row.key for row in presences.topic_rows("room:lobby", beyond=VersionVector())] == [BOB]


def test_a_row_can_be_pruned_before_the_last_part_arrives() -> None:
    """The vector can advance over a pending row that was dropped."""
    presences = map_of(row_of(ALICE, 5, status=REMOVED), row_of(BOB, 6))
    assert presences.prune([ALICE]) == 1
    assert len(presences.apply(delta_of(new=6), wall_ms=NOW_MS)) == 0
    assert [row.key for row in presences.missing(VersionVector())[0]] == [BOB]


def test_pruning_refuses_a_live_row_and_forgets_nothing() -> None:
    """The tombstones in the same call are kept too."""
    presences = map_of(row_of(ALICE, 5, status=REMOVED), row_of(BOB, 6), new=6)
    with pytest.raises(CrdtError, match="live"):
        presences.prune([ALICE, BOB])
    assert presences.rows_total == 2


def test_a_full_state_rebuilds_the_map() -> None:
    """The state has rows, tombstones and the vector. Its clock is its greatest stamp."""
    presences = map_of(row_of(ALICE, 5), row_of(BOB, 9, origin=B, status=REMOVED), new=6)
    state = presences.state()
    assert (state.base, state.new, state.clock) == (VersionVector(), presences.vector, 9)
    copy = new_map()
    copy.apply(Delta.decode(state.encode()), wall_ms=NOW_MS)
    assert copy.state() == state
    assert copy.digest() == presences.digest()
    assert new_map().state().clock == 0


def test_a_digest_leaves_the_vector_out() -> None:
    """An idle origin's promise does not make states look different; a row does."""
    presences = map_of(row_of(ALICE, 5), new=5)
    digest = presences.digest()
    presences.apply(presences.promise(A, Stamp(9)), wall_ms=NOW_MS)
    assert presences.digest() == digest
    presences.apply(put(presences, BOB, stamps=[10]), wall_ms=NOW_MS)
    assert presences.digest() != digest


def test_plain_rows_change_entries_of_which_only_the_hash_is_known() -> None:
    """The delta's full keys are used for the replaced rows, so the merge cannot fail halfway."""
    presences = LWWMap(drift_ms_max=1_000, ids_kept=False)
    packed = presences.pack(delta_of(row_of(ALICE, 5)))
    nameless = packed.rows.with_ids(np.array([0]), np.array([None]))
    presences.columns.apply(replace(packed, rows=nameless), wall_ms=NOW_MS)
    changes = presences.apply(delta_of(row_of(BOB, 6), row_of(ALICE, 7)), wall_ms=NOW_MS)
    assert [row and row.key for row in changes.previous] == [None, ALICE]
    lost = presences.apply(delta_of(row_of(ALICE, 6, origin=B)), wall_ms=NOW_MS)
    assert [row.stamp for row in lost.winners] == [7]


def test_numpy_stamps_are_converted_to_int() -> None:
    """numpy integers could not be encoded in a message."""
    presences = new_map()
    stamps = np.array([5], dtype=np.uint64)
    delta = put(presences, ALICE, stamps=stamps)  # type: ignore[arg-type]  # but callers do it
    presences.apply(delta, wall_ms=NOW_MS)
    assert Delta.decode(presences.state().encode()).new == presences.vector


def test_a_row_without_a_stamp_is_refused_and_not_skipped() -> None:
    """Stamp 0 identifies no write."""
    with pytest.raises(CrdtError, match="a stamp is zero"):
        new_map().apply(delta_of(row_of(ALICE, 0), row_of(BOB, 3)), wall_ms=NOW_MS)


def test_a_map_with_a_drift_bound_below_zero_is_refused() -> None:
    """It would refuse its own writes."""
    with pytest.raises(CrdtError, match="drift_ms_max is -1"):
        LWWMap(drift_ms_max=-1)


def test_a_map_contains_every_key_with_a_row() -> None:
    """A tombstone counts as a row. An unknown key does not."""
    presences = map_of(row_of(ALICE, 1), row_of(BOB, 2, status=REMOVED))
    assert [key in presences for key in (ALICE, BOB, HOME)] == [True, True, False]


def test_a_promise_moves_the_vector_and_one_with_an_unseen_base_is_refused() -> None:
    """A delta without rows takes a fast path with the same rules."""
    presences = map_of(row_of(ALICE, 1), new=1)
    changes = presences.apply(delta_of(base=VersionVector({A: Stamp(1)}), new=5), wall_ms=NOW_MS)
    assert len(changes) == 0
    assert presences.vector == VersionVector({A: Stamp(5)})
    with pytest.raises(BaseNotSeen):
        presences.apply(delta_of(base=VersionVector({A: Stamp(9)}), new=10), wall_ms=NOW_MS)
    far = pack_stamp(NOW_MS + 101, 0)
    with pytest.raises(StampTooFar):
        presences.apply(delta_of(new=far), wall_ms=NOW_MS)
    assert presences.vector == VersionVector({A: Stamp(5)})


def test_all_keys_are_those_of_rows_and_of_tombstones() -> None:
    """This lets callers test many keys without a lookup for each."""
    assert new_map().keys() == frozenset()
    presences = map_of(row_of(ALICE, 1), row_of(BOB, 2, status=REMOVED))
    assert presences.keys() == {ALICE, BOB}
    assert presences.prune([BOB]) == 1
    assert presences.keys() == {ALICE}


def test_take_promise_agrees_with_apply() -> None:
    """It moves the vector and nothing else, and is refused for the same reasons."""
    short, long = map_of(row_of(ALICE, 1), new=1), map_of(row_of(ALICE, 1), new=1)
    promise = delta_of(base=long.vector, new=7)
    packed = short.pack(promise)
    assert len(short.take_promise(packed, wall_ms=NOW_MS)) == 0
    long.apply(promise, wall_ms=NOW_MS)
    assert (short.vector, short.all_rows()) == (long.vector, long.all_rows())
    unseen = short.pack(delta_of(base=VersionVector({B: Stamp(1)}), new=8))
    with pytest.raises(BaseNotSeen):
        short.take_promise(unseen, wall_ms=NOW_MS)
    early = short.pack(delta_of(new=pack_stamp(NOW_MS + 101, 0)))
    with pytest.raises(StampTooFar):
        short.take_promise(early, wall_ms=NOW_MS)


# Plain lists of rows.


def test_apply_rows_returns_each_change_with_the_version_that_it_replaced() -> None:
    """A covered row and a row that loses are no changes."""
    old, home = row_of(ALICE, 1), row_of(HOME, 2, epoch=1)
    presences = map_of(old, home, new=2)
    rows = [row_of(BOB, 2), row_of(ALICE, 3), row_of(HOME, 4), row_of(BOB, 5)]
    new = VersionVector({A: Stamp(5)})
    changed = presences.apply_rows(rows, base=presences.vector, new=new, wall_ms=NOW_MS)
    assert (changed, presences.vector) == ([(rows[1], old), (rows[3], None)], new)


@pytest.mark.parametrize(
    ("row", "base", "error"),
    [
        (row_of(BOB, 2), 1, BaseNotSeen),
        (row_of(BOB, pack_stamp(NOW_MS + 101, 0)), 0, StampTooFar),
        (row_of(BOB, 0), 0, CrdtError),
        (row_of(BOB, -1), 0, CrdtError),
        (row_of(BOB, 2, epoch=-1), 0, CrdtError),
        (row_of(BOB, 2, epoch=1 << 64), 0, CrdtError),
        (row_of(BOB, 2, status=256), 0, CrdtError),
    ],
)
def test_apply_rows_refuses_a_whole_list_for_one_fault(
    row: Row, base: int, error: type[CrdtError]
) -> None:
    """A list comes straight from the wire, without the checks of columns."""
    presences, rows = new_map(), [row_of(ALICE, 1), row]
    seen, new = VersionVector({B: Stamp(base)}), VersionVector({A: Stamp(2)})
    with pytest.raises(error):
        presences.apply_rows(rows, base=seen, new=new, wall_ms=NOW_MS)
    assert (presences.rows_total, presences.vector) == (0, VersionVector())


def test_missing_list_equals_missing_across_a_compaction_of_the_log() -> None:
    presences = map_of(row_of(BOB, 1), row_of(HOME, 2))
    for stamp in range(3, 600):
        presences.apply(delta_of(row_of(ALICE, stamp)), wall_ms=NOW_MS)
    for seen in (VersionVector(), VersionVector({A: Stamp(1)})):
        for after in (0, 1, 2, presences.log_position - 1, presences.log_position):
            expected = presences.missing(seen, after=after)[0]
            assert presences.missing_list(seen, after=after) == list(expected)


@pytest.mark.parametrize("count", [3, 2_500])
def test_a_load_equals_a_merge_but_needs_an_empty_map(count: int) -> None:
    """Many keys are hashed by another path than a few."""
    rows = Rows.of(
        Row((f"t{n // 2}", f"ü{n}", "s"), Stamp(n + 1), Origin("a"), 0, 1, "", b"v" * (n % 2))
        for n in range(count)
    )
    vector = VersionVector({Origin("a"): Stamp(count)})
    loaded, merged = LWWMap(drift_ms_max=0), LWWMap(drift_ms_max=0)
    loaded.load(rows, vector, wall_ms=1)
    merged.apply(Delta(VersionVector(), vector, rows, Stamp(0)), wall_ms=1)
    assert (loaded.digest(), loaded.vector) == (merged.digest(), vector)
    assert [*map(loaded.get, rows.keys)] == [*rows]
    with pytest.raises(CrdtError, match="the map has rows"):
        loaded.load(rows, vector, wall_ms=1)
