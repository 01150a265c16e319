"""Stores row leases in a column, renews them by handle, and finds the expired ones.

A lease is an expiry time in *ticks* of 100 ms on the caller's clock; 32 bits last 13 years.
Renewing a batch takes one gather, to validate the handles, and one scatter. Finding expired leases
takes one comparison over the column, however many there are.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from crdt.arrays import places_where
from crdt.errors import CrdtError
from crdt.table.row_table import NEVER, RowTable

if TYPE_CHECKING:
    from numpy.typing import NDArray

TICK_MS: Final = 100
#: Leases scanned per pass, so that the temporaries stay in the CPU cache.
_PASS: Final = 1 << 18


class Handles(NamedTuple):
    """Rows with their generations. Dropping a row invalidates its handle permanently."""

    rows: NDArray[np.int64]
    generations: NDArray[np.uint32]


def tick_of(instant_ms: int) -> int:
    """Return the first tick at or after an instant.

    >>> tick_of(100), tick_of(101)
    (1, 2)
    """
    tick = -(-instant_ms // TICK_MS)
    if not 0 <= tick < NEVER:
        raise CrdtError(
            "tick_of", f"instant_ms is {instant_ms}", "count from a start within 13 years"
        )
    return tick


def handles_of(table: RowTable, rows: NDArray[np.int64]) -> Handles:
    """Return the handles of rows. Row 0 ("not found") gets an invalid handle."""
    return Handles(rows, table.generations.take(rows) + (rows == 0))


def renew(table: RowTable, handles: Handles, until_ms: int) -> NDArray[np.int64]:
    """Renew leases until ``until_ms``, and return the indices of invalid handles."""
    rows, generations = handles
    tick = tick_of(until_ms)
    # Rows are always in range, and bounds checks would take a third longer.
    valid = table.generations.take(rows, mode="clip") == generations
    if valid.all():
        # Prefetch: scattered reads overlap, while scattered writes wait for each other. This makes
        # a renewal a third cheaper on CPUs with a slow shared cache.
        table.leases.take(rows, mode="clip")
        table.leases[rows] = tick
        return np.empty(0, dtype=np.int64)
    table.leases[rows[valid]] = tick
    return places_where(~valid)


def run_out(table: RowTable, instant_ms: int) -> NDArray[np.int64]:
    """Return the live rows with a lease that ended at or before an instant, ascending."""
    if not 0 <= instant_ms < NEVER * TICK_MS:
        raise CrdtError(
            "run_out", f"instant_ms is {instant_ms}", "count from a start within 13 years"
        )
    tick = np.uint32(instant_ms // TICK_MS)
    found = []
    for start in range(0, table.end, _PASS):
        expired = table.leases[start : min(start + _PASS, table.end)] <= tick
        if expired.any():
            found.append(places_where(expired) + start)
    if not found:
        return np.empty(0, dtype=np.int64)
    rows = np.concatenate(found)
    # A renewal that races with a removal leaves a lease on the tombstone.
    return rows[table.statuses.take(rows) > 0]
