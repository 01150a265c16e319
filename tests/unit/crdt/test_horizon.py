"""Tests for the horizon, with the shortest histories that fail if state is dropped earlier."""

from dataclasses import dataclass, field, replace

import pytest

from crdt import REMOVED, CrdtError, Delta, Key, LWWMap, Origin, Row, Rows, Stamp, VersionVector
from crdt.hlc import pack_stamp, stamp_wall
from crdt.horizon import Horizon, OriginLiveness

H = Origin("home/w/1")
KEY: Key = ("room:lobby", "alice", "s1")
OTHER: Key = ("room:lobby", "bob", "s2")
NOTHING = VersionVector()
HORIZON = Horizon(
    horizon_ms=1000,
    client_lease_ms=100,
    gateway_lease_ms=10,
    graces_ms=50,
    unreachable_ms_max=200,
    drift_ms_max=20,
    margin_ms=10,
)


def at(wall_ms: int) -> Stamp:
    """Return the first stamp of a millisecond."""
    return pack_stamp(wall_ms, 0)


def row(key: Key, wall_ms: int, *, status: int = 1, origin: Origin = H, epoch: int = 0) -> Row:
    """Return a row written at this time."""
    return Row(key, at(wall_ms), origin, epoch, status, "g", b"")


@dataclass
class Replica:
    """A map and the activity of its origins. Instants and wall times use the same clock."""

    retention_ms: int = HORIZON.retention_ms
    map: LWWMap = field(default_factory=lambda: LWWMap(drift_ms_max=20))
    liveness: OriginLiveness = field(default_factory=lambda: OriginLiveness(HORIZON))

    def take(self, delta: Delta, now: int, whole: tuple[Origin, ...] = ()) -> None:
        """Merge a delta, and record which origins advanced."""
        before = self.map.vector
        self.map.apply(delta, wall_ms=now, whole=whole)
        self.liveness.note(before, self.map.vector, instant_ms=now, wall_ms=now)

    def receive(self, *rows: Row, now: int) -> None:
        """Receive rows from the home, or only a promise."""
        self.take(Delta(NOTHING, VersionVector({H: at(now)}), Rows.of(rows), at(now)), now)

    def trusted(self, now: int) -> VersionVector:
        """Return the vector without the origins beyond the horizon."""
        return self.liveness.trusted(self.map.vector, instant_ms=now)

    def sync(self, sender: Replica, now: int) -> None:
        """Fetch missing rows from a peer, with a full resync of origins beyond the horizon."""
        base, new = self.trusted(now), sender.trusted(now)
        rows, _, _ = sender.map.missing(base)
        spoken_for = [place for place, origin in enumerate(rows.origins) if new[origin]]
        delta = Delta(base, new, rows.take(spoken_for), at(now))
        whole = self.liveness.whole(base, new, self.map.vector, instant_ms=now)
        self.take(delta, now, tuple(whole))

    def forget(self, now: int) -> None:
        """Drop tombstones that are old enough."""
        self.map.columns.drop_tombstones(at(max(0, now - self.retention_ms)))


def test_a_horizon_shorter_than_what_a_home_keeps_alive_is_refused() -> None:
    """The minimum horizon itself is accepted."""
    spans = {
        "client_lease_ms": 100,
        "gateway_lease_ms": 10,
        "graces_ms": 50,
        "unreachable_ms_max": 200,
        "drift_ms_max": 20,
        "margin_ms": 10,
    }
    assert Horizon(horizon_ms=410, **spans).retention_ms == 410 + 400
    with pytest.raises(CrdtError, match="409 ms is less than the 410 ms"):
        Horizon(horizon_ms=409, **spans)
    with pytest.raises(CrdtError, match="graces_ms: it is -1"):
        Horizon(horizon_ms=1000, **(spans | {"graces_ms": -1}))


@pytest.mark.parametrize("kept_ms", [HORIZON.retention_ms, HORIZON.horizon_ms // 2])
def test_a_tombstone_dropped_while_its_row_can_still_be_relayed_leaves_a_ghost(
    kept_ms: int,
) -> None:
    """With less than the retention, a row that ended comes back and stays for ever.

    ::

        home  --write at 10--> x, y          (x is partitioned)
        home  --remove at 20--> y            y drops the tombstone after ``kept_ms``
        x     --within its horizon--> z, fresh: the row
        y     --beyond the component that z got--> z: the tombstone, if it is still there
    """
    x, y, z = Replica(), Replica(kept_ms), Replica()
    for replica in (x, y):
        replica.receive(row(KEY, 10), now=10)
    y.receive(row(KEY, 20, status=REMOVED), now=20)
    now = 10 + HORIZON.horizon_ms - 1
    for moment in (600, now):
        y.receive(now=moment)
        y.forget(moment)
    z.sync(x, now)
    assert z.map.get(KEY) == row(KEY, 10)
    z.sync(y, now)
    ghost = z.map.get(KEY)
    assert ghost is not None
    assert ghost.live == (kept_ms < HORIZON.retention_ms)
    assert z.map.vector == y.map.vector


@pytest.mark.parametrize("kept_ms", [HORIZON.retention_ms, HORIZON.horizon_ms])
def test_a_home_that_keeps_a_replaced_row_alive_needs_the_client_lease_in_the_retention(
    kept_ms: int,
) -> None:
    """The tombstone must outlast a holder that has not received it yet.

    ::

        home  --keeps the row of its holder alive, last at ``horizon``--> x
        other replica ended it at 10 (epoch above); y drops that after ``kept_ms``
        x     --the row, written again within the client lease--> y
    """
    y = Replica(kept_ms)
    ended = row(KEY, 10, status=REMOVED, origin=Origin("other/w/1"), epoch=1 << 32)
    y.take(Delta(NOTHING, VersionVector({ended.origin: at(10)}), Rows.of([ended]), at(10)), 10)
    # The old holder is partitioned together with its home, and gives up within the client lease.
    now = 10 + HORIZON.horizon_ms + HORIZON.client_lease_ms // 2
    y.forget(now)
    y.receive(row(KEY, now, epoch=0), now=now)
    held = y.map.get(KEY)
    assert held is not None
    assert held.live == (kept_ms < HORIZON.retention_ms)


def test_an_origin_silent_for_longer_than_the_horizon_gets_a_full_resync() -> None:
    """Rows that ended meanwhile are dropped even without a tombstone. Later writes are kept.

    ::

        home  --two rows--> x, y     (x is partitioned for longer than a tombstone is kept)
        home  --one ends, one stays, one more--> y
        y     --all rows of the home--> x
    """
    x, y = Replica(), Replica()
    for replica in (x, y):
        replica.receive(row(KEY, 10), row(OTHER, 11), now=11)
    third: Key = ("room:lobby", "carol", "s3")
    y.receive(row(KEY, 20, status=REMOVED), row(third, 21), now=21)
    now = 21 + HORIZON.retention_ms + 1
    y.receive(now=now - 5)
    y.forget(now)
    assert y.map.get(KEY) is None
    later = row(("room:lobby", "dora", "s4"), now)
    x.map.apply(Delta(NOTHING, NOTHING, Rows.of([later]), at(now)), wall_ms=now)
    assert x.liveness.beyond(x.map.vector, instant_ms=now) == [H]
    x.sync(y, now)
    assert [held.key for held in x.map.live_rows()] == [OTHER, third, later.key]
    assert x.map.vector == y.map.vector


def test_an_origin_beyond_the_horizon_is_not_relayed() -> None:
    """Otherwise its old rows would reach a replica that cannot learn that they ended."""
    x, z = Replica(), Replica()
    x.receive(row(KEY, 10), now=10)
    now = 10 + HORIZON.horizon_ms
    z.sync(x, now)
    assert (z.map.rows_total, z.map.vector) == (0, NOTHING)


def test_an_origin_is_not_resynced_from_a_peer_that_has_seen_less() -> None:
    """That would drop newer rows, so the replica waits for a more current peer."""
    x, y = Replica(), Replica()
    y.receive(row(KEY, 10), now=10)
    x.receive(row(KEY, 20, status=REMOVED), now=20)
    with pytest.raises(CrdtError, match="seen here up to"):
        x.map.apply(y.map.state(), wall_ms=30, whole=[H])
    assert x.liveness.whole(NOTHING, y.map.vector, x.map.vector, instant_ms=5000) == []


def test_a_late_component_is_backdated_for_the_horizon() -> None:
    """A component relayed after a partition does not make a silent origin look active."""
    replica = Replica()
    state = Delta(NOTHING, VersionVector({H: at(10)}), Rows.empty(), at(10))
    replica.take(state, 900)
    assert replica.liveness.beyond(replica.map.vector, instant_ms=1009) == []
    assert replica.liveness.beyond(replica.map.vector, instant_ms=1010) == [H]
    replica.liveness.keep_only([])
    assert replica.liveness.beyond(replica.map.vector, instant_ms=900) == [H]


def test_a_dead_origin_goes_with_its_rows_and_its_component() -> None:
    """The component stays until the last row is dropped. The origin's number is then reused."""
    replica = Replica()
    replica.receive(row(KEY, 10), row(OTHER, 11), now=11)
    columns = replica.map.columns
    assert columns.forget_origins([H]) == []
    assert [len(replica.map.drop_origin(H, limit=limit)) for limit in (1, None)] == [1, 1]
    assert columns.forget_origins([H, Origin("unknown")]) == [H, Origin("unknown")]
    assert (replica.map.vector, replica.map.rows_total) == (NOTHING, 0)
    assert columns.entries.origins.number(Origin("new")) == 1


def test_what_may_be_dropped_is_older_than_the_retention() -> None:
    """The limits never go below stamp 0."""
    assert stamp_wall(HORIZON.drop_before(5000)) == 5000 - HORIZON.retention_ms
    assert HORIZON.drop_before(10) == 0
    assert at(4000) <= HORIZON.over_at(5000) < at(4001)
    assert HORIZON.over_at(10) == 0


@pytest.mark.parametrize(
    ("name", "horizon_by", "retention_by"),
    [
        ("client_lease_ms", 1, 1),
        ("gateway_lease_ms", 1, 0),
        ("graces_ms", 1, 1),
        ("unreachable_ms_max", 1, 1),
        ("drift_ms_max", 2, 2),
        ("margin_ms", 1, 1),
    ],
)
def test_each_span_lengthens_the_least_horizon_and_the_retention(
    name: str, horizon_by: int, retention_by: int
) -> None:
    """Every duration is a term of the minimum horizon."""
    least = replace(HORIZON, horizon_ms=100 + 10 + 50 + 200 + 2 * 20 + 10)
    with pytest.raises(CrdtError):
        replace(least, horizon_ms=least.horizon_ms - 1)
    longer = {name: getattr(least, name) + 1}
    enough = least.horizon_ms + horizon_by
    with pytest.raises(CrdtError):
        replace(least, **longer, horizon_ms=enough - 1)
    beyond = replace(least, **longer, horizon_ms=enough).retention_ms - enough
    assert beyond == least.retention_ms - least.horizon_ms + retention_by


def seen_at(wall_ms: int) -> VersionVector:
    """Return a vector that covers the home up to this time."""
    return VersionVector({H: at(wall_ms)})


def test_an_untracked_origin_is_silent() -> None:
    """This holds even at instant 0."""
    assert OriginLiveness(HORIZON).is_silent(H, instant_ms=0, after_ms=1_000)


def test_an_origin_is_silent_when_its_component_has_not_advanced_for_so_long() -> None:
    """Silence starts exactly at the limit, and ends with the next advance."""
    found = OriginLiveness(HORIZON)
    found.note(NOTHING, seen_at(10), instant_ms=20, wall_ms=20)
    assert not found.is_silent(H, instant_ms=1_019, after_ms=1_000)
    assert found.is_silent(H, instant_ms=1_020, after_ms=1_000)
    found.note(seen_at(10), seen_at(1_015), instant_ms=1_030, wall_ms=1_030)
    assert not found.is_silent(H, instant_ms=1_030, after_ms=1_000)


def test_an_unchanged_component_does_not_end_the_silence() -> None:
    """Receiving the same component again does not count as activity."""
    found = OriginLiveness(HORIZON)
    found.note(NOTHING, seen_at(10), instant_ms=20, wall_ms=20)
    found.note(seen_at(10), seen_at(10), instant_ms=2_000, wall_ms=2_000)
    assert found.is_silent(H, instant_ms=2_000, after_ms=1_000)


def test_a_late_component_does_not_end_the_silence() -> None:
    """A bootstrapping replica does not mistake long-dead origins for active ones."""
    found = OriginLiveness(HORIZON)
    found.note(NOTHING, seen_at(10), instant_ms=5_000, wall_ms=5_000)
    assert found.is_silent(H, instant_ms=5_000, after_ms=1_000)
    assert not found.is_silent(H, instant_ms=5_000, after_ms=6_000)


def test_clock_drift_does_not_backdate_a_component() -> None:
    """A component within the drift bound counts as current."""
    found = OriginLiveness(HORIZON)
    found.note(NOTHING, seen_at(480), instant_ms=500, wall_ms=500)
    assert not found.is_silent(H, instant_ms=1_499, after_ms=1_000)


def test_the_last_activity_never_moves_back() -> None:
    """The latest activity counts."""
    found = OriginLiveness(HORIZON)
    found.meet(H, instant_ms=9_000)
    found.note(NOTHING, seen_at(5_000), instant_ms=9_001, wall_ms=9_001)
    assert not found.is_silent(H, instant_ms=9_999, after_ms=1_000)


def test_the_silence_of_a_new_origin_counts_from_the_first_meet() -> None:
    """A second `meet` changes nothing."""
    found = OriginLiveness(HORIZON)
    found.meet(H, instant_ms=100)
    found.meet(H, instant_ms=900)
    assert not found.is_silent(H, instant_ms=1_099, after_ms=1_000)
    assert found.is_silent(H, instant_ms=1_100, after_ms=1_000)
