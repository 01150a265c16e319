"""Tracks a full resync of an origin's rows that arrives in several parts.

When an origin has been silent for the horizon, its rows are replaced at the next contact with a
peer that still trusts it (`crdt.horizon`). The last part drops the stored rows that did not arrive.
The receiver must therefore remember the keys of all earlier parts, and verify that no part is
missing. Each part carries its range in the sender's change log, and the first starts at 0.

An interrupted transfer resumes, but only within the horizon. After that, a row of an early part may
have ended and lost its tombstone, and would be kept as live.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

import numpy as np
from numpy.typing import NDArray

from crdt import Origin, PackedRows, VersionVector
from presence_actors.core.instants import Instant

__all__ = ["OriginResync"]

_NO_KEYS: Final = np.empty((0, 2), dtype=np.uint64)


class OriginResync:
    """Tracks the parts received for one map from one incarnation of a peer.

    >>> resync, origins, now = OriginResync(), [Origin("a/w0/1")], Instant(0)
    >>> [resync.continues(after, origins, now, expires_ms=9) for after in (5, 0)]
    [False, True]
    """

    __slots__ = ("_began", "_reached", "_received", "_skipped")

    def __init__(self) -> None:
        #: {origin to replace: {start of a part: hashed keys of the origin's rows in that part}}.
        #: The parts are contiguous from position 0.
        self._received: dict[Origin, dict[int, NDArray[np.uint64]]] = {}
        #: The position reached in the sender's log.
        self._reached = 0
        #: When the first part arrived.
        self._began = Instant(0)
        #: Origins that had rows skipped here because they were considered dead and forgotten.
        self._skipped: set[Origin] = set()

    def continues(
        self, after: int, origins: Collection[Origin], now: Instant, *, expires_ms: int
    ) -> bool:
        """Return whether a part that starts at `after` leaves no gap for these origins."""
        if after == 0 or not origins:
            return True
        if now - self._began >= expires_ms:
            return False
        return after <= self._reached and all(origin in self._received for origin in origins)

    def lacks_rows(
        self,
        after: int,
        vectors: tuple[VersionVector, VersionVector],
        seen: VersionVector,
        forgotten: Collection[Origin],
    ) -> bool:
        """Return whether a delta between `vectors` depends on skipped rows. Skip `forgotten`.

        An incarnation that started with its clock far behind looks dead until the clock is
        corrected. A transfer from the start of the sender's log delivers the skipped rows again.
        """
        if after == 0:
            self._skipped.clear()
        if not self._skipped and not forgotten:
            return False
        base, new = vectors
        lacking = self._skipped.difference(forgotten, seen.origins(), base.origins())
        self._skipped.update(forgotten)
        return not lacking.isdisjoint(new.origins())

    def kept(self, after: int, origins: Collection[Origin]) -> NDArray[np.uint64]:
        """Return the hashed keys of these origins' rows in earlier parts of the same transfer."""
        if after == 0:
            return _NO_KEYS  # The transfer restarts, so every row arrives again.
        parts = [keys for origin in origins for keys in self._received.get(origin, {}).values()]
        return np.concatenate([_NO_KEYS, *parts])

    def note_range(
        self, stretch: tuple[int, int], origins: Collection[Origin], now: Instant
    ) -> None:
        """Record the range of a merged part that passed `continues`."""
        after, reached = stretch
        if after == 0:
            self._received, self._reached = {origin: {} for origin in origins}, reached
            self._began = now
        elif after > self._reached:
            self._received, self._reached = {}, reached
        else:
            self._received = {origin: self._received[origin] for origin in origins}
            self._reached = max(self._reached, reached)

    def note_rows(self, after: int, rows: PackedRows, lost: NDArray[np.int64]) -> None:
        """Record the rows of the part that starts at `after`. Its `lost` rows do not count."""
        if not self._received:
            return
        origin_of = rows.origin_of.copy()
        origin_of[lost] = -1
        for number, name in enumerate(rows.origins):
            parts = self._received.get(Origin(name))
            if parts is None:
                continue
            keys = rows.keys[origin_of == number]
            # A part may be retransmitted many times.
            earlier = parts.get(after)
            parts[after] = keys if earlier is None else _union(earlier, keys)


def _union(earlier: NDArray[np.uint64], later: NDArray[np.uint64]) -> NDArray[np.uint64]:
    return np.unique(np.concatenate([earlier, later]), axis=0)
