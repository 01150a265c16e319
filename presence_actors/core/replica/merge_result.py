"""Extracts the changes that gateways need from a merge of plain rows or of a columnar batch.

For a batch, a `Row` is built only if an attached gateway watches its topic, holds it, or held the
row that it replaced.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from crdt import Changes, LWWMap, Merged, PackedRows, Row, Rows

__all__ = ["Interest", "MergeResult", "MergedBatch", "all_rows", "merge_result_of"]


class Interest(NamedTuple):
    """The topics and gateways for which a replica extracts rows from a batch."""

    #: The hashes of the watched topics, ascending.
    topics: NDArray[np.uint64]
    #: The attached gateways, and `FOR_ALL`, the holder that stands for every gateway (see
    #: `core.gateway.invisible_users`).
    gateways: frozenset[str]


@dataclass(frozen=True, slots=True, eq=False)
class MergedBatch:
    """A batch that was merged in columns. Valid until the next change of the map."""

    map: LWWMap
    rows: PackedRows
    merged: Merged

    def live_counts(self) -> dict[str, int]:
        """Return the change in the number of live rows, by origin."""
        counts: dict[str, int] = {}
        replaced, places = self.merged.replaced, self.merged.places
        if replaced is None:
            return counts
        is_live = self.rows.statuses.take(places) > 0
        _add(counts, self.rows.origins, self.rows.origin_of.take(places)[is_live], 1)
        _add(counts, replaced.origins, replaced.origin_of[replaced.statuses > 0], -1)
        return counts


@dataclass(frozen=True, slots=True, eq=False)
class MergeResult:
    """The changes of a merge that concern gateways."""

    #: The number of changed rows, including those omitted from `rows`.
    count: int
    rows: Rows
    #: For each row, the holder of the live version that it replaced, or "" if there was none.
    previous_holders: list[str]
    #: Live rows that were dropped without a tombstone.
    gone: list[Row]


def merge_result_of(changes: Changes | MergedBatch, interest: Interest | None) -> MergeResult:
    """Return the changes to send to gateways. Only a batch is filtered by `interest`."""
    if isinstance(changes, Changes):
        previous_holders = [
            previous.holder if previous is not None and previous.live else ""
            for previous in changes.previous
        ]
        gone = [row for row in changes.dropped if row.live] if len(changes.dropped) else []
        return MergeResult(len(changes), changes.rows, previous_holders, gone)
    merged, replaced = changes.merged, changes.merged.replaced
    gone = [] if merged.dropped is None else [row for row in merged.dropped if row.live]
    if replaced is None or interest is None:
        return MergeResult(len(merged), Rows.empty(), [], gone)
    rows, places = changes.rows, merged.places
    wanted = _contained(rows.keys[:, 0].take(places), interest.topics)
    is_attached = _among(rows.holders, interest.gateways).take(rows.holder_of.take(places))
    wanted |= is_attached & (rows.statuses.take(places) > 0)
    lost = _among(replaced.holders, interest.gateways).take(replaced.holder_of)
    wanted |= lost & (replaced.statuses > 0)
    chosen = np.flatnonzero(wanted)
    holder_of = np.where(replaced.statuses > 0, replaced.holder_of, -1).take(chosen)
    return MergeResult(
        count=len(merged),
        rows=changes.map.rows_at(merged.rows.take(chosen)),
        previous_holders=[
            replaced.holders[place] if place >= 0 else "" for place in holder_of.tolist()
        ],
        gone=gone,
    )


def all_rows(changes: Changes | MergedBatch) -> Rows:
    """Return every changed row, regardless of interest."""
    if isinstance(changes, Changes):
        return changes.rows
    return changes.map.rows_at(changes.merged.rows)


def _add(
    counts: dict[str, int], names: tuple[str, ...], name_of: NDArray[np.int64], factor: int
) -> None:
    for name, count in zip(names, np.bincount(name_of, minlength=len(names)).tolist(), strict=True):
        if count:
            counts[name] = counts.get(name, 0) + factor * count


def _among(names: tuple[str, ...], chosen: frozenset[str]) -> NDArray[np.bool_]:
    return np.array([name in chosen for name in names], dtype=np.bool_)


def _contained(hashes: NDArray[np.uint64], ascending: NDArray[np.uint64]) -> NDArray[np.bool_]:
    """Return a mask of the hashes that occur in `ascending`."""
    if not len(ascending):
        return np.zeros(len(hashes), dtype=np.bool_)
    places = np.searchsorted(ascending, hashes)
    places[places == len(ascending)] = 0
    found: NDArray[np.bool_] = ascending.take(places) == hashes
    return found
