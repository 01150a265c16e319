"""Counts what crosses between simulated zones, and what a new directory costs one node.

Each zone has two nodes. For the directories, it times the machines of one node as if its zone had
300; no such zone runs. A repair sends more if the links open one by one, because third zones relay
rows that then also arrive directly.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import product
from random import Random
from typing import Final

from msgspec.structs import replace

from benchmarks.runner import RunContext, Runner, cpu_ns
from presence_actors.config import ClusterConfig
from presence_actors.core.effects import Send
from presence_actors.core.events import ClusterChanged, MessagesReceived, PeerLinked
from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.ids import NodeId, NodeName, mint_node_id, zone_of
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import GossipDelta, PeerMessage, Roster, Worker, ZoneReport
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.shared.placement import dealt, layout_of
from presence_actors.core.vocabulary import Set
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.sim.cluster.network import TrafficMeter
from presence_actors.lab.sim.cluster.process import new_machine
from presence_actors.lab.sim.cluster.world import Client, World
from presence_actors.wire.peer import encode_frame

_ZONES: Final = "abcdef"
_NOW: Final = Now(Instant(1_000), WallMs(1_760_000_000_000))
#: After a real partition, each link opens again at its own time, within this span.
_REDIAL_MS: Final = 2_000


class Crossings(TrafficMeter):
    """Counts the rows and bytes that a world sends between zones from now on."""

    def __init__(self, world: World) -> None:
        super().__init__(frozenset())
        self.rows = self.bytes = 0
        world.network.meter = self

    def note(
        self, _now: Instant, sender: NodeName, to: NodeName, messages: list[PeerMessage]
    ) -> None:
        """Count a frame if it leaves its zone."""
        if zone_of(sender) != zone_of(to):
            self.bytes += len(encode_frame(messages))
            deltas = [one for one in messages if isinstance(one, GossipDelta)]
            self.rows += sum(len(one.packed or one.rows) for one in deltas)


def zones_of(count: int, *, shards: int, users: int) -> tuple[World, list[Client]]:
    """Return settled zones of two nodes, with this many users in each."""
    zones = tuple(_ZONES[:count])
    world = World(ClusterConfig(nodes=2, shards=shards), seed=1, zones=zones, check_every=10_000)
    world.run(2_000)
    clients = [
        world.client(f"{zone}{number}", gateways=[number % 2], zone=zone)
        for number, zone in product(range(users), zones)
    ]
    world.run(2_000)
    return world, clients


def steady(count: int, *, shards: int, users: int, span_ms: int) -> tuple[float, float]:
    """Change each user once. Return the crossings per change, and the bytes per pair of zones."""
    world, clients = zones_of(count, shards=shards, users=users)
    crossings, random = Crossings(world), Random(1)
    random.shuffle(clients)
    start_ms = world.elapsed_ms
    for number, client in enumerate(clients, start=1):
        client.ask(Set(status="away"))
        world.run(start_ms + span_ms * number // len(clients) - world.elapsed_ms)
    world.run(750)
    return crossings.rows / len(clients), crossings.bytes / (count * (count - 1))


def repair(count: int, *, shards: int, users: int, redial_ms: int = 0, skew_ms: int = 0) -> float:
    """Change each user while zone a is cut off. Return the rows sent per row that a zone lacks."""
    world, clients = zones_of(count, shards=shards, users=users)
    workers = [name for name in world.processes if "/w" in name]
    links = [(one, other) for one, other in product(workers, workers) if one < "b" < other]
    random = Random(1)
    for name in workers:
        world.set_clock(name, ahead_ms=random.randint(0, skew_ms))
    for one, other in links:
        world.cut([one], [other])
    world.run(1_500)
    for client in clients:
        client.ask(Set(status="away"))
    world.run(3_000)
    crossings = Crossings(world)
    for one, other in links:
        world.after(random.randint(0, redial_ms), partial(world.heal_between, [one], [other]))
    world.run(redial_ms + 2_500)
    return crossings.rows / (2 * users * (count - 1))


def directory_of(zone: str, nodes: int, shards: int) -> ClusterChanged:
    """Return the directory of a zone after a rolling restart, with a host for each node."""
    hosts, gateways = [f"{n:056x}" for n in range(nodes)], [f"{zone}/g{n}" for n in range(nodes)]
    workers = [
        Worker(NodeName(f"{zone}/w{n}"), host, (f"10.0.{n // 250}.{n % 250}", 4050))
        for n, host in enumerate(hosts)
    ]
    roster = Roster(
        {_incarnation(name, 1): host for name, host in zip(gateways, hosts, strict=True)},
        {NodeName(name): _incarnation(name, 0) for name in gateways},
    )
    urls = {NodeName(name): "ws://gateway/ws" for name in gateways}
    layout = dealt(layout_of(workers, replicas=2), shards=shards)
    return ClusterChanged(workers, urls, version=1, layout=layout, roster=roster)


def _incarnation(name: str, number: int) -> NodeId:
    return mint_node_id(NodeName(name), start_wall_ms=WallMs(_NOW.wall + number), random_64=1)


def _sent(effects: Sequence[object]) -> list[list[PeerMessage]]:
    return [effect.messages for effect in effects if isinstance(effect, Send)]


def new_directory(count: int, *, nodes: int, shards: int) -> dict[str, tuple[float, int]]:
    """Return the CPU in ms and the bytes that a new directory costs a node, by whose it is."""
    config = ClusterConfig(nodes=nodes, shards=shards)
    worker, gateway = (
        new_machine(_incarnation(name, 1), config, Random(1), first=True, now=_NOW)
        for name in ("a/w0", "a/g0")
    )
    assert isinstance(worker, WorkerMachine)
    assert isinstance(gateway, GatewayMachine)
    reports = [_report_of(zone, config) for zone in _ZONES[1:count]]
    ours = replace(directory_of("a", nodes, shards), reports=reports)
    sizes: list[int] = []

    def handle(event: ClusterChanged | MessagesReceived) -> None:
        effects: list[object] = [*worker.handle(event, _NOW)]
        if isinstance(event, ClusterChanged):
            effects += gateway.handle(event, _NOW)
        sizes.append(sum(len(encode_frame(messages)) for messages in _sent(effects)))

    handle(ours)
    events: dict[str, ClusterChanged | MessagesReceived] = {"own": replace(ours, version=2)}
    if reports:
        events["other"] = MessagesReceived(
            _incarnation("b/w0", 1), [replace(reports[0], version=2)]
        )
    return {whose: (cpu_ns(partial(handle, e)) / 1e6, sizes[-1]) for whose, e in events.items()}


def _report_of(zone: str, config: ClusterConfig) -> ZoneReport:
    """Return the report with which a worker of the zone greets another zone."""
    node = _incarnation(f"{zone}/w0", 1)
    worker = new_machine(node, replace(config, shards=1), Random(1), first=True, now=_NOW)
    assert isinstance(worker, WorkerMachine)
    worker.handle(directory_of(zone, config.workers, config.shards), _NOW)
    ((report,),) = _sent(worker.handle(PeerLinked(_incarnation("a/w0", 1)), _NOW))
    assert isinstance(report, ZoneReport)
    return report


def traffic(_context: RunContext) -> Iterator[Figure]:
    """Count the traffic of 2 to 6 zones, in each of which 40 users change per second."""
    counted = {n: steady(n, shards=16, users=200, span_ms=5_000) for n in (2, 5, 6)}
    yield Figure("crossings per change, 5 zones", 1_000, counted[5][0], "rows", aim=4.4)
    yield Figure(
        "from one zone to another, 6 zones",
        30,
        counted[6][1],
        "B",
        counted[2][1],
        "2 zones",
        aim=1.2,
    )


def repairs(_context: RunContext) -> Iterator[Figure]:
    """Count the rows of a repair, in one part and in several."""
    for count, shards, users in ((2, 4, 500), (2, 1, 2_500), (5, 4, 200)):
        for how, redial_ms in (("at once", 0), ("one by one", _REDIAL_MS)):
            rows = repair(count, shards=shards, users=users, redial_ms=redial_ms)
            name = f"repair, {count} zones, {users // shards} users per shard, links open {how}"
            yield Figure(name, users, rows, "per missing row", aim=1.2)


def directories(_context: RunContext) -> Iterator[Figure]:
    """Measure a new directory in zones of 300 nodes and 1,024 shards."""
    layout = directory_of("a", 300, 1_024).layout
    assert layout is not None
    held = Counter(name for names in layout.table.values() for name in names)
    mean = held.total() / 300
    yield Figure(
        "replicas at the busiest node, above the mean", 1, max(held.values()) - mean, "", aim=1
    )
    for count in (1, 2, 5):
        for whose, (cpu_ms, size) in new_directory(count, nodes=300, shards=1_024).items():
            name = f"new directory of {whose} zone, {count} in all"
            yield Figure(f"{name}: CPU", 1, cpu_ms, "ms", aim=50)
            yield Figure(f"{name}: sent", 1, size / 1e3, "kB", aim=1_000)


if __name__ == "__main__":
    Runner("Between simulated zones", [traffic, repairs, directories], quick=None).run()
