"""Broadcasts in whole clusters: they are delivered to reachable listeners and never stored.

Timelines read from left to right.
"""

from itertools import count

import pytest

from presence_actors.core.effects import GatewayEffect, PassOn
from presence_actors.core.events import ClientSent, GuestConnected
from presence_actors.core.ids import ConnectionId, Namespace, NodeName, UserId
from presence_actors.core.messages import Said
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.vocabulary import Broadcast, Identity, Listen
from presence_actors.lab.sim.cluster.process import Process
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.shape import SimConfig
from tests.long_runs import seeds
from tests.simulation.short_knobs import KNOBS

pytestmark = pytest.mark.simulation

SEEDS = seeds(1, 2, 3)
LOBBY = "room:lobby"


class BroadcastWorld(World):
    """A world of two zones that records the broadcasts delivered to each listener."""

    def __init__(self, *, seed: int) -> None:
        super().__init__(
            SimConfig(workers=2, gateways=2, shards=4, knobs=KNOBS),
            seed=seed,
            zones=("a", "b"),
        )
        self.received: dict[str, list[str]] = {}
        self._names: dict[ConnectionId, str] = {}
        self._numbers = count(1_000_000)
        self.run(3_000)

    def listener(self, name: str, gateway: str) -> ConnectionId:
        """Connect a client that listens in the lobby."""
        connection = ConnectionId(next(self._numbers))
        self._names[connection] = name
        self.received[name] = []
        process = self.processes[NodeName(gateway)]
        identity = Identity(Namespace("default"), UserId(name))
        self._post(process, GuestConnected(connection, identity, name, "web", LOBBY, {}))
        self._post(process, ClientSent(connection, Listen(topic=LOBBY)))
        return connection

    def send_broadcast(self, connection: ConnectionId, gateway: str, text: str) -> None:
        """Broadcast `text` in the lobby."""
        message = Broadcast(topic=LOBBY, event="e", payload=text.encode())
        self._post(self.processes[NodeName(gateway)], ClientSent(connection, message))

    def digests(self) -> list[object]:
        """Return a summary of the state of every replica."""
        machines = [p.machine for p in self.processes.values() if p.alive]
        return [
            [(view.shard, view.digest, view.rows) for view in machine.inspect().replicas]
            for machine in machines
            if isinstance(machine, WorkerMachine)
        ]

    def _carry_out(self, process: Process, effect: GatewayEffect) -> None:
        if isinstance(effect, PassOn):
            for connection in effect.connections:
                self.received[self._names[connection]].append(_text(effect.said))
            return
        super()._carry_out(process, effect)


def _text(said: Said) -> str:
    return said.payload.decode()


def connect_listeners(world: BroadcastWorld) -> dict[str, ConnectionId]:
    """Connect one listener to each gateway, named after that gateway."""
    names = [f"{zone}/g{index}" for zone in "ab" for index in (0, 1)]
    found = {name: world.listener(name, name) for name in names}
    world.run(500)
    return found


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_a_broadcast_arrives_once_at_every_gateway_of_every_zone(seed: int) -> None:
    """Each sender's order is kept, and no replica stores anything.

    ```
    a/g0   1 2 3 --->
    b/g1   4 ------->       all others receive 1 2 3 in this order, and 4 once
    ```
    """
    world = BroadcastWorld(seed=seed)
    listeners = connect_listeners(world)
    before = world.digests()
    for text in ("1", "2", "3"):
        world.send_broadcast(listeners["a/g0"], "a/g0", text)
        world.run(30)
    world.send_broadcast(listeners["b/g1"], "b/g1", "4")
    world.run(1_000)
    assert world.received["a/g0"] == ["4"]
    assert world.received["b/g1"] == ["1", "2", "3"]
    assert world.received["a/g1"] == world.received["b/g0"] == ["1", "2", "3", "4"]
    assert world.digests() == before


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_a_broadcast_during_a_partition_stays_on_its_side_and_is_never_resent(seed: int) -> None:
    """Presence catches up after a partition; broadcasts do not.

    ```
    zone a   "in" ---x  "cut"  x--- "out"
    zone b   receives "in"          receives "out"
    ```
    """
    world = BroadcastWorld(seed=seed)
    listeners = connect_listeners(world)
    world.send_broadcast(listeners["a/g0"], "a/g0", "in")
    world.run(1_000)
    here, there = ([name for name in world.processes if name[0] == zone] for zone in "ab")
    world.cut(here, there)
    world.run(500)
    world.send_broadcast(listeners["a/g0"], "a/g0", "cut")
    world.run(3_000)
    world.heal()
    world.run(3_000)
    world.send_broadcast(listeners["a/g0"], "a/g0", "out")
    world.run(1_000)
    assert world.received["a/g1"] == ["in", "cut", "out"]
    assert world.received["b/g0"] == world.received["b/g1"] == ["in", "out"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_broadcasts_resume_after_a_worker_dies(seed: int) -> None:
    """The gateway attaches to another replica and announces its listeners there."""
    world = BroadcastWorld(seed=seed)
    listeners = connect_listeners(world)
    world.kill(NodeName("a/w0"), restart_after_ms=None)
    world.run(5 * KNOBS.peer_silence_ms)
    world.send_broadcast(listeners["a/g0"], "a/g0", "still here")
    world.run(1_000)
    for name in ("a/g1", "b/g0", "b/g1"):
        assert world.received[name] == ["still here"], name
