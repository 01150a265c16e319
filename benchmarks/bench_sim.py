"""Measures how much faster than real time the simulator runs, on one core.

    python -m benchmarks.bench_sim [--quick] [--json FILE] [--profile]

Runs two worlds without faults. The big one has default settings and 500 clients that send
heartbeats and occasional changes. The small one resembles a swarm run, with short timeouts and
users that join and leave. The figures are medians of one process's CPU time over several rounds.

The baseline is a bare event loop, measured alternately with the worlds. The ratio to it depends
less on the speed of the machine than the speed-up does.
"""

import argparse
import cProfile
import heapq
import pstats
import statistics
import time
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Final

import msgspec
from rich.console import Console
from rich.table import Table

from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.instants import Instant
from presence_actors.core.vocabulary import Patch, Set, Sub, Unset
from presence_actors.lab.bench.figures import Figure, print_figures, write_figures
from presence_actors.lab.sim.cluster.world import Client, World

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
_PARTS: Final = {
    "worker machines": (("core/replica/worker.py", "handle"),),
    "gateway machines": (("core/gateway/machine.py", "handle"),),
    "session machines": (("core/session/machine.py", "handle"),),
    "deadlines": (
        ("core/replica/worker.py", "deadline"),
        ("core/gateway/machine.py", "deadline"),
        ("core/session/machine.py", "deadline"),
    ),
    "checks": (
        ("core/replica/worker.py", "check"),
        ("core/gateway/machine.py", "check"),
        ("core/session/machine.py", "check"),
    ),
    "peer frames": (("wire/peer.py", "encode_frame"), ("wire/peer.py", "decode_frame")),
    "native frames": (
        ("wire/native.py", "encode_client"),
        ("wire/native.py", "decode_client"),
        ("wire/native.py", "encode_server"),
        ("wire/native.py", "decode_server"),
    ),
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
        """Exit unless every client sees all members of its room: a broken world is fast, too."""
        self.world.run(self._shape.config.knobs.reconnect_jitter_ms)
        self.world.check()
        for number, client in enumerate(self.clients):
            room = self._room(number)
            seen = sorted(entry.key for entry in client.machine.entries(room).values())
            expected = sorted(
                f"user{other}" for other in range(self._shape.clients) if self._room(other) == room
            )
            if seen != expected:
                raise SystemExit(f"{client.name} sees {seen} in {room}, not {expected}")


def cpu_of(run: Callable[[], object]) -> float:
    """Return the CPU time of a call, in seconds."""
    start = time.process_time()
    run()
    return time.process_time() - start


def bare_loop() -> int:
    """Run a minimal simulation: events on a heap, each of which schedules the next."""
    heap: list[tuple[int, int, Callable[[int], int]]] = []
    for number in range(100):
        heapq.heappush(heap, (number, number, lambda at: at + 100))
    for number in range(100, BARE_EVENTS):
        at, _, action = heapq.heappop(heap)
        heapq.heappush(heap, (action(at), number, lambda at: at + 100))
    return len(heap)


class Measured(msgspec.Struct, frozen=True, kw_only=True):
    """The result for one world: medians over the rounds, and the total number of events."""

    cpu_s: float
    event_us: float
    bare_event_us: float
    events: int


def measure(shape: Shape, *, span_ms: int, rounds: int) -> Measured:
    """Measure the CPU time per `span_ms` of virtual time, per event, and per baseline event."""
    workload = Workload(shape, seed=1)
    workload.world.run(span_ms // 10)
    spent: list[float] = []
    each: list[float] = []
    bare: list[float] = []
    first = workload.world.events_handled
    for _ in range(rounds):
        before = workload.world.events_handled
        seconds = cpu_of(lambda: workload.world.run(span_ms))
        spent.append(seconds)
        each.append(seconds / (workload.world.events_handled - before))
        bare.append(cpu_of(bare_loop) / BARE_EVENTS)
    events = workload.world.events_handled - first
    workload.check()
    return Measured(
        cpu_s=statistics.median(spent),
        event_us=statistics.median(each) * 1e6,
        bare_event_us=statistics.median(bare) * 1e6,
        events=events,
    )


def figures_of(prefix: str, measured: Measured, span_ms: int) -> list[Figure]:
    """Return the speed-up over real time and the cost per event."""
    n, speed_up = measured.events, span_ms / 1_000 / measured.cpu_s
    return [
        Figure(f"{prefix}speed_up", n, speed_up, "x real time"),
        Figure(f"{prefix}cpu_per_event", n, measured.event_us, "µs", measured.bare_event_us),
    ]


def profile(title: str, shape: Shape, *, span_ms: int, console: Console) -> None:
    """Print the time spent per kind of machine. The profiler overstates the cost of small calls."""
    workload = Workload(shape, seed=1)
    profiler = cProfile.Profile()
    profiler.runcall(workload.world.run, span_ms)
    stats = pstats.Stats(profiler)
    whole: float = stats.total_tt  # type: ignore[attr-defined]
    table = Table(title=title, title_justify="left")
    for column in ("part", "calls", "seconds", "share"):
        table.add_column(column, justify="left" if column == "part" else "right")
    rest = whole
    for part, entry_points in _PARTS.items():
        calls, seconds = 0, 0.0
        for (file, _, name), (_, count, _, total, _) in stats.stats.items():  # type: ignore[attr-defined]
            if any(file.endswith(path) and name == function for path, function in entry_points):
                calls, seconds = calls + count, seconds + total
        rest -= seconds
        table.add_row(part, f"{calls:,}", f"{seconds:.2f}", f"{seconds / whole:.0%}")
    table.add_row("the world itself", "", f"{rest:.2f}", f"{rest / whole:.0%}")
    console.print(table)
    stats.sort_stats("tottime").print_stats(35)


def main() -> None:
    """Measure, print the table, and write the JSON file if requested."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--quick", action="store_true", help="under a minute")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the figures to FILE")
    parser.add_argument("--profile", action="store_true", help="print a profile instead")
    options = parser.parse_args()
    console = Console()
    big_ms, small_ms = (60_000, 300_000) if options.quick else (300_000, 300_000)
    if options.profile:
        profile("500 clients", BIG, span_ms=big_ms // 2, console=console)
        profile("20 clients, short timeouts", SMALL, span_ms=small_ms // 2, console=console)
        return
    rounds = 3 if options.quick else 5
    big = measure(BIG, span_ms=big_ms, rounds=rounds)
    idle = measure(IDLE, span_ms=big_ms, rounds=rounds)
    small = measure(SMALL, span_ms=small_ms, rounds=rounds)
    five_minutes = small.cpu_s * 300_000 / small_ms
    figures = [
        *figures_of("", big, big_ms),
        *figures_of("idle_", idle, big_ms),
        *figures_of("small_", small, small_ms),
        Figure("small_five_minutes", small.events, five_minutes, "s"),
    ]
    print_figures("The simulated world on one core", figures, console)
    if options.json:
        write_figures(figures, options.json)


if __name__ == "__main__":
    main()
