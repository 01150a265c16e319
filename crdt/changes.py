"""Results of a merge: `Changes` for plain rows, `Merged` for packed rows."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from crdt.rows import Rows

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

    from crdt.rows import Row


@dataclass(frozen=True, slots=True, eq=False)
class Changes:
    """The rows that a merge changed, and the rows that lost to a greater stored version.

    Its length is the number of changed rows.

    Attributes:
        rows: The new versions, in the order applied; each key at most once.
        previous: The version that each of them replaced; None for a new key.
        lost: Rows of the delta that lost to a stored row. Excludes rows that the map already stored
            or had seen, and rows superseded within the same delta.
        winners: The stored row that superseded each row of ``lost``.
        dropped: Rows of fully resynced origins that the sender did not include.
    """

    rows: Rows
    previous: list[Row | None]
    lost: Rows
    winners: Rows
    dropped: Rows

    def __len__(self) -> int:
        return len(self.rows)


#: The empty result. It is shared, so do not modify it.
NO_CHANGES: Final = Changes(
    rows=Rows.empty(), previous=[], lost=Rows.empty(), winners=Rows.empty(), dropped=Rows.empty()
)


@dataclass(frozen=True, slots=True, eq=False)
class Replaced:
    """Status, origin and holder of the n versions that a batch replaced; blank for new rows.

    Attributes:
        statuses: uint8[n]; 0 where there was a tombstone or no row.
        origins: The distinct origins; "" for none.
        origin_of: int64[n], indices into ``origins``.
        holders: The distinct holders; "" for none.
        holder_of: int64[n], indices into ``holders``.
    """

    statuses: NDArray[np.uint8]
    origins: tuple[str, ...]
    origin_of: NDArray[np.int64]
    holders: tuple[str, ...]
    holder_of: NDArray[np.int64]


@dataclass(frozen=True, slots=True, eq=False)
class Merged:
    """The result of merging a batch, as row numbers that are valid until the map next changes.

    Its length is the number of changed rows.

    Attributes:
        rows: int64[n], the rows that changed, in the order applied.
        places: int64[n], the index in the batch of each changed row.
        new_count: The number of changed rows that are new.
        lost: int64[m], indices in the batch of rows that lost to a stored row. If a key occurs
            twice in the batch, both rows may be listed, or one here and one in ``places``.
        winners: int64[m], the stored rows that superseded them.
        dropped_count: The number of rows of fully resynced origins that the sender did not include.
        replaced: The version that each changed row replaced, if requested.
        dropped: The dropped rows, sorted by key, if requested.
    """

    rows: NDArray[np.int64]
    places: NDArray[np.int64]
    new_count: int
    lost: NDArray[np.int64]
    winners: NDArray[np.int64]
    dropped_count: int
    replaced: Replaced | None = None
    dropped: Rows | None = None

    def __len__(self) -> int:
        return len(self.rows)
