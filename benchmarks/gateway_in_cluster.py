"""The rows of the gateway's benchmark that need a whole cluster on Ray."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

import numpy as np

from benchmarks.crowd import Clients
from benchmarks.gateway_rows import Aim, Row
from presence_actors.lab.bench.local_cluster import running_cluster

__all__ = ["ClusterPlan", "cluster_rows"]

_ROOM_SIZE: Final = 20
_BACK_S: Final = 20.0


class ClusterPlan(Protocol):
    """The part of the plan that this module uses."""

    @property
    def cluster_clients(self) -> int:
        """The number of clients, in rooms of 20."""
        ...

    @property
    def cluster_rate(self) -> float:
        """Changes per second."""
        ...

    @property
    def cluster_s(self) -> float:
        """The duration of the change load."""
        ...


def cluster_rows(plan: ClusterPlan, report: Callable[[str], None]) -> list[Row]:
    """Measure the latency of changes through a cluster, and the recovery from a gateway kill."""
    return [*_changes(plan, report), *_gateway_kill(plan, report)]


def _changes(plan: ClusterPlan, report: Callable[[str], None]) -> list[Row]:
    clients_count, rate = plan.cluster_clients, plan.cluster_rate
    clients = Clients()
    try:
        report("starting the cluster")
        with running_cluster(gateways=1) as local:
            (port,) = local.ports()
            report(f"{clients_count:,} clients connect")
            opened = clients("open", ports=[port], count=clients_count, room_size=_ROOM_SIZE)
            clients("change_rooms", seconds=3.0, rate=rate, room_size=_ROOM_SIZE)
            report(f"{rate:,.0f} changes/s")
            processes = local.gateways_at([port])
            done = clients("change_rooms", seconds=plan.cluster_s, rate=rate, room_size=_ROOM_SIZE)
            share = processes.used().cpu_s / done.seconds
    finally:
        clients.close()
    late = np.frombuffer(done.times, dtype=np.int64) / 1e6
    name = f"{rate:,.0f} changes/s, {clients_count:,} clients in rooms of {_ROOM_SIZE}"
    expected = round(rate * plan.cluster_s) * _ROOM_SIZE
    return [
        Row(f"{clients_count:,} connect and join", opened.opened, opened.seconds, "s"),
        Row(f"{name}, p50", len(late), float(np.percentile(late, 50)), "ms"),
        Row(f"{name}, p99", len(late), float(np.percentile(late, 99)), "ms", aim=Aim(100.0)),
        Row("cluster, missing deliveries", expected, expected - len(late), "", aim=Aim(0)),
        Row("cluster, CPU of the gateway", 1, share, "cores"),
        Row("cluster, CPU of the load", 1, done.cpu_s / done.seconds, "cores"),
        Row("cluster, final lateness of the load", 1, done.late / 1e6, "ms"),
    ]


def _gateway_kill(plan: ClusterPlan, report: Callable[[str], None]) -> list[Row]:
    count = plan.cluster_clients
    clients, watchers = Clients(), Clients()
    try:
        report("starting the cluster")
        with running_cluster(gateways=2) as local:
            first, second = local.ports()
            report(f"{count:,} clients connect")
            clients("open", ports=[first], count=count, room_size=_ROOM_SIZE)
            watchers(
                "open",
                ports=[second],
                count=count // _ROOM_SIZE,
                room_size=1,
                joins=False,
                prefix="watcher",
            )
            watchers("listen", seconds=2.0)
            report("their gateway is killed")
            watchers.start("listen", seconds=_BACK_S + 25.0)
            local.cluster.kill_gateway(0, hard=True)
            back = clients("reconnect", port=second, jitter_s=10.0, count=count, within_s=60.0)
            watched = watchers.finish()
    finally:
        clients.close()
        watchers.close()
    return [
        Row(
            f"gateway killed, {count:,} sessions resumed",
            back.opened,
            back.seconds if back.opened >= count else float("inf"),
            "s",
            aim=Aim(_BACK_S),
        ),
        Row(
            "gateway killed, subscribers received",
            count // _ROOM_SIZE,
            watched.diffs,
            "diffs",
            aim=Aim(0),
        ),
    ]
