"""Deltas: the rows that changed between two version vectors.

A delta (base, new, rows) guarantees that a map which has seen ``base`` and merges ``rows`` has seen
``new``. A full state is a delta with an empty base. A local write is a delta too, so local and
remote writes share one code path.

Rows may lie above ``new``. They are merged, but do not count as seen. This lets a delta be sent in
parts: every part but the last has ``new`` equal to ``base``, so only the last advances the vector.
Truncating a delta and lowering ``new`` to match would be wrong, because a superseded write would
count as seen and never be sent (see `tests/unit/crdt/test_counterexamples.py`).

``clock`` is the sender's clock. It advances the receiver's clock even if there are no rows.

On the wire a delta is a version byte and one MessagePack map without arrays. The encoding is
canonical (sorted tables; the greatest row per key, sorted by key), so equal deltas have equal
bytes.

Merging a delta returns `Changes` for plain rows, and `Merged` for packed rows.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, Self

from crdt.columns import decode_map, encode_map, read_map
from crdt.errors import DecodeError
from crdt.hlc import STAMP_MAX, Stamp
from crdt.rows import Rows
from crdt.version_vector import VersionVector

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

    from crdt.rows import Row


#: The first byte of an encoded delta.
DELTA_VERSION: Final = 2
#: The default size limit of `Delta.decode`, in bytes.
DELTA_SIZE_MAX: Final = 256 << 20

_FIELDS: Final = ("base", "new", "clock", "rows")


@dataclass(frozen=True, slots=True, eq=False)
class Delta:
    """Rows that lead from one vector to another, and the sender's clock.

    >>> Delta.decode(Delta.nothing(Stamp(7)).encode()).clock
    7
    """

    base: VersionVector
    new: VersionVector
    rows: Rows
    clock: Stamp

    @classmethod
    def nothing(cls, clock: Stamp) -> Self:
        """Return a delta that carries only the clock."""
        return cls(VersionVector(), VersionVector(), Rows.empty(), clock)

    def with_clock(self, clock: Stamp) -> Delta:
        """Return a copy with a different clock."""
        return replace(self, clock=clock)

    def __eq__(self, other: object) -> bool:
        """Return whether both have the same effect on every map. Row order is ignored."""
        if not isinstance(other, Delta):
            return NotImplemented
        return (
            self.base == other.base
            and self.new == other.new
            and self.clock == other.clock
            and self.rows.canonical() == other.rows.canonical()
        )

    #: Batches of rows are not hashable.
    __hash__ = None  # type: ignore[assignment]

    def to_wire(self) -> dict[str, object]:
        """Return a dict for MessagePack. Equal deltas give equal dicts in the same order."""
        return {
            "base": self.base.to_wire(),
            "new": self.new.to_wire(),
            "clock": int(self.clock),
            "rows": self.rows.canonical().to_wire(),
        }

    @classmethod
    def from_wire(cls, obj: object) -> Self:
        """Build a delta from the output of `to_wire`.

        Raises:
            DecodeError: ``obj`` is malformed.
        """
        fields = read_map(obj, _FIELDS, "delta")
        clock = fields["clock"]
        if type(clock) is not int or not 0 <= clock <= STAMP_MAX:
            raise DecodeError("delta.clock", "expected an integer of 64 bits")
        return cls(
            base=VersionVector.from_wire(fields["base"]),
            new=VersionVector.from_wire(fields["new"]),
            rows=Rows.from_wire(fields["rows"]),
            clock=Stamp(clock),
        )

    def encode(self) -> bytes:
        """Encode the delta. Equal deltas give equal bytes."""
        return encode_map(self.to_wire(), version=DELTA_VERSION, what="delta")

    @classmethod
    def decode(cls, data: bytes, *, size_max: int = DELTA_SIZE_MAX) -> Self:
        """Decode the output of `encode`.

        Time and memory are linear in the size of ``data``, even for malformed input.

        Raises:
            DecodeError: ``data`` is malformed or longer than ``size_max``.
        """
        return cls.from_wire(
            decode_map(data, version=DELTA_VERSION, size_max=size_max, what="delta")
        )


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
