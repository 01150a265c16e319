"""Computes the cursors of watchers with blocks, which must not show when a hidden user wrote.

A shard's vector has the time of each origin's last write. A masked cursor goes only up to the
newest row that its watcher may see, or else to a *floor* that follows the clock. It never covers
more than the vector, so it resumes like any other.

Replicas send their vectors only with changes. Gateways therefore ask for those of quiet shards.
Otherwise a vector would stay below the floor, at the time of a hidden user's last write.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Collection, Mapping
from operator import attrgetter
from typing import Final

from crdt import Key, Origin, Row, Stamp, VersionVector
from crdt.hlc import pack_stamp
from presence_actors.config import Knobs
from presence_actors.core.instants import WallMs

__all__ = ["RowsByStamp", "floor_at", "refresh_ms"]

_REFRESH_MS_MAX: Final = 15_000
#: A vector gets two intervals old. The third is for delays and for the drift of clocks.
_FLOOR_INTERVALS: Final = 3
_STAMP: Final = attrgetter("stamp")


def refresh_ms(knobs: Knobs) -> int:
    """Return how often a gateway asks for the vectors that are older than this."""
    return min(_REFRESH_MS_MAX, knobs.horizon_ms // (2 * _FLOOR_INTERVALS))


def floor_at(wall: WallMs, knobs: Knobs) -> Stamp:
    """Return a stamp that a gateway's vectors have passed for each reachable origin."""
    return pack_stamp(max(1, wall - _FLOOR_INTERVALS * refresh_ms(knobs)), 0)


class RowsByStamp:
    """Indexes the rows of a room, so that a masked cursor needs no scan of them."""

    __slots__ = ("_by_origin", "_rows", "_size")

    def __init__(self, rows: Mapping[Key, Row]) -> None:
        self._rows = rows
        #: Ascending by stamp. Superseded and dropped rows stay, and are skipped.
        self._by_origin: dict[Origin, list[Row]] = {}
        self._size = len(rows)
        for row in sorted(rows.values(), key=_STAMP):
            self._by_origin.setdefault(row.origin, []).append(row)

    def add(self, row: Row) -> bool:
        """Add a new row of the room. Return False if most of the index is outdated."""
        insort(self._by_origin.setdefault(row.origin, []), row, key=_STAMP)
        self._size += 1
        return self._size <= 2 * len(self._rows)

    def masked(self, vector: VersionVector, hidden: Collection[str], floor: Stamp) -> VersionVector:
        """Return `vector`, lowered to the floor or to the newest visible row that it covers."""
        stamps: dict[Origin, Stamp] = {}
        for origin, stamp in vector.pairs():
            row = self._newest(origin, stamp, hidden, floor)
            stamps[origin] = min(stamp, floor) if row is None else row.stamp
        return VersionVector.of_positive(stamps)

    def newest_users(self, vector: VersionVector) -> list[str]:
        """Return the users of the newest covered rows. Hiding only others changes no cursor."""
        rows = (self._newest(origin, stamp, (), Stamp(0)) for origin, stamp in vector.pairs())
        return [row.key[1] for row in rows if row is not None]

    def _newest(
        self, origin: Origin, up_to: Stamp, hidden: Collection[str], floor: Stamp
    ) -> Row | None:
        rows = self._by_origin.get(origin, ())
        for index in reversed(range(bisect_right(rows, up_to, key=_STAMP))):
            row = rows[index]
            if row.stamp <= floor:
                break
            if row.key[1] not in hidden and self._rows.get(row.key) is row:
                return row
        return None
