"""The workload of `benchmarks.bench_store`: seeded rows, our map, and the baseline.

The baseline is the obvious implementation, and hard to beat in plain Python: a dict from 16-byte
keys to tuples. Unlike objects, tuples of numbers cause no work for the garbage collector.

As a program, it prints `bytes_per_entry` of its two arguments, which needs a fresh process.
"""

import gc
import importlib
import sys
from typing import Any

import msgpack
import numpy as np
import psutil
from numpy.typing import NDArray

from crdt import LWWMap, Origin, PackedDelta, PackedRows, Stamp, VersionVector

ORIGINS = tuple(f"zone/worker-{number}/019abc00000" for number in range(4))
HOLDERS = tuple(f"zone/gateway-{number}/019abc00000" for number in range(100))
ROWS_PER_TOPIC = 10
#: The number of rows per delta of a full state.
PART = 1 << 16
START = 1_764_000_000_000 << 16
EPOCH = 1 << 32
WALL_MS = (START >> 16) + 10_000_000

type Row = tuple[int, int, int, int, int]
type Dict = dict[bytes, Row]


class Load:
    """Generates random keys, and rows with consecutive stamps."""

    def __init__(self, entries: int, seed: int = 1) -> None:
        self.rng = np.random.default_rng(seed)
        self.topics = self.words(max(1, entries // ROWS_PER_TOPIC))
        self.stamp = START
        self.map = LWWMap(drift_ms_max=0, ids_kept=False)

    def words(self, count: int) -> NDArray[np.uint64]:
        """Return random 64-bit words."""
        return self.rng.integers(0, 1 << 64, count, dtype=np.uint64)

    def new_keys(self, count: int) -> NDArray[np.uint64]:
        """Return new keys in existing topics."""
        topics = self.topics.take(self.rng.integers(0, len(self.topics), count))
        return np.column_stack([topics, self.words(count)])

    def rows(self, keys: NDArray[np.uint64], *, older: bool = False) -> PackedRows:
        """Return one row for each key. A key always gets the same holder."""
        count = len(keys)
        first = START + 1 if older else self.stamp + 1
        if not older:
            self.stamp += count
        return PackedRows(
            keys=keys,
            stamps=np.arange(first, first + count, dtype=np.uint64),
            origins=ORIGINS,
            origin_of=self.rng.integers(0, len(ORIGINS), count),
            epochs=np.full(count, EPOCH, dtype=np.uint64),
            statuses=np.ones(count, dtype=np.uint8),
            holders=HOLDERS,
            holder_of=(keys[:, 1] % np.uint64(len(HOLDERS))).astype(np.int64),
            ids=None,
            values=None,
            fingerprint=self.map.columns.hasher.fingerprint,
        )

    def delta(self, rows: PackedRows) -> PackedDelta:
        """Return a delta that covers exactly these rows."""
        new = {}
        for place, origin in enumerate(ORIGINS):
            stamps = rows.stamps[rows.origin_of == place]
            if len(stamps):
                new[Origin(origin)] = Stamp(int(stamps.max()))
        return PackedDelta(VersionVector(), VersionVector(new), rows, Stamp(self.stamp))

    def parts(self, entries: int) -> list[bytes]:
        """Return a full state of `entries` new entries, as encoded deltas."""
        sizes = [PART] * (entries // PART) + [entries % PART]
        return [self.delta(self.rows(self.new_keys(size))).encode() for size in sizes if size]


def our_map(entries: int) -> LWWMap:
    """Return an empty map with capacity for `entries` plus 5%."""
    return LWWMap(drift_ms_max=0, capacity=entries + entries // 20, ids_kept=False)


def fill(presences: LWWMap, parts: list[bytes]) -> None:
    """Apply a full state."""
    for part in parts:
        presences.columns.apply(PackedDelta.decode(part), wall_ms=WALL_MS)


def key_bytes(keys: NDArray[np.uint64]) -> list[bytes]:
    """Convert keys to 16-byte strings."""
    raw = keys.tobytes()
    return [raw[start : start + 16] for start in range(0, len(raw), 16)]


def dict_rows(rows: PackedRows) -> list[list[Any]]:
    """Convert rows to lists of key, epoch, stamp, origin, status and holder."""
    columns = (
        key_bytes(rows.keys),
        rows.epochs.tolist(),
        rows.stamps.tolist(),
        rows.origin_of.tolist(),
        rows.statuses.tolist(),
        rows.holder_of.tolist(),
    )
    return [list(row) for row in zip(*columns, strict=True)]


def dict_blob(rows: PackedRows) -> bytes:
    """Encode rows in MessagePack, one array per row."""
    packed: bytes = msgpack.packb(dict_rows(rows))
    return packed


def dict_apply(stored: Dict, seen: list[int], blob: bytes) -> int:
    """Merge the encoded rows that `seen` does not cover, advance it, and count the changed rows."""
    changed = 0
    newest = list(seen)
    for key, epoch, stamp, origin, status, holder in msgpack.unpackb(blob):
        if stamp <= seen[origin]:
            continue
        newest[origin] = max(newest[origin], stamp)
        old = stored.get(key)
        if old is None or (epoch, stamp, origin) > old[:3]:
            stored[key] = (epoch, stamp, origin, status, holder)
            changed += 1
    seen[:] = newest
    return changed


def dict_write(stored: Dict, keys: list[bytes], status: int, first_stamp: int) -> None:
    """Write a new status for each key."""
    stamp = first_stamp
    for key in keys:
        epoch, _, _, _, holder = stored[key]
        stored[key] = (epoch, stamp, 0, status, holder)
        stamp += 1


def dict_missing(stored: Dict, seen: list[int]) -> bytes:
    """Scan all rows, and encode those that a peer with the vector `seen` is missing."""
    lacking = [[key, *row] for key, row in stored.items() if row[1] > seen[row[2]]]
    packed: bytes = msgpack.packb(lacking)
    return packed


def bytes_per_entry(kind: str, entries: int) -> float:
    """Fill "ours", "dict" or "loro", and return the growth of resident memory per entry."""
    load = Load(entries)
    # Warm up all code paths and temporary arrays, so that only the entries count below.
    ours = our_map(2 * PART)
    ours.columns.apply(load.delta(load.rows(load.new_keys(PART))), wall_ms=1 << 47)
    stored: Dict = {}
    seen = [0] * len(ORIGINS)
    del ours
    gc.collect()
    before = psutil.Process().memory_info().rss
    ours = our_map(entries if kind == "ours" else 0)
    foreign = importlib.import_module("loro").EphemeralStore(1 << 40) if kind == "loro" else None
    for start in range(0, entries, PART):
        rows = load.rows(load.new_keys(min(PART, entries - start)))
        if foreign is not None:
            for word, stamp in zip(rows.keys[:, 1].tolist(), rows.stamps.tolist(), strict=True):
                foreign.set(f"{word:016x}", {"status": 1, "stamp": stamp})
        elif kind == "ours":
            ours.columns.apply(load.delta(rows), wall_ms=1 << 47)
        else:
            dict_apply(stored, seen, dict_blob(rows))
        del rows
    gc.collect()
    return (psutil.Process().memory_info().rss - before) / entries


if __name__ == "__main__":
    print(bytes_per_entry(sys.argv[1], int(sys.argv[2])))
