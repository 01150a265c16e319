"""Applies the rules of `crdt.lww_map` to thousands of rows at a time.

A call has a fixed cost of about 20 to 40 us, so collect input for 5 to 20 ms. Here a row is an
int64 row number, valid until the row is dropped.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np

from crdt.arrays import places_where
from crdt.delta import Merged
from crdt.errors import BaseNotSeen, CrdtError, SecretDiffers, StampTooFar
from crdt.hlc import COUNTER_BITS, STAMP_MAX, Origin, Stamp
from crdt.packed_rows import PackedDelta, PackedRows
from crdt.table.entries import Entries
from crdt.table.merging import (
    HAD_NONE,
    Had,
    Plan,
    carry_out,
    plan,
    require_columns,
    require_origins,
    seen_of,
)
from crdt.version_vector import VersionVector

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from numpy.typing import NDArray

    from crdt.key_hash import KeyHasher

_NO_ROWS: Final = np.empty(0, dtype=np.int64)
_NOTHING_SEEN: Final = VersionVector()
_PENDING_MIN: Final = 1024
#: Above this many changes, `missing` filters the rows before it packs them.
_MANY: Final = 1 << 14
#: Up to this many rows are handled one by one, which costs about as much as one numpy call.
_FEW: Final = 16


class ColumnarMap:
    """Keeps a map's entries and its version vector consistent.

    Attributes:
        entries: The stored rows. Only this class and `LWWMap` may modify them.
        hasher: The hash function for keys.
        vector: The writes that this map has seen.
    """

    __slots__ = (
        "_drift_ms_max",
        "_ids_kept",
        "_oldest_tombstone",
        "_pending",
        "_pending_count",
        "_pending_origins",
        "entries",
        "hasher",
        "vector",
    )

    def __init__(
        self, hasher: KeyHasher, *, drift_ms_max: int, capacity: int = 0, ids_kept: bool = True
    ) -> None:
        self.hasher = hasher
        self.entries = Entries(hasher, capacity=capacity)
        self.vector = VersionVector()
        self._drift_ms_max = drift_ms_max
        self._ids_kept = ids_kept
        #: Chunks of rows that the vector did not cover when they arrived.
        self._pending: list[NDArray[np.int64]] = []
        self._pending_count = 0
        #: The origins of the pending rows, which stay uncovered until one of these advances.
        self._pending_origins: frozenset[str] = frozenset()
        #: The log position at the last scan for tombstones, and a lower bound on their stamps.
        self._oldest_tombstone = (0, 0)

    # Queries.

    def find(self, keys: NDArray[np.uint64]) -> NDArray[np.int64]:
        """Return the row of each hashed key in uint64[n, 2], or 0 for an unknown key."""
        return self.entries.find(keys)

    def uncovered_count(self) -> int:
        """Return the number of rows above the vector, which come from incomplete transfers."""
        return len(self._uncovered())

    def missing(
        self,
        seen: VersionVector,
        *,
        after: int = 0,
        limit: int | None = None,
        known: int | None = None,
        had: Had = HAD_NONE,
    ) -> tuple[PackedRows, int, bool]:
        """Return the result of `LWWMap.missing` as packed rows.

        Full keys are omitted for entries added up to log position ``known``, which defaults to
        ``after``. In a multi-part transfer, ``known`` must be the position where the transfer
        began: an entry added before the end of a part and changed after it has not been sent yet.

        The rows described by ``had`` are omitted, even if no vector covers them.
        """
        entries = self.entries
        if after >= entries.log.position:
            return PackedRows.empty(), entries.log.position, True
        known = after if known is None else known
        most = _MANY if limit is None else limit
        if not had.upto and _FEW < entries.log.position - after <= most:
            # All changes fit within the limit, so pack first and filter afterwards.
            rows = np.concatenate(list(entries.log.beyond(after)))
            packed = entries.packed(rows, known=known)
            lacking = packed.stamps > seen_of(seen, packed.origins).take(packed.origin_of)
            if not lacking.all():
                packed = entries.packed(rows[lacking], known=known)
            return packed, entries.log.position, True
        rows, reached, complete = self.missing_rows(seen, after=after, limit=limit, had=had)
        return entries.packed(rows, known=known), reached, complete

    def missing_rows(
        self, seen: VersionVector, *, after: int = 0, limit: int | None = None, had: Had = HAD_NONE
    ) -> tuple[NDArray[np.int64], int, bool]:
        """Return the result of `LWWMap.missing` as row numbers."""
        if limit is not None and limit < 1:
            raise CrdtError("LWWMap.missing", f"limit is {limit}", "give 1 or more, or None")
        entries, table = self.entries, self.entries.table
        if after >= entries.log.position:
            return _NO_ROWS, entries.log.position, True
        few = None if had.upto else entries.log.few_beyond(after, most=_FEW)
        if few is not None and (limit is None or len(few) <= limit):
            return self._few_above(few, seen), entries.log.position, True
        components = seen_of(seen, entries.origins.names)
        taken: list[NDArray[np.int64]] = []
        count, reached = 0, after
        for rows in entries.log.beyond(after):
            lacking = table.stamps.take(rows) > components.take(table.origins.take(rows))
            if had.upto:
                lacking &= had.lacks(rows, entries)
            if limit is not None and int(np.count_nonzero(lacking)) > limit - count:
                places = places_where(lacking)
                first_left = int(places[limit - count])
                if first_left:
                    reached = entries.log.position_of(int(rows[first_left - 1]))
                taken.append(rows.take(places[: limit - count]))
                return np.concatenate(taken), reached, False
            lacking_rows = rows if lacking.all() else rows[lacking]
            taken.append(lacking_rows)
            count += len(lacking_rows)
            if len(rows):
                reached = entries.log.position_of(int(rows[-1]))
        whole = taken[0] if len(taken) == 1 else np.concatenate([_NO_ROWS, *taken])
        return whole, entries.log.position, True

    # Merging.

    def apply(
        self,
        delta: PackedDelta,
        *,
        wall_ms: int,
        whole: Iterable[Origin] = (),
        anew: VersionVector = _NOTHING_SEEN,
        kept: NDArray[np.uint64] | None = None,
        tell_replaced: bool = False,
        verify_keys: bool = True,
    ) -> Merged:
        """Merge a delta. Merging it again changes nothing.

        Args:
            delta: The delta.
            wall_ms: The local wall clock.
            whole: Origins for which the delta has all rows, which replace the stored ones.
            anew: As in `LWWMap.apply`.
            kept: As in `LWWMap.apply`.
            tell_replaced: Whether to fill in `Merged.replaced` and `Merged.dropped`.
            verify_keys: Whether to compare full keys with their hashes and with stored keys.

        Raises:
            StampTooFar: A stamp is ahead of ``wall_ms`` by more than the drift bound.
            BaseNotSeen: The delta builds on writes that this map has not seen.
            SecretDiffers: The keys were hashed with a different secret.
            KeyCollision: Two keys have the same hash.
            KeysUnknown: An unknown entry arrived without its full key.
            DecodeError: A full key does not match its hash.
            CrdtError: A column has the wrong length or type, or there are too many origins.
        """
        rows = delta.rows
        require_columns(rows)
        greatest = int(rows.stamps.max(initial=0))
        self.require_acceptable(delta.base, delta.new, max(greatest, delta.clock), wall_ms)
        if len(rows) and rows.fingerprint != self.hasher.fingerprint:
            raise SecretDiffers(rows.fingerprint.hex(), self.hasher.fingerprint.hex())
        require_origins(self.entries, rows.origins)
        start = self.entries.log.position
        origins = self.require_whole(delta.new, whole)
        resynced = (*origins, *anew.origins())
        seen = self.vector.without(resynced) if resynced else self.vector
        verify_keys &= self._ids_kept
        planned = plan(self.entries, rows, seen, ids_kept=verify_keys, once=bool(resynced))
        stale = self._stale_rows(planned, delta.new, origins, kept)
        if anew and len(planned.lost):
            stale = np.union1d(stale, self._obsolete_winners(planned, anew))
        dropped = None
        if len(stale):
            dropped = self.entries.sorted_rows(stale.tolist()) if tell_replaced else None
            rows = self._with_keys_of(stale, planned, rows)
            self.entries.drop(stale)
            planned = plan(self.entries, rows, seen, ids_kept=verify_keys, once=True)
        changed, planned, new_count, replaced = carry_out(
            self.entries, planned, tell_replaced=tell_replaced
        )
        batch = planned.batch
        covering = seen_of(self.vector.merge(delta.new), batch.origins)
        # Most stamps are below every component, so check only the few others.
        high = places_where(batch.stamps > covering.min(initial=STAMP_MAX))
        above = batch.stamps.take(high) > covering.take(batch.origin_of.take(high))
        self.advance(delta.new, changed if above.any() else _NO_ROWS, start)
        places, win, lost = planned.places, planned.win, planned.lost
        return Merged(
            rows=changed,
            places=win if places is None else places.take(win),
            new_count=new_count,
            lost=lost if places is None else places.take(lost),
            winners=planned.rows.take(lost),
            dropped_count=len(stale),
            replaced=replaced,
            dropped=dropped,
        )

    def require_acceptable(
        self, base: VersionVector, new: VersionVector, greatest: int, wall_ms: int
    ) -> None:
        """Raise `StampTooFar` or `BaseNotSeen` if the delta must be rejected.

        ``greatest`` is the greatest stamp among the delta's rows and clock.
        """
        greatest = max(0, greatest, *new.stamps())
        if greatest >> COUNTER_BITS > wall_ms + self._drift_ms_max:
            raise StampTooFar(Stamp(greatest), wall_ms, self._drift_ms_max)
        if not self.vector.dominates(base):
            raise BaseNotSeen(base, self.vector)

    def take_promise(
        self, base: VersionVector, new: VersionVector, clock: Stamp, wall_ms: int
    ) -> None:
        """Merge a delta without rows, the common case. Only the vector can advance.

        Raises:
            StampTooFar, BaseNotSeen: As in `apply`.
        """
        self.require_acceptable(base, new, clock, wall_ms)
        self.cover(new)

    def cover(self, new: VersionVector) -> None:
        """Advance the vector without a check. The map must have all writes up to ``new``."""
        if self._pending_origins:
            self.advance(new, _NO_ROWS, self.entries.log.position)
        else:
            self.vector = self.vector.merge(new)

    def require_whole(self, new: VersionVector, whole: Iterable[Origin]) -> tuple[Origin, ...]:
        """Return the origins to replace. Raise if ``new`` is behind this map for any of them."""
        origins = tuple(whole)
        for origin in origins:
            if new[origin] < self.vector[origin]:
                raise CrdtError(
                    "LWWMap.apply",
                    f"the rows of {origin} are complete up to {new[origin]}, "
                    f"but it has been seen here up to {self.vector[origin]}",
                    "let a peer replace an origin only if it has seen as much of it",
                )
        return origins

    def advance(self, new: VersionVector, changed: NDArray[np.int64], start: int) -> None:
        """Advance the vector, and move newly covered rows to the end of the change log.

        A peer may dominate an earlier vector of this map without having received the log up to that
        point. Without the move, its vector would come to cover a row that it is never sent.

        Args:
            new: The vector to merge into the current one.
            changed: The rows changed by the same delta, or at least those that stay uncovered.
            start: The log position before those rows changed.
        """
        before = self.vector
        self.vector = before.merge(new)
        waiting = self._pending_origins
        if not len(changed) and (not waiting or waiting.isdisjoint(new.beyond(before))):
            return
        moves = self.vector is not before
        above = self._above(changed, self.vector)
        if len(above):
            self._pending.append(above)
            self._pending_count += len(above)
            self._pending_origins |= self._origins_of(above)
        if not self._pending or not (
            moves or self._pending_count > 2 * len(self.entries) + _PENDING_MIN
        ):
            return
        log = self.entries.log
        uncovered = self._uncovered(before)
        above = self._above(uncovered, self.vector)
        self._pending = [above] if len(above) else []
        self._pending_count = len(above)
        self._pending_origins = self._origins_of(above)
        covered = np.setdiff1d(uncovered, above, assume_unique=True)
        positions = log.positions_of(covered)
        # Rows changed by this delta already have positions that no peer has read.
        old = positions <= start
        covered = covered[old][np.argsort(positions[old])]
        if len(covered):
            self.entries.note_birth(covered, len(covered))
            log.append(covered, new_count=0)

    def _origins_of(self, rows: NDArray[np.int64]) -> frozenset[str]:
        """Return the origins of these rows."""
        names = self.entries.origins.names
        return frozenset(
            names[number] for number in set(self.entries.table.origins.take(rows).tolist())
        )

    def _uncovered(self, vector: VersionVector | None = None) -> NDArray[np.int64]:
        """Return the rows that ``vector`` (by default the map's) does not cover, ascending."""
        if not self._pending:
            return _NO_ROWS
        uncovered = np.unique(np.concatenate(self._pending))
        # A pending row may since have been dropped, or superseded by a covered one.
        in_use = self.entries.table.origins.take(uncovered) > 0
        return self._above(uncovered[in_use], self.vector if vector is None else vector)

    def _above(self, rows: NDArray[np.int64], vector: VersionVector) -> NDArray[np.int64]:
        """Return the subset of ``rows`` that ``vector`` does not cover."""
        if len(rows) <= _FEW:
            return self._few_above(rows.tolist(), vector)
        table, names = self.entries.table, self.entries.origins
        numbers = table.origins.take(rows)
        components = np.zeros(len(names), dtype=np.uint64)
        used = places_where(np.bincount(numbers))
        components[used] = seen_of(vector, [names[number] for number in used.tolist()])
        return rows[table.stamps.take(rows) > components.take(numbers)]

    def _few_above(self, rows: list[int], vector: VersionVector) -> NDArray[np.int64]:
        """Return the same as `_above`, faster for a few rows."""
        stamps, origins = self.entries.table.stamps_at, self.entries.table.origins_at
        names = self.entries.origins.names
        above = [row for row in rows if stamps[row] > vector[names[origins[row]]]]
        return np.array(above, dtype=np.int64) if above else _NO_ROWS

    def _stale_rows(
        self,
        planned: Plan,
        new: VersionVector,
        origins: Sequence[Origin],
        kept: NDArray[np.uint64] | None,
    ) -> NDArray[np.int64]:
        """Return the stored rows of resynced origins that the sender did not include."""
        stored = self.origin_rows(origins, up_to=new) if origins else _NO_ROWS
        if not len(stored):
            return stored
        # If a received row lost to the stored one, the sender has dropped the stored one.
        received = np.delete(planned.rows, planned.lost)
        if kept is not None:
            received = np.concatenate([received, self.entries.find(kept)])
        return np.setdiff1d(stored, received)

    def _obsolete_winners(self, planned: Plan, resync: VersionVector) -> NDArray[np.int64]:
        """Return the stored rows that the sender has seen, yet sent a lower version of."""
        winners = np.unique(planned.rows.take(planned.lost))
        return np.setdiff1d(winners, self._above(winners, resync), assume_unique=True)

    def _with_keys_of(
        self, dropped: NDArray[np.int64], planned: Plan, batch: PackedRows
    ) -> PackedRows:
        """Return the batch with full keys added for its entries that are about to be dropped.

        The sender may have omitted those keys because this map stored them.
        """
        ids = self.entries.table.ids
        losers = planned.rows.take(planned.lost)
        losing = np.isin(losers, dropped)
        if ids is None or not losing.any():
            return batch
        places = planned.lost[losing]
        if planned.places is not None:
            places = planned.places.take(places)
        return batch.with_ids(places, ids.take(losers[losing]))

    # Garbage collection.

    def origin_rows(
        self, origins: Iterable[Origin], *, up_to: VersionVector | None = None
    ) -> NDArray[np.int64]:
        """Return the rows of these origins, including tombstones, ascending.

        With ``up_to``, return only the rows that this vector covers.
        """
        table = self.entries.table
        found: list[NDArray[np.int64]] = [_NO_ROWS]
        for origin in origins:
            number = self.entries.origins.find(origin)
            if number:
                rows = places_where(table.origins[: table.end] == number)
                if up_to is not None:
                    rows = rows[table.stamps.take(rows) <= np.uint64(up_to[origin])]
                found.append(rows)
        return np.sort(np.concatenate(found))

    def drop_tombstones(self, before: Stamp, *, limit: int | None = None) -> int:
        """Drop tombstones older than ``before`` from this map only, and return their number.

        See `crdt.horizon` for when that is safe. ``limit`` bounds the pause.
        """
        table, position = self.entries.table, self.entries.log.position
        scanned_at, oldest = self._oldest_tombstone
        few = self.entries.log.few_beyond(scanned_at, most=_FEW)
        if few is not None:
            oldest = min((oldest, *(table.stamps_at[row] for row in few)))
            self._oldest_tombstone = (position, oldest)
            if before <= oldest:
                return 0
        tombstones = table.ended_rows()
        stamps = table.stamps.take(tombstones)
        old = stamps < np.uint64(before)
        if not old.any():
            self._oldest_tombstone = (position, int(stamps.min(initial=STAMP_MAX)))
            return 0
        rows = tombstones[old][:limit]
        self.entries.drop(rows)
        return len(rows)

    def forget_origins(self, origins: Iterable[Origin]) -> list[Origin]:
        """Remove from the vector those ``origins`` that have no rows left, and return them.

        Forgetting an origin too early only means that its rows may be sent again.
        """
        origins = list(origins)
        if not origins:
            return origins
        table, names = self.entries.table, self.entries.origins
        counts = np.bincount(table.origins[: table.end], minlength=len(names))
        # Number 0 stands for origins that never had a row, and for free rows.
        counts[0] = 0
        gone = [origin for origin in origins if not counts[names.find(origin)]]
        for origin in gone:
            number = names.find(origin)
            if number:
                names.forget(number)
        self.vector = self.vector.without(gone)
        return gone
