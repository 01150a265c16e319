"""Counts what crosses between simulated zones of two nodes, and what a new directory sends."""

from itertools import product
from random import Random
from typing import Final

from msgspec.structs import replace

from presence_actors.config import ClusterConfig
from presence_actors.core.effects import Send
from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import NodeId, NodeName, mint_node_id, zone_of
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import GossipDelta, PeerMessage, Roster, Worker
from presence_actors.core.shared.placement import dealt, layout_of
from presence_actors.core.vocabulary import Set
from presence_actors.lab.sim.cluster.network import TrafficMeter
from presence_actors.lab.sim.cluster.process import new_machine
from presence_actors.lab.sim.cluster.world import Client, World
from presence_actors.wire.peer import encode_frame

_ZONES: Final = "abcdef"
_NOW: Final = Now(Instant(1_000), WallMs(1_760_000_000_000))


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


def repair(count: int, *, shards: int, users: int, skew_ms: int = 0) -> float:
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
        world.heal_between([one], [other])
    world.run(2_500)
    return crossings.rows / (2 * users * (count - 1))


def _directory_of(zone: str, nodes: int, shards: int) -> ClusterChanged:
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


def bytes_of_a_new_directory(*, nodes: int, shards: int) -> int:
    """Return the bytes that a node of a single zone sends when it gets a newer directory."""
    config = ClusterConfig(nodes=nodes, shards=shards)
    machines = [
        new_machine(_incarnation(name, 1), config, Random(1), first=True, now=_NOW)
        for name in ("a/w0", "a/g0")
    ]
    first = _directory_of("a", nodes, shards)
    for machine in machines:
        machine.handle(first, _NOW)
    effects = [
        one for machine in machines for one in machine.handle(replace(first, version=2), _NOW)
    ]
    return sum(len(encode_frame(one.messages)) for one in effects if isinstance(one, Send))
