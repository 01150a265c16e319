"""Compares the columnar map with the naive map, step by step.

Three maps take the same steps: the naive one, one fed with plain rows, and one fed with encoded
packed deltas. The last two use a weak hash, so that keys share buckets and tags. All three must
agree after duplicate keys, uncovered parts, full resyncs, dropped tombstones and origins,
growth, row reuse, restarts from old snapshots, fast clocks, hash collisions and corrupted bytes.
"""

from copy import deepcopy

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    rule,
    run_state_machine_as_test,
)

from crdt import (
    BaseNotSeen,
    Changes,
    CrdtError,
    Delta,
    Key,
    KeyCollision,
    KeyHasher,
    LWWMap,
    Merged,
    Origin,
    PackedDelta,
    Row,
    Rows,
    Stamp,
    StampTooFar,
    VersionVector,
    arrays,
    pack_stamp,
)
from tests.long_runs import examples_of_a_machine
from tests.naive_map import NaiveMap
from tests.strategies import delta_of, epochs, holders, statuses, values
from tests.strategies import origins as some_origins

pytestmark = pytest.mark.slow

DRIFT_MS_MAX = 1_000_000
WALL_MS = 1_000
#: Enough keys to make tables grow and to reach the vectorised code paths.
KEYS: list[Key] = [
    (f"room:{number % 7}", f"user-{number}", f"session-{number}") for number in range(60)
]
#: Each twin has the same hash as the key it maps to.
TWINS: dict[Key, Key] = {("room:twin", f"user-{n}", f"twin-{n}"): KEYS[n] for n in range(0, 60, 3)}
HOLDERS = ("", "gateway-1", "gateway-2")
MINE = Origin("mine/w/1")

keys = st.sampled_from(KEYS)
stamps = st.builds(pack_stamp, st.integers(1, 40), st.integers(0, 3))
rows = st.builds(Row, keys, stamps, some_origins, epochs, statuses, holders, values)
vectors = st.dictionaries(some_origins, stamps | st.just(Stamp(0)), max_size=3).map(VersionVector)


class PoorHasher(KeyHasher):
    """A weak hash: many keys share a bucket, some also a tag, and twins collide completely."""

    __slots__ = ()

    def topic_word(self, topic: str) -> int:
        """Return one of three values."""
        return super().topic_word(topic) % 3

    def words_of(self, key: Key) -> tuple[int, int]:
        """Return a hash that is unique except for twins."""
        key = TWINS.get(key, key)
        number = KEYS.index(key)
        return self.topic_word(key[0]), (number % 5) << 34 | number << 8


def consistent(drawn: list[Row], written: dict[tuple[Origin, Stamp], Row]) -> list[Row]:
    """Replace rows that reuse an (origin, stamp) with the first row that had it."""
    return [written.setdefault((row.origin, row.stamp), row) for row in drawn]


class MapsInStep(RuleBasedStateMachine):
    """Drives one naive map and two columnar maps."""

    @initialize(capacity=st.sampled_from([0, 100]), pass_rows=st.sampled_from([7, 10 << 10]))
    def start(self, capacity: int, pass_rows: int) -> None:
        """Create empty maps, optionally with preallocated rows and short passes."""
        self.patches = pytest.MonkeyPatch()
        self.patches.setattr(arrays, "_PASS", pass_rows)
        self.written: dict[tuple[Origin, Stamp], Row] = {}
        self.naive = NaiveMap(drift_ms_max=DRIFT_MS_MAX)
        self.capacity = capacity
        self.snapshots = [self.naive]
        self.start_empty()

    def teardown(self) -> None:
        """Restore the pass length."""
        if hasattr(self, "patches"):
            self.patches.undo()

    def start_empty(self) -> None:
        """Reset the columnar maps and the saved log positions."""
        self.by_row, self.by_batch = (
            LWWMap(drift_ms_max=DRIFT_MS_MAX, hasher=PoorHasher(), capacity=room)
            for room in (0, self.capacity)
        )
        self.positions = [0]

    def all_apply(
        self,
        delta: Delta,
        whole: tuple[Origin, ...] = (),
        *,
        anew: VersionVector = VersionVector(),  # noqa: B008  # immutable
        kept: frozenset[Key] = frozenset(),
        known_keys: bool = True,
    ) -> None:
        """Merge a delta into all three maps, and check that their results agree.

        Unless ``known_keys`` is set, the packed delta omits the full keys of stored entries.
        """
        packed = self.by_batch.pack(delta)
        if not known_keys and packed.rows.ids is not None:
            packed.rows.ids[self.by_batch.columns.find(packed.rows.keys) > 0] = None
        packed = PackedDelta.decode(packed.encode())
        before = dict(self.naive.rows)
        hashes = self.by_batch.columns.hasher.hash_many(sorted(kept))

        def apply_by_row() -> Changes:
            return self.by_row.apply(delta, wall_ms=WALL_MS, whole=whole, anew=anew, kept=hashes)

        def apply_by_batch() -> Merged:
            return self.by_batch.columns.apply(
                packed, wall_ms=WALL_MS, whole=whole, anew=anew, kept=hashes, tell_replaced=True
            )

        try:
            changed = self.naive.apply(delta, wall_ms=WALL_MS, whole=whole, anew=anew, kept=kept)
        except BaseNotSeen:
            for take in (apply_by_row, apply_by_batch):
                with pytest.raises(BaseNotSeen):
                    take()
            return
        changes, merged = apply_by_row(), apply_by_batch()
        assert list(changes.rows) == changed
        assert [self.by_batch.columns.entries.row(int(row)) for row in merged.rows] == changed
        assert len(changes.dropped) == merged.dropped_count
        assert list(changes.dropped) == list(merged.dropped or ())
        stayed = {key: row for key, row in before.items() if row not in list(changes.dropped)}
        assert changes.previous == [stayed.get(row.key) for row in changed]
        assert merged.new_count == changes.previous.count(None)
        for lost, winner in zip(changes.lost, changes.winners, strict=True):
            assert stayed[lost.key] == winner
            assert lost.order < winner.order
        beaten = [delta.rows.row(place) for place in merged.lost.tolist()]
        assert set(changes.lost) <= set(beaten)
        assert all(row.order < stayed[row.key].order for row in beaten)
        assert len(merged.lost) == len(merged.winners)

    @rule(drawn=st.lists(rows, max_size=8), base=vectors, new=vectors)
    def merge_a_few(self, drawn: list[Row], base: VersionVector, new: VersionVector) -> None:
        """Merge an arbitrary small delta, possibly with duplicate keys."""
        self.all_apply(
            Delta(base, base.merge(new), Rows.of(consistent(drawn, self.written)), Stamp(1))
        )

    @rule(drawn=st.lists(rows, min_size=20, max_size=50), new=vectors)
    def merge_many(self, drawn: list[Row], new: VersionVector) -> None:
        """Merge a batch large enough for the vectorised code paths."""
        self.all_apply(delta_of(consistent(drawn, self.written), new=new))

    @rule(
        parts=st.lists(st.lists(rows, max_size=30), min_size=1, max_size=3),
        new=vectors,
        whole=st.sets(some_origins),
        known_keys=st.booleans(),
    )
    def replace(
        self, parts: list[list[Row]], new: VersionVector, whole: set[Origin], *, known_keys: bool
    ) -> None:
        """Run a multi-part full resync from a sender that has seen at least as much."""
        origins = tuple(sorted(whole))
        vector = self.naive.vector
        target = VersionVector({origin: vector[origin] for origin in origins}).merge(new)
        told = VersionVector({origin: target[origin] for origin in origins})
        kept: set[Key] = set()
        for part in parts[:-1]:
            came = consistent(part, self.written)
            self.all_apply(delta_of(came, new=VersionVector()), anew=told, known_keys=known_keys)
            kept |= {
                row.key
                for row in came
                if row.origin in whole and self.naive.rows.get(row.key) == row
            }
        self.all_apply(
            delta_of(consistent(parts[-1], self.written), new=target),
            origins,
            anew=told,
            kept=frozenset(kept),
            known_keys=known_keys,
        )

    @rule()
    def snapshot(self) -> None:
        """Save the state for a later restart."""
        self.snapshots.append(deepcopy(self.naive))

    @rule(which=st.integers(0, 50))
    def restart(self, which: int) -> None:
        """Restart all maps with a fresh log, from an old snapshot or empty."""
        old = self.snapshots[which % len(self.snapshots)]
        self.naive = NaiveMap(drift_ms_max=DRIFT_MS_MAX)
        self.start_empty()
        rows = [old.rows[key] for key in sorted(old.rows)]
        self.all_apply(delta_of(rows, new=old.vector))

    @rule(drawn=st.lists(rows, max_size=8), ahead=st.integers(1, 9), where=st.integers(0, 2))
    def receive_a_clock_that_is_ahead(self, drawn: list[Row], ahead: int, where: int) -> None:
        """Check that a stamp too far ahead in a row, vector or clock rejects the whole delta."""
        far = pack_stamp(WALL_MS + DRIFT_MS_MAX + ahead, 0)
        row = Row(KEYS[0], far, MINE, 9, 1, "", b"")
        batch = Rows.of([*consistent(drawn, self.written), *([row] if where == 0 else [])])
        new = VersionVector({MINE: far} if where == 1 else {})
        delta = Delta(VersionVector(), new, batch, far if where > 1 else Stamp(1))
        packed = self.by_batch.pack(delta).encode()
        for take in (
            lambda: self.naive.apply(delta, wall_ms=WALL_MS),
            lambda: self.by_row.apply(delta, wall_ms=WALL_MS),
            lambda: self.by_batch.columns.apply(PackedDelta.decode(packed), wall_ms=WALL_MS),
        ):
            with pytest.raises(StampTooFar):
                take()

    @rule(
        drawn=st.lists(rows, max_size=30),
        twin=st.sampled_from(sorted(TWINS)),
        stamp=stamps,
        place=st.integers(0, 30),
    )
    def receive_a_key_with_the_hash_of_another(
        self, drawn: list[Row], twin: Key, stamp: Stamp, place: int
    ) -> None:
        """Check that a hash collision, with a stored key or within the batch, rejects the delta.

        Both rows use a fresh origin, because covered rows are skipped regardless of their keys.
        """
        fresh = Origin("twins/w/1")
        both = [Row(key, stamp, fresh, 0, 1, "", b"") for key in (twin, TWINS[twin])]
        held = TWINS[twin] in self.naive.rows
        batch = consistent(drawn, self.written)
        batch[place:place] = both[: 1 if held else 2]
        delta = delta_of(batch, new=VersionVector())
        packed = self.by_batch.pack(delta).encode()
        for take in (
            lambda: self.by_row.apply(delta, wall_ms=WALL_MS),
            lambda: self.by_batch.columns.apply(PackedDelta.decode(packed), wall_ms=WALL_MS),
        ):
            with pytest.raises(KeyCollision):
                take()

    @rule(drawn=st.lists(rows, max_size=8), data=st.binary(max_size=60), cut=st.integers(0, 400))
    def receive_damaged_bytes(self, drawn: list[Row], data: bytes, cut: int) -> None:
        """Check that truncated and arbitrary bytes are rejected and change nothing."""
        delta = delta_of(consistent(drawn, self.written), new=VersionVector())
        whole = self.by_batch.pack(delta).encode()
        for wrong in (whole[: cut % len(whole)], whole + data + b"\x00", b"\x02" + data, data):
            with pytest.raises(CrdtError):
                self.by_batch.columns.apply(PackedDelta.decode(wrong), wall_ms=WALL_MS)

    @rule(before=stamps)
    def drop_tombstones(self, before: Stamp) -> None:
        """Drop old tombstones."""
        old = [key for key, row in self.naive.rows.items() if not row.live and row.stamp < before]
        for key in old:
            self.naive.drop(key)
        assert self.by_row.prune(old) == len(old)
        assert self.by_batch.columns.drop_tombstones(before) == len(old)

    @rule(origin=some_origins)
    def drop_origin(self, origin: Origin) -> None:
        """Drop a dead origin and its component."""
        gone = [key for key, row in self.naive.rows.items() if row.origin == origin]
        for key in gone:
            self.naive.drop(key)
        self.naive.vector = self.naive.vector.without([origin])
        for presences in (self.by_row, self.by_batch):
            assert len(presences.drop_origin(origin)) == len(gone)
            assert presences.columns.forget_origins([origin]) == [origin]

    @rule()
    def remember_position(self) -> None:
        """Save the log position for a later read."""
        assert self.by_row.log_position == self.naive.position
        self.positions.append(self.naive.position)

    @rule(seen=vectors, which=st.integers(0, 50), limit=st.sampled_from([1, 3, 1000]))
    def read_the_log(self, seen: VersionVector, which: int, limit: int) -> None:
        """Check that all maps return the same changes since a position, read in parts."""
        after = self.positions[which % len(self.positions)]
        expected = self.naive.missing(seen, after=after)
        assert self.by_row.missing_list(seen, after=after) == expected
        assert self.by_batch.missing_list(seen, after=after) == expected
        for read in (self.by_row.missing, self.packed_missing):
            taken: list[Row] = []
            position, complete = after, False
            while not complete:
                part, position, complete = read(seen, after=position, limit=limit)
                taken.extend(part)
            assert taken == expected
            assert position == self.naive.position

    def packed_missing(
        self, seen: VersionVector, *, after: int, limit: int
    ) -> tuple[list[Row], int, bool]:
        """Return `ColumnarMap.missing` as plain rows. Only old entries may lack full keys."""
        columns = self.by_batch.columns
        packed, position, complete = columns.missing(seen, after=after, limit=limit)
        numbers = columns.find(packed.keys)
        found = [columns.entries.row(int(row)) for row in numbers]
        ids = [None] * len(found) if packed.ids is None else packed.ids.tolist()
        for row, key in zip(found, ids, strict=True):
            assert key in (None, row.key)
        if after == 0:
            assert ids == [row.key for row in found]
        assert packed.stamps.tolist() == [row.stamp for row in found]
        return found, position, complete

    @invariant()
    def maps_agree(self) -> None:
        """Compare rows, counts, vectors, topics, holders and log positions."""
        every = sorted(self.naive.rows.values())
        live = [row for row in every if row.live]
        for presences in (self.by_row, self.by_batch):
            assert list(presences.all_rows()) == every
            assert presences.vector == self.naive.vector
            assert (len(presences), presences.rows_total) == (len(live), len(every))
            assert presences.log_position == self.naive.position
            for topic in ("room:0", "room:6", "room:7"):
                assert list(presences.topic_rows(topic)) == [
                    row for row in live if row.key[0] == topic
                ]
            for holder in HOLDERS[1:]:
                assert list(presences.holder_rows(holder)) == [
                    row for row in live if row.holder == holder
                ]
            for key in KEYS[::9]:
                assert presences.get(key) == self.naive.rows.get(key)


@pytest.mark.parametrize("examples", examples_of_a_machine(20, long=60))
def test_any_run_of_the_machine_keeps_the_three_maps_equal(examples: int) -> None:
    """The plain, packed and naive maps agree after every step."""
    run_state_machine_as_test(
        MapsInStep, settings=settings(max_examples=examples, stateful_step_count=40)
    )
