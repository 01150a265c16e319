"""The last-writer-wins map: the greatest version received for each key, and a version vector.

`LWWMap.put` *builds* a delta and changes nothing. `LWWMap.apply` merges local and remote deltas
alike. It returns the actual changes, and only those feed the fan-out.

The rules of `apply`:

1. A delta with a stamp further ahead than the drift bound is rejected. Otherwise one fast clock
   would drag all others forward, and win every conflict until they caught up.
2. A delta with an unseen base is rejected. Otherwise a lost delta would count as seen, and never be
   sent again.
3. Rows that the vector covers are skipped first. Otherwise a late message would bring back a row
   that was removed and pruned.
4. The greater (epoch, stamp, origin) wins. A maximum over a total order is commutative, associative
   and idempotent by construction. Origins compare by name, never by a local number.
5. The vector advances last, by all of ``delta.new`` at once. Otherwise the receiver of half a delta
   would claim writes that it does not have.
6. A row above the vector moves to the end of the change log when it becomes covered. Otherwise a
   peer that reached an earlier vector of this map through other replicas would never be sent it.
7. An origin that was silent for the horizon gets a full resync: up to the sender's component, the
   sender's rows of that origin replace the stored ones. Otherwise a row that ended meanwhile would
   stay forever if its tombstone was already dropped. See `crdt.horizon`.

These rules keep an invariant. If the vector covers a write, then the map stores that write or a
greater one for the same key, or has pruned it as an expired tombstone. So two maps with equal
vectors store equal rows wherever the vectors cover them.

Writers must never decrease the epoch of an entry, even after its tombstone is dropped. A lower
epoch would win on replicas that have dropped the tombstone, and lose on the others.

Rows are stored in columns (`crdt.table`), behind two equivalent interfaces. `Rows` with full keys
suits a few rows at a time. `PackedRows` with hashed keys needs no Python object per row, and suits
thousands. The `Rows` interface sorts all results that have no natural order.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Final

import msgpack
import numpy as np

from crdt.arrays import places_where
from crdt.columnar_map import ColumnarMap
from crdt.delta import NO_CHANGES, Changes, Delta
from crdt.errors import CrdtError, DecodeError, KeyCollision, KeysUnknown, SecretDiffers
from crdt.hlc import Origin, Stamp
from crdt.key_hash import KeyHasher, Words
from crdt.packed_rows import PackedDelta, PackedRows
from crdt.rows import REMOVED, Key, Row, Rows, order_of, require_unicode
from crdt.table.merging import require_origins, stamp_missing
from crdt.version_vector import VersionVector

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from numpy.typing import NDArray

    from crdt.table.entries import Entries


_DIGEST_SIZE: Final = 16
_EMPTY: Final = Rows.empty()
_NOTHING_SEEN: Final = VersionVector()
_NO_NUMBERS: Final = np.empty(0, dtype=np.int64)
#: {hashed key: (the number of the stored row or 0, the row to merge)}.
_Candidates = dict[Words, tuple[int, Row]]


class LWWMap:
    """Last-writer-wins map of entries, with tombstones, a version vector and a change log.

    >>> presences = LWWMap(drift_ms_max=500)
    >>> delta = presences.put(
    ...     keys=[("room:lobby", "alice", "s1")],
    ...     epochs=[0],
    ...     statuses=[1],
    ...     holders=["gateway-1"],
    ...     values=[b"{}"],
    ...     origin=Origin("eu/w1/1"),
    ...     stamps=[Stamp(65536)],
    ... )
    >>> len(presences), len(presences.apply(delta, wall_ms=1)), len(presences)
    (0, 1, 1)
    >>> len(presences.apply(delta, wall_ms=1)), presences.vector
    (0, VersionVector({'eu/w1/1': 65536}))
    """

    __slots__ = ("_entries", "columns")

    def __init__(
        self,
        *,
        drift_ms_max: int,
        hasher: KeyHasher | None = None,
        capacity: int = 0,
        ids_kept: bool = True,
    ) -> None:
        """Create an empty map.

        Args:
            drift_ms_max: The greatest difference between any two clocks.
            hasher: The hash function for keys. Maps that exchange packed rows must share it.
            capacity: The number of rows to preallocate, including tombstones. Growing a map of a
                few million rows takes tens of milliseconds.
            ids_kept: Whether full keys are required. If false, hashes alone identify entries.
        """
        if drift_ms_max < 0:
            raise CrdtError(
                "LWWMap", f"drift_ms_max is {drift_ms_max}", "give milliseconds, 0 or more"
            )
        if capacity < 0:
            raise CrdtError("LWWMap", f"capacity is {capacity}", "give a count of rows, 0 or more")
        #: The batch interface to the same map.
        self.columns = ColumnarMap(
            hasher or KeyHasher(), drift_ms_max=drift_ms_max, capacity=capacity, ids_kept=ids_kept
        )
        self._entries = self.columns.entries

    # Queries.

    @property
    def vector(self) -> VersionVector:
        """The writes that this map has seen."""
        return self.columns.vector

    @property
    def rows_total(self) -> int:
        """The number of rows, including tombstones."""
        return len(self._entries)

    @property
    def log_position(self) -> int:
        """The position of the change log, which grows with every changed row.

        It also grows when a row above the vector becomes covered.
        """
        return self._entries.log.position

    @property
    def nbytes(self) -> int:
        """The size of all columns and indexes in bytes, excluding full keys and values."""
        return self._entries.nbytes

    def __len__(self) -> int:
        return self._entries.live_count

    def get(self, key: Key) -> Row | None:
        """Return the live row or tombstone of a key, or None if the key is unknown."""
        row = self._entries.find_key(key)
        return self._entries.row(row) if row else None

    def __contains__(self, key: Key) -> bool:
        """Return whether the key has a live row or a tombstone."""
        return self._entries.find_key(key) > 0

    def keys(self) -> frozenset[Key]:
        """Return the full keys of all rows, including tombstones, for bulk membership tests."""
        table = self._entries.table
        return frozenset() if table.ids is None else frozenset(table.ids.take(table.rows()))

    # Building deltas. These methods do not change the map.

    def put(
        self,
        *,
        keys: Sequence[Key],
        epochs: Sequence[int],
        statuses: Sequence[int],
        holders: Sequence[str],
        values: Sequence[bytes],
        origin: Origin,
        stamps: Sequence[Stamp],
    ) -> Delta:
        """Return a delta that writes these rows as ``origin``. Apply it before the next `put`.

        Raises:
            CrdtError: Columns differ in length, a number does not fit, a string is not valid
                Unicode, or the stamps do not ascend from the vector's component for ``origin``.
        """
        seen = last = self.vector[origin]
        # Otherwise numpy integers would end up in vectors, which could then not be encoded.
        stamps = [Stamp(int(stamp)) for stamp in stamps]
        for stamp in stamps:
            if stamp <= last:
                raise CrdtError(
                    "LWWMap.put",
                    f"stamp {stamp} does not exceed {last}, the last one of {origin}",
                    "take every stamp from the one clock of that origin, in order",
                )
            last = stamp
        rows = Rows(
            keys=keys,
            stamps=stamps,
            origins=[origin] * len(keys),
            epochs=epochs,
            statuses=statuses,
            holders=holders,
            values=values,
        )
        require_unicode(rows)
        return Delta(
            base=VersionVector.at(origin, seen),
            new=VersionVector.at(origin, last),
            rows=rows,
            clock=last,
        )

    def promise(self, origin: Origin, stamp: Stamp) -> Delta:
        """Return a delta promising that ``origin`` will never again write at or below ``stamp``.

        All its writes up to ``stamp`` must already be applied to this map.
        """
        seen = self.vector[origin]
        if stamp < seen:
            raise CrdtError(
                "LWWMap.promise",
                f"stamp {stamp} is below {seen}, the last one seen from {origin}",
                "take the promise from the clock of that origin",
            )
        return Delta(
            base=VersionVector.at(origin, seen),
            new=VersionVector.at(origin, stamp),
            rows=_EMPTY,
            clock=stamp,
        )

    def state(self) -> Delta:
        """Return the full state as a delta with an empty base.

        Its clock is its greatest stamp. A sender substitutes its own with `Delta.with_clock`.
        """
        rows = self.all_rows()
        components = (stamp for _, stamp in self.vector.items())
        clock = max((int(rows.stamps.max(initial=0)), *components))
        return Delta(base=VersionVector(), new=self.vector, rows=rows, clock=Stamp(clock))

    # The only mutators.

    def apply(
        self,
        delta: Delta,
        *,
        wall_ms: int,
        whole: Iterable[Origin] = (),
        anew: VersionVector = _NOTHING_SEEN,
        kept: NDArray[np.uint64] | None = None,
    ) -> Changes:
        """Merge a delta. Merging it again changes nothing.

        Args:
            delta: The delta.
            wall_ms: The local wall clock.
            whole: Origins for which the delta has all rows, which replace the stored ones.
            anew: The sender's components for origins in a multi-part full resync. Rows of these
                origins are merged even if the vector covers them. A stored row that ``anew`` covers
                is dropped at once if a lower version of its key arrives.
            kept: uint64[n, 2], the hashed keys of rows of ``whole`` origins that arrived in earlier
                parts and did not lose.

        Raises:
            StampTooFar: A stamp is ahead of ``wall_ms`` by more than the drift bound.
            BaseNotSeen: The delta builds on writes that this map has not seen.
            KeyCollision: Two keys have the same hash.
            CrdtError: A stamp is zero, or there are too many origins.
        """
        if not len(delta.rows) and not whole:
            self.columns.take_promise(delta.base, delta.new, delta.clock, wall_ms)
            return NO_CHANGES
        columns, entries = self.columns, self._entries
        greatest = max(delta.clock, max(delta.rows.stamps.tolist(), default=0))
        columns.require_acceptable(delta.base, delta.new, greatest, wall_ms)
        origins = columns.require_whole(delta.new, whole)
        resynced = (*origins, *anew.origins())
        seen = self.vector.without(resynced) if resynced else self.vector
        candidates = self._candidates(delta.rows, seen)
        dropped = _EMPTY
        if resynced:
            stale = self._stale_rows(candidates, delta.new, origins, anew, kept)
            dropped = entries.sorted_rows(stale.tolist())
            entries.drop(stale)
            candidates = self._candidates(delta.rows, seen)
        lost = [pair for pair in candidates.values() if self._compare(*pair) < 0]
        winners = Rows.of(entries.row(number, row.key) for number, row in lost)
        changed = self._store(candidates, delta.new)
        return Changes(
            rows=Rows.of(row for row, _ in changed),
            previous=[previous for _, previous in changed],
            lost=Rows.of(row for _, row in lost),
            winners=winners,
            dropped=dropped,
        )

    def apply_rows(
        self, rows: Sequence[Row], *, base: VersionVector, new: VersionVector, wall_ms: int
    ) -> list[tuple[Row, Row | None]]:
        """Merge the delta (``base``, ``new``, ``rows``) like `apply`, but build no columns.

        This is the cheapest way to merge a few rows.

        Returns:
            Each changed row, with the version that it replaced or None.

        Raises:
            CrdtError: As in `apply`, or a number does not fit its column.
        """
        if not rows:
            self.columns.take_promise(base, new, Stamp(0), wall_ms)
            return []
        greatest = 0
        for key, stamp, _, epoch, status, _, _ in rows:
            greatest = stamp if stamp > greatest else greatest  # noqa: FURB136  # `max` is slower
            if (stamp | epoch) >> 64 or status >> 8:
                raise CrdtError(
                    "LWWMap.apply_rows",
                    f"a number of {key} does not fit its column",
                    "give stamps and epochs of 64 bits and statuses of 8, unsigned",
                )
        self.columns.require_acceptable(base, new, greatest, wall_ms)
        return self._store(self._candidates(rows, self.columns.vector), new)

    def load(self, rows: Rows, vector: VersionVector, *, wall_ms: int) -> None:
        """Fill an empty map with the rows and the vector of an earlier one.

        This equals `apply`, but is several times faster for many rows, since it reports no changes.

        Raises:
            CrdtError: As in `apply`, or the map is not empty.
        """
        if self.rows_total:
            raise CrdtError("LWWMap.load", "the map has rows", "merge further rows with `apply`")
        packed = PackedRows.of(rows, self.columns.hasher)
        delta = PackedDelta(_NOTHING_SEEN, vector, packed, Stamp(0))
        self.columns.apply(delta, wall_ms=wall_ms, verify_keys=False)

    def take_promise(self, delta: PackedDelta, *, wall_ms: int) -> Changes:
        """Merge a delta without rows, the common case.

        Raises:
            StampTooFar, BaseNotSeen: As in `apply`.
        """
        self.columns.take_promise(delta.base, delta.new, delta.clock, wall_ms)
        return NO_CHANGES

    def prune(self, keys: Sequence[Key]) -> int:
        """Drop these tombstones from this map only, and return how many of them existed.

        Raises:
            CrdtError: One of the rows is live. Nothing is dropped in that case.
        """
        found = {key: self._entries.find_key(key) for key in keys}
        for key, row in found.items():
            if row and self._entries.table.statuses_at[row] != REMOVED:
                raise CrdtError("LWWMap.prune", f"{key} is live", "prune tombstones only")
        rows = np.array([row for row in found.values() if row], dtype=np.int64)
        self._entries.drop(rows)
        return len(rows)

    def drop_origin(
        self, origin: Origin, *, up_to: Stamp | None = None, limit: int | None = None
    ) -> Rows:
        """Drop the rows of a dead origin from this map only, and return them.

        With ``up_to``, drop only the rows stamped at or below it.
        """
        old = None if up_to is None else VersionVector({origin: up_to})
        numbers = self.columns.origin_rows((origin,), up_to=old)[:limit]
        rows = self._entries.sorted_rows(numbers.tolist())
        self._entries.drop(numbers)
        return rows

    # Batches of rows.

    def topic_rows(self, topic: str, *, beyond: VersionVector | None = None) -> list[Row]:
        """Return the rows of a topic, sorted by key. Most topics have few.

        Without ``beyond``, return a snapshot of the live rows. With it, return the rows that this
        vector does not cover, including tombstones.
        """
        entries = self._entries
        rows = entries.topic_rows(topic)
        if not rows:
            return []
        if beyond is None:
            rows = entries.live_of(rows)
        elif beyond:
            rows = [row for row in rows if not self._is_covered(row, beyond)]
        return sorted(map(entries.row, rows))

    def holder_rows(self, holder: str) -> Rows:
        """Return the live rows of a holder, sorted by key."""
        return self._sorted(self._entries.holder_rows(holder))

    def origin_rows(self, origin: Origin) -> Rows:
        """Return the live rows that an origin stamped, sorted by key. Scans every row."""
        rows = self.columns.origin_rows((origin,))
        return self._sorted(self._entries.live_of(rows.tolist()))

    def live_rows(self) -> Rows:
        """Return all live rows, sorted by key."""
        return self._sorted(self._entries.table.live_rows().tolist())

    def rows_at(self, rows: NDArray[np.int64]) -> Rows:
        """Return the rows with these numbers, in the given order."""
        return self._entries.rows(rows)

    def all_rows(self) -> Rows:
        """Return all rows, including tombstones, sorted by key."""
        return self._sorted(self._entries.table.rows().tolist())

    def missing(
        self, seen: VersionVector, *, after: int = 0, limit: int | None = None
    ) -> tuple[Rows, int, bool]:
        """Return the rows that a peer with the vector ``seen`` lacks.

        Only changes since ``after`` are scanned. That suffices if the peer has received the log up
        to that position, or dominates the vector that this map had there.

        Args:
            seen: The peer's vector. Rows that it covers are omitted.
            after: An earlier `log_position`, or one that this method returned; 0 for all.
            limit: The maximum number of rows.

        Returns:
            The rows in log order, the position to continue from, and whether that position is the
            end of the log.
        """
        rows, reached, complete = self.columns.missing_rows(seen, after=after, limit=limit)
        return self._entries.rows(rows), reached, complete

    def missing_list(self, seen: VersionVector, *, after: int) -> list[Row]:
        """Return all rows of `missing` as a list, which is cheaper for a few rows."""
        entries = self._entries
        if after == entries.log.position:
            return []
        numbers = entries.log.few_beyond(after, most=entries.log.position)
        if numbers is None:
            numbers = self.columns.missing_rows(seen, after=after)[0].tolist()
        # Often the peer has sent these rows itself, so they are tested before they are built.
        names, table = entries.origins.names, entries.table
        origins, stamps = table.origins_at, table.stamps_at
        return [entries.row(one) for one in numbers if stamps[one] > seen[names[origins[one]]]]

    def pack(self, delta: Delta) -> PackedDelta:
        """Pack a delta, hashing its keys with this map's hasher."""
        rows = PackedRows.of(delta.rows, self.columns.hasher)
        return PackedDelta(delta.base, delta.new, rows, delta.clock)

    def unpack(self, delta: PackedDelta, *, uncounted: Iterable[Origin] = ()) -> Delta:
        """Convert a packed delta to plain rows for `apply`, omitting rows already seen.

        Args:
            delta: The delta. From about ten rows up, `ColumnarMap.apply` is cheaper.
            uncounted: Origins for which no row counts as seen.

        Raises:
            SecretDiffers, KeysUnknown, DecodeError: As in `ColumnarMap.apply`.
        """
        seen = self.vector.without(uncounted) if uncounted else self.vector
        return unpack(delta, self._entries, self.columns.hasher, seen)

    # Comparison of whole states.

    def canonical_bytes(self, *, ends_since: Stamp | None = None) -> bytes:
        """Encode the rows without the vector, so that equal states give equal bytes.

        Replicas drop tombstones independently, so two converged replicas may differ in old ones.
        Tombstones stamped before ``ends_since`` are omitted.
        """
        rows = self.all_rows()
        if ends_since is not None:
            included = (rows.statuses != REMOVED) | (rows.stamps >= np.uint64(ends_since))
            if not included.all():
                rows = rows.take(places_where(included).tolist())
        packed: bytes = msgpack.packb(rows.to_wire(), use_bin_type=True)
        return packed

    def digest(self) -> bytes:
        """Return a collision-resistant 16-byte hash of the rows."""
        return hashlib.blake2b(self.canonical_bytes(), digest_size=_DIGEST_SIZE).digest()

    def digest_of_live(self) -> bytes:
        """Return the digest of the live rows only, since replicas drop tombstones independently."""
        packed: bytes = msgpack.packb(self.live_rows().to_wire(), use_bin_type=True)
        return hashlib.blake2b(packed, digest_size=_DIGEST_SIZE).digest()

    # Internals.

    def _candidates(self, rows: Iterable[Row], seen: VersionVector) -> _Candidates:
        """Return the greatest row per key among the rows that ``seen`` does not cover."""
        greatest: _Candidates = {}
        entries, words_of, covers = self._entries, self.columns.hasher.words_of, seen.covers
        has_new_origin = False
        for row in rows:
            if covers(row.origin, row.stamp):
                if not row.stamp:
                    raise stamp_missing()
                continue
            has_new_origin = has_new_origin or not entries.origins.find(row.origin)
            words = words_of(row.key)
            if words not in greatest:
                number = entries.find_words(words)
                entries.require_same(number, row.key)
                greatest[words] = number, row
                continue
            number, rival = greatest[words]
            if rival.key != row.key:
                raise KeyCollision(rival.key, row.key)
            if rival.order < row.order:
                # Reinsert, so that the winner keeps its place in the batch, as in a packed merge.
                del greatest[words]
                greatest[words] = number, row
        if has_new_origin:
            require_origins(entries, tuple(dict.fromkeys(row.origin for row in rows)))
        return greatest

    def _store(self, candidates: _Candidates, new: VersionVector) -> list[tuple[Row, Row | None]]:
        """Store the candidates that win, and advance the vector. Return them with their losers."""
        entries = self._entries
        start = entries.log.position
        changed: list[tuple[Row, Row | None]] = []
        above: list[int] = []
        for words, (number, row) in candidates.items():
            previous = entries.row(number, row.key) if number else None
            if previous is None or order_of(previous) < order_of(row):
                stored = entries.put_one(number, words, row, entries.origins.number(row.origin))
                changed.append((row, previous))
                if not new.covers(row.origin, row.stamp):
                    above.append(stored)
        self.columns.advance(new, np.array(above, dtype=np.int64) if above else _NO_NUMBERS, start)
        return changed

    def _compare(self, number: int, row: Row) -> int:
        """Return 1, 0 or -1 if ``row`` is greater than, equal to or less than the stored row."""
        if not number:
            return 1
        stored = self._entries.row(number, row.key).order
        return (row.order > stored) - (row.order < stored)

    def _stale_rows(
        self,
        candidates: _Candidates,
        new: VersionVector,
        origins: Sequence[Origin],
        resync: VersionVector,
        kept: NDArray[np.uint64] | None,
    ) -> NDArray[np.int64]:
        """Return the stored rows of resynced origins that the sender did not include."""
        received: list[int] = []
        obsolete: list[int] = []
        for number, row in candidates.values():
            if number and self._compare(number, row) >= 0:
                received.append(number)
            elif number and self._is_covered(number, resync):
                obsolete.append(number)
        stored = self.columns.origin_rows(origins, up_to=new)
        if kept is not None:
            received += self._entries.find(kept).tolist()
        left = np.setdiff1d(stored, np.array(received, dtype=np.int64))
        return np.union1d(left, np.array(obsolete, dtype=np.int64))

    def _is_covered(self, number: int, vector: VersionVector) -> bool:
        table = self._entries.table
        origin = self._entries.origins[table.origins_at[number]]
        return vector.covers(origin, Stamp(table.stamps_at[number]))

    def _sorted(self, rows: list[int]) -> Rows:
        return self._entries.sorted_rows(rows) if rows else _EMPTY


def unpack(delta: PackedDelta, entries: Entries, hasher: KeyHasher, seen: VersionVector) -> Delta:
    """Return the delta with plain rows, omitting those that ``seen`` covers.

    A packed merge has a fixed cost on the order of 100 us, and most deltas between replicas have a
    handful of rows. Those are unpacked and merged as plain rows, which is cheaper below about ten
    rows. Both paths reject the same input.

    Raises:
        SecretDiffers: The keys were hashed with a different secret.
        KeysUnknown: An unknown entry arrived without its full key.
        DecodeError: A full key does not match its hash.
    """
    rows = delta.rows
    if not len(rows):
        return Delta(delta.base, delta.new, Rows.empty(), delta.clock)
    if rows.fingerprint != hasher.fingerprint:
        raise SecretDiffers(rows.fingerprint.hex(), hasher.fingerprint.hex())
    origins = [Origin(rows.origins[place]) for place in rows.origin_of.tolist()]
    fresh = [
        place
        for place, (origin, stamp) in enumerate(zip(origins, rows.stamps.tolist(), strict=True))
        if not seen.covers(origin, stamp)
    ]
    if len(fresh) < len(origins):
        rows = rows.take(np.array(fresh, dtype=np.int64))
        origins = [origins[place] for place in fresh]
    return Delta(
        delta.base,
        delta.new,
        Rows(
            keys=_full_keys(rows, entries, hasher),
            stamps=rows.stamps,
            origins=origins,
            epochs=rows.epochs,
            statuses=rows.statuses,
            holders=[rows.holders[place] for place in rows.holder_of.tolist()],
            values=(
                [b""] * len(rows)
                if rows.values is None
                else [value or b"" for value in rows.values.tolist()]
            ),
        ),
        delta.clock,
    )


def _full_keys(rows: PackedRows, entries: Entries, hasher: KeyHasher) -> list[Key]:
    """Return each row's full key: the received one if present, otherwise the stored one."""
    stored_ids = entries.table.ids
    given = [None] * len(rows) if rows.ids is None else rows.ids.tolist()
    keys: list[Key] = []
    for (topic_word, word), key in zip(rows.keys.tolist(), given, strict=True):
        if key is None:
            row = entries.find_words((topic_word, word))
            stored = None if stored_ids is None or not row else stored_ids[row]
            if stored is not None:
                keys.append(stored)
        elif hasher.words_of(key) == (topic_word, word):
            keys.append(key)
        else:
            raise DecodeError("packed.ids", f"{key} came with the hash of another key")
    if len(keys) < len(rows):
        raise KeysUnknown(len(rows) - len(keys))
    return keys
