"""The answer of `presence plan`. Its fields are the keys of the JSON output."""

from __future__ import annotations

from typing import Final

import msgspec

from presence_actors.capacity.costs import Costs
from presence_actors.capacity.inputs import Hardware, Workload
from presence_actors.capacity.planner import MESH, Limit, Plan, Planner

__all__ = ["Assumptions", "Report", "Result", "Shortfall", "report_on"]

#: {share in the report: its terms}.
_CPU: Final = {
    "connects": ("connect", "subscribe", "bulk_row", "watch", "lookup", "loaded_record"),
    "heartbeats": ("heartbeat",),
    "writes": ("write", "merge"),
    "fan_out": ("forward", "message", "frame"),
    "deliveries": ("delivery",),
    "batches": ("batch",),
    "mesh": MESH,
    "processes": ("node",),
}
_MEMORY: Final = {
    "connections": ("connection", "subscription"),
    "entries": ("entry", "row"),
    "views": ("view", "viewed_row", "user_view", "viewed_record"),
    "records": ("record",),
    "tombstones": ("tombstone",),
    "mesh": ("link", "replica", "attachment"),
    "processes": ("node", "history"),
}


class Assumptions(msgspec.Struct, frozen=True, kw_only=True):
    """The inputs, and the origin of the costs."""

    workload: Workload
    machine: Hardware
    #: None if the planner chooses.
    zones: int | None
    replicas: int
    costs: dict[str, str]


class Shortfall(msgspec.Struct, frozen=True, kw_only=True):
    """The reason why the users do not fit one cluster of the requested zones, or of one zone."""

    zones: int
    limit: Limit
    #: The most users that fit.
    users_max: int


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """The size of the whole service. Each cluster has `zones` zones."""

    machines: int
    processes: int
    clusters: int
    zones: int
    machines_per_zone: int
    nodes_per_zone: int
    shards: int
    connections_per_node: int
    cores: float
    busiest_node_cores: float
    memory_bytes: int
    busiest_node_memory_bytes: int
    client_bits_per_s: int
    link_bits_per_s: int
    connects_per_s: float
    writes_per_s: float
    deliveries_per_s: float
    bottleneck: Limit
    #: The share of the CPU that would be saved if sessions never ended.
    cpu_share_of_sessions: float
    cpu_shares: dict[str, float]
    memory_shares: dict[str, float]
    #: The command that starts one zone.
    command: str
    #: {dimension: its value in one cluster, over the largest measured one}.
    extrapolation: dict[str, float]


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """A plan with its assumptions. `result` is None if no number of machines suffices."""

    assumptions: Assumptions
    shortfall: Shortfall | None
    result: Result | None


def report_on(
    workload: Workload, hardware: Hardware, costs: Costs, *, zones: int | None, replicas: int
) -> Report:
    """Plan a service for the workload."""
    planner = Planner(costs, hardware, replicas=replicas)
    plan, asked = planner.plan(workload, zones=zones), zones or 1
    shortfall = None
    if plan is None or plan.zones > asked:
        shortfall = Shortfall(
            zones=asked,
            limit=planner.obstacle(workload, zones=asked),
            users_max=planner.users_max(workload, zones=asked),
        )
        if plan is not None:
            plan = msgspec.structs.replace(plan, bottleneck=shortfall.limit)
    origin = {"machine": costs.machine, "commit": costs.commit, "date": costs.date}
    return Report(
        assumptions=Assumptions(
            workload=workload, machine=hardware, zones=zones, replicas=replicas, costs=origin
        ),
        shortfall=shortfall,
        result=None if plan is None else _result(plan, planner, costs),
    )


def _result(plan: Plan, planner: Planner, costs: Costs) -> Result:
    zone, size, zones, work = plan.zone, plan.zone.size, plan.zones, plan.zone.work
    machines, largest = zones * plan.machines_per_zone, costs.largest
    lasting = planner.estimate(msgspec.structs.replace(plan.workload, session_s=None), size)
    where = f" --address auto --machines {plan.machines_per_zone}" if machines > zones else ""
    return Result(
        machines=machines,
        processes=zones * size.nodes,
        clusters=plan.clusters,
        zones=size.zones,
        machines_per_zone=plan.machines_per_zone,
        nodes_per_zone=size.nodes,
        shards=size.shards,
        connections_per_node=round(zone.node_connections),
        cores=zones * sum(zone.cpu.values()) + machines * costs.ray_cores,
        busiest_node_cores=zone.busiest_cores,
        memory_bytes=round(zones * sum(zone.memory.values()) + machines * costs.ray_memory_bytes),
        busiest_node_memory_bytes=round(zone.busiest_memory_bytes),
        client_bits_per_s=round(8 * zones * zone.client_bytes_per_s),
        link_bits_per_s=round(8 * zones * zone.link_bytes_per_s),
        connects_per_s=zones * work["connect"],
        writes_per_s=zones * work["write"],
        deliveries_per_s=zones * work["delivered_row"],
        bottleneck=plan.bottleneck,
        cpu_share_of_sessions=1 - lasting.mean_cores / zone.mean_cores if zone.mean_cores else 0,
        cpu_shares=_shares(zone.cpu, _CPU),
        memory_shares=_shares(zone.memory, _MEMORY),
        command=(
            f"presence up{where} --nodes {size.nodes} --shards {size.shards}"
            f" --replicas {size.replicas}"
        ),
        extrapolation={
            "connections": size.zones * work["connection"] / largest.connections,
            "connections_per_node": zone.node_connections / largest.connections_per_node,
            "writes": size.zones * work["write"] / largest.writes_per_s,
            "nodes": size.zones * size.nodes / largest.nodes,
            "shards": size.shards / largest.shards,
        },
    )


def _shares(use: dict[str, float], groups: dict[str, tuple[str, ...]]) -> dict[str, float]:
    """Return the share of each group, greatest first."""
    total = sum(use.values()) or 1
    shares = {name: sum(use[term] for term in terms) / total for name, terms in groups.items()}
    return dict(sorted(shares.items(), key=lambda item: -item[1]))
