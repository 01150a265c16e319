"""A minimal reference implementation of the map: a dict of rows, log positions, and the rules.

The tests compare `crdt.lww_map` with it step by step.
"""

from collections.abc import Collection, Iterable

from crdt import BaseNotSeen, Delta, Key, Origin, Row, StampTooFar, VersionVector
from crdt.hlc import stamp_wall

_NOTHING_SEEN = VersionVector()


class NaiveMap:
    """A last-writer-wins map without indexes."""

    def __init__(self, *, drift_ms_max: int) -> None:
        self.drift_ms_max = drift_ms_max
        self.rows: dict[Key, Row] = {}
        self.vector = VersionVector()
        #: {key: position of its last change}
        self.positions: dict[Key, int] = {}
        self.position = 0

    def apply(
        self,
        delta: Delta,
        *,
        wall_ms: int,
        whole: Iterable[Origin] = (),
        anew: VersionVector = _NOTHING_SEEN,
        kept: Collection[Key] = (),
    ) -> list[Row]:
        """Merge a delta, and return the changed rows in the order applied."""
        stamps = [delta.clock, *(row.stamp for row in delta.rows)]
        stamps += [stamp for _, stamp in delta.new.items()]
        if stamp_wall(max(stamps)) > wall_ms + self.drift_ms_max:
            raise StampTooFar(max(stamps), wall_ms, self.drift_ms_max)
        if not self.vector.dominates(delta.base):
            raise BaseNotSeen(delta.base, self.vector)
        origins = list(whole)
        seen = self.vector.without([*origins, *anew.origins()])
        received: dict[Key, Row] = {}
        for row in delta.rows:
            if not seen.covers(row.origin, row.stamp) and (
                row.key not in received or received[row.key].order < row.order
            ):
                received.pop(row.key, None)
                received[row.key] = row
        obsolete = [
            key
            for key, row in received.items()
            if key in self.rows
            and row.order < self.rows[key].order
            and anew.covers(self.rows[key].origin, self.rows[key].stamp)
        ]
        for key in {*obsolete, *self.stale_keys(received, delta.new, origins, kept)}:
            self.drop(key)
        changed = []
        for key, row in received.items():
            if key not in self.rows or self.rows[key].order < row.order:
                self.rows[key] = row
                self.note(key)
                changed.append(row)
        before = self.vector
        self.vector = before.merge(delta.new)
        fresh = {row.key for row in changed}
        for key in sorted(self.rows, key=self.positions.__getitem__):
            row = self.rows[key]
            if (
                key not in fresh
                and self.vector.covers(row.origin, row.stamp)
                and not before.covers(row.origin, row.stamp)
            ):
                self.note(key)
        return changed

    def stale_keys(
        self,
        received: dict[Key, Row],
        new: VersionVector,
        origins: Collection[Origin],
        kept: Collection[Key],
    ) -> list[Key]:
        """Return the keys of resynced rows that no part included, or only in a lower version."""
        return [
            key
            for key, stored in self.rows.items()
            if key not in kept
            and stored.origin in origins
            and stored.stamp <= new[stored.origin]
            and (key not in received or received[key].order < stored.order)
        ]

    def note(self, key: Key) -> None:
        """Record that the key changed."""
        self.position += 1
        self.positions[key] = self.position

    def drop(self, key: Key) -> None:
        """Forget a row."""
        del self.rows[key], self.positions[key]

    def missing(self, seen: VersionVector, *, after: int) -> list[Row]:
        """Return the rows that ``seen`` does not cover, in order of change."""
        keys = sorted(self.rows, key=self.positions.__getitem__)
        return [
            self.rows[key]
            for key in keys
            if self.positions[key] > after
            and not seen.covers(self.rows[key].origin, self.rows[key].stamp)
        ]
