"""A delta-state last-writer-wins map, with its stamps, version vectors, rows and deltas.

To use it alone, take `ReplicatedMap` (docs/crdt.md). The other modules read no clock and use no
randomness: the current time is always an argument. None has a notion of users or actors. Start
reading at `lww_map`, which states the merge rules.

=================  ================================================================
`hlc`              stamps, and the hybrid clock that issues them
`version_vector`   the writes that a replica has seen
`rows`             versions of entries, in columnar batches
`delta`            the rows between two vectors, and their encoding
`lww_map`          the map; `put` builds a delta, `apply` merges it
`columnar_map`     the same map for large batches (`packed_rows`)
`horizon`          when tombstones and silent origins may be dropped
`errors`           the exceptions
=================  ================================================================

`table` stores the rows of a map. `key_hash` hashes keys, `columns` encodes rows, and `arrays` has
the operations on numpy arrays.

Merging must stay commutative, associative and idempotent (`tests/property/test_lattice_laws.py`).
Plain and packed rows must give the same result, and a rejected delta must change nothing
(`tests/property/test_columnar_map.py`).
"""

from crdt.columnar_map import ColumnarMap
from crdt.delta import NO_CHANGES, Changes, Delta, Merged, Replaced
from crdt.errors import (
    BaseNotSeen,
    CrdtError,
    DecodeError,
    KeyCollision,
    KeysUnknown,
    SecretDiffers,
    StampTooFar,
)
from crdt.hlc import HybridClock, Origin, Stamp, pack_stamp, stamp_counter, stamp_wall
from crdt.key_hash import KeyHasher
from crdt.lww_map import LWWMap
from crdt.packed_rows import PackedDelta, PackedRow, PackedRows
from crdt.replicated_map import ReplicatedMap
from crdt.rows import REMOVED, Key, Row, Rows, epoch_move, epoch_resume, pack_epoch
from crdt.version_vector import Order, VersionVector

__all__ = [
    "NO_CHANGES",
    "REMOVED",
    "BaseNotSeen",
    "Changes",
    "ColumnarMap",
    "CrdtError",
    "DecodeError",
    "Delta",
    "HybridClock",
    "Key",
    "KeyCollision",
    "KeyHasher",
    "KeysUnknown",
    "LWWMap",
    "Merged",
    "Order",
    "Origin",
    "PackedDelta",
    "PackedRow",
    "PackedRows",
    "Replaced",
    "ReplicatedMap",
    "Row",
    "Rows",
    "SecretDiffers",
    "Stamp",
    "StampTooFar",
    "VersionVector",
    "epoch_move",
    "epoch_resume",
    "pack_epoch",
    "pack_stamp",
    "stamp_counter",
    "stamp_wall",
]
