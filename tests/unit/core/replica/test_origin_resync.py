"""Tests a full resync of an origin that arrives in several parts."""

import numpy as np

from crdt import Key, Origin, PackedRows, Row, Rows
from presence_actors.core.instants import Instant
from presence_actors.core.replica.store import OriginResync
from tests.unit.core.builders import HASHER, W0, W1, entry

ORIGIN = Origin(W1)
HOUR = 3_600_000
ONE, TWO, THREE = (entry(f"user{number}", origin=W1, written=number + 1) for number in range(3))


def note(
    resync: OriginResync,
    after: int,
    reached: int,
    *rows: Row,
    lost: tuple[Row, ...] = (),
    at_ms: int = 0,
) -> None:
    """Record a part with these rows, of which `lost` lost the merge."""
    packed = PackedRows.of(Rows.of(rows), HASHER)
    places = np.array([rows.index(row) for row in lost], dtype=np.int64)
    resync.note_range((after, reached), [ORIGIN], Instant(at_ms))
    resync.note_rows(after, packed, places)


def kept(resync: OriginResync, after: int) -> list[Key]:
    """Return the keys that count as received before a part that starts at `after`."""
    words = resync.kept(after, [ORIGIN]).tolist()
    return [row.key for row in (ONE, TWO, THREE) for word in words if word == hashed(row)]


def hashed(row: Row) -> list[int]:
    """Return the hash of a row's key."""
    return list(HASHER.words_of(row.key))


def continues(resync: OriginResync, after: int, *origins: Origin, at_ms: int = 0) -> bool:
    """Return whether a part may start at `after`."""
    return resync.continues(after, origins or [ORIGIN], Instant(at_ms), expires_ms=HOUR)


def test_rows_of_parts_without_a_gap_are_kept() -> None:
    """A part starts at or before the end of an earlier one, since parts may be resent."""
    resync = OriginResync()
    note(resync, 0, 5, ONE)
    assert continues(resync, 5)
    note(resync, 5, 9, TWO)
    note(resync, 5, 9, TWO)
    assert kept(resync, 9) == [ONE.key, TWO.key]


def test_a_part_that_starts_beyond_the_received_range_is_a_gap() -> None:
    """No rows may be dropped after a gap. A restart from 0 is always accepted."""
    resync = OriginResync()
    note(resync, 0, 5, ONE)
    assert not continues(resync, 6)
    note(resync, 6, 9, TWO)
    assert not continues(resync, 9)
    assert continues(resync, 0)
    note(resync, 0, 2, THREE)
    assert kept(resync, 9) == [THREE.key]


def test_a_late_copy_of_the_first_part_makes_no_gap_where_nothing_is_replaced() -> None:
    """The receiver already has the rows in between. They matter only for a full resync."""
    resync = OriginResync()
    note(resync, 0, 9, ONE)
    note(resync, 0, 5, ONE)
    assert resync.continues(9, [], Instant(0), expires_ms=HOUR)
    assert not continues(resync, 9)


def test_an_origin_cannot_join_a_resync_after_the_first_part() -> None:
    """Its rows in earlier parts were not recorded."""
    resync = OriginResync()
    note(resync, 0, 5, ONE)
    assert not continues(resync, 5, ORIGIN, Origin(W0))


def test_only_winning_rows_of_the_resynced_origin_count_as_received() -> None:
    """A row that lost the merge does not confirm the stored row."""
    resync = OriginResync()
    note(resync, 0, 5, ONE, TWO, entry("other", origin=W0), lost=(TWO,))
    assert kept(resync, 9) == [ONE.key]


def test_a_restarted_transfer_keeps_no_rows_of_the_interrupted_one() -> None:
    """The new transfer has every current row, so any other row has ended."""
    resync = OriginResync()
    note(resync, 0, 5, ONE)
    assert kept(resync, 0) == []


def test_a_resync_does_not_resume_after_the_horizon() -> None:
    """Tombstones for its first rows may have been dropped. Ordinary transfers have no limit."""
    resync = OriginResync()
    note(resync, 0, 5, ONE, at_ms=100)
    note(resync, 5, 9, TWO, at_ms=200)
    assert continues(resync, 9, at_ms=99 + HOUR)
    assert not continues(resync, 9, at_ms=100 + HOUR)
    assert resync.continues(9, [], Instant(100 + HOUR), expires_ms=HOUR)
    assert continues(resync, 0, at_ms=100 + HOUR)
