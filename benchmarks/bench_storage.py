"""Measures what storage costs: CPU beside a cluster without it, and the time to start."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import shutil
import statistics
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import msgspec

from benchmarks.runner import RunContext, Runner
from crdt import Origin, Row, Stamp, VersionVector, pack_epoch
from crdt.hlc import pack_stamp
from presence_actors.actors.backup import read_backup, restore
from presence_actors.client import connect
from presence_actors.config import NO_DATA, ClusterConfig
from presence_actors.core.epochs import intent_epoch
from presence_actors.core.ids import ShardId, user_topic
from presence_actors.core.instants import WallMs
from presence_actors.core.replica.records.notifications import ACCEPTED
from presence_actors.core.shared.placement import shard_of
from presence_actors.core.stored import ShardChanges, ShardKey
from presence_actors.core.values import (
    FOR_ALL,
    INTENT_KEY,
    LAST_SEEN_KEY,
    NOTIFIED_KEY,
    Goodbye,
    IntentValue,
    LastSeenValue,
    NotifiedValue,
    encode_value,
)
from presence_actors.core.views import WorkerView
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.meters import Processes
from presence_actors.lab.bench.plan import Plan
from presence_actors.lab.bench.programs import build_c
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.bench.rooms_load import Crowd, running_crowd
from presence_actors.lab.bench.systems import OURS, running_of
from presence_actors.lab.clusters import SCRATCH_ZONE, ScratchCluster, scratch_cluster
from presence_actors.runtime.clock import SystemClock
from presence_actors.storage.record_file import RecordFile

_CLIENTS, _CHANGES_PER_SECOND = 1_000, 500
#: Sessions per second that each set an intent and then end.
VISITS_PER_SECOND: Final = 100
_SETTLE_S_MAX: Final = 600.0


class Sizes(msgspec.Struct, frozen=True):
    """The size of the measurements."""

    #: The stored users while CPU is measured, and at the measured starts.
    users: int = 100_000
    users_at_start: int = 1_000_000
    seconds: float = 4.0
    runs: int = 16
    starts: int = 3


QUICK: Final = Sizes(users=2_000, users_at_start=20_000, seconds=1.0, runs=1, starts=1)


def cpu(context: RunContext) -> list[Figure]:
    """Give two clusters the same users and the same load, in turns. One has no storage."""
    sizes, folder = QUICK if context.options.quick else Sizes(), context.folder
    generator = build_c("change_load", folder)
    write_files(folder / "users", sizes.users)
    backup = read_backup(min((folder / "users").iterdir()))
    with contextlib.ExitStack() as stack:
        sides: list[tuple[Crowd, list[str]]] = []
        for data in ("", NO_DATA):
            local = stack.enter_context(scratch_cluster(data=data))
            restore(local.cluster, backup, replace=False)
            _wait_for_records(local, sum(len(shard.records) for shard in backup))
            crowd = running_crowd(generator, OURS, running_of(local), Plan(clients=_CLIENTS))
            sides.append((stack.enter_context(crowd), local.cluster.gateway_urls))
            # A process can be connected to only one Ray at a time.
            local.cluster.disconnect()
        shares: tuple[list[float], list[float]] = ([], [])
        for run in range(sizes.runs + 1):
            for side in (run % 2, 1 - run % 2):
                shares[side].append(_cpu_share(*sides[side], sizes, run))
    # The first run warms up.
    ours, without = (one[1:] for one in shares)
    ratios = [one / other for one, other in zip(ours, without, strict=True)]
    ours_mean, without_mean = (100 * statistics.mean(one) for one in (ours, without))
    return [
        Figure("CPU, against --data none", sizes.runs, ours_mean, "% of a core", without_mean),
        Figure("ratio, best run", sizes.runs, min(ratios), ""),
        Figure("ratio, worst run", sizes.runs, max(ratios), ""),
    ]


def _cpu_share(crowd: Crowd, urls: list[str], sizes: Sizes, run: int) -> float:
    rng = random.Random(run)
    users = rng.sample(range(sizes.users), round(VISITS_PER_SECOND * sizes.seconds))

    async def visit(place: int, user: int) -> None:
        await asyncio.sleep(place / VISITS_PER_SECOND)
        async with connect(urls[place % len(urls)], f"dev:{user_name(user)}") as client:
            await client.set_intent("away", text=f"run {run}")

    async def load() -> float:
        section = asyncio.to_thread(crowd.change, _CHANGES_PER_SECOND, sizes.seconds)
        measured, _ = await asyncio.gather(
            section, asyncio.gather(*(visit(*one) for one in enumerate(users)))
        )
        return (measured.cpu_s - measured.ray_cpu_s) / measured.seconds

    return asyncio.run(load())


def start(context: RunContext) -> list[Figure]:
    """Start a cluster without records, then with many, then with other numbers of everything."""
    sizes, folder = QUICK if context.options.quick else Sizes(), context.folder
    users, data, plain = sizes.users_at_start, folder / "data", folder / "plain"
    write_files(plain, users, webhooks=False)
    size = write_files(data, users)
    starts: dict[Path, list[float]] = {folder / "empty": [], plain: [], data: []}
    memory = 0.0
    for path in [*starts] * sizes.starts:
        with _timed_start(data=str(path)) as (local, seconds):
            starts[path].append(seconds)
            memory = Processes(one.process_id for one in local.cluster.descriptions()).memory / 2
            if path == data:
                _wait_for_records(local, RECORDS_PER_USER * users)
    empty_s, plain_s, full_s = map(statistics.median, starts.values())
    with _timed_start(data=str(data), nodes=3, shards=12) as (local, moved_s):
        _wait_for_records(local, RECORDS_PER_USER * users)
    return [
        Figure("start without records", sizes.starts, empty_s, "s"),
        Figure("more to load all users", users, plain_s - empty_s, "s"),
        Figure("the same with webhook records", users, full_s - empty_s, "s"),
        Figure("more to move them to 3 nodes, 12 shards", users, moved_s - empty_s, "s"),
        Figure("file of a worker", users, size / users, "bytes per user"),
        Figure("memory of a node", users, memory / 2**20, "MiB"),
    ]


@contextlib.contextmanager
def _timed_start(**options: Any) -> Iterator[tuple[ScratchCluster, float]]:  # noqa: ANN401
    began = time.monotonic()
    with scratch_cluster(**options) as local:
        yield local, time.monotonic() - began


def _wait_for_records(local: ScratchCluster, count: int) -> None:
    """Wait until the replicas have all records.

    Raises:
        InvalidRun: Records are missing.
    """
    expected, deadline = local.cluster.config.replicas * count, time.monotonic() + _SETTLE_S_MAX
    while time.monotonic() < deadline:
        views = [one and one.view for one in local.cluster.inspect().values()]
        workers = [view for view in views if isinstance(view, WorkerView)]
        if sum(one.durable for view in workers for one in view.replicas) == expected:
            return
        time.sleep(0.5)
    raise InvalidRun(f"the replicas do not have {expected} records")


# --- the files of a stopped cluster ---------------------------------------------------------------

RECORDS_PER_USER: Final = 3
_DAY_MS: Final = 86_400_000
_INVISIBLE_EVERY: Final = 100


def user_name(number: int) -> str:
    """Return the id of a user."""
    return f"user-{number:07}"


def write_files(folder: Path, users: int, *, webhooks: bool = True) -> int:
    """Write the files of two workers that have every shard. Return the size of one in bytes.

    Each user has an intent with a text, a last-seen time and, with `webhooks`, a webhook record.
    """
    config = ClusterConfig(zone=SCRATCH_ZONE)
    at = WallMs(SystemClock().now().wall - _DAY_MS)
    origin = Origin(f"{config.zone}/w0/{at:012x}{0:016x}")
    by_shard: dict[ShardId, list[int]] = {}
    for number in range(users):
        shard = shard_of(user_topic("default", user_name(number)), shards=config.shards)
        by_shard.setdefault(shard, []).append(number)
    folder.mkdir(parents=True)
    with RecordFile(folder / f"{config.zone}.w0.sqlite") as file:
        for shard, numbers in by_shard.items():
            rows = [
                row
                for number in numbers
                for row in _records(number, origin, at)
                if webhooks or row.key[2] != NOTIFIED_KEY
            ]
            vector = VersionVector({origin: max(row.stamp for row in rows)})
            file.write([ShardChanges(ShardKey(config.shards, shard), rows, vector)])
    shutil.copy(file.path, folder / f"{config.zone}.w1.sqlite")
    os.sync()  # Otherwise the kernel would write the files during the measurement.
    return file.path.stat().st_size


def _records(number: int, origin: Origin, at: WallMs) -> Iterator[Row]:
    user, turn = user_name(number), int(number % _INVISIBLE_EVERY == 0)
    intent = IntentValue("dnd", f"back at {number % 24}:00", "", None)
    if turn:
        intent = IntentValue("invisible", "", "", None, Goodbye(at, "left"))
    records: tuple[tuple[str, int, str, IntentValue | LastSeenValue | NotifiedValue], ...] = (
        (INTENT_KEY, intent_epoch(turn, at), FOR_ALL * turn, intent),
        (LAST_SEEN_KEY, at, "", LastSeenValue(at, "left")),
        (NOTIFIED_KEY, pack_epoch(1, ACCEPTED), "", NotifiedValue("offline", ACCEPTED, "dnd", at)),
    )
    for place, (kind, epoch, holder, value) in enumerate(records):
        stamp = Stamp(pack_stamp(at, 0) + RECORDS_PER_USER * number + place)
        key = (user_topic("default", user), user, kind)
        yield Row(key, stamp, origin, epoch, 1, holder, encode_value(value))


if __name__ == "__main__":
    Runner("Storage", [cpu, start], quick="one short run with few users").run()
