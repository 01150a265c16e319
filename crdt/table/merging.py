"""Merges a packed batch: finds the winning rows and stores them.

This applies the rules of `crdt.lww_map` to ten thousand rows at a time. `plan` validates and
compares without changing anything, so a rejected batch has no effect. `carry_out` then cannot fail.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from crdt.arrays import places_where, repeats, taken_at
from crdt.errors import CrdtError, KeyCollision, KeysUnknown
from crdt.hlc import Origin
from crdt.table.entries import ORIGINS_MAX, Entries
from crdt.table.row_table import HOLDER_SHIFT, ORIGIN_SHIFT, absent

if TYPE_CHECKING:
    from collections.abc import Sequence

    from numpy.typing import NDArray

    from crdt.delta import Replaced
    from crdt.packed_rows import PackedRows
    from crdt.version_vector import VersionVector

_NOTHING = np.empty(0, dtype=np.int64)
#: The types of hashed keys, stamps, epochs and statuses.
_KINDS: Final = [np.uint64, np.uint64, np.uint64, np.uint8]


@dataclass(frozen=True, slots=True, eq=False)
class Plan:
    """The changes that a batch will make.

    Attributes:
        batch: The rows to merge: not covered, and deduplicated as described in `plan`.
        places: The index of each row in the received batch; None if no row was removed.
        rows: The row number of each row in the map; 0 for a new entry.
        win: The indices of the winning rows.
        lost: The indices of the losing rows.
    """

    batch: PackedRows
    places: NDArray[np.int64] | None
    rows: NDArray[np.int64]
    win: NDArray[np.int64]
    lost: NDArray[np.int64]


class Had(NamedTuple):
    """The part of a log that a peer has: all rows up to a position, except for some origins."""

    upto: int = 0
    but_of: frozenset[Origin] = frozenset()

    def lacks(self, rows: NDArray[np.int64], entries: Entries) -> NDArray[np.bool_]:
        """Return a mask of the rows that the peer lacks."""
        lacks = np.array([name in self.but_of for name in entries.origins.names], dtype=np.bool_)
        is_later = entries.log.positions_of(rows) > self.upto
        return is_later | lacks.take(entries.table.origins.take(rows))


HAD_NONE: Final = Had()


def seen_of(vector: VersionVector, origins: Sequence[str]) -> NDArray[np.uint64]:
    """Return the vector's components for these origins."""
    return np.array([vector[Origin(origin)] for origin in origins], dtype=np.uint64)


def plan(
    entries: Entries,
    batch: PackedRows,
    seen: VersionVector,
    *,
    ids_kept: bool,
    once: bool = False,
) -> Plan:
    """Find the rows of a batch that ``seen`` does not cover, and which of them win.

    Args:
        entries: The stored rows.
        batch: The received rows.
        seen: The writes to skip.
        ids_kept: Whether full keys are required.
        once: Whether to keep only the greatest row per key for stored keys, as well as for new
            ones. A full resync needs this, since a losing row can drop a stored one.

    Raises:
        CrdtError: A stamp is zero, which identifies no write.
        KeyCollision: Two keys have the same hash.
        KeysUnknown: Full keys are required, and a new entry lacks one.
        DecodeError: A full key does not match its hash.
    """
    if not batch.stamps.min(initial=1):
        raise stamp_missing()
    places: NDArray[np.int64] | None = None
    if seen and len(batch):
        fresh = batch.stamps > seen_of(seen, batch.origins).take(batch.origin_of)
        if not fresh.all():
            places = places_where(fresh)
            batch = batch.take(places)
    rows, stamps, epochs = entries.look_up(batch.keys)
    missing = places_where(rows == 0)
    to_check = batch.keys if once else taken_at(batch.keys, missing)
    if len(to_check) > 1 and repeats(to_check[:, 1].copy()):
        _require_one_key_each(entries, batch)
        kept = batch.greatest_places()
        places = kept if places is None else places.take(kept)
        batch = batch.take(kept)
        rows, stamps, epochs = rows.take(kept), stamps.take(kept), epochs.take(kept)
        missing = places_where(rows == 0)
    if ids_kept:
        _require_keys(entries, batch, rows, missing)
    win, lost = _compare(entries, batch, rows, stamps, epochs)
    return Plan(batch, places, rows, win, lost)


def carry_out(
    entries: Entries, planned: Plan, *, tell_replaced: bool = False
) -> tuple[NDArray[np.int64], Plan, int, Replaced | None]:
    """Store the winning rows.

    Returns:
        Their row numbers, the plan with one winner per row, the number of new rows, and the
        replaced versions if requested.
    """
    batch, rows, win = planned.batch, planned.rows, planned.win
    if not len(win):
        return _NOTHING, planned, 0, None
    missing = places_where(rows == 0)
    if len(missing):
        ids = None if batch.ids is None else batch.ids.take(missing)
        rows[missing] = entries.add(taken_at(batch.keys, missing), ids)
    rows_won = taken_at(rows, win)
    if not entries.log.append(rows_won, new_count=len(missing)):
        win = _once_each(batch, win, rows_won)
        rows_won = rows.take(win)
        entries.log.append(rows_won, new_count=len(missing))
    replaced = entries.to_be_replaced(rows_won) if tell_replaced else None
    marks, given = _marks_of(entries, batch)
    stamps, epochs, values = batch.stamps, batch.epochs, batch.values
    if len(win) < len(batch):
        stamps, epochs, marks = stamps.take(win), epochs.take(win), marks.take(win)
        values = None if values is None else values.take(win)
    entries.put(rows_won, stamps, epochs, marks)
    entries.table.set_values(rows_won, values)
    entries.forget_unused_holders(given)
    planned = Plan(planned.batch, planned.places, rows, win, planned.lost)
    return rows_won, planned, len(missing), replaced


def _marks_of(entries: Entries, batch: PackedRows) -> tuple[NDArray[np.uint64], list[int]]:
    """Return the marks of a batch, and the holder numbers newly assigned for it."""
    # Not `Names.numbers`, which maps "" to 0: the empty string is a valid origin.
    origins = [entries.origins.number(Origin(name)) for name in batch.origins]
    holders, given = entries.holders.numbers(batch.holders)
    marks = (np.array(origins, dtype=np.uint64) << np.uint64(ORIGIN_SHIFT)).take(batch.origin_of)
    marks |= (np.array(holders, dtype=np.uint64) << np.uint64(HOLDER_SHIFT)).take(batch.holder_of)
    marks |= batch.statuses
    return marks, given


def require_columns(rows: PackedRows) -> None:
    """Raise if a column's length or type differs from what `PackedRows` specifies."""
    numbers = (rows.keys, rows.stamps, rows.epochs, rows.statuses)
    others = (rows.origin_of, rows.holder_of, rows.ids, rows.values)
    sizes = {len(column) for column in (*numbers, *others) if column is not None}
    if sizes != {len(rows)} or [column.dtype for column in numbers] != _KINDS:
        raise CrdtError(
            "ColumnarMap.apply",
            "a column of the rows has the wrong length or type",
            "build batches with `PackedRows.of`, `of_listed` or `from_wire`",
        )


def stamp_missing() -> CrdtError:
    """Return the error for a row without a stamp."""
    return CrdtError("LWWMap.apply", "a stamp is zero", "stamp rows before they are merged")


def require_origins(entries: Entries, origins: Sequence[str]) -> None:
    """Raise if adding these origins would exceed `ORIGINS_MAX`."""
    fresh = sum(1 for origin in origins if not entries.origins.find(Origin(origin)))
    if fresh and entries.origins.used_count + fresh > ORIGINS_MAX:
        raise CrdtError(
            "LWWMap.apply",
            f"there would be more than {ORIGINS_MAX} origins",
            "forget dead origins of which no row is left (`ColumnarMap.forget_origins`)",
        )


def _compare(
    entries: Entries,
    batch: PackedRows,
    rows: NDArray[np.int64],
    stamps: NDArray[np.uint64],
    epochs: NDArray[np.uint64],
) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
    """Return the indices of the rows that win against the stored rows, and of those that lose."""
    newer = batch.stamps > stamps
    same_epoch = batch.epochs == epochs
    newer &= same_epoch
    newer |= batch.epochs > epochs
    if newer.all():
        return np.arange(len(rows)), _NOTHING
    ties = places_where(same_epoch & (batch.stamps == stamps))
    equal = np.zeros(len(rows), dtype=np.bool_)
    for place in ties.tolist():
        mine = entries.origins[entries.table.origins_at[rows[place]]]
        theirs = batch.origins[int(batch.origin_of[place])]
        newer[place] = theirs > mine
        equal[place] = theirs == mine
    # A new key is compared with row 0, which has stamp 0, so it never loses.
    return places_where(newer), places_where(~newer & ~equal)


def _require_keys(
    entries: Entries,
    batch: PackedRows,
    rows: NDArray[np.int64],
    missing: NDArray[np.int64],
) -> None:
    """Raise unless every new entry has its full key, and no given key differs from a stored one."""
    ids = batch.ids
    if len(missing):
        unknown = len(missing)
        if ids is not None:
            unknown = int(np.count_nonzero(absent(ids.take(missing))))
        if unknown or ids is None:
            raise KeysUnknown(unknown)
        entries.require_own_hashes(batch.keys.take(missing, axis=0), ids.take(missing))
    stored_ids = entries.table.ids
    if ids is None or stored_ids is None or len(missing) == len(rows):
        return
    given = places_where(~absent(ids) & (rows > 0))
    stored = stored_ids.take(rows.take(given)).tolist()
    for mine, theirs in zip(stored, ids.take(given).tolist(), strict=True):
        if mine is not None and mine != theirs:
            entries.require_own_hashes(batch.keys.take(given, axis=0), ids.take(given))
            raise KeyCollision(mine, theirs)


def _require_one_key_each(entries: Entries, batch: PackedRows) -> None:
    if batch.ids is None:
        return
    key_of: dict[tuple[int, int], object] = {}
    for words, key in zip(batch.keys.tolist(), batch.ids.tolist(), strict=True):
        first = key_of.setdefault((words[0], words[1]), key)
        if key is not None and first is not None and first != key:
            given = places_where(~absent(batch.ids))
            entries.require_own_hashes(batch.keys.take(given, axis=0), batch.ids.take(given))
            raise KeyCollision(first, key)  # type: ignore[arg-type]


def _once_each(
    batch: PackedRows, places: NDArray[np.int64], rows: NDArray[np.int64]
) -> NDArray[np.int64]:
    """Reduce ``places`` to the index of the greatest version of each row."""
    place_of: dict[int, int] = {}
    for place, row in zip(places.tolist(), rows.tolist(), strict=True):
        best = place_of.setdefault(row, place)
        if best != place and batch.order_at(best) < batch.order_at(place):
            place_of[row] = place
    return np.array(sorted(place_of.values()), dtype=np.int64)
