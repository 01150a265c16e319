"""Tests the store of a shard: its maps, its clock, the liveness of origins and the horizon."""

import numpy as np
import pytest

from crdt import (
    HybridClock,
    Origin,
    Row,
    Rows,
    Stamp,
    VersionVector,
    pack_stamp,
)
from crdt.hlc import COUNTER_MAX
from presence_actors.config import Knobs
from presence_actors.core.ids import name_of
from presence_actors.core.limits import DROPPED_ROWS_MAX
from presence_actors.core.messages import DURABLE, PRESENCE, GossipDelta
from presence_actors.core.replica.store import Interest, OriginResync, ShardStore
from presence_actors.errors import InvariantBroken
from tests.unit.core.builders import (
    G0,
    G1,
    HASHER,
    NOTHING,
    W0,
    W1,
    W2,
    WALL,
    at,
    end,
    entry,
    incarnation,
    intent,
    stamp,
    unstamped,
)
from tests.unit.core.replica.replica_stage import gossip, merge

HORIZON = Knobs().horizon
DRIFT_MS = HORIZON.drift_ms_max


def store() -> ShardStore:
    """Return an empty store of W0."""
    return ShardStore(W0, horizon=HORIZON, hasher=HASHER)


# --- writing


def test_written_rows_get_our_origin_and_ascending_stamps() -> None:
    """The gateway's rows come without a stamp and without an origin."""
    mine = store()
    rows = [unstamped(entry(session=session)) for session in ("s1", "s2")]
    changes = mine.write(PRESENCE, rows, at(100))
    assert changes is not None
    assert [(row.origin, row.stamp) for row, _ in changes.rows] == [
        (Origin(W0), stamp(100, 0)),
        (Origin(W0), stamp(100, 1)),
    ]
    assert mine.vectors == (VersionVector({Origin(W0): stamp(100, 1)}), NOTHING)
    mine.check()


def test_of_rows_of_one_key_the_last_is_written() -> None:
    """A batch has one version of each key, at the position of the last."""
    mine = store()
    early, late = entry(device="phone"), entry(device="web")
    other = entry(session="s2")
    changes = mine.write(PRESENCE, [unstamped(row) for row in (early, other, late)], at(0))
    assert changes is not None
    assert [(row.key[2], row.value) for row, _ in changes.rows] == [
        ("s2", other.value),
        ("s1", late.value),
    ]


def test_nothing_to_write_is_no_change_at_all() -> None:
    """Not even the clock moves."""
    mine = store()
    assert mine.write(PRESENCE, [], at(100)) is None
    assert mine.clock.last == 0


def test_both_maps_are_stamped_by_one_clock() -> None:
    """A stamp names one write of this origin, whichever map it is in."""
    mine = store()
    mine.write(PRESENCE, [unstamped(entry())], at(100))
    mine.write(DURABLE, [unstamped(intent())], at(100))
    origin = Origin(W0)
    assert mine.presence.vector[origin] < mine.durable.vector[origin]


def test_a_clock_far_behind_what_was_seen_does_not_stamp() -> None:
    """Replicas with correct clocks would refuse its stamps. It stamps again once close enough."""
    mine = store()
    merge(mine, gossip(entry(written=10_000, origin=W1)), at(10_000))
    assert not mine.is_clock_usable(at(10_000, wall=WALL + 7_999))
    row = unstamped(entry(session="s2"))
    assert mine.write(PRESENCE, [row], at(10_001, wall=WALL + 7_999)) is None
    mine.promise(at(10_001, wall=WALL + 7_999))
    assert Origin(W0) not in mine.presence.vector
    assert mine.write(PRESENCE, [row], at(10_002, wall=WALL + 8_001)) is not None


def test_a_clock_at_the_edge_of_the_drift_bound_does_not_stamp() -> None:
    """Its next stamp could carry beyond the bound; a millisecond later there is room."""
    mine = store()
    edge = pack_stamp(WALL + DRIFT_MS, COUNTER_MAX)
    merge(mine, gossip(clock=edge), at(0))
    rows = [unstamped(entry(session=session)) for session in ("s1", "s2")]
    assert not mine.is_clock_usable(at(0))
    assert mine.write(PRESENCE, rows, at(0)) is None
    assert mine.write(PRESENCE, rows, at(1)) is not None
    mine.check()


# --- merging


def test_a_merged_delta_moves_vector_and_clock() -> None:
    """The next stamp is greater than every observed one."""
    mine = store()
    theirs = entry(origin=W1, written=500)
    changes = merge(mine, gossip(theirs), at(0))
    assert changes is not None
    assert list(changes.rows) == [(theirs, "")]
    assert mine.clock.last == stamp(500)
    mine.check()


def test_a_delta_on_a_base_that_was_not_seen_changes_nothing() -> None:
    """The peer must retry from another base. This is not counted as a refusal."""
    mine = store()
    base = VersionVector({Origin(W1): stamp(3)})
    assert merge(mine, gossip(entry(origin=W1, written=4), base=base), at(10)) is None
    assert len(mine.presence) == 0
    assert mine.deltas_refused == 0


def test_a_delta_with_a_clock_too_far_ahead_is_refused_and_counted() -> None:
    """One clock far ahead would win every race, and drag all others along."""
    mine = store()
    ahead = pack_stamp(WALL + DRIFT_MS + 1, 0)
    assert merge(mine, gossip(entry(origin=W1), clock=ahead), at(0)) is None
    assert len(mine.presence) == 0
    assert mine.clock.last == 0
    assert mine.deltas_refused == 1


# --- liveness of origins


def test_origins_are_those_of_live_entries_only() -> None:
    """They are sorted, and an origin is removed with its last live entry."""
    mine = store()
    first, second = entry(origin=W2, session="s1"), entry(origin=W1, session="s2")
    merge(mine, gossip(first, second), at(10))
    assert mine.origins() == [Origin(W1), Origin(W2)]
    merge(mine, gossip(end(second, written=2)), at(10))
    assert mine.origins() == [Origin(W2)]
    mine.check()


def test_the_holders_of_an_origin_are_those_of_its_live_entries() -> None:
    mine = store()
    ended = end(entry("carol", origin=W1, holder=G1), written=3)
    rows = [entry(origin=W1), entry("bob", origin=W1, written=2), ended]
    merge(mine, gossip(*rows, entry("dave", origin=W2, holder=G1)), at(10))
    assert [mine.holders_of(Origin(one)) for one in (W0, W1, W2)] == [[], [G0], [G1]]


def test_an_entry_that_another_origin_takes_over_counts_for_that_one() -> None:
    """A session that moved has only one origin."""
    mine = store()
    merge(mine, gossip(entry(origin=W1)), at(10))
    merge(mine, gossip(entry(origin=W2, written=2, resume=1)), at(10))
    assert mine.origins() == [Origin(W2)]


def test_silent_origins_have_their_last_activity_and_exclude_ours() -> None:
    """A peer counts even without entries here, because it may have accepted some since."""
    mine = store()
    merge(mine, gossip(entry(origin=W1, written=100)), at(100))
    mine.write(PRESENCE, [unstamped(entry(session="s2"))], at(100))
    assert mine.silent_origins([W2], at(3_099), after_ms=3_000) == {}
    assert mine.silent_origins([W2], at(3_100), after_ms=3_000) == {W1: WALL + 100}
    assert mine.silent_origins([W2], at(6_099), after_ms=3_000) == {W1: WALL + 100, W2: 0}


def test_an_old_incarnation_of_a_peer_is_ignored_once_a_new_one_is_active() -> None:
    """Only bridges gossip between zones, so other replicas see a new incarnation only indirectly.

    Otherwise rooms would stay `partial` forever.
    """
    mine = store()
    old, new = incarnation("a/w2"), incarnation("a/w2", 9)
    mine.silent_origins([old], at(0), after_ms=3_000)
    assert mine.silent_origins([old], at(4_000), after_ms=3_000) == {old: 0}
    merge(mine, gossip(entry(origin=new, written=4_000)), at(4_000))
    assert mine.silent_origins([old], at(4_000), after_ms=3_000) == {}


def test_a_promise_keeps_an_idle_origin_active() -> None:
    """It advances the component in both maps, without rows."""
    theirs = ShardStore(W1, horizon=HORIZON, hasher=HASHER)
    theirs.promise(at(5_000))
    mine = store()
    merge(mine, gossip(entry(origin=W1, written=100)), at(100))
    assert mine.is_silent(Origin(W1), at(5_000), after_ms=3_000)
    merge(mine, gossip(seen=theirs.presence.vector), at(5_000))
    assert not mine.is_silent(Origin(W1), at(5_000), after_ms=3_000)
    assert theirs.durable.vector == theirs.presence.vector


def test_the_age_of_the_last_message_uses_wall_clocks_and_is_never_negative() -> None:
    """It is None before the first message, and 0 for a clock ahead of ours."""
    mine = store()
    assert mine.last_message_age_ms(name_of(W1), at(0)) is None
    merge(mine, gossip(entry(origin=W1, written=100)), at(0))
    assert mine.last_message_age_ms(name_of(W1), at(0)) == 0
    assert mine.last_message_age_ms(name_of(W1), at(350)) == 250


# --- invariants


def test_check_detects_a_wrong_count_of_live_rows() -> None:
    """The list of origins with live entries would be wrong."""
    mine = store()
    mine.write(PRESENCE, [unstamped(entry())], at(0))
    mine._live_by_origin["a/w9/1"] += 1
    with pytest.raises(InvariantBroken, match="live rows by origin"):
        mine.check()


def test_check_detects_a_clock_behind_its_own_stamps() -> None:
    """Such a clock would issue a stamp twice."""
    mine = store()
    mine.write(PRESENCE, [unstamped(entry())], at(0))
    mine.clock = HybridClock(drift_ms_max=DRIFT_MS, last=Stamp(1))
    with pytest.raises(InvariantBroken, match="behind its own stamps"):
        mine.check()


# --- the horizon

HOUR = HORIZON.horizon_ms


def test_a_tombstone_is_dropped_after_its_retention_and_a_live_row_is_kept() -> None:
    mine = store()
    mine.write(PRESENCE, [unstamped(entry()), unstamped(entry(session="s2"))], at(0))
    mine.write(PRESENCE, [unstamped(end(entry(), written=1))], at(1))
    mine.forget(at(HORIZON.retention_ms), peers=[], retired=[])
    assert mine.presence.rows_total == 2
    mine.forget(at(HORIZON.retention_ms + 2), peers=[], retired=[])
    assert (mine.presence.rows_total, len(mine.presence)) == (1, 1)
    mine.check()


def test_an_origin_beyond_the_horizon_is_not_reported_to_peers() -> None:
    """Its rows stay; our own component always counts."""
    mine = store()
    mine.write(PRESENCE, [unstamped(entry(session="s2"))], at(0))
    merge(mine, gossip(entry(origin=W1, written=100)), at(100))
    assert mine.trusted(PRESENCE, at(99 + HOUR)) == mine.presence.vector
    assert list(mine.trusted(PRESENCE, at(100 + HOUR)).to_wire()) == [W0]
    assert len(mine.presence) == 2


def test_a_delta_based_on_an_origin_beyond_the_horizon_is_refused() -> None:
    """Tombstones written since that base may have been dropped."""
    mine = store()
    row = entry(origin=W1, written=100)
    merge(mine, gossip(row), at(100))
    late = gossip(entry(origin=W1, written=101 + HOUR), base=mine.presence.vector)
    assert merge(mine, late, at(101 + HOUR)) is None
    assert mine.presence.get(row.key) == row


def test_the_rows_of_an_origin_beyond_the_horizon_are_replaced() -> None:
    """A peer that trusts the origin sends all its rows, so a missing row has ended."""
    mine = store()
    merge(mine, gossip(entry(origin=W1, written=100)), at(100))
    new = gossip(entry("bob", origin=W1, written=101 + HOUR))
    changes = merge(mine, new, at(101 + HOUR))
    assert changes is not None
    assert [row.key[1] for row in changes.gone] == ["alice"]
    assert [row.key[1] for row in mine.presence.live_rows()] == ["bob"]
    mine.check()


def test_a_dead_incarnation_is_dropped_with_its_rows_and_not_reintroduced() -> None:
    """It is dead once it is beyond the horizon and its worker has another incarnation."""
    mine = store()
    old = gossip(entry(origin=W1, written=100))
    merge(mine, old, at(100))
    late = at(200 + HOUR)
    assert len(mine.forget(late, peers=[], retired=[])[0]) == 0
    newer = incarnation(name_of(W1), 9)
    merge(mine, gossip(entry("bob", origin=newer, written=200 + HOUR)), late)
    gone, more = mine.forget(late, peers=[], retired=[])
    assert ([row.key[1] for row in gone], more) == (["alice"], False)
    assert Origin(W1) not in mine.presence.vector
    merge(mine, old, late)
    assert Origin(W1) not in mine.presence.vector
    assert [row.key[1] for row in mine.presence.live_rows()] == ["bob"]
    mine.check()


def test_a_forwarded_tombstone_of_a_dead_incarnation_ages_by_its_own_stamp() -> None:
    """A replica that was away for less than the horizon may still lack it."""
    mine, late = store(), 50
    merge(mine, gossip(entry(origin=W1, written=0)), at(0))
    mine.merge_forwarded(PRESENCE, Rows.of([end(entry(origin=W1), written=late)]), at(late))
    newer = gossip(entry("bob", origin=incarnation(name_of(W1), 9), written=900))
    merge(mine, newer, at(900))
    for after, rows in ((-1, 2), (0, 1)):
        mine.forget(at(late + after + HOUR), peers=[], retired=[])
        assert (mine.presence.rows_total, Origin(W1) in mine.presence.vector) == (rows, rows == 2)


def test_a_delta_based_on_a_forgotten_incarnation_is_accepted() -> None:
    """We did see that incarnation. Our answer shows the peer that we have forgotten it."""
    mine = store()
    old = gossip(entry(origin=W1, written=100))
    merge(mine, old, at(100))
    late, newer = at(200 + HOUR), incarnation(name_of(W1), 9)
    merge(mine, gossip(entry("bob", origin=newer, written=200 + HOUR)), late)
    mine.forget(late, peers=[], retired=[])
    carol = entry("carol", origin=newer, written=201 + HOUR)
    delta = gossip(carol, base=old.seen.merge(mine.presence.vector))
    assert merge(mine, delta, at(201 + HOUR)) is not None
    assert [row.key[1] for row in mine.presence.live_rows()] == ["bob", "carol"]
    assert Origin(W1) not in mine.presence.vector


def test_tombstones_are_dropped_in_bounded_batches() -> None:
    mine = store()
    count = DROPPED_ROWS_MAX + 10
    rows = [entry(session=f"s{number}") for number in range(count)]
    mine.write(PRESENCE, [unstamped(row) for row in rows], at(0))
    mine.write(PRESENCE, [unstamped(end(row, written=1)) for row in rows], at(1))
    late = at(HORIZON.retention_ms + 5_000)
    assert mine.forget(late, peers=[], retired=[])[1]
    assert mine.presence.rows_total == 10
    assert not mine.forget(late, peers=[], retired=[])[1]
    assert mine.presence.rows_total == 0


def test_intents_are_never_dropped() -> None:
    """The durable map has no horizon."""
    mine = store()
    merge(mine, gossip(intent(), which=DURABLE), at(0))
    for number in (1, 2):
        mine.forget(at(number * 10 * HOUR), peers=[], retired=[])
    assert len(mine.durable) == 1


# --- bare origins: rows without a component


def part_of(*rows: Row, active: int) -> GossipDelta:
    """Return a non-final part from a peer that saw W1 at `active`. It advances no vector."""
    return gossip(*rows, seen=VersionVector({ORIGIN: stamp(active)}), more=True)


ORIGIN = Origin(W1)
OLD_ROW, NEW_ROW = entry("alice", origin=W1, written=0), entry("bob", origin=W1, written=5)


def with_a_part() -> ShardStore:
    """Return a store with the first part from a peer that saw W1 active at 100."""
    mine = store()
    merge(mine, part_of(OLD_ROW, active=100), at(100))
    return mine


def test_a_bare_origin_is_dated_by_the_sender_of_its_first_rows() -> None:
    """Later parts do not refresh the first rows. With a component it is like any other origin."""
    mine = with_a_part()
    assert mine.bare_origins() == [ORIGIN]
    merge(mine, part_of(NEW_ROW, active=900), at(900))
    assert mine.beyond(PRESENCE, at(99 + HOUR)) == []
    assert mine.beyond(PRESENCE, at(100 + HOUR)) == [ORIGIN]
    merge(mine, gossip(NEW_ROW, seen=VersionVector({ORIGIN: stamp(1_000)})), at(1_000))
    assert (mine.bare_origins(), mine.beyond(PRESENCE, at(999 + HOUR))) == ([], [])


def test_a_bare_origin_of_forwarded_rows_is_dated_by_their_stamps() -> None:
    """There is no evidence of later activity."""
    mine = store()
    mine.merge_forwarded(PRESENCE, Rows.of([NEW_ROW]), at(50))
    assert mine.beyond(PRESENCE, at(4 + HOUR)) == []
    assert mine.beyond(PRESENCE, at(5 + HOUR)) == [ORIGIN]


def test_forwarded_rows_within_the_horizon_are_not_withheld() -> None:
    """An old row does not hold back newer ones. An origin dated by a peer is withheld entirely."""
    mine, late = store(), at(10 + HOUR)
    mine.merge_forwarded(PRESENCE, Rows.of([OLD_ROW, NEW_ROW]), at(50))
    assert mine.withheld(PRESENCE, at(60)) == VersionVector()
    withheld = mine.withheld(PRESENCE, late)
    assert [withheld.covers(ORIGIN, stamp(ms)) for ms in (10, 11)] == [True, False]
    assert with_a_part().withheld(PRESENCE, at(100 + HOUR)).covers(ORIGIN, stamp(10 * HOUR))
    assert mine.withheld(DURABLE, late) == VersionVector()


def test_each_forwarded_row_of_a_dead_origin_ages_by_its_own_stamp() -> None:
    """A recent entry is not dropped because another entry is old."""
    mine = store()
    mine.merge_forwarded(PRESENCE, Rows.of([OLD_ROW, NEW_ROW]), at(50))
    newer = gossip(entry("carol", origin=incarnation(name_of(W1), 9), written=60))
    merge(mine, newer, at(60))
    for late, left in ((-1, ["alice", "bob", "carol"]), (0, ["bob", "carol"]), (5, ["carol"])):
        mine.forget(at(late + HOUR), peers=[], retired=[])
        assert [row.key[1] for row in mine.presence.live_rows()] == left
        mine.check()


def test_rows_without_a_component_are_replaced_after_the_horizon_and_not_before() -> None:
    """Until then, the peer that sends the rest still has the tombstones."""
    for late, left in ((99 + HOUR, ["alice", "bob"]), (100 + HOUR, ["bob"])):
        mine = with_a_part()
        new = gossip(NEW_ROW, seen=VersionVector({ORIGIN: stamp(late)}))
        changes = merge(mine, new, at(late))
        assert changes is not None
        assert [row.key[1] for row in mine.presence.live_rows()] == left
        mine.check()


def test_the_first_part_of_a_full_resync_drops_nothing() -> None:
    """Missing rows may arrive in the next part."""
    mine = with_a_part()
    late = 100 + HOUR
    changes = merge(mine, part_of(NEW_ROW, active=late), at(late))
    assert changes is not None
    assert len(changes.gone) == 0
    assert [row.key[1] for row in mine.presence.live_rows()] == ["alice", "bob"]


@pytest.mark.parametrize(("per_part", "packed"), [(5, False), (5, True), (40, True)])
def test_a_full_resync_works_with_small_and_large_parts(per_part: int, *, packed: bool) -> None:
    """The last part drops the ended entries and reports them as gone. The counts stay correct.

    W0 is partitioned from W1, which has 120 users. Of those, 109 leave and one moves to W2. Another
    100 join, and the tombstones are dropped. W2 has seen all of it.
    """
    mine = store()
    people = [entry(f"user{number}", origin=W1, written=number) for number in range(120)]
    merge(mine, gossip(*people), at(200))
    late = at(200 + HOUR)
    assert mine.beyond(PRESENCE, late) == [ORIGIN]
    theirs = [
        *people[:10],
        *(entry(f"guest{n}", origin=W1, written=300 + n) for n in range(100)),
        # This user resumed at another worker, while our row still has the old origin.
        entry("user50", origin=W2, written=500, resume=1),
    ]
    told = VersionVector({ORIGIN: stamp(HOUR), Origin(W2): stamp(HOUR)})
    resync = OriginResync()
    no_interest = Interest(np.empty(0, dtype=np.uint64), frozenset())
    gone: list[str] = []
    for after in range(0, len(theirs), per_part):
        rows = theirs[after : after + per_part]
        is_last = after + per_part >= len(theirs)
        stretch = (after, after + len(rows))
        part = gossip(*rows, seen=told, stretch=stretch, more=not is_last, packed=packed)
        for _ in range(2):
            result = merge(mine, part, late, resync=resync, interest=no_interest)
            assert result is not None
            gone += [row.key[1] for row in result.gone]
            assert is_last or not gone
            mine.check()
    assert sorted(gone) == sorted(row.key[1] for row in people[10:] if row.key[1] != "user50")
    assert sorted(mine.presence.live_rows()) == sorted(theirs)
    assert mine.origins() == [ORIGIN, Origin(W2)]


def test_a_dead_origin_without_a_component_is_forgotten_after_the_horizon() -> None:
    """Its worker and its gateway died before the remaining parts were sent."""
    mine = with_a_part()
    newer = gossip(entry("bob", origin=incarnation(name_of(W1), 9), written=99 + HOUR))
    merge(mine, newer, at(99 + HOUR))
    assert len(mine.forget(at(99 + HOUR), peers=[], retired=[])[0]) == 0
    gone, _ = mine.forget(at(100 + HOUR), peers=[], retired=[])
    assert [row.key[1] for row in gone] == ["alice"]
    assert mine.bare_origins() == []
    mine.check()


def test_an_incarnation_mistaken_for_dead_is_resent_once_its_clock_is_correct() -> None:
    """Its rows were skipped, and without a refusal no peer would send them again."""
    mine, resync, late = store(), OriginResync(), at(2 * HOUR)
    newer = VersionVector({Origin(incarnation(name_of(W1), 9)): stamp(2 * HOUR)})
    merge(mine, gossip(seen=newer), late)

    def hears(told_ms: int, *rows: Row, after: int) -> bool:
        new = VersionVector({ORIGIN: stamp(told_ms)})
        part = gossip(*rows, seen=new, stretch=(after, 1))
        return merge(mine, part, late, resync=resync) is not None

    assert hears(6, NEW_ROW, after=0)
    assert len(mine.presence) == 0
    assert not hears(2 * HOUR, after=1)
    assert hears(2 * HOUR, NEW_ROW, after=0)
    assert hears(2 * HOUR + 1, after=1)
    assert [row.key[1] for row in mine.presence.live_rows()] == ["bob"]


def test_rows_of_a_sender_with_a_clock_beyond_the_horizon_are_skipped() -> None:
    """They would supersede other rows, and be dropped once another incarnation is known."""
    mine, part = store(), gossip(NEW_ROW, seen=VersionVector({ORIGIN: stamp(6)}))
    assert merge(mine, part, at(2 * HOUR)) is not None
    assert (len(mine.presence), ORIGIN in mine.presence.vector) == (0, False)


def test_the_last_activity_of_a_bare_origin_comes_from_its_sender() -> None:
    """The missing component would give time 0."""
    mine = with_a_part()
    assert mine.silent_origins([], at(9_000), after_ms=1_000) == {W1: WALL + 100}
