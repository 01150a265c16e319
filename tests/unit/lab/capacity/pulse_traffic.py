"""Counts the frames and messages of simulated nodes that have a pulse.

Each user watches friends, and changes its status at random. Each pair of nodes so gets about eight
rows per second, as in a zone of ten million users. A frame is one write to a link.
"""

import random
from collections import Counter
from dataclasses import dataclass, field
from functools import partial
from itertools import cycle
from typing import Final, NamedTuple

from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.ids import NodeName
from presence_actors.core.instants import Instant
from presence_actors.core.messages import PeerMessage, Segment
from presence_actors.core.vocabulary import Set, Sub
from presence_actors.lab.sim.cluster.network import TrafficMeter
from presence_actors.lab.sim.cluster.world import Client, World

#: Status changes per second and node. Each is a row to nearly every other node.
_CHANGES: Final = 8
_FRIENDS: Final = 100
_USERS_PER_NODE: Final = 20
_SECONDS: Final = 5


class Traffic(NamedTuple):
    """What all nodes send to each other in a second, without keep-alives."""

    frames: float
    messages: float


@dataclass(slots=True)
class _Writes(TrafficMeter):
    """Records when each link is written to. The seats of a node share their links."""

    times: dict[tuple[str, str], dict[Instant, None]] = field(default_factory=dict)
    messages: int = 0

    def note(
        self, now: Instant, sender: NodeName, to: NodeName, messages: list[PeerMessage]
    ) -> None:
        """Record the messages that one seat sends to another."""
        nodes = sender.replace("/g", "/w"), to.replace("/g", "/w")
        if nodes[0] != nodes[1]:
            self.times.setdefault(nodes, {})[now] = None
            for message in messages:
                self.messages += len(message.bodies) if isinstance(message, Segment) else 1


def simulate(nodes: int, pulse_ms: int) -> Traffic:
    """Return the traffic of a zone, after checking that every change has arrived."""
    config = ClusterConfig(nodes=nodes, shards=2 * nodes, knobs=Knobs(pulse_ms=pulse_ms))
    world, rng = World(config, check_every=10**9, encode_every=10**9), random.Random(2)
    world.run(3_000)
    names = [f"user{number}" for number in range(max(_USERS_PER_NODE * nodes, _FRIENDS))]
    clients = [world.client(name, gateways=[at % nodes]) for at, name in enumerate(names)]
    for client in clients:
        client.ask(Sub(users=rng.sample(names, _FRIENDS)))
    world.run(4_000)
    changes: Counter[str] = Counter()

    def change(client: Client) -> None:
        changes[client.name] += 1
        client.ask(Set(status="away" if changes[client.name] % 2 else "online"))

    # The users take turns. Otherwise a change could replace the previous one on its way.
    moments = [
        rng.randrange(1_000 * (_SECONDS + 1)) for _ in range(_CHANGES * nodes * (_SECONDS + 1))
    ]
    for at_ms, client in zip(sorted(moments), cycle(rng.sample(clients, len(clients)))):
        world.after(at_ms, partial(change, client))
    world.run(1_000)
    writes = world.network.meter = _Writes(frozenset())
    world.run(1_000 * _SECONDS)
    world.network.meter = None
    world.run(2_000)
    for client in clients:
        for user, shown in client.machine.statuses.items():
            assert shown.status == ("away" if changes[user] % 2 else "online")
    return Traffic(
        frames=sum(map(len, writes.times.values())) / _SECONDS, messages=writes.messages / _SECONDS
    )
