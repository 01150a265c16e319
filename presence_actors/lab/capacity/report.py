"""The answer of `presence plan`, as data and in words. The fields are the keys of its JSON."""

import math
import textwrap
from collections.abc import Iterator
from typing import Final

import msgspec

from presence_actors.actors.health.racks import Aftermath, judge_racks
from presence_actors.cli.output import clean
from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.shared.pulse import pulse_ms_of
from presence_actors.lab.capacity.model import Costs, Hardware, Workload
from presence_actors.lab.capacity.planner import CONNECTIONS_MAX, MESH, Limit, Plan, Planner

#: {share in the report: its terms}.
_CPU: Final = {
    "connects": ("connect", "subscribe", "bulk_row", "watch", "lookup", "loaded_record"),
    "heartbeats": ("heartbeat",),
    "writes": ("write", "merge"),
    "fan_out": ("forward", "message", "frame"),
    "deliveries": ("delivery",),
    "batches": ("batch", "tick"),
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


class RackLoss(msgspec.Struct, frozen=True, kw_only=True):
    """What a zone loses with its fullest rack or availability zone."""

    racks: int
    machines: int
    connections: int
    #: The shards that lose all replicas: with `--rack-label`, and on average without it.
    shards: int
    shards_without_label: float
    #: What becomes of the other machines, and the risk with its remedies if there is one.
    aftermath: Aftermath
    warning: str | None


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
    rack_loss: RackLoss


class Serve(msgspec.Struct, frozen=True, kw_only=True):
    """The use of `presence serve`, which is cheaper than any cluster."""

    cores: float
    memory_bytes: int
    command: str = "presence serve"


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """A plan with its assumptions. `result` is None if no number of machines suffices."""

    assumptions: Assumptions
    shortfall: Shortfall | None
    result: Result | None
    #: None if one process is not enough.
    serve: Serve | None = None


def report_on(
    workload: Workload,
    hardware: Hardware,
    costs: Costs,
    *,
    zones: int | None,
    replicas: int,
    racks: int = 3,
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
    serve = None
    if asked == 1 and (alone := planner.one_process(workload)):
        serve = Serve(cores=alone.busiest_cores, memory_bytes=round(alone.busiest_memory_bytes))
    origin = {"machine": costs.machine, "commit": costs.commit, "date": costs.date}
    return Report(
        assumptions=Assumptions(
            workload=workload, machine=hardware, zones=zones, replicas=replicas, costs=origin
        ),
        shortfall=shortfall,
        serve=serve,
        result=None if plan is None else _result(plan, planner, costs, racks),
    )


def _result(plan: Plan, planner: Planner, costs: Costs, racks: int) -> Result:
    size, zones, batched_cores = plan.zone.size, plan.zones, plan.zone.mean_cores
    zone = planner.estimate(plan.workload, size, busy=costs.busy_share(plan.workload, size))
    work, machines, largest = zone.work, zones * plan.machines_per_zone, costs.largest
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
        cpu_share_of_sessions=1 - lasting.mean_cores / batched_cores if batched_cores else 0,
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
        rack_loss=_rack_loss(plan, min(racks, plan.machines_per_zone)),
    )


def _rack_loss(plan: Plan, racks: int) -> RackLoss:
    size, machines = plan.zone.size, plan.machines_per_zone
    lost = math.ceil(machines / racks)
    by_chance = size.shards * math.comb(lost, size.replicas) / math.comb(machines, size.replicas)
    verdict = judge_racks([str(1 + index % racks) for index in range(machines)], Knobs().lease_ms)
    return RackLoss(
        racks=racks,
        machines=lost,
        connections=round(plan.zone.work["connection"] * lost / machines),
        shards=0 if min(racks, size.replicas) > 1 else math.ceil(by_chance),
        shards_without_label=by_chance,
        aftermath=verdict.aftermath,
        warning=verdict.warning,
    )


def _shares(use: dict[str, float], groups: dict[str, tuple[str, ...]]) -> dict[str, float]:
    """Return the share of each group, greatest first."""
    total = sum(use.values()) or 1
    shares = {name: sum(use[term] for term in terms) / total for name, terms in groups.items()}
    return dict(sorted(shares.items(), key=lambda item: -item[1]))


# --- the report in words --------------------------------------------------------------------------

_WIDTH: Final = 88
_LABEL: Final = 14
#: With more nodes in all zones, their stalls add up to a doubt that an app notices.
_NODES_CALM_MAX: Final = 30

_AFTERMATHS: Final = {
    Aftermath.HEALS: "The rest serve, and the marks end by themselves",
    Aftermath.STAYS_IN_DOUBT: "The rest serve, but the marks stay until an operator acts",
    Aftermath.LAPSES: "The rest are fewer than half, and send all clients away",
    Aftermath.STOPS: "No machine is left",
}
_LIMITS: Final[dict[Limit, str]] = {
    "cpu": "CPU. A node runs on one core.",
    "mesh": (
        "the mesh. Every gateway beats with every worker and attaches to every shard, so each "
        "added node makes all others busier."
    ),
    "shard": "the busiest shard. All work for a room falls on the replicas of one shard.",
    "connections": f"connections. A node accepts at most {CONNECTIONS_MAX:,}.",
    "memory": "memory. It limits the nodes that a machine can run.",
    "network": "the network. It limits the nodes that a machine can run.",
    "replicas": "none. This is the smallest cluster, with one machine for each replica.",
}
_CPU_LABELS: Final = {
    "connects": "connects, snapshots and lists",
    "heartbeats": "heartbeats",
    "writes": "writes and their replication",
    "fan_out": "passing writes between nodes",
    "deliveries": "deliveries to clients",
    "batches": "fixed cost of ticks and batches",
    "mesh": "mesh of nodes and shards",
    "processes": "idle processes",
}
_MEMORY_LABELS: Final = {
    "connections": "connections and subscriptions",
    "entries": "entries and their replicas",
    "views": "gateways' views of topics",
    "records": "stored users",
    "tombstones": "tombstones of ended sessions",
    "mesh": "mesh of nodes and shards",
    "processes": "processes and their histories",
}


def lines_of(report: Report) -> Iterator[str]:
    """Yield the assumptions, the result, the shares, the bottleneck and the caveats."""
    yield from _assumptions(report.assumptions)
    if report.serve is not None:
        yield ""
        yield from _serve(report.serve)
    if report.shortfall is not None:
        yield ""
        yield from _paragraph(_shortfall(report, report.shortfall))
    if (result := report.result) is None:
        return
    for part in (_result_lines(result), _share_lines(result), _bottleneck(result), _start(result)):
        yield ""
        yield from part
    for text in (*_warnings(result), _extrapolation(result)):
        yield ""
        yield from _paragraph(text)


def _assumptions(given: Assumptions) -> Iterator[str]:
    load, machine, costs = given.workload, given.machine, given.costs
    yield "Assumptions"
    yield from _row(
        "Users",
        f"{load.users:,} online, each on {_some(load.devices, 'device')}; "
        f"{load.offline_users:,} offline; {load.stored_users:,} stored",
    )
    yield from _row(
        "Watched", f"{load.watched:g} online and {load.offline_watched:g} offline, per user"
    )
    members = _some(min(load.room_size, load.users), "online user")
    yield from _row(
        "Rooms", f"{load.rooms:g} per user, with {members} each" if load.rooms else "none"
    )
    if load.at_home:
        yield from _row("Homes", f"{100 * load.at_home:g}% of members and watchers share one")
    changes = f"{_number(60 * load.changes_per_s)}/min in a room"
    status = load.status_changes_per_s + (0 if load.rooms else load.changes_per_s)
    of_status = f"{_number(60 * status)}/min of status"
    yield from _row(
        "Changes",
        f"{changes} and {of_status}, per user" if load.rooms else f"{of_status}, per user",
    )
    yield from _row("Sessions", f"{_number((load.session_s or 0) / 60)} min on average")
    yield from _row(
        "Machine",
        f"{_some(machine.cores, 'core')}, {_bytes(machine.memory_bytes)}, "
        f"{_bits(machine.network_bits_per_s)}; {machine.headroom:.0%} of each limit stays free",
    )
    yield from _row("Replicas", f"{given.replicas} of each shard in each zone")
    origin = f"measured on {costs['date']} at commit {costs['commit']}: {costs['machine']}"
    yield from _row("Costs", clean(origin))


def _serve(serve: Serve) -> Iterator[str]:
    yield (
        f"One process is enough, and cheapest: {serve.cores:.0%} of a core and "
        f"{_bytes(serve.memory_bytes)}. Start it with:"
    )
    yield f"  {serve.command}"
    yield from _paragraph(
        "It has no replica and no zones. Your app has no presence during a crash or an upgrade, "
        "and a lost disk needs a backup. If that matters, you need a cluster."
    )


def _shortfall(report: Report, shortfall: Shortfall) -> str:
    zones = "one zone" if shortfall.zones == 1 else f"{shortfall.zones} zones"
    text = f"{report.assumptions.workload.users:,} users do not fit {zones}. "
    if (result := report.result) is None:
        return text + (
            f"The limit is {_LIMITS[shortfall.limit]} Splitting the users does not help. Try "
            "smaller rooms, fewer changes, a larger machine or less headroom."
        )
    text += f"At most about {_number(shortfall.users_max)} do. "
    if result.clusters == 1:
        return text + f"This plan has {result.zones} zones, each with a full copy of all entries."
    if report.assumptions.zones is None:
        text += (
            "More zones do not suffice, since each holds a full copy and links with all others. "
        )
    return text + (
        f"This plan splits the users among {result.clusters:,} separate clusters. Users of "
        "different clusters cannot see each other. More and smaller clusters can be cheaper."
    )


def _result_lines(result: Result) -> Iterator[str]:
    zones = result.clusters * result.zones
    parts = _some(zones, "cluster" if result.zones == 1 else "zone")
    machines = f"{result.machines:,}"
    nodes = _some(result.processes, "node")
    if zones > 1:
        machines += f": {result.machines_per_zone:,} in each of {parts}"
        nodes += f": {result.nodes_per_zone:,} in each of {parts}"
    yield "Result"
    yield from _row("Machines", machines)
    yield from _row("Processes", f"{nodes}, with {result.shards:,} shards")
    yield from _row("Connections", f"{result.connections_per_node:,} per node")
    yield from _row(
        "CPU",
        f"{_number(result.cores)} cores; the busiest node uses {result.busiest_node_cores:.0%} "
        "of its core",
    )
    yield from _row(
        "Memory",
        f"{_bytes(result.memory_bytes)}; the busiest node has "
        f"{_bytes(result.busiest_node_memory_bytes)}",
    )
    yield from _row(
        "Network",
        f"{_bits(result.client_bits_per_s)} with clients, {_bits(result.link_bits_per_s)} "
        "between nodes",
    )
    yield from _row(
        "Per second",
        f"{_number(result.connects_per_s)} connects, {_number(result.writes_per_s)} writes, "
        f"{_number(result.deliveries_per_s)} deliveries",
    )
    loss = result.rack_loss
    yield from _row(
        "Lost rack",
        f"1 of {loss.racks} takes {_some(loss.machines, 'machine')} and {loss.connections:,} "
        f"connections. {_AFTERMATHS[loss.aftermath]}. Shards that lose all replicas: "
        f"{loss.shards:,} with --rack-label, and about {loss.shards_without_label:,.0f} without",
    )


def _warnings(result: Result) -> Iterator[str]:
    if result.rack_loss.warning:
        yield f"Warning: {result.rack_loss.warning}."
    if (nodes := result.zones * result.nodes_per_zone) > _NODES_CALM_MAX:
        yield (
            f"Doubt grows with the number of nodes, and a cluster of this plan has {nodes:,}. "
            "While any one is silent, no offline is certain. By arithmetic, if each stalls for 4 s "
            "once an hour, watchers see an offline as certain for 93% of the time with 30 nodes, "
            "63% with 90 and 9% with 300. Such a stall delays webhooks and triggers by only 2 to "
            "3 s. See docs/operating.md#doubt-grows-with-size"
        )


def _share_lines(result: Result) -> Iterator[str]:
    cpu = [f"{share:5.0%} {_CPU_LABELS[name]}" for name, share in result.cpu_shares.items()]
    memory = [
        f"{share:5.0%} {_MEMORY_LABELS[name]}" for name, share in result.memory_shares.items()
    ]
    for left, right in zip(["CPU", *cpu], ["Memory", *memory, *len(cpu) * [""]], strict=False):
        yield f"{left:<40}{right}".rstrip()


def _bottleneck(result: Result) -> Iterator[str]:
    text = f"Bottleneck: {_LIMITS[result.bottleneck]}"
    if result.bottleneck == "cpu":
        text += f" Its largest cost: {_CPU_LABELS[next(iter(result.cpu_shares))]}."
    elif result.bottleneck == "memory":
        text += f" Its largest use: {_MEMORY_LABELS[next(iter(result.memory_shares))]}."
    text += f" Sessions that start and end cause {result.cpu_share_of_sessions:.0%} of the CPU."
    yield from _paragraph(text)


def _start(result: Result) -> Iterator[str]:
    if result.zones > 1:
        yield "Start each zone with its own --zone, and join them as in docs/zones.md:"
    else:
        yield "Start each cluster with:" if result.clusters > 1 else "Start it with:"
    yield f"  {result.command}"
    if result.shards < (usual := ClusterConfig().shards):
        yield from _paragraph(
            f"{result.shards} shards need less CPU than the default of {usual}. Their number "
            f"changes only with a stop, so take more if you expect more than {result.shards} "
            "nodes. All zones need the same number."
        )


def _extrapolation(result: Result) -> str:
    beyond = [
        f"{_number(factor)} times the {name.replace('_', ' ')}"
        for name, factor in result.extrapolation.items()
        if factor > 1
    ]
    zones = " Several zones were not measured." if result.zones > 1 else ""
    if pulse_ms := pulse_ms_of(result.nodes_per_zone, Knobs()):
        zones += (
            f" A zone of this size has a pulse, which delays changes by up to {pulse_ms} ms. Its "
            "frames were counted in the simulator, and are priced like those of small clusters."
        )
    if not beyond:
        return f"This size is within the measured ones.{zones}"
    return (
        f"This is an extrapolation. Against the largest measured values, a cluster has "
        f"{', '.join(beyond)}.{zones} Test it under load before you rely on it."
    )


def _row(label: str, text: str) -> list[str]:
    first = f"  {label:<{_LABEL - 2}}"
    return textwrap.wrap(text, _WIDTH, initial_indent=first, subsequent_indent=" " * _LABEL)


def _paragraph(text: str) -> list[str]:
    return textwrap.wrap(text, _WIDTH, break_on_hyphens=False)


def _number(value: float) -> str:
    """Format an estimate with three significant digits, and without an exponent."""
    return f"{float(f'{value:.3g}'):,.6f}".rstrip("0").rstrip(".")


def _some(count: float, noun: str) -> str:
    return f"{count:,.12g} {noun}{'' if count == 1 else 's'}"


def _bytes(value: float) -> str:
    return _scaled(value, "B")


def _bits(value: float) -> str:
    return _scaled(value, "bit/s")


def _scaled(value: float, unit: str) -> str:
    power = sum(value >= 1_000**step for step in range(1, 5))
    return f"{_number(value / 1_000**power)} {('', 'k', 'M', 'G', 'T')[power]}{unit}"
