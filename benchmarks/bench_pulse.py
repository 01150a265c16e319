"""Counts what the pulse saves in the simulator, and measures it on real processes.

Each user watches friends, and changes its status at random. Each pair of nodes so gets about eight
rows per second, as in a zone of ten million users. A frame is one write to a link.

A forced pulse of 500 ms is compared with none. The real nodes are lightly loaded, so a busy node
may save less per frame.
"""

from __future__ import annotations

import asyncio
import random
import statistics
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import cycle, pairwise
from typing import Final, NamedTuple

import uvloop

from benchmarks.plan_trials import Population
from benchmarks.runner import RunContext, Runner
from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.ids import NodeName
from presence_actors.core.instants import Instant
from presence_actors.core.messages import PeerMessage, Segment
from presence_actors.core.vocabulary import Set, Sub
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.meters import Processes
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.capacity.model import Workload
from presence_actors.lab.clusters import ScratchCluster, scratch_cluster
from presence_actors.lab.sim.cluster.network import TrafficMeter
from presence_actors.lab.sim.cluster.world import Client, World
from presence_actors.links.link import LinkLimits

_PULSE_MS: Final = 500
_NO_PULSE: Final = 1
#: Status changes per second and node. Each is a row to nearly every other node.
_CHANGES: Final = 8
_FRIENDS: Final = 100
_USERS_PER_NODE: Final = 20
_SECONDS: Final = 5
#: The seats of a large zone whose clocks a node reads per second (`actors.health.monitor`).
_CLOCKS_PER_S: Final = 8


# --- counted in the simulator ---------------------------------------------------------------------


@dataclass(slots=True)
class _Writes(TrafficMeter):
    """Records when each link is written to. The seats of a node share their links."""

    times: dict[tuple[str, str], dict[Instant, None]] = field(default_factory=dict)
    counts: Counter[str] = field(default_factory=Counter)

    def note(
        self, now: Instant, sender: NodeName, to: NodeName, messages: list[PeerMessage]
    ) -> None:
        """Record the messages that one seat sends to another."""
        nodes = sender.replace("/g", "/w"), to.replace("/g", "/w")
        if nodes[0] != nodes[1]:
            self.times.setdefault(nodes, {})[now] = None
            for message in messages:
                bodies = message.bodies if isinstance(message, Segment) else [message]
                self.counts["messages"] += len(bodies)
                self.counts["rows"] += sum(len(getattr(one, "rows", ())) for one in bodies)

    def frames(self, links: int, start: int, end: int) -> int:
        """Return the writes, with the keep-alives that go alone by the rule of `links.link`."""
        every_ms = LinkLimits().keepalive_ms
        count = (links - len(self.times)) * (end - start) // every_ms
        for times in self.times.values():
            pauses = (later - earlier for earlier, later in pairwise((start, *times, end)))
            count += len(times) + sum(pause_ms // every_ms for pause_ms in pauses)
        return count


def simulate(nodes: int, pulse_ms: int) -> dict[str, float]:
    """Return the traffic of a node per second, and the delays in ms."""
    config = ClusterConfig(nodes=nodes, shards=2 * nodes, knobs=Knobs(pulse_ms=pulse_ms))
    world, rng = World(config, check_every=10**9, encode_every=10**9), random.Random(2)
    world.run(3_000)
    names = [f"user{number}" for number in range(max(_USERS_PER_NODE * nodes, _FRIENDS))]
    clients = [world.client(name, gateways=[at % nodes]) for at, name in enumerate(names)]
    for client in clients:
        client.ask(Sub(users=rng.sample(names, _FRIENDS)))
    world.run(4_000)
    changed: dict[str, list[int]] = {name: [] for name in names}

    def change(client: Client) -> None:
        times = changed[client.name]
        times.append(world.elapsed_ms)
        client.ask(Set(status="away" if len(times) % 2 else "online"))

    # The users take turns. Otherwise a change could replace the previous one on its way.
    moments = [
        rng.randrange(1_000 * (_SECONDS + 1)) for _ in range(_CHANGES * nodes * (_SECONDS + 1))
    ]
    for at_ms, client in zip(sorted(moments), cycle(rng.sample(clients, len(clients)))):
        world.after(at_ms, partial(change, client))
    world.run(1_000)
    writes = world.network.meter = _Writes(frozenset())
    start, began_ms = world.instant, world.elapsed_ms
    world.run(1_000 * _SECONDS)
    frames = writes.frames(nodes * (nodes - 1), start, world.instant)
    world.network.meter = None
    world.run(2_000)
    delays = []
    for client in clients:
        for user, shown in client.machine.statuses.items():
            if shown.status != ("away" if len(changed[user]) % 2 else "online"):
                raise InvalidRun(f"{client.name} is shown {user} as {shown.status}")
        for at, event in client.told:
            times = changed.get(getattr(getattr(event, "status", None), "user", ""), ())
            if at >= began_ms and (earlier := [one for one in times if one <= at]):
                delays.append(at - earlier[-1])
    per = nodes * _SECONDS
    # A reading takes a question and an answer. On a shared link, two seats share both.
    readings = min(_CLOCKS_PER_S, nodes - 1)
    return {
        "frames": frames / per + readings,
        "frames of the machines": sum(map(len, writes.times.values())) / per,
        **{name: count / per for name, count in writes.counts.items()},
        "p50": statistics.median(delays),
        "p99": statistics.quantiles(delays, n=100)[-1],
    }


def counted(context: RunContext) -> Iterator[Figure]:
    """Count the traffic of a node, and the delay from a change to its watchers."""
    nodes = 8 if context.options.quick else 32
    plain, pulsed = simulate(nodes, _NO_PULSE), simulate(nodes, _PULSE_MS)
    for name, value in pulsed.items():
        what, unit = (f"delay, {name}", "ms") if name[1].isdigit() else (name, "per node and s")
        yield Figure(f"{nodes} simulated nodes: {what}", 1, value, unit, plain[name], "no pulse")


# --- measured on real processes -------------------------------------------------------------------

_REAL_NODES: Final = 7
#: With this many friends each, a gateway follows nearly all users, and has few clients to tell.
_REAL_FRIENDS: Final = 20


class _Use(NamedTuple):
    """The CPU milliseconds and the frames of a node per second."""

    cpu_ms: float
    writes: float


async def _use(local: ScratchCluster, seconds: float) -> _Use:
    def writes() -> int:
        seats = filter(None, local.cluster.inspect().values())
        return sum(link.writes for seat in seats for link in seat.links)

    before, began = await asyncio.to_thread(writes), time.monotonic()
    nodes = Processes(local.gateways().values())
    await asyncio.sleep(seconds)
    cpu_ms = 1_000 * nodes.used().share
    per_s = (await asyncio.to_thread(writes) - before) / (time.monotonic() - began)
    return _Use(cpu_ms / _REAL_NODES, per_s / _REAL_NODES)


async def _idle_and_loaded(local: ScratchCluster, seconds: float) -> tuple[_Use, _Use]:
    users = _USERS_PER_NODE * _REAL_NODES
    rate = _CHANGES * _REAL_NODES / users
    workload = Workload(users=users, watched=_REAL_FRIENDS, status_changes_per_s=rate)
    population = Population("pulse", workload, list(local.gateways()))
    try:
        await population.connect()
        await asyncio.sleep(4)
        idle = await _use(local, seconds)
        playing = asyncio.create_task(population.play(workload))
        await asyncio.sleep(1)
        loaded = await _use(local, seconds)
        playing.cancel()
        await population.settle()
    finally:
        population.close()
    return idle, loaded


def measured(context: RunContext) -> Iterator[Figure]:
    """Measure the CPU of the node processes without and with a pulse, in turn."""
    runs: dict[int, list[tuple[_Use, _Use]]] = {_NO_PULSE: [], _PULSE_MS: []}
    for turn in range(1 if context.options.quick else 4):
        for pulse_ms, results in runs.items():
            context.step(f"turn {turn + 1}, pulse_ms {pulse_ms}")
            knobs = Knobs(pulse_ms=pulse_ms, heartbeat_ms=600_000, client_lease_ms=1_200_000)
            with scratch_cluster(nodes=_REAL_NODES, shards=2 * _REAL_NODES, knobs=knobs) as local:
                results.append(uvloop.run(_idle_and_loaded(local, 2 * _SECONDS)))
    series: dict[str, Callable[[_Use, _Use], float]] = {
        "CPU, idle": lambda idle, _: idle.cpu_ms,
        "CPU above idle": lambda idle, loaded: loaded.cpu_ms - idle.cpu_ms,
        "frames, idle": lambda idle, _: idle.writes,
        "frames": lambda _, loaded: loaded.writes,
    }
    for name, read in series.items():
        plain, pulsed = ([read(*one) for one in results] for results in runs.values())
        unit = "ms per node and s" if name.startswith("CPU") else "per node and s"
        for pick in (
            (statistics.median, min, max) if name == "CPU above idle" else [statistics.median]
        ):
            label = f"{_REAL_NODES} real nodes: {name}, {pick.__name__}"
            yield Figure(label, len(pulsed), pick(pulsed), unit, pick(plain), "no pulse")


if __name__ == "__main__":
    Runner("The pulse", [counted, measured], quick="8 simulated nodes, and one turn").run()
