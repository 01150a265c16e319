"""Compares the replicas of two zones by their version vectors, before one zone replaces the other.

The comparison is against the writes that the old zone had at one moment. Otherwise a zone that
keeps changing would always be ahead.
"""

from collections.abc import Iterable, Sequence

import msgspec
import numpy as np

from crdt import LWWMap, Origin, Stamp, VersionVector
from presence_actors.core.ids import ShardId
from presence_actors.core.instants import Now
from presence_actors.core.messages import DURABLE, PRESENCE
from presence_actors.core.replica.machine import ReplicaMachine

_Vector = dict[Origin, Stamp]


class Coverage(msgspec.Struct, frozen=True):
    """The writes that one replica has."""

    shard: ShardId
    is_synced: bool
    entries: _Vector
    #: Only origins that have records, since peers may forget the others.
    records: _Vector
    #: The durable map's vector in the worker's file. Without a file, the one in memory.
    saved: _Vector


def coverage_of(replica: ReplicaMachine, saved: VersionVector | None, now: Now) -> Coverage:
    """Return the writes of a replica. `saved` is the vector in its file, or None without a file."""
    durable = replica.maps()[DURABLE]
    return Coverage(
        shard=replica.shard,
        is_synced=replica.is_ready,
        entries=dict(replica.believed(PRESENCE, now).pairs()),
        records={origin: durable.vector[origin] for origin in _origins_with_rows(durable)},
        saved=dict((durable.vector if saved is None else saved).pairs()),
    )


def shards_behind(
    shards: int, *, earlier: Sequence[Coverage], old: Sequence[Coverage], new: Sequence[Coverage]
) -> list[ShardId]:
    """Return the shards in which a replica of the new zone lacks an entry or a saved record.

    Args:
        shards: The number of shards.
        earlier: The old zone's replicas at the moment to compare with.
        old: The old zone's replicas at present. An origin that they have dropped is not awaited.
        new: The new zone's replicas.
    """
    thens, nows, theirs = (_by_shard(replicas, shards) for replicas in (earlier, old, new))
    return [
        ShardId(shard)
        for shard in range(shards)
        if not _has_caught_up(thens[shard], nows[shard], theirs[shard])
    ]


def _has_caught_up(earlier: list[Coverage], old: list[Coverage], new: list[Coverage]) -> bool:
    entries = _merged(one.entries for one in earlier).meet(_merged(one.entries for one in old))
    records = _merged(one.records for one in earlier).meet(_merged(one.records for one in old))
    return bool(earlier and old and new) and all(
        one.is_synced
        and _merged([one.entries]).dominates(entries)
        and _merged([one.saved]).dominates(records)
        for one in new
    )


def _by_shard(replicas: Iterable[Coverage], shards: int) -> list[list[Coverage]]:
    grouped: list[list[Coverage]] = [[] for _ in range(shards)]
    for replica in replicas:
        grouped[replica.shard].append(replica)
    return grouped


def _merged(vectors: Iterable[_Vector]) -> VersionVector:
    merged = VersionVector()
    for vector in vectors:
        merged = merged.merge(VersionVector(vector))
    return merged


def _origins_with_rows(source: LWWMap) -> list[Origin]:
    table, names = source.columns.entries.table, source.columns.entries.origins
    counts = np.bincount(table.origins[: table.end], minlength=len(names))
    counts[0] = 0  # Free rows, and origins that never had a row.
    return [origin for origin in source.vector.origins() if counts[names.find(origin)]]
