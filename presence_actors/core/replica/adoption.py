"""Selects the records that a replica *adopts*: writes again, with its own stamp and origin.

A stamp means something only together with the vector of its shard. Records from another shard's
file or from a backup therefore get new stamps. That changes no outcome, because the epoch alone
orders the versions of a record.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from itertools import compress

import numpy as np

from crdt import Key, LWWMap, Row, VersionVector
from presence_actors.core.limits import DROPPED_ROWS_MAX, ENDED_ORIGINS_MAX
from presence_actors.core.replica.invisible_intents import reasserted
from presence_actors.core.rules import is_rule
from presence_actors.core.shared.intent_order import intent_epoch, made_at, turn_of
from presence_actors.core.stored import Restored
from presence_actors.core.values import (
    FOR_ALL,
    INTENT_KEY,
    LAST_SEEN_KEY,
    NOTIFIED_KEY,
    IntentStatus,
    decode_intent,
    decode_last_seen,
)

__all__ = ["newer_records", "records_to_compact", "restored_records"]


def newer_records(durable: LWWMap, records: Iterable[Row]) -> list[Row]:
    """Return the greatest version of each record that is missing or supersedes the stored one."""
    greatest: dict[Key, Row] = {}
    for row in records:
        rival = greatest.get(row.key) or (durable.get(row.key) if _may_hide(row) else None)
        greatest[row.key] = row if rival is None else _greater(row, rival)
    columns = durable.columns
    numbers, _, stored = columns.entries.look_up(columns.hasher.hash_many([*greatest]))
    epochs = np.array([row.epoch for row in greatest.values()], dtype=np.uint64)
    return list(compress(greatest.values(), ((numbers == 0) | (epochs > stored)).tolist()))


def _may_hide(row: Row) -> bool:
    """Return whether a record is the intent of a user that is or was invisible."""
    return row.holder == FOR_ALL and row.key[2] == INTENT_KEY


def _greater(row: Row, rival: Row) -> Row:
    loser, winner = sorted((row, rival), key=lambda one: one.epoch)
    return (reasserted(loser, winner) if _may_hide(loser) else None) or winner


def records_to_compact(durable: LWWMap, *, running: VersionVector) -> list[Row]:
    """Return records of the ended origin with the fewest, if there are too many such origins.

    An origin stays in the vector as long as it has a record, and every restart adds one. Adopting
    the smallest keeps the vector short, and rewrites each record rarely.
    """
    entries = durable.columns.entries
    ended = [origin for origin in entries.origins if origin not in running]
    if len(ended) <= ENDED_ORIGINS_MAX:
        return []
    counts = np.bincount(entries.table.origins[: entries.table.end], minlength=len(entries.origins))
    sizes = [(size, one) for one in ended if (size := int(counts[entries.origins.find(one)]))]
    excess = [origin for _, origin in sorted(sizes)[:-ENDED_ORIGINS_MAX]]
    return list(durable.rows_at(durable.columns.origin_rows(excess)[:DROPPED_ROWS_MAX]))


def restored_records(
    durable: LWWMap, records: Iterable[Row], *, replace: bool
) -> tuple[list[Row], Counter[Restored]]:
    """Return the records to write for those of a backup, and how many had each outcome.

    Time decides, not the epoch: a cluster that lost a user's intent has lost its turn too. Only
    rules go by their epochs, even with `replace`. Otherwise a backup could undo a revocation.
    """
    written: list[Row] = []
    counts: Counter[Restored] = Counter()
    for row in records:
        stored = durable.get(row.key)
        outcome = Restored.ADDED if stored is None else _compare(row, stored, replace=replace)
        counts[outcome] += 1
        if outcome not in (Restored.KEPT, Restored.EQUAL):
            written.append(row if stored is None else _superseding(row, stored))
    return written, counts


def _compare(row: Row, stored: Row, *, replace: bool) -> Restored:
    if is_rule(row) and row.epoch <= stored.epoch:
        return Restored.EQUAL if row.epoch == stored.epoch else Restored.KEPT
    if _time_of(row) > _time_of(stored):
        return Restored.UPDATED
    if row.value == stored.value:
        return Restored.EQUAL
    # A notification record says what an app server was sent. No backup can undo that.
    return Restored.REPLACED if replace and row.key[2] != NOTIFIED_KEY else Restored.KEPT


def _time_of(row: Row) -> int:
    """Return a number that grows with time. Only records of one kind are comparable."""
    if row.key[2] == INTENT_KEY:
        return made_at(row)
    return decode_last_seen(row.value).at if row.key[2] == LAST_SEEN_KEY else row.epoch


def _superseding(row: Row, stored: Row) -> Row:
    """Return `row` with an epoch above that of `stored`."""
    if row.key[2] != INTENT_KEY:
        return row._replace(epoch=max(row.epoch, stored.epoch + 1))
    is_invisible = decode_intent(row.value).status == IntentStatus.INVISIBLE
    turn = max(turn_of(row), turn_of(stored) + is_invisible)
    epoch = intent_epoch(turn, max(made_at(row), made_at(stored) + 1))
    return row._replace(epoch=epoch, holder=FOR_ALL if turn else "")
