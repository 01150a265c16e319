"""Compares the map with a dict of tuples and, if installed, with loro and pycrdt.

Measures CPU time on one core. Both sides of a ratio are measured in the same run, on the same rows.
A figure is the median of several repeats after a warm-up, and a ratio is the baseline divided by
our figure.

The dict merges by the same order, but has no indexes or log. The map is preallocated. The warm-up
hides that a virtual machine makes the first use of memory slow; a deployment can meet that cost.

The bulk figures and the memory are without the full keys and values that the service keeps. Its
everyday changes come a few rows at a time, so the `one_row` figures describe them better.
"""

import gc
import importlib
import importlib.util
import os
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from benchmarks.runner import RunContext, Runner, cpu_ns
from benchmarks.store_load import (
    EPOCH,
    HOLDERS,
    ORIGINS,
    WALL_MS,
    Dict,
    Load,
    dict_apply,
    dict_blob,
    dict_missing,
    dict_write,
    fill,
    key_bytes,
    our_map,
)
from crdt import (
    Delta,
    KeyHasher,
    LWWMap,
    Origin,
    PackedDelta,
    PackedRows,
    Row,
    Rows,
    Stamp,
    VersionVector,
)
from crdt.table.indexes import KeyIndex
from presence_actors.errors import UsageError
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.results import Skipped

BATCH = 10_000
MISSING = 1_000
REPEATS = 7
SCANS = 3
#: The largest size at which other stores are measured.
OTHERS_MAX = 1_000_000
QUICK = (20_000,)
FULL = (100_000, 1_000_000, 10_000_000)
MINE = Origin(ORIGINS[0])


def median(measure: Callable[[], float], repeats: int = REPEATS, *, warm_up: int = 1) -> float:
    """Return the median of `repeats` measurements, after `warm_up` discarded ones."""
    for _ in range(warm_up):
        measure()
    return statistics.median(measure() for _ in range(repeats))


class Bench:
    """Measures our map and the dict, both filled with the same rows."""

    def __init__(self, entries: int) -> None:
        self.n = entries
        self.results: list[Figure] = []
        self.load = Load(entries)
        self.parts = self.load.parts(entries)
        self.ours = LWWMap(drift_ms_max=0)
        self.theirs: Dict = {}
        #: The number of warm-up batches, enough to touch each page of either side about ten times.
        #: Under a hypervisor, a page that was idle for a minute costs microseconds on its next use,
        #: without a page fault that could be counted.
        self.warm_up = max(1, entries // BATCH // 10)
        #: The dict's version vector: the newest stamp of each origin.
        self.seen = [0] * len(ORIGINS)

    def note(self, name: str, value: float, unit: str, baseline: float | None = None) -> None:
        """Record a figure."""
        self.results.append(Figure(name, self.n, value, unit, baseline, is_gain=True))

    def compare(self, name: str, ours: Callable[[], float], theirs: Callable[[], float]) -> None:
        """Measure our map and then the dict, and record the figure."""
        mine = median(ours, warm_up=self.warm_up)
        self.note(name, mine, "ns/row", median(theirs, warm_up=self.warm_up))

    def keys(self, count: int) -> Any:  # noqa: ANN401
        """Return the keys of `count` distinct random rows of our map."""
        rows = self.load.rng.choice(self.n, count, replace=False) + 1
        return self.ours.columns.entries.table.keys_of(rows)

    def bootstrap(self) -> None:
        """Measure loading a full state into an empty replica. This fills the map and the dict."""
        times = []
        for _ in range(SCANS):
            del self.ours
            gc.collect()
            self.ours = our_map(self.n)
            times.append(cpu_ns(lambda: fill(self.ours, self.parts)) / self.n)
        blobs = [dict_blob(PackedDelta.decode(part).rows) for part in self.parts]
        self.parts.clear()
        baselines = []
        for _ in range(SCANS):
            self.theirs, self.seen = {}, [0] * len(ORIGINS)
            took = sum(cpu_ns(partial(dict_apply, self.theirs, self.seen, blob)) for blob in blobs)
            baselines.append(took / self.n)
        self.note("bootstrap", statistics.median(times), "ns/row", statistics.median(baselines))

    def batch(self) -> PackedRows:
        """Return 10,000 rows: 90% newer versions of stored entries, 5% new, 5% older versions."""
        load = self.load
        newer = load.rows(np.concatenate([self.keys(BATCH * 9 // 10), load.new_keys(BATCH // 20)]))
        older = load.rows(self.keys(BATCH // 20), older=True)
        _, first = np.unique(
            np.concatenate([newer.keys[:, 1], older.keys[:, 1]]), return_index=True
        )
        first.sort()
        return PackedRows(
            keys=np.concatenate([newer.keys, older.keys]),
            stamps=np.concatenate([newer.stamps, older.stamps]),
            origins=ORIGINS,
            origin_of=np.concatenate([newer.origin_of, older.origin_of]),
            epochs=np.full(len(newer) + len(older), EPOCH, dtype=np.uint64),
            statuses=np.concatenate([newer.statuses, older.statuses]),
            holders=HOLDERS,
            holder_of=np.concatenate([newer.holder_of, older.holder_of]),
            ids=None,
            values=None,
            fingerprint=newer.fingerprint,
        ).take(first)

    def apply_delta(self) -> None:
        """Measure applying an encoded delta (decode, merge, indexes, log), and the codec alone."""
        counted = 2 * REPEATS
        deltas = [self.load.delta(self.batch()) for _ in range(self.warm_up + counted)]
        encoded = [delta.encode() for delta in deltas]
        blobs = [dict_blob(delta.rows) for delta in deltas]
        count = len(deltas[0].rows)
        wire = median(lambda: cpu_ns(deltas[0].encode)) + median(
            lambda: cpu_ns(lambda: PackedDelta.decode(encoded[0]))
        )
        ours = [cpu_ns(partial(fill, self.ours, [blob])) for blob in encoded]
        theirs = [cpu_ns(partial(dict_apply, self.theirs, self.seen, blob)) for blob in blobs]
        self.note(
            "apply_delta",
            statistics.median(ours[-counted:]) / count,
            "ns/row",
            statistics.median(theirs[-counted:]) / count,
        )
        self.note("wire_encode_decode", wire / count, "ns/row")
        self.note("wire_bytes", len(encoded[0]) / count, "B/row", len(blobs[0]) / count)

    def extract_missing_1k(self) -> None:
        """Measure extracting and encoding the 1,000 rows that a peer is missing."""
        columns = self.ours.columns

        def ours() -> float:
            seen, after = self.ours.vector, self.ours.log_position
            written = self.load.delta(self.load.rows(self.keys(MISSING)))
            columns.apply(written, wall_ms=WALL_MS)

            def extract() -> bytes:
                packed, _, _ = columns.missing(seen, after=after)
                return PackedDelta(seen, columns.vector, packed, written.clock).encode()

            return cpu_ns(extract)

        keys = self.keys(MISSING)
        seen = [self.load.stamp] * len(ORIGINS)
        dict_write(self.theirs, key_bytes(keys), 1, self.load.stamp + 1)
        theirs = statistics.median(
            cpu_ns(lambda: dict_missing(self.theirs, seen)) for _ in range(SCANS)
        )
        self.note("extract_missing_1k", median(ours, 31) / 1e3, "us", theirs / 1e3)

    def bytes_per_entry(self) -> None:
        """Measure the growth of resident memory, with a separate process for each store."""
        self.note("bytes_per_entry", memory("ours", self.n), "B", memory("dict", self.n))

    def one_row(self) -> None:
        """Measure single-row calls with full keys."""
        presences = LWWMap(drift_ms_max=0, hasher=KeyHasher(b"secret"))
        count = 2_000
        keys = [(f"room:{number % 200}", f"user-{number}", "s") for number in range(count)]
        deltas = [
            Delta(
                VersionVector(),
                VersionVector({MINE: Stamp(self.load.stamp + number)}),
                Rows.of([Row(key, Stamp(self.load.stamp + number), MINE, 0, 1, "g", b"value")]),
                Stamp(self.load.stamp + number),
            )
            for number, key in enumerate(keys * 2, 1)
        ]

        def apply() -> float:
            nonlocal presences
            presences = LWWMap(drift_ms_max=0, hasher=KeyHasher(b"secret"))
            return cpu_ns(lambda: [presences.apply(delta, wall_ms=WALL_MS) for delta in deltas])

        self.note("one_row_apply", median(apply) / len(deltas) / 1e3, "us")
        get = median(lambda: cpu_ns(lambda: [presences.get(key) for key in keys]))
        self.note("one_row_get", get / count / 1e3, "us")

    def growth_pause(self) -> None:
        """Measure the longest call while a map grows from empty without preallocation."""
        presences = LWWMap(drift_ms_max=0, ids_kept=False)
        sizes = [BATCH] * (self.n // BATCH)
        parts = [self.load.delta(self.load.rows(self.load.new_keys(size))) for size in sizes]
        apply = presences.columns.apply
        # Freeze the heap. Otherwise garbage collection of the dict would count as our pause.
        gc.collect()
        gc.freeze()
        pauses = [cpu_ns(partial(apply, part, wall_ms=WALL_MS)) for part in parts]
        gc.unfreeze()
        self.note("growth_pause", max(pauses) / 1e6, "ms")

    def turnover(self) -> None:
        """Compare lookups in a fresh index and after every key has been replaced 20 times."""
        load, n = self.load, self.n
        keys = np.zeros((n + 1, 2), dtype=np.uint64)
        keys[1:] = load.new_keys(n)
        every = np.arange(1, n + 1)
        index = KeyIndex(keys, capacity=n)
        index.insert(keys[1:], every)

        def look_up() -> float:
            query = keys.take(load.rng.integers(1, n + 1, BATCH), axis=0)
            return cpu_ns(lambda: index.find(query)) / BATCH

        fresh = median(look_up, 31)
        turns = 20
        share = max(1, n // 10)
        for turn in range(turns * n // share):
            rows = every[turn % 10 * share : turn % 10 * share + share]
            index.delete(keys.take(rows, axis=0), rows)
            keys[rows] = load.new_keys(len(rows))
            index.insert(keys.take(rows, axis=0), rows)
        self.note("index_after_turnovers", median(look_up, 31), "ns/row", fresh)

    def run(self, context: RunContext) -> list[Figure]:
        """Run all measurements."""
        steps = [
            self.bootstrap,
            self.apply_delta,
            self.extract_missing_1k,
            self.one_row,
            self.growth_pause,
            self.bytes_per_entry,
        ]
        # With ten million entries, 20 turnovers take minutes and show nothing new.
        if self.n <= 1_000_000 and not context.options.quick:
            steps.append(self.turnover)
        for step in steps:
            context.step(f"{step.__name__}, {self.n:,}")
            step()
        return self.results


def memory(kind: str, entries: int) -> float:
    """Return the bytes per entry, measured in a fresh process."""
    command = [sys.executable, "-m", "benchmarks.store_load", kind, str(entries)]
    # Make malloc release freed memory. Otherwise the warm-up's memory would be reused uncounted.
    environment = os.environ | {
        "MALLOC_MMAP_THRESHOLD_": "65536",
        "MALLOC_TRIM_THRESHOLD_": "65536",
    }
    done = subprocess.run(command, capture_output=True, text=True, check=True, env=environment)
    return float(done.stdout)


def _sizes(context: RunContext) -> Sequence[int]:
    sizes: Sequence[int] = context.options.entries or (QUICK if context.options.quick else FULL)
    if min(sizes) < BATCH:
        raise UsageError(f"--entries must be at least {BATCH:,}, the size of one batch")
    return sizes


def ours_and_dict(context: RunContext) -> Iterator[Figure]:
    """Measure our map and the dict at each size."""
    for size in _sizes(context):
        yield from Bench(size).run(context)
        gc.collect()


# Other stores do less work than a map with version vectors, or different work, so only the named
# operation is comparable.


def _installed(name: str) -> Any:  # noqa: ANN401  # optional, so without types
    if importlib.util.find_spec(name) is None:
        raise Skipped(f"{name} is not installed")
    return importlib.import_module(name)


def loro(context: RunContext) -> Iterator[Figure]:
    """Measure applying 10,000 newer rows to an `EphemeralStore`."""
    entries = min(OTHERS_MAX, max(_sizes(context)))
    new_store = partial(_installed("loro").EphemeralStore, 1 << 40)
    store, times = new_store(), []
    for number in range(entries):
        store.set(f"{number:016x}", {"status": 1, "stamp": number})
    for turn in range(5):
        source = new_store()
        for number in range(0, entries, entries // BATCH)[:BATCH]:
            source.set(f"{number:016x}", {"status": 2 + turn, "stamp": number})
        times.append(cpu_ns(partial(store.apply, source.encode_all())) / BATCH)
    yield Figure("loro_apply", entries, statistics.median(times), "ns/row")
    if not context.options.quick:
        yield Figure("loro_bytes_per_entry", entries, memory("loro", entries), "B")


def pycrdt(context: RunContext) -> Iterator[Figure]:
    """Measure applying one user's new state to an `Awareness`, over 2,000 updates."""
    library, entries = _installed("pycrdt"), min(OTHERS_MAX, max(_sizes(context)))
    source, target, blobs = library.Awareness(library.Doc()), library.Awareness(library.Doc()), []
    for number in range(2_000):
        source.set_local_state({"status": number})
        blobs.append(source.encode_awareness_update([source.client_id]))
    spent = cpu_ns(lambda: [target.apply_awareness_update(blob, "peer") for blob in blobs])
    yield Figure("pycrdt_apply_one", entries, spent / len(blobs), "ns/row")


def plot(results: list[Figure], path: Path) -> None:
    """Save a bar chart of the ratios by operation and size."""
    if importlib.util.find_spec("matplotlib") is None:
        raise SystemExit('--plot needs matplotlib: pip install -e ".[bench]"')
    matplotlib: Any = importlib.import_module("matplotlib")
    matplotlib.use("Agg")
    pyplot: Any = importlib.import_module("matplotlib.pyplot")
    compared = [result for result in results if result.ratio is not None]
    if not compared:
        raise SystemExit("--plot needs the section ours_and_dict")
    names = list(dict.fromkeys(result.name for result in compared))
    sizes = sorted({result.n for result in compared})
    figure, axes = pyplot.subplots(figsize=(10, 5), layout="constrained")
    width = 0.8 / len(sizes)
    for place, size in enumerate(sizes):
        ratio_of = {result.name: result.ratio for result in compared if result.n == size}
        heights = [ratio_of.get(name) or 0 for name in names]
        axes.barh(
            [at + place * width for at in range(len(names))],
            heights,
            width,
            label=f"{size:,} entries",
        )
    axes.set_yticks([at + 0.4 - width / 2 for at in range(len(names))], names)
    axes.set_xscale("log")
    axes.axvline(1, color="black", linewidth=0.8)
    axes.set_xlabel("times cheaper than a dict of tuples")
    axes.legend()
    figure.savefig(path)


if __name__ == "__main__":
    runner = Runner(
        "The columnar map with n entries; ratios are how many times cheaper than a dict of tuples",
        [ours_and_dict, loro, pycrdt],
        quick="small and under a minute",
    )
    runner.add_argument("--entries", type=int, nargs="+", metavar="N", help="sizes of the map")
    runner.add_argument("--plot", type=Path, metavar="FILE", help="plot the ratios to FILE")
    figures = runner.run()
    if plot_file := runner.parse_args().plot:
        plot(figures, plot_file)
