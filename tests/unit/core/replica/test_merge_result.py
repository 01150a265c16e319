"""Tests which changes of a merge are extracted for gateways."""

import numpy as np

from crdt import REMOVED, LWWMap, Merged, Origin, PackedRows, Row
from presence_actors.core.replica.store import (
    Interest,
    MergeResult,
    ShardStore,
    live_counts,
    result_of_batch,
)
from tests.unit.core.builders import (
    G0,
    G1,
    HASHER,
    LOBBY,
    W0,
    W1,
    W2,
    at,
    delta_of,
    end,
    entry,
    incarnation,
    map_of,
)
from tests.unit.core.replica.replica_stage import KNOBS, gossip, merge

HALL = "default/room:hall"
#: A gateway attached to another replica.
ELSEWHERE = incarnation("a/g7")


def in_hall(user: str, **fields: object) -> Row:
    """Return an entry in a room without watchers."""
    row = entry(user, **fields)  # type: ignore[arg-type]
    return row._replace(key=(HALL, *row.key[1:]))


def merged(stored: LWWMap, *rows: Row) -> tuple[PackedRows, Merged]:
    """Merge these rows in columns."""
    delta = stored.pack(delta_of(*rows))
    return delta.rows, stored.columns.apply(delta, wall_ms=1 << 40, tell_replaced=True)


def result_of(stored: LWWMap, *rows: Row, wanted: Interest | None) -> MergeResult:
    """Merge these rows in columns, and return the changes of interest."""
    return result_of_batch(stored, *merged(stored, *rows), wanted)


def interest(*topics: str, gateways: tuple[str, ...] = ()) -> Interest:
    """Return the interest in these topics and attached gateways."""
    words = np.array(sorted(map(HASHER.topic_word, topics)), dtype=np.uint64)
    return Interest(words, frozenset(gateways))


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
    result = result_of(map_of(*old), *batch, wanted=interest(LOBBY, gateways=(G0,)))
    assert result == ([(batch[0], ""), (batch[1], G0), (batch[3], "")], True, [], ())
    assert result_of(map_of(*old), *batch, wanted=interest()) == ([], True, [], ())
    assert result_of(map_of(*old), *old, wanted=interest(HALL)) == ((), False, [], ())


def test_a_superseded_tombstone_has_no_previous_holder() -> None:
    """A new tombstone is extracted for the watchers of its topic."""
    gone = in_hall("bob", holder=G0, origin=W1)
    stored = map_of(gone, end(gone, written=2))
    batch = [in_hall("bob", origin=W2, written=6, resume=1, holder=ELSEWHERE)]
    assert result_of(stored, *batch, wanted=interest(gateways=(G0,))).rows == []
    assert result_of(stored, end(batch[0], written=9), wanted=interest(HALL)).rows == [
        (end(batch[0], written=9), ELSEWHERE)
    ]


def test_the_changes_of_a_list_are_not_filtered() -> None:
    """There are only a few of them."""
    store = ShardStore(W0, horizon=KNOBS.horizon, hasher=HASHER)
    merge(store, gossip(entry("bob", holder=G0, origin=W1)), at(0))
    new = entry("bob", origin=W2, written=6, resume=1, holder=G1)
    assert merge(store, gossip(new), at(0), interest=interest())[:3] == ([(new, G0)], True, ())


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
    assert live_counts(*merged(stored, *batch)) == {W2: 2, W1: -2}
    assert live_counts(*merged(stored, carol)) == {}


def test_without_an_interest_every_change_of_a_batch_is_extracted() -> None:
    """Webhooks need all of them."""
    rows = [in_hall("dave", origin=W2, written=8), entry("alice", origin=W2, written=9)]
    assert result_of(map_of(), *rows, wanted=None).rows == [(row, "") for row in rows]
