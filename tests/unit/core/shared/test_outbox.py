"""Tests the buffering and order of unsent rows."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdt import Row
from presence_actors.core.shared.reliable_stream import Outbox
from tests.unit.core.builders import end, entry

ALICE, BOB, CAROL = (entry(user) for user in ("alice", "bob", "carol"))


def gathered(*rows: Row) -> Outbox:
    """Return an outbox with these rows, added in order."""
    found = Outbox()
    for row in rows:
        found.put(row)
    return found


def test_the_newest_version_of_a_row_waits_in_the_place_of_its_last_change() -> None:
    """This also holds when a row alternates between live and tombstone."""
    gone, back = end(ALICE, written=2), entry("alice", written=3)
    rows = gathered(ALICE, BOB, gone, back)
    assert (list(rows), len(rows), rows.get(ALICE.key)) == ([BOB, back], 2, back)


def test_live_rows_can_be_taken_alone() -> None:
    """Tombstones stay in the outbox."""
    left = end(ALICE, written=2)
    rows = gathered(left, BOB, CAROL)
    assert (rows.take_live(1), rows.take_live(9), list(rows)) == ([BOB], [CAROL], [left])


def test_an_undelivered_row_is_requeued_unless_a_newer_one_is_buffered() -> None:
    newer = end(ALICE, written=2)
    rows = gathered(newer)
    for row in (ALICE, BOB):
        rows.put_back(row)
    assert list(rows) == [BOB, newer]


def test_a_row_can_be_discarded() -> None:
    """It may be live, a tombstone, or not buffered at all."""
    rows = gathered(ALICE, end(BOB, written=2), CAROL)
    for row in (ALICE, BOB, ALICE):
        rows.discard(row.key)
    assert (list(rows), rows.get(BOB.key)) == ([CAROL], None)


@pytest.mark.slow
@given(
    st.lists(st.tuples(st.integers(0, 5), st.booleans()), max_size=20),
    st.integers(1, 4),
)
def test_all_parts_together_are_the_newest_version_of_each(
    changes: list[tuple[int, bool]], most: int
) -> None:
    """Each row occurs once, no part exceeds the limit, and live rows precede tombstones."""
    newest: dict[tuple[str, str, str], Row] = {}
    rows = Outbox()
    for written, (user, live) in enumerate(changes):
        row = entry(f"user-{user}", written=written)
        newest[row.key] = row if live else end(row, written=written)
        rows.put(newest[row.key])
    parts: list[list[Row]] = []
    while rows:
        parts.append(rows.take(most))
    taken = [row for part in parts for row in part]
    assert all(1 <= len(part) <= most for part in parts)
    assert sorted(taken) == sorted(newest.values())
    assert sorted(taken, key=lambda row: not row.live) == taken
