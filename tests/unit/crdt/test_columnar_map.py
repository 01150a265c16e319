"""Tests for `ColumnarMap`. See also `tests/property/test_columnar_map.py`."""

from dataclasses import replace

import numpy as np
import pytest
from numpy.typing import NDArray

from crdt import (
    REMOVED,
    BaseNotSeen,
    ColumnarMap,
    CrdtError,
    DecodeError,
    Delta,
    Key,
    KeyCollision,
    KeyHasher,
    KeysUnknown,
    LWWMap,
    Origin,
    PackedDelta,
    PackedRows,
    Row,
    Rows,
    Stamp,
    StampTooFar,
    VersionVector,
    pack_stamp,
)
from crdt.table.entries import ORIGINS_MAX
from crdt.table.merging import Had

A, B = Origin("a"), Origin("b")
KEYS: list[Key] = [(f"room:{number % 3}", f"user-{number}", "s") for number in range(30)]
NOW_MS = 1000
NOTHING = VersionVector()


class OneHash(KeyHasher):
    """Every key has the same hash."""

    __slots__ = ()

    def words_of(self, key: Key) -> tuple[int, int]:
        """Return a constant."""
        del key
        return 1, 2


def new_map(hasher: KeyHasher | None = None) -> LWWMap:
    """Return an empty map."""
    return LWWMap(drift_ms_max=100, hasher=hasher)


def row_of(key: Key, stamp: int, *, origin: Origin = A, holder: str = "g", epoch: int = 0) -> Row:
    """Return a live row."""
    return Row(key, Stamp(stamp), origin, epoch, 1, holder, b"")


def delta_of(*rows: Row, base: VersionVector = NOTHING, new: int = 0) -> Delta:
    """Return a delta that covers origin "a" up to ``new``."""
    return Delta(base, VersionVector({A: Stamp(new)}), Rows.of(rows), Stamp(0))


def full_map(count: int = 30) -> LWWMap:
    """Return a map with ``count`` rows, stamped from 1."""
    presences = new_map()
    rows = [row_of(key, stamp) for stamp, key in enumerate(KEYS[:count], 1)]
    presences.apply(delta_of(*rows, new=count), wall_ms=NOW_MS)
    return presences


def stripped(delta: PackedDelta) -> PackedDelta:
    """Return the packed delta without its full keys."""
    rows = delta.rows
    fields = {name: getattr(rows, name) for name in rows.__slots__} | {"ids": None}
    return PackedDelta(delta.base, delta.new, type(rows)(**fields), delta.clock)


def rows_of(columns: ColumnarMap, *keys: Key) -> NDArray[np.int64]:
    """Return the row numbers of keys."""
    return columns.find(columns.hasher.hash_many(keys))


def test_two_keys_with_one_hash_are_never_merged() -> None:
    """Both merge paths reject them, in one batch or in two, and leave the map unchanged."""
    presences = new_map(OneHash())
    one, other = row_of(KEYS[0], 1), row_of(KEYS[1], 2)
    both = delta_of(one, other, new=2)
    for take in (
        lambda: presences.apply(both, wall_ms=NOW_MS),
        lambda: presences.columns.apply(presences.pack(both), wall_ms=NOW_MS),
    ):
        with pytest.raises(KeyCollision):
            take()
        assert (presences.rows_total, presences.vector) == (0, NOTHING)
    presences.apply(delta_of(one, new=1), wall_ms=NOW_MS)
    for take in (
        lambda: presences.apply(delta_of(other, new=2), wall_ms=NOW_MS),
        lambda: presences.columns.apply(presences.pack(delta_of(other, new=2)), wall_ms=NOW_MS),
    ):
        with pytest.raises(KeyCollision) as caught:
            take()
        assert (caught.value.held, caught.value.other) == (KEYS[0], KEYS[1])
    assert (presences.get(KEYS[0]), presences.get(KEYS[1])) == (one, None)
    assert presences.vector == VersionVector({A: Stamp(1)})


@pytest.mark.parametrize("limit", [None, 2])
def test_rows_that_a_peer_has_are_omitted_except_for_some_origins(limit: int | None) -> None:
    """`Had` applies whether or not a vector covers the rows, and also when reading in parts."""
    source = full_map(3)
    source.apply(delta_of(*(row_of(KEYS[n], n, origin=B) for n in range(3, 6))), wall_ms=NOW_MS)
    position = source.log_position
    source.apply(delta_of(row_of(KEYS[9], 9), new=9), wall_ms=NOW_MS)
    had, found, reached = Had(position, frozenset([B])), [], 0
    for _ in range(3):
        rows, reached, complete = source.columns.missing_rows(
            NOTHING, after=reached, limit=limit, had=had
        )
        found += source.columns.entries.table.stamps.take(rows).tolist()
        if complete:
            break
    assert found == [3, 4, 5, 9]


@pytest.mark.slow
def test_full_keys_are_sent_only_if_the_peer_may_lack_them() -> None:
    """Entries added up to the peer's position are sent as hashes, later ones with full keys."""
    sender, receiver = full_map(10), full_map(10)
    after = sender.log_position
    for _ in range(1100):
        again = row_of(KEYS[0], sender.vector[A] + 1)
        sender.apply(delta_of(again, new=again.stamp), wall_ms=NOW_MS)
    after = sender.log_position
    fresh = row_of(KEYS[20], sender.vector[A] + 1)
    sender.apply(delta_of(fresh, new=fresh.stamp), wall_ms=NOW_MS)
    packed, _, _ = sender.columns.missing(receiver.vector)
    assert packed.ids is not None
    assert packed.ids.tolist() == [KEYS[0], KEYS[20]]
    old, _, _ = sender.columns.missing(receiver.vector, after=after - 1)
    assert old.ids is not None
    assert old.ids.tolist() == [None, KEYS[20]]
    delta = PackedDelta(receiver.vector, sender.vector, old, Stamp(0))
    merged = receiver.columns.apply(delta, wall_ms=NOW_MS)
    assert (len(merged), merged.new_count) == (2, 1)
    assert receiver.digest() == sender.digest()


@pytest.mark.parametrize("limit", [None, 30, 29])
def test_what_a_peer_has_seen_of_many_changes_is_left_out(limit: int | None) -> None:
    """This holds for all, some or no rows seen, whether packed before or after filtering."""
    sender = full_map(30)
    for seen in (0, 17, 29, 30):
        vector = VersionVector({A: Stamp(seen)})
        packed, position, complete = sender.columns.missing(vector, limit=limit)
        expected = list(range(seen + 1, 31))[:limit]
        assert packed.stamps.tolist() == expected
        assert packed.ids is not None
        assert packed.ids.tolist() == KEYS[seen:30][:limit]
        assert (position, complete) == ((30, True) if expected[-1:] != [29] else (29, False))


def test_a_lower_row_in_place_of_a_dropped_one_keeps_its_known_key() -> None:
    """In a full resync the sender may omit keys that the receiver stores, and include others."""
    presences = new_map()
    held = [row_of(KEYS[number], 5 + number, epoch=9) for number in range(20)]
    covered = row_of(KEYS[29], 4, origin=B)
    presences.apply(delta_of(*held, new=40), wall_ms=NOW_MS)
    presences.apply(
        Delta(NOTHING, VersionVector({B: Stamp(4)}), Rows.of([covered]), Stamp(0)), wall_ms=NOW_MS
    )
    rows = [covered, row_of(KEYS[3], 6, origin=B), *(row_of(key, 41) for key in KEYS[20:28])]
    new = VersionVector({A: Stamp(41), B: Stamp(6)})
    packed = presences.pack(Delta(NOTHING, new, Rows.of(rows), Stamp(0)))
    assert packed.rows.ids is not None
    packed.rows.ids[1] = None
    merged = presences.columns.apply(packed, wall_ms=NOW_MS, whole=[A], tell_replaced=True)
    assert (len(merged), merged.dropped_count) == (9, 20)
    assert merged.dropped is not None
    assert sorted(merged.dropped) == sorted(held)
    assert presences.get(KEYS[3]) == rows[1]
    assert sorted(presences.all_rows()) == sorted(rows)


def test_a_resync_merges_only_the_greatest_of_duplicate_rows() -> None:
    """Otherwise the lower row would drop the stored one, which the greater row only supersedes."""
    by_row, in_columns = new_map(), new_map()
    held = delta_of(*(row_of(key, 20) for key in KEYS), new=20)
    low, high = row_of(KEYS[3], 10), row_of(KEYS[3], 30, origin=B)
    delta = Delta(NOTHING, NOTHING, Rows.of([low, high]), Stamp(0))
    seen = VersionVector({A: Stamp(20)})
    for presences in (by_row, in_columns):
        presences.apply(held, wall_ms=NOW_MS)
    changes = by_row.apply(delta, wall_ms=NOW_MS, anew=seen)
    merged = in_columns.columns.apply(in_columns.pack(delta), wall_ms=NOW_MS, anew=seen)
    assert list(changes.rows) == [high]
    assert (len(merged), len(merged.lost), merged.dropped_count) == (1, 0, 0)
    assert (list(changes.dropped), list(changes.lost)) == ([], [])
    assert by_row.all_rows() == in_columns.all_rows()


@pytest.mark.parametrize("size", [5, 30])
def test_a_full_resync_can_arrive_in_parts(size: int) -> None:
    """Nothing is dropped before the last part. Rows of earlier parts stay, unless they lost."""
    by_row, in_columns = full_map(), full_map()
    again = [row_of(key, 40 + place) for place, key in enumerate(KEYS[:size], 1)]
    loser = row_of(KEYS[29], 29, origin=B)
    first = delta_of(*again[:-1], loser)
    for presences in (by_row, in_columns):
        assert len(presences.apply(delta_of(*again[:0], new=90), wall_ms=NOW_MS)) == 0
    by_row.apply(first, wall_ms=NOW_MS, anew=VersionVector({A: Stamp(20)}))
    merged = in_columns.columns.apply(
        in_columns.pack(first), wall_ms=NOW_MS, anew=VersionVector({A: Stamp(20)})
    )
    assert (len(merged), len(merged.lost), merged.dropped_count) == (size - 1, 1, 0)
    last = delta_of(again[-1], new=90)
    kept = by_row.columns.hasher.hash_many([row.key for row in again[:-1]])
    changes = by_row.apply(last, wall_ms=NOW_MS, whole=[A], kept=kept)
    merged = in_columns.columns.apply(
        in_columns.pack(last), wall_ms=NOW_MS, whole=[A], kept=kept, tell_replaced=True
    )
    assert list(changes.dropped) == list(merged.dropped or ())
    assert sorted(by_row.all_rows()) == sorted(in_columns.all_rows())
    assert {row.key for row in by_row.all_rows() if row.origin == A} == {r.key for r in again}


@pytest.mark.parametrize("in_columns", [False, True])
@pytest.mark.parametrize("seen", [4, 5])
def test_a_resync_drops_a_seen_row_at_once_if_a_lower_version_arrives(
    seen: int, *, in_columns: bool
) -> None:
    """Otherwise the lower row would lose, and the last part would drop the stored row as well.

    The sender has dropped the tombstone of the stored row, and the entry was since created again.
    """
    presences = new_map()
    held, lower = row_of(KEYS[0], 5, epoch=9), row_of(KEYS[0], 50, origin=B)
    presences.apply(delta_of(held, new=5), wall_ms=NOW_MS)
    part, told = delta_of(lower), VersionVector({A: Stamp(seen)})
    if in_columns:
        packed = presences.pack(part)
        merged = presences.columns.apply(packed, wall_ms=NOW_MS, anew=told)
        counts = (len(merged), merged.dropped_count, len(merged.lost))
    else:
        changes = presences.apply(part, wall_ms=NOW_MS, anew=told)
        counts = (len(changes), len(changes.dropped), len(changes.lost))
    assert counts == ((1, 1, 0) if seen == 5 else (0, 0, 1))
    assert presences.get(KEYS[0]) == (lower if seen == 5 else held)


def test_an_entry_that_is_unknown_without_its_key_is_refused() -> None:
    """The map is unchanged, and accepts the same delta with full keys."""
    presences = full_map(1)
    packed = presences.pack(delta_of(row_of(KEYS[5], 40), new=40))
    with pytest.raises(KeysUnknown) as caught:
        presences.columns.apply(stripped(packed), wall_ms=NOW_MS)
    assert (caught.value.count, presences.rows_total, presences.vector[A]) == (1, 1, 1)
    presences.columns.apply(packed, wall_ms=NOW_MS)
    assert presences.rows_total == 2


def test_a_map_may_do_without_full_keys() -> None:
    """Its rows can be read packed. Reading plain rows needs the full key."""
    presences = LWWMap(drift_ms_max=100, ids_kept=False)
    packed = stripped(presences.pack(delta_of(row_of(KEYS[5], 4), new=4)))
    assert len(presences.columns.apply(packed, wall_ms=NOW_MS)) == 1
    assert len(presences) == 1
    for read in (presences.live_rows, lambda: presences.get(KEYS[5])):
        with pytest.raises(CrdtError, match="only its hash"):
            read()


def test_a_packed_delta_is_refused_for_the_same_reasons_as_any() -> None:
    """A stamp too far ahead or an unseen base leaves the map unchanged."""
    presences = full_map(3)
    far = pack_stamp(NOW_MS + 101, 0)
    for delta, error in (
        (delta_of(row_of(KEYS[5], far)), StampTooFar),
        (delta_of(new=far), StampTooFar),
        (delta_of(row_of(KEYS[5], 9), base=VersionVector({B: Stamp(1)})), BaseNotSeen),
    ):
        with pytest.raises(error):
            presences.columns.apply(presences.pack(delta), wall_ms=NOW_MS)
        assert (presences.rows_total, presences.log_position) == (3, 3)


def test_a_merge_reports_what_changed_and_what_lost() -> None:
    """The result has both indices into the batch and row numbers of the map."""
    presences = full_map(3)
    presences.apply(delta_of(row_of(KEYS[1], 50, epoch=9)), wall_ms=NOW_MS)
    batch = delta_of(
        row_of(KEYS[0], 3),
        row_of(KEYS[0], 60, origin=B),
        row_of(KEYS[1], 61, origin=B),
        row_of(KEYS[7], 62, origin=B),
    )
    merged = presences.columns.apply(presences.pack(batch), wall_ms=NOW_MS)
    assert (merged.places.tolist(), merged.new_count, merged.lost.tolist()) == ([1, 3], 1, [2])
    entries = presences.columns.entries
    assert [entries.row(int(row)).key for row in merged.rows] == [KEYS[0], KEYS[7]]
    assert [entries.row(int(row)) for row in merged.winners] == [row_of(KEYS[1], 50, epoch=9)]


def test_a_tie_in_a_batch_is_decided_by_the_name_of_the_origin() -> None:
    """The lower name loses, the greater wins, and the same row again changes nothing."""
    presences = new_map()
    presences.apply(delta_of(row_of(KEYS[0], 5, origin=B)), wall_ms=NOW_MS)
    lower = presences.pack(delta_of(row_of(KEYS[0], 5)))
    assert len(presences.columns.apply(lower, wall_ms=NOW_MS)) == 0
    greater = presences.pack(delta_of(row_of(KEYS[0], 5, origin=Origin("c"))))
    assert len(presences.columns.apply(greater, wall_ms=NOW_MS)) == 1
    again = presences.columns.apply(greater, wall_ms=NOW_MS)
    assert (len(again), len(again.lost)) == (0, 0)


def end(presences: LWWMap, key: Key, stamp: int) -> None:
    """Merge a tombstone."""
    row = row_of(key, stamp, origin=B)._replace(status=REMOVED)
    presences.apply(delta_of(row), wall_ms=NOW_MS)


def test_a_tombstone_added_since_the_last_scan_is_dropped_on_time() -> None:
    """The cached result of a scan does not hide a tombstone that is added later."""
    presences = full_map(6)
    columns = presences.columns
    end(presences, KEYS[0], 30)
    assert [columns.drop_tombstones(Stamp(30)) for _ in range(2)] == [0, 0]
    end(presences, KEYS[1], 25)
    assert [columns.drop_tombstones(Stamp(26)) for _ in range(2)] == [1, 0]
    assert [columns.drop_tombstones(Stamp(31)) for _ in range(2)] == [1, 0]


def test_tombstones_are_dropped_in_bounded_steps() -> None:
    """This bounds the pause."""
    presences = full_map(6)
    for stamp, key in enumerate(KEYS[:6], 20):
        end(presences, key, stamp)
    assert presences.columns.drop_tombstones(Stamp(26), limit=4) == 4
    assert presences.columns.drop_tombstones(Stamp(25), limit=4) == 1
    assert presences.rows_total == 1


def test_more_origins_than_there_are_numbers_are_refused() -> None:
    """The map is unchanged, and forgetting a dead origin makes room."""
    presences = full_map(1)
    for number in range(1, ORIGINS_MAX):
        presences.columns.entries.origins.number(Origin(f"o{number}"))
    for take in (
        lambda delta: presences.apply(delta, wall_ms=NOW_MS),
        lambda delta: presences.columns.apply(presences.pack(delta), wall_ms=NOW_MS),
    ):
        with pytest.raises(CrdtError, match="more than 65535 origins"):
            take(delta_of(row_of(KEYS[5], 9, origin=B)))
    assert presences.rows_total == 1
    presences.columns.forget_origins([Origin("o1")])
    assert len(presences.apply(delta_of(row_of(KEYS[5], 9, origin=B)), wall_ms=NOW_MS)) == 1


def test_columns_that_do_not_fit_each_other_are_refused() -> None:
    """Nothing is stored."""
    presences = new_map()
    packed = presences.pack(delta_of(row_of(KEYS[0], 1), row_of(KEYS[1], 2)))
    fields = {name: getattr(packed.rows, name) for name in PackedRows.__slots__}
    for name, column in (
        ("epochs", np.zeros(1, dtype=np.uint64)),
        ("statuses", np.array([1, 300])),
        ("values", np.array([b"x"], dtype=object)),
    ):
        rows = PackedRows(**fields | {name: column})
        with pytest.raises(CrdtError, match="wrong length or type"):
            presences.columns.apply(replace(packed, rows=rows), wall_ms=NOW_MS)
    assert presences.rows_total == 0


@pytest.mark.parametrize("known", [True, False])
def test_a_key_with_the_hash_of_another_is_damage_and_no_collision(*, known: bool) -> None:
    """Both paths raise `DecodeError`, since the cluster's secret need not be changed."""
    presences = full_map(1) if known else new_map()
    packed = presences.pack(delta_of(row_of(KEYS[0], 9)))
    other = np.full(1, None)
    other[0] = KEYS[4]
    damaged = replace(packed, rows=packed.rows.with_ids(np.array([0]), other))
    with pytest.raises(DecodeError, match="the hash of another key"):
        presences.columns.apply(damaged, wall_ms=NOW_MS)
    with pytest.raises(DecodeError, match="the hash of another key"):
        presences.unpack(damaged)


def test_capacity_preallocates_the_columns() -> None:
    """A negative capacity is rejected."""
    assert LWWMap(drift_ms_max=0, capacity=10_000).nbytes > 700_000 > new_map().nbytes
    with pytest.raises(CrdtError, match="capacity is -1"):
        LWWMap(drift_ms_max=0, capacity=-1)
