"""Drops the durable records that are *void*: erased, ended rules, and expired last-seen times.

The durable map has no tombstones. Every replica applies the same test, and its vector still covers
what it has dropped, so peers do not send that again. A void record that arrives anyway, from a
file, a gateway or a peer, is dropped before it is published or saved.

Stored records are found by a *sweep* along the change logs, since a marker does not tell its user.
After a sweep for markers, the worker purges its file, and the replica writes a receipt.

An erased trigger is still owed, so a nameless one takes its place (`trigger_records`). Each
replica writes that itself, and deletes the trigger from its file no sooner than it saves that.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Annotated, Final

import msgspec
import numpy as np

from crdt import Key, LWWMap, Origin, Row, Stamp, VersionVector
from presence_actors.config import FOREVER_MS, Knobs
from presence_actors.core.epochs import intent_epoch
from presence_actors.core.ids import NodeName
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import DURABLE, PRESENCE
from presence_actors.core.replica.records.adoption import newer_records
from presence_actors.core.replica.store import ShardStore
from presence_actors.core.shared.rules import (
    ALL,
    ERASED_BY,
    TRIGGER,
    Markers,
    ends_at,
    generation_of,
    has_ended,
    is_marker,
    is_rule,
    rule_key,
)
from presence_actors.core.shared.trigger_records import nameless, nameless_key
from presence_actors.core.values import (
    FOR_ALL,
    LAST_SEEN_KEY,
    LeaveReason,
    decode_end,
    decode_last_seen,
)

#: The rows that one step of a sweep visits, and the time between two steps.
_STEP_ROWS: Final = 250
_STEP_MS: Final = 50
#: The time from a marker to its sweep, in which gateways end the sessions and more markers arrive.
_DELAY_MS: Final = 500
_NOTHING_SEEN: Final = VersionVector()


class _Sweep:
    """A pass over the rows that the maps had when it began."""

    def __init__(self, store: ShardStore, *, for_markers: bool) -> None:
        #: Covers the markers that the sweep applies. None if it is only for ended rules.
        self.vector = store.durable.vector if for_markers else None
        #: {map: (the log position reached, the last one to visit)}, for the unfinished maps.
        self.ranges = {
            which: (0, store.maps[which].log_position)
            for which in ((PRESENCE, DURABLE) if for_markers else (DURABLE,))
        }


class Erasure:
    """Keeps the void records of one replica out of its map and its file.

    Args:
        worker: The name of this replica's worker.
        store: The maps.
        knobs: The timing settings.
        has_disk: Whether the worker has a file.
        on_dropped: Called with the records that were dropped.
    """

    def __init__(
        self,
        worker: NodeName,
        store: ShardStore,
        knobs: Knobs,
        *,
        has_disk: bool,
        on_dropped: Callable[[list[Row]], None],
    ) -> None:
        self._worker = worker
        self._store = store
        self._durable = store.durable
        self._horizon_ms = knobs.horizon_ms
        self._last_seen_ms = knobs.last_seen_ms
        self._has_disk = has_disk
        self._on_dropped = on_dropped
        #: All and only the markers in the map that have not ended.
        self.markers = Markers()
        #: The keys to delete from the file, oldest first. `DiskWriter` removes those that it has.
        self.dropped: list[Key] = []
        #: {erased trigger that has left the map, but not the file: what is to take its place}.
        self._nameless: dict[Key, Row] = {}
        #: The vector of the last sweep for markers, until the file has been purged.
        self.unpurged: VersionVector | None = None
        #: The vector of the receipt that is still to be written.
        self._unconfirmed: VersionVector | None = None
        #: The position in the durable log up to which all changes have been tested.
        self._tested = 0
        #: When the next sweep for markers may begin. Set by a marker, cleared by that beginning.
        self._markers_due: Instant | None = None
        #: The earliest end of a rule, and when the next sweep for ended rules may begin.
        self._first_end: WallMs | None = None
        self._ends_due = Instant(0)
        self._sweep: _Sweep | None = None
        self._next_step = Instant(0)

    # Records that arrive.

    def note_loaded(self, now: Now) -> None:
        """Take the rules of a file. Sweep only if its receipt shows an unfinished erasure."""
        erased = erased_by(self._durable, self._worker)
        self._tested = self._durable.log_position
        for row in self._durable.holder_rows(FOR_ALL):
            self._note_end(row)
            if is_marker(row):
                self.markers.add(row)
                if not erased.covers(row.origin, row.stamp):
                    self._want_sweep(now)

    def drop_arrived(self, changed: Iterable[Row], now: Now) -> set[Key]:
        """Drop the void records among the latest changes of the map, and return their keys.

        `changed` must include the changes that are for all gateways.
        """
        after, self._tested = self._tested, self._durable.log_position
        tests_all = self.markers or self._last_seen_ms < FOREVER_MS
        if after == self._tested or not (tests_all or any(map(_end_of, changed))):
            return set()
        # The log also shows a marker that the vector has come to cover.
        rows = self._durable.missing_list(_NOTHING_SEEN, after=after)
        for row in filter(is_marker, rows):
            if not has_ended(row, now.wall):
                self.markers.add(row)
                self._want_sweep(now)
        return {row.key for row in self._drop_void(rows, now)}

    def is_void(self, record: Row, now: Now) -> bool:
        """Return whether a durable record is erased, has ended, or is too old a last seen."""
        may_expire = self._last_seen_ms < FOREVER_MS and record.key[2] == LAST_SEEN_KEY
        if may_expire and now.wall - decode_last_seen(record.value).at >= self._last_seen_ms:
            return True
        return has_ended(record, now.wall) or self.markers.erases(record)

    def admit(self, records: Iterable[Row], now: Now) -> list[Row]:
        """Return the records that are not void, and make room for them."""
        admitted = [row for row in records if not self.is_void(row, now)]
        self.make_room(admitted, now)
        return admitted

    def delete_refused(self, records: Sequence[Row], admitted: Sequence[Row], now: Now) -> None:
        """Delete the records that were not admitted from our file, which may be their source."""
        if len(admitted) < len(records):
            kept = {row.key for row in admitted}
            void = [row for row in records if row.key not in kept and row.key not in self._durable]
            self.dropped += [row.key for row in void]
            if any(map(self.markers.erases, void)):
                self._want_sweep(now)

    def leaves_last_seen(self, tombstone: Row, entry: Row | None) -> bool:
        """Return whether the end of a stored entry counts as seeing its user."""
        if self.markers.forgotten_at(*tombstone.key[:2]) is None:
            return decode_end(tombstone.value).reason != LeaveReason.ERASED
        return entry is not None and entry.live and not self.markers.ends(entry)

    def with_generations(self, records: Iterable[Row]) -> list[Row]:
        """Return new records, with the generation of their user in those of last seen."""
        return [self._with_generation(row) for row in records]

    def _with_generation(self, row: Row) -> Row:
        at = self.markers.latest_of(row.key) if row.key[2] == LAST_SEEN_KEY else None
        if at is None:
            return row
        epoch = intent_epoch(generation_of(at), decode_last_seen(row.value).at)
        return row._replace(epoch=max(row.epoch, epoch))

    def make_room(self, rows: Iterable[Row], now: Now) -> None:
        """Drop the erased records beside these rows, ahead of the sweep.

        Otherwise a new record could take its epoch or its value from an erased one.
        """
        marked = (row for row in rows if self.markers.latest_of(row.key) is not None)
        for topic in dict.fromkeys(row.key[0] for row in marked) if self.markers else ():
            self._drop_void(self._durable.topic_rows(topic), now)

    # Erased triggers.

    def nameless_for(self, records: Iterable[Row]) -> dict[Key, Row]:
        """Return what takes the place of each erased trigger among these records."""
        owed = (row for row in records if row.key[2].startswith(TRIGGER))  # No arrival is.
        triggers = owed if self.markers else ()
        return {
            row.key: nameless(row, self.markers.latest_of(row.key) or WallMs(0))
            for row in filter(self.markers.erases, triggers)
        }

    def take_nameless(self, now: Now) -> list[Row]:
        """Remove and return the nameless triggers that must be written now."""
        if not (self._nameless and self._store.is_clock_usable(now)):
            return []
        taken, self._nameless = self._nameless, {}
        self.dropped += [key for key in taken if self._has_disk and key not in self._durable]
        return newer_records(self._durable, taken.values())

    def replacing_dropped(self) -> list[Row]:
        """Return the records that a file must have once `dropped` is deleted from it."""
        keys = (nameless_key(key) for key in self.dropped if key[2].startswith(TRIGGER))
        return [*filter(None, map(self._durable.get, keys))]

    # Sweeps.

    @property
    def is_idle(self) -> bool:
        """Whether `sweep` and `take_receipts` have nothing to do, at any time."""
        has_plans = self._sweep or self._markers_due is not None or self._first_end is not None
        has_work = has_plans or self._unconfirmed is not None or self.markers or self._nameless
        return not has_work and self._tested == self._durable.log_position

    def deadline(self) -> Instant | None:
        """Return when the next step of a sweep is due. Idle rounds drive the rest."""
        return self._markers_due if self._sweep is None else self._next_step

    def sweep(self, now: Now) -> list[Row]:
        """Take the step that is due. Return the live entries of forgotten users that it found."""
        self.markers.drop_ended(now.wall)
        self.drop_arrived((), now)
        sweep = self._sweep = self._sweep or self._begin_sweep(now)
        if sweep is None or now.instant < self._next_step:
            return []
        self._next_step = Instant(now.instant + _STEP_MS)
        if not self._store.is_clock_usable(now):
            return []  # Until `take_nameless`, a purge would leave her triggers in the file.
        which, (after, last) = next(iter(sweep.ranges.items()))
        source = self._store.maps[which]
        rows, reached, _ = source.missing(_NOTHING_SEEN, after=after, limit=_STEP_ROWS)
        sweep.ranges[which] = reached, last
        if reached >= last:
            del sweep.ranges[which]
        if which == PRESENCE:
            return [row for row in rows if row.live and self.markers.ends(row)]
        self._drop_void(rows, now)
        if not sweep.ranges:
            self._end_sweep(sweep)
        return []

    def _want_sweep(self, now: Now) -> None:
        self._markers_due = self._markers_due or Instant(now.instant + _DELAY_MS)

    def _begin_sweep(self, now: Now) -> _Sweep | None:
        for_markers = self._markers_due is not None and now.instant >= self._markers_due
        for_ends = self._first_end is not None and now.wall >= self._first_end
        if not (for_markers or (for_ends and now.instant >= self._ends_due)):
            return None
        if for_markers:
            self._markers_due = None
        self._first_end, self._ends_due = None, Instant(now.instant + self._horizon_ms)
        return _Sweep(self._store, for_markers=for_markers)

    def _end_sweep(self, sweep: _Sweep) -> None:
        self._sweep = None
        if sweep.vector is not None:
            self.unpurged = sweep.vector
            if not self._has_disk:
                self.note_purged(sweep.vector)

    def _drop_void(self, rows: Iterable[Row], now: Now) -> list[Row]:
        void: list[Row] = []
        for row in rows:
            if self.is_void(row, now):
                void.append(row)
            else:
                self._note_end(row)
        self.drop(void)
        return void

    def drop(self, records: list[Row]) -> None:
        """Remove stored records from the map, and with the next save from the file."""
        if records:
            entries = self._durable.columns.entries
            entries.drop(np.array([entries.find_key(row.key) for row in records], dtype=np.int64))
            self._nameless |= (replaced := self.nameless_for(records))
            self.dropped += [r.key for r in records if self._has_disk and r.key not in replaced]
            self._on_dropped(records)

    def _note_end(self, row: Row) -> None:
        if (end := _end_of(row)) is not None:
            self._first_end = min(end, self._first_end or end)

    # Receipts.

    def note_purged(self, vector: VersionVector) -> None:
        """Record that the worker's files have no trace of what the sweep with `vector` dropped."""
        self._unconfirmed = vector
        if self.unpurged is vector:
            self.unpurged = None

    def take_receipts(self, now: Now) -> list[Row]:
        """Return the receipt that is due, if any."""
        if self._unconfirmed is None or not self._store.is_clock_usable(now):
            return []
        vector, self._unconfirmed = self._unconfirmed, None
        return [receipt(self._durable, self._worker, vector, now.wall)]

    def awaited(self, marker: Key, peers: Iterable[NodeName]) -> list[NodeName]:
        """Return the workers, among ours and `peers`, that have no receipt for a marker."""
        stored = self._durable.get(marker)
        return [
            worker
            for worker in (self._worker, *peers)
            if stored is None
            or not erased_by(self._durable, worker).covers(stored.origin, stored.stamp)
        ]


def _end_of(record: Row) -> WallMs | None:
    """Return when a record ends."""
    return ends_at(record) if record.holder == FOR_ALL and is_rule(record) else None


# Receipts, by which a replica tells all others what it has erased.
#
# A receipt is a rule under the name of a worker. Its version vector covers the markers for which
# the worker has no erased record of the shard left, in memory or in a file. It is valid in that
# shard only, and so is neither handed over nor restored.


class _Value(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The value of a receipt. Its first fields are those of any rule."""

    ends: None
    instead: None
    vector: dict[Origin, Annotated[Stamp, msgspec.Meta(ge=0)]]


_ENCODER: Final = msgspec.msgpack.Encoder(order="deterministic")
_DECODER: Final = msgspec.msgpack.Decoder(_Value)


def receipt(durable: LWWMap, worker: NodeName, vector: VersionVector, wall: WallMs) -> Row:
    """Return an unstamped receipt that supersedes the stored one."""
    key = rule_key("", ALL, ERASED_BY + worker)
    stored = durable.get(key)
    epoch = wall if stored is None else max(wall, stored.epoch + 1)
    value = _ENCODER.encode(_Value(None, None, dict(vector.pairs())))
    return Row(key, Stamp(0), Origin(""), epoch, 1, "", value)


def is_receipt(row: Row) -> bool:
    """Return whether a durable record is a receipt."""
    return row.key[2].startswith(ERASED_BY)


def erased_by(durable: LWWMap, worker: NodeName) -> VersionVector:
    """Return the vector of a worker's receipt, which is empty without one."""
    stored = durable.get(rule_key("", ALL, ERASED_BY + worker))
    return VersionVector() if stored is None else vector_in(stored)


def vector_in(row: Row) -> VersionVector:
    """Decode a receipt."""
    return VersionVector(_DECODER.decode(row.value).vector)
