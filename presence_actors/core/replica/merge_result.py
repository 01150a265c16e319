"""The changes of a merge that concern gateways, and their extraction from a columnar batch.

For a batch, a `Row` is built only if an attached gateway watches its topic, holds it, or held the
row that it replaced.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crdt import LWWMap, Merged, PackedRows, Row

__all__ = ["NOTHING_MERGED", "Interest", "MergeResult", "live_counts", "result_of_batch"]


class Interest(NamedTuple):
    """The topics and gateways for which a replica extracts rows from a batch."""

    #: The hashes of the watched topics, ascending.
    topics: NDArray[np.uint64]
    #: The attached gateways, and `FOR_ALL`, the holder that stands for every gateway (see
    #: `core.gateway.invisible_users`).
    gateways: frozenset[str]


class MergeResult(NamedTuple):
    """The changes of a merge that concern gateways."""

    #: Each changed row, with the holder of the live version that it replaced or "".
    rows: Sequence[tuple[Row, str]]
    #: Whether any row changed, including those omitted from `rows`.
    has_changed: bool
    #: Live rows that were dropped without a tombstone.
    gone: Sequence[Row] = ()
    #: Each changed row with the version that it replaced. Empty after a merge in columns.
    versions: Sequence[tuple[Row, Row | None]] = ()


NOTHING_MERGED: Final = MergeResult((), has_changed=False)


def result_of_batch(
    source: LWWMap, rows: PackedRows, merged: Merged, interest: Interest | None
) -> MergeResult:
    """Return the changes of a batch that `source` has just merged: all, or those of interest."""
    gone = [row for row in merged.dropped or () if row.live]
    replaced, places = merged.replaced, merged.places
    if replaced is None:
        return MergeResult((), has_changed=False, gone=gone)
    chosen = np.arange(len(places))
    if interest is not None:
        wanted = _contained(rows.keys[:, 0].take(places), interest.topics)
        is_attached = _among(rows.holders, interest.gateways).take(rows.holder_of.take(places))
        wanted |= is_attached & (rows.statuses.take(places) > 0)
        lost = _among(replaced.holders, interest.gateways).take(replaced.holder_of)
        chosen = np.flatnonzero(wanted | lost & (replaced.statuses > 0))
    holder_of = np.where(replaced.statuses > 0, replaced.holder_of, -1).take(chosen)
    holders = [replaced.holders[place] if place >= 0 else "" for place in holder_of.tolist()]
    changed = zip(source.rows_at(merged.rows.take(chosen)), holders, strict=True)
    return MergeResult(list(changed), has_changed=True, gone=gone)


def live_counts(rows: PackedRows, merged: Merged) -> dict[str, int]:
    """Return the change in the number of live rows that a batch caused, by origin."""
    counts: dict[str, int] = {}
    replaced, places = merged.replaced, merged.places
    if replaced is not None:
        _add(counts, rows.origins, rows.origin_of.take(places)[rows.statuses.take(places) > 0], 1)
        _add(counts, replaced.origins, replaced.origin_of[replaced.statuses > 0], -1)
    return counts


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
