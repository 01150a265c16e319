"""Measures how much faster than real time the simulator runs, on one core.

Runs two worlds without faults. The big one has default settings and 500 clients that send
heartbeats and occasional changes. The small one resembles a swarm run, with short timeouts and
users that join and leave. The figures are medians of one process's CPU time over several rounds.

The baseline is a bare event loop, measured alternately with the worlds. The ratio to it depends
less on the speed of the machine than the speed-up does.
"""

import cProfile
import heapq
import pstats
from collections.abc import Callable, Iterator
from random import Random
from statistics import median
from typing import Final

import msgspec

from benchmarks.runner import RunContext, Runner, cpu_ns
from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.instants import Instant
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.session.machine import SessionMachine
from presence_actors.core.vocabulary import Patch, Set, Sub, Unset
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.sim.cluster.world import Client, World
from presence_actors.wire.native import decode_client, decode_server, encode_client, encode_server
from presence_actors.wire.peer import decode_frame, encode_frame

#: The number of events in one round of the baseline.
BARE_EVENTS: Final = 200_000
#: Check a machine after one in this many events, and encode one in this many frames.
SAMPLE: Final = 100
#: The settings of a swarm run: every timeout is reached within seconds.
SHORT: Final = Knobs(
    heartbeat_ms=1_000,
    client_lease_ms=3_000,
    grace_connection_ms=2_000,
    grace_gateway_ms=4_000,
    gateway_beat_ms=250,
    gateway_lease_ms=1_000,
    peer_silence_ms=600,
    unreachable_after_ms=1_200,
    unreachable_ms_max=8_000,
    gossip_interval_ms=20,
    gossip_idle_ms=250,
    resend_ms=300,
    interest_linger_ms=2_000,
    snapshot_wait_ms=500,
    startup_grace_ms=2_000,
    drift_ms_max=500,
    reconnect_jitter_ms=1_000,
    reconnect_ms_max=3_000,
)


class Shape(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of a world and the behaviour of its clients."""

    config: ClusterConfig
    clients: int
    #: The number of users per room. All of them watch it.
    room: int
    #: The number of individual users that each client also watches.
    friends: int
    #: The mean time between two actions of a client. With 0, clients send only heartbeats.
    act_ms: int
    #: The share of actions that drop the connection, or leave and rejoin the room.
    churn: float


BIG: Final = Shape(
    config=ClusterConfig(workers=3, shards=4, gateways=3),
    clients=500,
    room=20,
    friends=5,
    act_ms=120_000,
    churn=0.05,
)
IDLE: Final = msgspec.structs.replace(BIG, act_ms=0)
SMALL: Final = Shape(
    config=ClusterConfig(workers=3, shards=3, gateways=2, knobs=SHORT),
    clients=20,
    room=7,
    friends=3,
    act_ms=10_000,
    churn=0.3,
)
#: For each row of the profile, the entry points that it sums up.
_PARTS: Final[dict[str, list[Callable[..., object]]]] = {
    "worker machines": [WorkerMachine.handle],
    "gateway machines": [GatewayMachine.handle],
    "session machines": [SessionMachine.handle],
    "deadlines": [WorkerMachine.deadline, GatewayMachine.deadline, SessionMachine.deadline],
    "checks": [WorkerMachine.check, GatewayMachine.check, SessionMachine.check],
    "peer frames": [encode_frame, decode_frame],
    "native frames": [encode_client, decode_client, encode_server, decode_server],
}


class Workload:
    """Creates the clients of a world and schedules their actions from a seed."""

    def __init__(self, shape: Shape, *, seed: int) -> None:
        self._shape = shape
        self._random = Random(seed)
        self.world = World(shape.config, seed=seed, check_every=SAMPLE, encode_every=SAMPLE)
        self.world.run(3_000)
        self.clients: list[Client] = []
        for number in range(shape.clients):
            self._arrive(number)
            self.world.run(20)
        self.world.run(shape.config.knobs.snapshot_wait_ms + 2_000)

    def _arrive(self, number: int) -> None:
        count = self._shape.config.gateways
        order = self._random.sample(range(count), count)
        client = self.world.client(f"user{number}", gateways=order)
        room = self._room(number)
        client.ask(Set(topic=room, meta={"n": number}))
        friends = self._random.sample(range(self._shape.clients), self._shape.friends)
        client.ask(Sub(topics=[room], users=[f"user{friend}" for friend in friends]))
        self.clients.append(client)
        self._act_later(number)

    def _room(self, number: int) -> str:
        return f"room:{number // self._shape.room}"

    def _act_later(self, number: int) -> None:
        if not self._shape.act_ms:
            return
        span = int(self._random.expovariate(1 / self._shape.act_ms)) + 1
        self.world.at(Instant(self.world.instant + span), lambda: self._act(number))

    def _act(self, number: int) -> None:
        client, room = self.clients[number], self._room(number)
        if self._random.random() >= self._shape.churn:
            client.ask(Patch(topic=room, meta={"at": self.world.elapsed_ms}))
        elif self._random.random() < 0.5:
            self.world.drop(client)
        else:
            client.ask(Unset(topic=room))
            client.ask(Set(topic=room, meta={"n": number}))
        self._act_later(number)

    def check(self) -> None:
        """Fail unless every client sees all members of its room: a broken world is fast, too."""
        self.world.run(self._shape.config.knobs.reconnect_jitter_ms)
        self.world.check()
        for number, client in enumerate(self.clients):
            room = self._room(number)
            seen = sorted(entry.key for entry in client.machine.entries(room).values())
            expected = sorted(
                f"user{other}" for other in range(self._shape.clients) if self._room(other) == room
            )
            if seen != expected:
                raise InvalidRun(f"{client.name} sees {seen} in {room}, not {expected}")


def bare_loop() -> int:
    """Run a minimal simulation: events on a heap, each of which schedules the next."""
    heap: list[tuple[int, int, Callable[[int], int]]] = []
    for number in range(100):
        heapq.heappush(heap, (number, number, lambda at: at + 100))
    for number in range(100, BARE_EVENTS):
        at, _, action = heapq.heappop(heap)
        heapq.heappush(heap, (action(at), number, lambda at: at + 100))
    return len(heap)


def measure(prefix: str, shape: Shape, *, span_ms: int, rounds: int) -> Iterator[Figure]:
    """Yield the speed-up over real time, and the cost per event beside the baseline's."""
    workload = Workload(shape, seed=1)
    world = workload.world
    world.run(span_ms // 10)
    spent, each, bare, first = [], [], [], world.events_handled
    for _ in range(rounds):
        before = world.events_handled
        spent.append(cpu_ns(lambda: world.run(span_ms)))
        each.append(spent[-1] / (world.events_handled - before))
        bare.append(cpu_ns(bare_loop) / BARE_EVENTS)
    events = world.events_handled - first
    workload.check()
    yield Figure(f"{prefix}speed_up", events, span_ms * 1e6 / median(spent), "x real time")
    yield Figure(f"{prefix}cpu_per_event", events, median(each) / 1e3, "µs", median(bare) / 1e3)
    if shape is SMALL:
        yield Figure(f"{prefix}five_minutes", events, median(spent) / 1e9, "s")


def profile(prefix: str, shape: Shape, *, span_ms: int) -> Iterator[Figure]:
    """Yield each part's share of the time. The profiler overstates the cost of small calls."""
    profiler = cProfile.Profile()
    profiler.runcall(Workload(shape, seed=1).world.run, span_ms)
    calls, rest = profiler.getstats(), 100.0
    whole_s = sum(one.inlinetime for one in calls)
    for part, functions in _PARTS.items():
        own = [one for one in calls if any(one.code is each.__code__ for each in functions)]
        percent = 100 * sum(one.totaltime for one in own) / whole_s
        rest -= percent
        yield Figure(prefix + part, sum(one.callcount for one in own), percent, "%")
    yield Figure(f"{prefix}the world itself", 1, rest, "%")
    pstats.Stats(profiler).sort_stats("tottime").print_stats(35)


def worlds(context: RunContext) -> Iterator[Figure]:
    """Measure or profile each world."""
    quick = context.options.quick
    for prefix, shape in (("", BIG), ("idle_", IDLE), ("small_", SMALL)):
        span_ms = 60_000 if quick and shape is not SMALL else 300_000
        if not context.options.profile:
            yield from measure(prefix, shape, span_ms=span_ms, rounds=3 if quick else 5)
        elif shape is not IDLE:
            yield from profile(prefix, shape, span_ms=span_ms // 2)


if __name__ == "__main__":
    runner = Runner("The simulated world on one core", [worlds], quick="under a minute")
    runner.add_argument("--profile", action="store_true", help="print a profile instead")
    runner.run()
