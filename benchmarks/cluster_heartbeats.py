"""Measures heartbeats on one gateway, alternating with two servers that only reply."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from statistics import median
from typing import Final

import msgspec

from benchmarks.cluster_plan import ROOM_SIZE, Plan
from benchmarks.load import Load
from benchmarks.yardsticks import Kind, Yardstick
from presence_actors.lab.bench.commands import Connect, HeartbeatLoad, Idle, Saturate
from presence_actors.lab.bench.local_cluster import LocalCluster
from presence_actors.lab.bench.meters import Processes
from presence_actors.lab.bench.service import Service

__all__ = ["Beats", "Heartbeats", "measure_heartbeats"]

_BASELINES: Final[tuple[Kind, ...]] = ("counting", "echo")


class Beats(msgspec.Struct, frozen=True, kw_only=True):
    """The cost of heartbeats for one server."""

    cpu_us: float
    sent: int
    #: The throughput at saturation.
    per_second: float
    answered: int
    #: The share of a core used at saturation, by the server and by the load generator.
    server_share: float
    load_share: float


class Heartbeats(msgspec.Struct, frozen=True, kw_only=True):
    """The medians of the rates and the sums of the counts, over all runs."""

    gateway: Beats
    counting: Beats
    echo: Beats
    #: The counting server's memory per connection.
    counting_bytes: float


class _Server:
    """Connects clients to one server, and measures its heartbeats."""

    def __init__(self, load: Load, process: Processes, connect: Connect) -> None:
        self._service = Service(load, {"all": process})
        (self._port,) = connect.ports
        memory = process.memory
        self._service.section(connect)
        self.connection_bytes = (process.memory - memory) / connect.clients
        self._idle_share = 0.0
        self._runs: list[Beats] = []

    def measure_idle(self, seconds: float) -> None:
        """Measure the CPU use that `measure` subtracts."""
        self._idle_share = self._service.section(Idle(seconds)).usage["all"].share

    def measure(self, rate: float, seconds: float) -> None:
        """Measure once: first at a fixed rate, then at saturation."""
        beats = self._service.section(HeartbeatLoad(self._port, rate, seconds))
        flood = self._service.section(Saturate(self._port, seconds))
        used = beats.usage["all"]
        self._runs.append(
            Beats(
                cpu_us=(used.cpu_s - self._idle_share * used.seconds) * 1e6 / beats.result.sent,
                sent=beats.result.sent,
                per_second=flood.result.received / seconds,
                answered=flood.result.received,
                server_share=flood.usage["all"].cpu_s / seconds,
                load_share=flood.result.cpu_s / seconds,
            )
        )

    @property
    def result(self) -> Beats:
        """The summary of all runs."""
        runs = self._runs
        return Beats(
            cpu_us=median(run.cpu_us for run in runs),
            sent=sum(run.sent for run in runs),
            per_second=median(run.per_second for run in runs),
            answered=sum(run.answered for run in runs),
            server_share=median(run.server_share for run in runs),
            load_share=median(run.load_share for run in runs),
        )


def measure_heartbeats(
    plan: Plan, cluster: LocalCluster, step: Callable[[str], None]
) -> Heartbeats:
    """Load only one gateway, because each baseline server is a single process."""
    assert plan.heartbeats is not None
    step("heartbeats: connecting")
    ports = cluster.ports()
    clients = plan.clients // len(ports)
    with contextlib.ExitStack() as stack:
        loads = [stack.enter_context(contextlib.closing(Load())) for _ in range(3)]
        # These clients are additional users in additional rooms.
        connect = Connect(ports[:1], clients, ROOM_SIZE, first=plan.clients)
        servers = [_Server(loads[0], cluster.gateways_at(ports[:1]), connect)]
        for load, kind in zip(loads[1:], _BASELINES, strict=True):
            yardstick = stack.enter_context(contextlib.closing(Yardstick(kind)))
            connect = Connect([yardstick.port], clients, plain=kind == "echo")
            servers.append(_Server(load, Processes([yardstick.process_id]), connect))
        gateway, counting, echo = servers
        gateway.measure_idle(plan.heartbeat_s)
        for number in range(1, plan.runs + 1):
            step(f"heartbeats: run {number} of {plan.runs}")
            for server in servers:
                server.measure(plan.heartbeats, plan.heartbeat_s)
    return Heartbeats(
        gateway=gateway.result,
        counting=counting.result,
        echo=echo.result,
        counting_bytes=counting.connection_bytes,
    )
