"""Tests for the two phases of a packed merge: `plan` and `carry_out`."""

import pytest

from crdt import (
    CrdtError,
    KeyHasher,
    KeysUnknown,
    Origin,
    PackedRows,
    Row,
    Rows,
    Stamp,
    VersionVector,
)
from crdt.table.entries import Entries
from crdt.table.merging import carry_out, plan, seen_of

HASHER = KeyHasher()
A = Origin("a")


def batch(*stamps: int, key: str = "k") -> PackedRows:
    """Return a batch of versions of one key."""
    rows = [Row(("t", key, "s"), Stamp(stamp), A, 0, 1, f"g{stamp}", b"") for stamp in stamps]
    return PackedRows.of(Rows.of(rows), HASHER)


def test_a_plan_changes_nothing() -> None:
    """So the batch can be rejected at any point during planning."""
    entries = Entries(HASHER)
    before = entries.nbytes
    planned = plan(entries, batch(5), VersionVector(), ids_kept=True)
    assert (planned.win.tolist(), len(entries), entries.nbytes) == ([0], 0, before)
    rows, _, new_count, _ = carry_out(entries, planned)
    assert (rows.tolist(), new_count, len(entries)) == ([1], 1, 1)


@pytest.mark.parametrize("known", [True, False])
def test_a_key_that_comes_twice_changes_once(*, known: bool) -> None:
    """The greatest version wins, for a stored or a new key. The losers' holders are released."""
    entries = Entries(HASHER)
    if known:
        carry_out(entries, plan(entries, batch(1), VersionVector(), ids_kept=True))
    carried = carry_out(entries, plan(entries, batch(7, 9, 8), VersionVector(), ids_kept=True))
    assert (len(carried[0]), carried[2]) == (1, int(not known))
    assert (entries.row(1).stamp, list(entries.holders)) == (9, ["g9"])
    assert len(entries.log) == 1


def test_covered_rows_are_skipped_before_anything_else() -> None:
    """They are skipped even before the check for unknown keys."""
    entries = Entries(HASHER)
    rows = batch(5)
    bare = PackedRows(**{name: getattr(rows, name) for name in rows.__slots__} | {"ids": None})
    seen = VersionVector({A: Stamp(5)})
    assert len(plan(entries, bare, seen, ids_kept=True).batch) == 0
    with pytest.raises(KeysUnknown):
        plan(entries, bare, VersionVector({A: Stamp(4)}), ids_kept=True)
    assert seen_of(seen, ["a", "b"]).tolist() == [5, 0]


def test_a_row_without_a_stamp_is_refused() -> None:
    """Stamp 0 identifies no write, and the row would waste a slot."""
    entries = Entries(HASHER)
    with pytest.raises(CrdtError, match="a stamp is zero"):
        plan(entries, batch(0, 5), VersionVector(), ids_kept=True)
