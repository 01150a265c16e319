"""Measures the CPU, memory and bytes of a real cluster under workloads of the capacity model."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import msgspec
import psutil
import uvloop

from benchmarks.plan_load import Population
from crdt import Rows, VersionVector
from presence_actors.actors.backup import restore
from presence_actors.bench.errors import InvalidRun
from presence_actors.bench.local_cluster import LocalCluster, running_cluster
from presence_actors.bench.processes import Processes
from presence_actors.capacity.costs import Resource
from presence_actors.capacity.inputs import Size, Workload
from presence_actors.config import Knobs
from presence_actors.core.ids import ShardId, user_topic
from presence_actors.core.replica.user_records import last_seen_record
from presence_actors.core.stored import Restored, Sessions, ShardKey, StoredShard
from presence_actors.runtime.clock import SystemClock

__all__ = ["Run", "Sample", "Trial", "measure"]

#: Lets batches and caches reach their steady state before a section.
_WARM_UP_S: Final = 0.5
#: Lets a new cluster finish its first saves and syncs.
_START_S: Final = 1.5
_IDLE_S: Final = 3.0
#: A cluster is quiet when its CPU use is below this multiple of its idle use.
_QUIET: Final = 1.5
_SETTLE_S_MAX: Final = 20.0


class Trial(NamedTuple):
    """One cluster, and its sections. Workloads with equal users and rooms share their clients."""

    size: Size
    workloads: Sequence[Workload]
    seconds: float
    beat_ms: int = Knobs().gateway_beat_ms
    linger_ms: int = Knobs().interest_linger_ms


class Sample(msgspec.Struct, frozen=True, kw_only=True):
    """The use of all nodes in one section. All but memory are per second."""

    workload: Workload
    #: How long the workload ran, with its warm-up.
    age_s: float
    use: dict[Resource, float]
    #: How much the memory grew while the clients connected, and then while the workload ran.
    #: The first is None if an earlier section connected them.
    connected_bytes: int | None = None
    grown_bytes: int = 0


class Run(msgspec.Struct, frozen=True, kw_only=True):
    """The results of a trial."""

    size: Size
    beat_ms: int
    idle: Sample
    samples: list[Sample]
    #: Ray's own processes and the supervisor, while the cluster is idle.
    ray_cores: float
    ray_memory_bytes: int
    #: The share of the machine's CPU that was in use meanwhile, by any process.
    machine_share: float


def measure(trial: Trial, report: Callable[[str], None]) -> Run:
    """Start a cluster, and measure it without clients and under each workload.

    Raises:
        InvalidRun: A request, connection or process was lost.
    """
    size = trial.size
    # With long leases, the clients of other sections cost nothing.
    knobs = Knobs(
        heartbeat_ms=600_000,
        client_lease_ms=1_200_000,
        gateway_beat_ms=trial.beat_ms,
        interest_linger_ms=trial.linger_ms,
    )
    report(f"nodes {size.nodes}, shards {size.shards}, replicas {size.replicas}")
    with running_cluster(
        nodes=size.nodes, shards=size.shards, replicas=size.replicas, knobs=knobs, metrics_port=0
    ) as local:
        return uvloop.run(_Meter(local, trial, report).run())


class _Meter:
    def __init__(self, local: LocalCluster, trial: Trial, report: Callable[[str], None]) -> None:
        self._local, self._trial, self._report = local, trial, report
        self._ports = local.ports()
        self._nodes = local.gateways_at(self._ports)
        self._populations: dict[Workload, Population] = {}

    async def run(self) -> Run:
        await asyncio.sleep(_START_S)
        groups = self._local.groups()
        ray = Processes((groups["all"].ids | groups["ray"].ids) - self._nodes.ids, may_exit=True)
        psutil.cpu_percent()
        idle = await self._section(Workload(users=0), Population("", Workload(users=0), []))
        ray_cores, ray_memory = ray.used().share, ray.memory
        machine_share, samples = psutil.cpu_percent() / 100, []
        try:
            # All clients connect first. Otherwise they would reuse the memory that a section freed.
            grown = [await self._connect(workload, idle) for workload in self._trial.workloads]
            for workload, connected in zip(self._trial.workloads, grown, strict=True):
                sample = await self._section(workload, self._populations[_at_rest(workload)])
                samples.append(msgspec.structs.replace(sample, connected_bytes=connected))
                await self._settle(idle)
        finally:
            for population in self._populations.values():
                population.close()
        return Run(
            size=self._trial.size,
            beat_ms=self._trial.beat_ms,
            idle=idle,
            samples=samples,
            ray_cores=ray_cores,
            ray_memory_bytes=ray_memory,
            machine_share=machine_share,
        )

    async def _connect(self, workload: Workload, idle: Sample) -> int | None:
        """Connect the workload's clients if they are new, and return the growth of memory."""
        if _at_rest(workload) in self._populations:
            return None
        before, began = self._nodes.memory, time.monotonic()
        population = Population(f"p{len(self._populations)}", workload, self._ports)
        self._populations[_at_rest(workload)] = population
        if population.stored:
            self._store(population.stored)
            await self._settle(idle)
        await population.connect()
        await population.settle()
        await self._settle(idle)
        self._report(f"  {workload.users:,} users connected in {time.monotonic() - began:.0f} s")
        return self._nodes.memory - before

    def _store(self, users: list[str]) -> None:
        """Give each user a last seen."""
        at = SystemClock().now().wall
        rows = [last_seen_record(user_topic("default", user), user, at, "left") for user in users]
        backup = StoredShard(
            ShardKey(1, ShardId(0)), Rows.of(rows), VersionVector(), Sessions([], {})
        )
        if restore(self._local.cluster, [backup], replace=False)[Restored.VOID]:
            raise InvalidRun("a replica refused a last seen")

    async def _settle(self, idle: Sample) -> None:
        """Wait until the nodes have worked off their backlog."""
        deadline = time.monotonic() + _SETTLE_S_MAX
        while time.monotonic() < deadline:
            self._nodes.start()
            await asyncio.sleep(0.25)
            if self._nodes.used().share < _QUIET * idle.use["cpu_us"] / 1e6 + 0.05:
                return

    async def _section(self, workload: Workload, population: Population) -> Sample:
        # An inspection reads every entry, so the links are read before and after the load.
        link_bytes = self._link_bytes()
        memory_before, began = self._nodes.memory, time.monotonic()
        playing = asyncio.create_task(population.play(workload))
        await asyncio.sleep(_WARM_UP_S)
        client_bytes = population.bytes
        self._nodes.start()
        await asyncio.sleep(self._trial.seconds if workload.users else _IDLE_S)
        cpu, memory = self._nodes.used(), self._nodes.memory
        client_bytes, age_s = population.bytes - client_bytes, time.monotonic() - began
        playing.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await playing
        await population.settle()
        self._report(f"  {cpu.share:.2f} cores")
        use: dict[Resource, float] = {
            "cpu_us": round(cpu.share * 1e6),
            "memory_bytes": memory,
            "client_bytes": round(client_bytes / cpu.seconds),
            "link_bytes": round((self._link_bytes() - link_bytes) / age_s),
        }
        grown = memory - memory_before
        return Sample(workload=workload, age_s=round(age_s, 1), use=use, grown_bytes=grown)

    def _link_bytes(self) -> int:
        """Return the bytes that all peer links have sent. A scrape of metrics would add its own."""
        sent = 0
        for name, seat in self._local.cluster.inspect().items():
            if seat is None:
                raise InvalidRun(f"{name} does not respond")
            sent += sum(link.bytes_out for link in seat.links)
        return sent


def _at_rest(workload: Workload) -> Workload:
    return msgspec.structs.replace(
        workload, changes_per_s=0.0, status_changes_per_s=0.0, session_s=None, heartbeat_s=None
    )
