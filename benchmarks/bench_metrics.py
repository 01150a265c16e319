"""Measures what metrics cost: the counting on the path of a change, and one scrape.

    python -m benchmarks.bench_metrics [--quick] [--json FILE]

README.md in this folder explains each figure and how it is measured. No process is left running.
"""

from __future__ import annotations

import argparse
import http.client
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import msgspec
from rich.console import Console

from benchmarks.bench_storage import write_files
from crdt import Origin, Row
from crdt.hlc import pack_stamp
from presence_actors.core.gateway.topics.rooms import RoomView
from presence_actors.core.gateway.topics.schedule import ChangeDelays
from presence_actors.core.ids import ConnectionId, ShardId, Topic, ZoneId
from presence_actors.core.instants import WallMs
from presence_actors.core.values import EntryStatus, EntryValue, encode_value, entry_of
from presence_actors.lab.bench.errors import InvalidRun
from presence_actors.lab.bench.figures import Figure, print_figures, write_figures
from presence_actors.lab.bench.local_cluster import default_config, running_cluster

_CHANGES: Final = 1_000_000
_SCRAPES: Final = 50
#: The numbers of stored users and of shards.
_CLUSTERS: Final = ((1_000_000, 16), (0, 256))
_QUICK: Final = ((1_000, 16),)


def measure_change() -> Figure:
    """Time the measurement of a delay in a loop, for changes that each get a frame of their own."""
    view = RoomView(Topic("default/room:lobby"), ShardId(0))
    view.loaded, view.subscribers.live[ConnectionId(1)] = True, None
    key, stamp, origin = (view.topic, "alice", "s1"), pack_stamp(1, 0), Origin("a/w0/01")
    values = (encode_value(EntryValue(WallMs(1), "web", {"at": at})) for at in range(2))
    rows = [Row(key, stamp, origin, 0, EntryStatus.ONLINE, "a/g0/01", value) for value in values]
    changes = [(row, entry_of(row, ref=None)) for row in rows] * (_CHANGES // len(rows))
    delays, began = ChangeDelays(ZoneId("a")), time.process_time()
    for row, entry in changes:
        delays.note_merged(view, row)
        view.published.entries[key] = entry
        delays.note_ticked(view, WallMs(20))
    cpu_s = time.process_time() - began
    if sum(delays.by_zone[ZoneId("a")].counts) != _CHANGES:
        raise InvalidRun("some changes were not measured")
    return Figure("CPU per change and subscribing gateway", _CHANGES, 1e6 * cpu_s / _CHANGES, "µs")


def measure_scrape(*, users: int, shards: int) -> list[Figure]:
    """Scrape one gateway of two nodes, and subtract the CPU of an equally long idle time."""
    with tempfile.TemporaryDirectory(prefix="presence-bench-") as name:
        data = Path(name) / "data"
        write_files(data, msgspec.structs.replace(default_config(), shards=shards), users)
        with running_cluster(shards=shards, data=str(data), metrics_port=0) as local:
            url = next(one.metrics_url for one in local.cluster.descriptions() if one.metrics_url)
            processes = local.groups()["all"]
            time.sleep(5)
            processes.start()
            series, incomplete = _scrape(urlsplit(url).netloc)
            busy = processes.used()
            processes.start()
            time.sleep(busy.seconds)
            cpu_s = busy.cpu_s - processes.used().cpu_s
    case = f"{users:,} users, {shards:,} shards"
    return [
        Figure(f"CPU per scrape, {case}", _SCRAPES, 1e3 * cpu_s / _SCRAPES, "ms"),
        Figure(f"time per scrape, {case}", _SCRAPES, 1e3 * busy.seconds / _SCRAPES, "ms"),
        Figure(f"scrapes that missed a seat, {case}", _SCRAPES, incomplete, ""),
        Figure(f"series, {case}", 1, series, ""),
    ]


def _scrape(address: str) -> tuple[int, int]:
    """Scrape repeatedly. Return the number of series, and of scrapes that a seat did not answer."""
    series = incomplete = 0
    with closing(http.client.HTTPConnection(address)) as connection:
        for _ in range(_SCRAPES):
            connection.request("GET", "/metrics")
            lines = connection.getresponse().read().decode().splitlines()
            series = max(series, sum(not line.startswith("#") for line in lines))
            seats = [line for line in lines if line.startswith("presence_seat_up")]
            incomplete += any(line.endswith(" 0.0") for line in seats)
    return series, incomplete


def main() -> None:
    """Measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--quick", action="store_true", help="one small cluster")
    parser.add_argument("--json", type=Path, help="write the figures to this file")
    options = parser.parse_args()
    figures = [measure_change()]
    for users, shards in _QUICK if options.quick else _CLUSTERS:
        figures += measure_scrape(users=users, shards=shards)
    print_figures("metrics", figures, Console(highlight=False, markup=False))
    if options.json is not None:
        write_figures(figures, options.json)


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
