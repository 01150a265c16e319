"""Finds the smallest cluster that carries a workload, and the resource that decides its size."""

import math
from collections.abc import Iterator
from typing import Final, Literal

import msgspec

from presence_actors.config import ClusterConfig
from presence_actors.core.limits import (
    GATEWAYS_TRACKED_MAX,
    TRANSITION_RING_BYTES_MAX,
    WORKERS_REPORTED_MAX,
    ZONES_MAX,
)
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.lab.capacity.model import (
    Costs,
    Hardware,
    Size,
    Work,
    Workload,
    count_work,
    replica_skew,
)
from presence_actors.links.handshake import SHARDS_MAX

#: The limits of a node, those of a machine, and the minimum of one machine for each replica.
Limit = Literal["cpu", "mesh", "shard", "connections", "memory", "network", "replicas"]

CONNECTIONS_MAX: Final = EdgeLimits().connections_max

_SHARD_COUNTS: Final = tuple(1 << power for power in range(2, SHARDS_MAX.bit_length()))
_SHARD_COUNTS_TRIED: Final = 4
#: One process may use this share of its core, because a restart brings all clients back at once.
_SERVE_CORES_MAX: Final = 0.5
_ZONE_COUNTS: Final = (1, 2, 3, 4, 5, 6, 8, 12, 16, 24, 32, 48, ZONES_MAX)
#: The terms that grow with the size of the cluster, even without clients.
MESH: Final = ("beat", "pulse_frame", "pulse_message", "replica", "attachment", "scan")
#: The terms that follow all replicas.
_AT_REPLICAS: Final = ("merge", "replica", "row", "record")
#: The work on a link, of which half follows the serving replicas.
_ON_LINKS: Final = ("message", "frame", "forward", "attachment", "scan", "lookup", "loaded_record")
#: A node's gateway and its worker each record transitions.
_HISTORY_BYTES: Final = 2 * TRANSITION_RING_BYTES_MAX


class Estimate(msgspec.Struct, frozen=True, kw_only=True):
    """The use of one zone of a cluster."""

    size: Size
    work: Work
    #: {term: cores}, and {term: bytes}.
    cpu: dict[str, float]
    memory: dict[str, float]
    client_bytes_per_s: float
    link_bytes_per_s: float
    #: The node with the most replicas.
    busiest_cores: float
    busiest_memory_bytes: float

    @property
    def mean_cores(self) -> float:
        """The share of a core that the average node uses."""
        return sum(self.cpu.values()) / self.size.nodes

    @property
    def mesh_cores(self) -> float:
        """The share of a core that the average node spends on the mesh."""
        return sum(self.cpu[term] for term in MESH) / self.size.nodes

    @property
    def node_connections(self) -> float:
        """The connections of one node."""
        return self.work["connection"] / self.size.nodes

    @property
    def node_bits_per_s(self) -> float:
        """The traffic of one node in its busier direction, counting all client bytes as sent."""
        return 8 * (self.client_bytes_per_s + self.link_bytes_per_s) / self.size.nodes


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The clusters that carry a workload."""

    #: More than 1 if the users must be split among clusters that share nothing.
    clusters: int
    #: The workload of each cluster, and the use of each of its zones.
    workload: Workload
    zone: Estimate
    machines_per_zone: int
    bottleneck: Limit

    @property
    def zones(self) -> int:
        """The zones of all clusters."""
        return self.clusters * self.zone.size.zones


class Planner:
    """Sizes clusters for one kind of machine. It assumes batches, as in a node near its limit."""

    def __init__(self, costs: Costs, hardware: Hardware, *, replicas: int) -> None:
        self._costs, self._hardware, self._replicas = costs, hardware, replicas
        self._usable = 1 - hardware.headroom

    def plan(self, workload: Workload, *, zones: int | None = None) -> Plan | None:
        """Return the plan for one cluster, or else for the fewest separate ones, or else None.

        Without `zones`, a cluster has the fewest zones that suffice, and separate ones have one.
        """
        for count in _ZONE_COUNTS if zones is None else (zones,):
            if (estimate := self._smallest(workload, count)) is not None:
                return self._place(workload, estimate, clusters=1)
        users_max = self.users_max(workload, zones=zones or 1)
        if not users_max:
            return None
        clusters = math.ceil(workload.users / users_max)
        part = workload.part(math.ceil(workload.users / clusters))
        estimate = self._smallest(part, zones or 1)
        return None if estimate is None else self._place(part, estimate, clusters=clusters)

    def one_process(self, workload: Workload) -> Estimate | None:
        """Return the use of `presence serve` with its defaults, if that carries the workload."""
        size = Size(nodes=1, shards=ClusterConfig().shards, replicas=1)
        batched = self.estimate(workload, size)
        if self._load(batched) > self._usable or batched.busiest_cores > _SERVE_CORES_MAX:
            return None
        return self.estimate(workload, size, busy=self._costs.busy_share(workload, size))

    def users_max(self, workload: Workload, *, zones: int) -> int:
        """Return how many of the users one cluster carries, to within 2 %.

        The result is 0 if the cluster cannot carry a single room.
        """

        def fits(users: int) -> bool:
            return self._enough(workload.part(users), zones) is not None

        low = min(math.ceil(workload.room_size), workload.users) if workload.rooms else 1
        high = workload.users
        if fits(high):
            return high
        if not fits(low):
            return 0
        while high > 1.02 * low + 1:
            middle = math.isqrt(low * high) + 1
            low, high = (middle, high) if fits(middle) else (low, min(middle, high - 1))
        return low

    def obstacle(self, workload: Workload, *, zones: int) -> Limit:
        """Return the limit that stops the size that comes closest to carrying the workload."""
        best = min(
            (self._best(workload, n, zones) for n in self._node_counts(zones)), key=self._load
        )
        limit = self._tightest(best)
        if limit != "cpu":
            return limit
        if best.busiest_cores > 2 * best.mean_cores:
            return "shard"
        # More nodes would spread even work, unless they add more to the mesh than they take over.
        return "mesh" if best.mesh_cores > best.mean_cores / 10 else "cpu"

    def estimate(self, workload: Workload, size: Size, *, busy: float = 1.0) -> Estimate:
        """Return the use of one zone of this size, once tombstones and histories have filled."""
        work, costs = count_work(workload, size, busy=busy), self._costs
        cpu = {term: us / 1e6 for term, us in costs.of("cpu_us", work).items()}
        memory = costs.of("memory_bytes", work) | {"history": size.nodes * _HISTORY_BYTES}
        excess = dict.fromkeys(_AT_REPLICAS, replica_skew(workload, size) - 1)
        excess |= dict.fromkeys(_ON_LINKS, (replica_skew(workload, size, serving=True) - 1) / 2)

        def busiest(use: dict[str, float]) -> float:
            uneven = sum(share * use.get(term, 0.0) for term, share in excess.items())
            return (sum(use.values()) + uneven) / size.nodes

        return Estimate(
            size=size,
            work=work,
            cpu=cpu,
            memory=memory,
            client_bytes_per_s=costs.total("client_bytes", work),
            link_bytes_per_s=costs.total("link_bytes", work),
            busiest_cores=busiest(cpu),
            busiest_memory_bytes=busiest(memory),
        )

    def _node_counts(self, zones: int) -> Iterator[int]:
        """Yield the possible numbers of nodes, about a tenth apart."""
        nodes, most = self._replicas, GATEWAYS_TRACKED_MAX // zones
        most = min(most, SHARDS_MAX if zones == 1 else WORKERS_REPORTED_MAX)
        while nodes < most:
            yield nodes
            nodes += 1 + nodes // 10
        yield most

    def _best(self, workload: Workload, nodes: int, zones: int) -> Estimate:
        """Return the estimate with the best number of shards: more even out, and cost more.

        There is at least one for each node, so that the zone can still grow.
        """
        counts = [shards for shards in _SHARD_COUNTS if shards >= nodes][:_SHARD_COUNTS_TRIED]
        sizes = (Size(nodes=nodes, shards=n, replicas=self._replicas, zones=zones) for n in counts)
        estimates = (self.estimate(workload, size) for size in sizes)
        return min(estimates, key=lambda estimate: estimate.busiest_cores)

    def _enough(self, workload: Workload, zones: int) -> Estimate | None:
        """Return a size that carries the workload, with at most a tenth more nodes than needed."""
        for nodes in self._node_counts(zones):
            if nodes * CONNECTIONS_MAX * zones < workload.connections:
                continue
            if self._load(estimate := self._best(workload, nodes, zones)) <= self._usable:
                return estimate
        return None

    def _smallest(self, workload: Workload, zones: int) -> Estimate | None:
        estimate = self._enough(workload, zones)
        while estimate is not None and estimate.size.nodes > self._replicas:
            fewer = self._best(workload, estimate.size.nodes - 1, zones)
            if self._load(fewer) > self._usable:
                break
            estimate = fewer
        return estimate

    def _loads(self, estimate: Estimate) -> dict[Limit, float]:
        """Return the share of each limit that a node uses, if it has a machine to itself."""
        memory = estimate.busiest_memory_bytes + self._costs.ray_memory_bytes
        return {
            "cpu": estimate.busiest_cores + self._costs.ray_cores / self._hardware.cores,
            "connections": estimate.node_connections / CONNECTIONS_MAX,
            "memory": memory / self._hardware.memory_bytes,
            "network": estimate.node_bits_per_s / self._hardware.network_bits_per_s,
        }

    def _load(self, estimate: Estimate) -> float:
        return max(self._loads(estimate).values())

    def _tightest(self, estimate: Estimate) -> Limit:
        loads = self._loads(estimate)
        return max(loads, key=loads.__getitem__)

    def _place(self, workload: Workload, estimate: Estimate, *, clusters: int) -> Plan:
        """Put the nodes on machines, and name the limit that keeps their number from falling."""
        hardware, size = self._hardware, estimate.size
        memory = self._usable * hardware.memory_bytes - self._costs.ray_memory_bytes
        bits = self._usable * hardware.network_bits_per_s
        by_memory = memory / estimate.busiest_memory_bytes
        by_network = bits / max(estimate.node_bits_per_s, 1)
        per_machine = max(1, math.floor(min(hardware.cores, by_memory, by_network)))
        machines = math.ceil(size.nodes / per_machine)
        bottleneck: Limit
        if machines > max(size.replicas, math.ceil(size.nodes / hardware.cores)):
            bottleneck = "memory" if by_memory < by_network else "network"
        elif size.nodes == size.replicas:
            bottleneck = "replicas"
        else:
            bottleneck = self._tightest(self._best(workload, size.nodes - 1, size.zones))
        if bottleneck == "cpu" and estimate.mesh_cores > estimate.mean_cores / 2:
            bottleneck = "mesh"
        return Plan(
            clusters=clusters,
            workload=workload,
            zone=estimate,
            machines_per_zone=max(machines, size.replicas),
            bottleneck=bottleneck,
        )
