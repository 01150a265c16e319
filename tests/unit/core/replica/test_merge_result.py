"""Tests which changes of a merge are extracted for gateways."""

from __future__ import annotations

import numpy as np

from crdt import REMOVED, Changes, LWWMap, Origin, Row, Rows
from presence_actors.core.replica.merge_result import (
    Interest,
    MergedBatch,
    MergeResult,
    all_rows,
    merge_result_of,
)
from tests.unit.core.builders import (
    G0,
    G1,
    HASHER,
    LOBBY,
    W1,
    W2,
    delta_of,
    end,
    entry,
    incarnation,
    map_of,
)

HALL = "default/room:hall"
#: A gateway attached to another replica.
ELSEWHERE = incarnation("a/g7")


def in_hall(user: str, **fields: object) -> Row:
    """Return an entry in a room without watchers."""
    row = entry(user, **fields)  # type: ignore[arg-type]
    return row._replace(key=(HALL, *row.key[1:]))


def merged(stored: LWWMap, *rows: Row) -> MergedBatch:
    """Merge these rows in columns."""
    delta = stored.pack(delta_of(*rows))
    changes = stored.columns.apply(delta, wall_ms=1 << 40, tell_replaced=True)
    return MergedBatch(stored, delta.rows, changes)


def interest(*topics: str, gateways: tuple[str, ...] = ()) -> Interest:
    """Return the interest in these topics and attached gateways."""
    words = np.array(sorted(map(HASHER.topic_word, topics)), dtype=np.uint64)
    return Interest(words, frozenset(gateways))


def extracted(result: MergeResult) -> list[tuple[Row, str]]:
    """Return each row with the holder of the live row that it replaced."""
    return list(zip(result.rows, result.previous_holders, strict=True))


def test_a_batch_is_filtered_by_interest() -> None:
    """A row is kept if its topic is watched, or its new or previous holder is attached."""
    old = [in_hall("bob", holder=G0, origin=W1), in_hall("carol", holder=G1, origin=W1, written=2)]
    batch = [
        entry("alice", origin=W2, written=5, holder=ELSEWHERE),
        in_hall("bob", origin=W2, written=6, resume=1, holder=ELSEWHERE),
        in_hall("carol", origin=W2, written=7, resume=1, holder=ELSEWHERE),
        in_hall("dave", origin=W2, written=8, holder=G0),
        in_hall("erin", origin=W2, written=9, holder=ELSEWHERE),
    ]
    changes = merged(map_of(*old), *batch)
    result = merge_result_of(changes, interest(LOBBY, gateways=(G0,)))
    assert result.count == 5
    assert extracted(result) == [(batch[0], ""), (batch[1], G0), (batch[3], "")]
    assert result.gone == []
    assert extracted(merge_result_of(changes, interest())) == []


def test_a_superseded_tombstone_has_no_previous_holder() -> None:
    """A new tombstone is extracted for the watchers of its topic."""
    gone = in_hall("bob", holder=G0, origin=W1)
    stored = map_of(gone, end(gone, written=2))
    batch = [in_hall("bob", origin=W2, written=6, resume=1, holder=ELSEWHERE)]
    assert extracted(merge_result_of(merged(stored, *batch), interest(gateways=(G0,)))) == []
    assert extracted(merge_result_of(merged(stored, end(batch[0], written=9)), interest(HALL))) == [
        (end(batch[0], written=9), ELSEWHERE)
    ]


def test_plain_changes_are_not_filtered() -> None:
    """There are only a few of them."""
    old = entry("bob", holder=G0, origin=W1)
    stored = map_of(old)
    new = entry("bob", origin=W2, written=6, resume=1, holder=G1)
    result = merge_result_of(stored.apply(delta_of(new), wall_ms=1 << 40), None)
    assert (result.count, extracted(result), result.gone) == (1, [(new, G0)], [])


def test_live_rows_are_counted_by_origin_whatever_they_replaced() -> None:
    """The batch has a new entry, a tombstone, a change of origin and a duplicate."""
    alice, bob, carol = (
        entry(user, origin=W1, written=number, holder=G0)
        for number, user in enumerate(("alice", "bob", "carol"), start=1)
    )
    stored = map_of(alice, bob, carol)
    batch = [
        entry("dave", origin=W2, written=10),
        end(bob, written=11, origin=W2),
        alice._replace(origin=Origin(W2), stamp=entry(written=12).stamp),
        carol,
    ]
    assert batch[1].status == REMOVED
    changes = merged(stored, *batch)
    assert changes.live_counts() == {W2: 2, W1: -2}
    assert merged(stored, carol).live_counts() == {}


def test_all_rows_is_the_same_for_a_batch_and_for_plain_changes() -> None:
    rows = [in_hall("dave", origin=W2, written=8), entry("alice", origin=W2, written=9)]
    batch = merged(map_of(), *rows)
    few = Changes(Rows.of(rows), [None, None], Rows.empty(), Rows.empty(), Rows.empty())
    by_key = sorted(rows, key=lambda row: row.key)
    assert sorted(all_rows(batch), key=lambda row: row.key) == by_key
    assert sorted(all_rows(few), key=lambda row: row.key) == by_key
