"""Measures the CPU, memory and bytes of real clusters under workloads of the capacity model."""

import asyncio
import contextlib
import itertools
import math
import random
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec
import psutil
from msgspec.structs import replace

from benchmarks.crowd import Socket, frames_of
from benchmarks.own_process import OwnProcess
from crdt import Rows, VersionVector
from presence_actors.actors.backups.copying import restore
from presence_actors.actors.directory import LinkSample
from presence_actors.config import Knobs
from presence_actors.core.ids import ShardId, user_topic
from presence_actors.core.replica.records.user_records import last_seen_record
from presence_actors.core.stored import Restored, Sessions, ShardKey, StoredShard
from presence_actors.core.vocabulary import (
    STATUSES_CAP,
    Bye,
    ClientMessage,
    Hello,
    Patch,
    Ping,
    Set,
    Sub,
)
from presence_actors.lab.bench.meters import BatchWaits, Processes
from presence_actors.lab.bench.programs import allow_clients
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.capacity.model import Resource, Size, Workload
from presence_actors.lab.clusters import ScratchCluster, scratch_cluster
from presence_actors.runtime.clock import SystemClock

# --- the clients of a workload --------------------------------------------------------------------

#: The most concurrent connects. A gateway allows 100 unauthenticated clients per address.
_CONNECTING_MAX: Final = 80
_CONNECT_S: Final = 60.0
_FIRST_FRAMES: Final = (b'{"type":"welcome"', b'{"type":"snap"', b'{"type":"statuses"')


class _Device:
    """One device of a user, across its sessions."""

    def __init__(self, user: str, rooms: list[str], watched: list[str]) -> None:
        self.user, self.rooms, self.watched = user, rooms, watched
        #: None while the device connects.
        self.socket: Socket | None = None
        self.is_away = False


class Population:
    """The devices of a workload. Rooms, watched users and gateways are chosen at random.

    `name` keeps the users and rooms apart from those of other populations. Several processes can
    share a population: each then has its `part` of the devices and of the rates.
    """

    def __init__(
        self, name: str, workload: Workload, ports: Sequence[int], part: int = 0, parts: int = 1
    ) -> None:
        self._ports, self._parts = ports, parts
        # All parts must draw the same rooms, but act at different times.
        rng, self._rng = random.Random(name), random.Random(f"{name}/{part}")
        #: The bytes of all frames so far, in both directions.
        self.bytes = 0
        self._failure = ""
        self._numbers = itertools.count()
        self._reconnects: set[asyncio.Task[None]] = set()
        self._slots = asyncio.Semaphore(_CONNECTING_MAX // parts)
        total = workload.users + workload.offline_users
        names = [f"{name}-user-{number}" for number in range(max(total, workload.stored_users))]
        users, self._offline = names[: workload.users], names[workload.users : total]
        self._offline_watched = int(workload.offline_watched)
        #: The users that need a last seen before the devices connect.
        self.stored = rng.sample(names, workload.stored_users)
        rooms: dict[str, list[str]] = {user: [] for user in users}
        for layer in range(int(workload.rooms)):
            for place, user in enumerate(rng.sample(users, len(users))):
                rooms[user].append(f"room:{name}-{layer}-{place // int(workload.room_size)}")
        watched = {user: rng.sample(users, int(workload.watched)) for user in users}
        self._devices = [
            _Device(user, rooms[user], watched[user])
            for user in users[part::parts]
            for _ in range(int(workload.devices))
        ]

    async def connect(self) -> None:
        """Connect all devices, and wait until each has its snapshots and statuses."""
        await asyncio.gather(*map(self._open, self._devices))

    async def play(self, workload: Workload) -> None:
        """Send heartbeats, changes and reconnects at the workload's rates, until cancelled."""
        heartbeats = workload.connections / workload.heartbeat_s if workload.heartbeat_s else 0
        actions = {
            self._beat: heartbeats,
            self._change: workload.users * workload.changes_per_s,
            self._change_status: workload.users * workload.status_changes_per_s,
            self._reconnect: workload.connects_per_s,
        }
        await asyncio.gather(
            *(self._repeat(act, rate / self._parts) for act, rate in actions.items() if rate)
        )

    async def settle(self) -> None:
        """Wait for the reconnects under way.

        Raises:
            InvalidRun: A gateway refused a request, or closed a connection.
        """
        await asyncio.gather(*self._reconnects)
        if self._failure:
            raise InvalidRun(self._failure)

    def close(self) -> None:
        """Disconnect all devices."""
        for device in self._devices:
            socket, device.socket = device.socket, None
            if socket is not None:
                socket.close()

    async def _repeat(self, act: Callable[[_Device], None], rate: float) -> None:
        """Act at random times, but exactly `rate` times per second in the long run."""
        start, group = time.monotonic(), max(1, round(rate / 4))
        for first in itertools.count(step=group):
            for place in sorted(self._rng.random() for _ in range(group)):
                if (wait_s := start + (first + place * group) / rate - time.monotonic()) > 0:
                    await asyncio.sleep(wait_s)
                device = self._rng.choice(self._devices)
                if device.socket is not None:
                    act(device)

    def _beat(self, device: _Device) -> None:
        self._send(device.socket, Ping(t=time.monotonic_ns() // 1_000_000))

    def _change(self, device: _Device) -> None:
        number, room = next(self._numbers), self._rng.choice(device.rooms)
        self._send(device.socket, Patch(id=number, topic=room, meta={"sequence": number}))

    def _change_status(self, device: _Device) -> None:
        device.is_away = not device.is_away
        status = "away" if device.is_away else "online"
        self._send(device.socket, Set(id=next(self._numbers), status=status))

    def _reconnect(self, device: _Device) -> None:
        self._send(device.socket, Bye())
        device.socket, device.is_away = None, False
        task = asyncio.create_task(self._open(device))
        self._reconnects.add(task)
        task.add_done_callback(self._reconnects.discard)

    async def _open(self, device: _Device) -> None:
        try:
            async with self._slots, asyncio.timeout(_CONNECT_S):
                while not self._failure:
                    if await self._attempt(device):
                        return
                    await asyncio.sleep(self._rng.random())
        except TimeoutError:
            self._failure = f"a client could not connect within {_CONNECT_S:.0f} s"

    async def _attempt(self, device: _Device) -> bool:
        """Connect once. Return False if a gateway that is short of time turns the client away."""
        # Each session has other offline friends, as the session of another user would.
        watched = device.watched + self._rng.sample(self._offline, self._offline_watched)
        # Waiting for the snapshots keeps a backlog from inflating the nodes' memory.
        ready, awaited = asyncio.Event(), 1 + len(device.rooms) + bool(watched)

        def on_frame(payload: bytes) -> None:
            nonlocal awaited
            self.bytes += len(payload) + (2 if len(payload) < 126 else 4)
            if awaited and payload.startswith(_FIRST_FRAMES):
                awaited -= 1
                if not awaited:
                    device.socket = socket
                    ready.set()
            elif payload.startswith(b'{"type":"err"') and not (
                awaited and b"retry_after_ms" in payload
            ):
                self._failure = f"a gateway refused a request: {payload.decode()}"

        def on_lost(code: int) -> None:
            ready.set()
            if device.socket is socket:
                self._failure = f"a client was disconnected with the close code {code}"

        socket = Socket(on_frame, on_lost)
        with contextlib.suppress(OSError):
            await socket.open(self._rng.choice(self._ports))
            self._send(socket, *_first_requests(device, watched))
            await ready.wait()
        return not awaited

    def _send(self, socket: Socket | None, *messages: ClientMessage) -> None:
        assert socket is not None
        data = frames_of(*messages)
        self.bytes += len(data)
        socket.send(data)


def _first_requests(device: _Device, watched: list[str]) -> list[ClientMessage]:
    requests: list[ClientMessage] = [Hello(token=f"dev:{device.user}", caps=[STATUSES_CAP])]
    for number, room in enumerate(device.rooms):
        requests.append(Set(id=2 * number, topic=room, meta={"mood": "measured", "sequence": 0}))
        requests.append(Sub(id=2 * number + 1, topics=[room]))
    if watched:
        requests.append(Sub(id=len(requests), users=watched))
    return requests


class _Load:
    """One process's part of the populations of a trial. It runs in an `OwnProcess`."""

    _playing: asyncio.Task[None]

    def __init__(self, part: int, parts: int) -> None:
        self._part = part, parts
        self._populations: dict[Workload, Population] = {}

    async def add(self, clients: Workload, ports: list[int]) -> list[str]:
        """Create a population, and return its stored users."""
        name = f"p{len(self._populations)}"
        self._populations[clients] = Population(name, clients, ports, *self._part)
        return self._populations[clients].stored

    async def connect(self, clients: Workload) -> None:
        await self._populations[clients].connect()
        await self._populations[clients].settle()

    async def play(self, workload: Workload) -> None:
        self._playing = asyncio.create_task(self._populations[_at_rest(workload)].play(workload))

    async def count_bytes(self) -> int:
        return sum(one.bytes for one in self._populations.values())

    async def rest(self) -> None:
        self._playing.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self._playing
        for population in self._populations.values():
            await population.settle()


# --- measuring ------------------------------------------------------------------------------------

#: Lets batches and caches reach their steady state before a section.
_WARM_UP_S: Final = 0.75
#: Lets a new cluster finish its first saves and syncs.
_START_S: Final = 1.5
_IDLE_S: Final = 3.0
_NOBODY: Final = Workload(users=0)
#: A cluster is quiet when its CPU use is below this multiple of its idle use.
_QUIET: Final = 1.5
_SETTLE_S_MAX: Final = 10.0
#: Each client takes an open file, and one of the 28,000 local ports that lead to its gateway.
#: No gateway of a trial has more clients than this either.
_CLIENTS_PER_PROCESS: Final = 13_000


class Trial(NamedTuple):
    """One cluster, and its sections. Workloads with equal users and rooms share their clients."""

    size: Size
    workloads: Sequence[Workload]
    seconds: float
    beat_ms: int = Knobs().gateway_beat_ms
    linger_ms: int = Knobs().interest_linger_ms
    warm_up_s: float = _WARM_UP_S


class Sample(msgspec.Struct, frozen=True, kw_only=True):
    """The use of all nodes in one section. All but memory are per second."""

    workload: Workload
    #: How long the workload ran, with its warm-up.
    age_s: float
    use: dict[Resource, float]
    #: The share of the clients' requests that waited for a batch.
    busy: float
    #: How much the memory grew while the clients connected, and then while the workload ran.
    #: The first is None if an earlier section connected them.
    connected_bytes: int | None = None
    grown_bytes: int = 0


class Run(msgspec.Struct, frozen=True, kw_only=True):
    """The results of a trial."""

    size: Size
    beat_ms: int
    idle: Sample
    samples: list[Sample]
    #: Ray's own processes and the supervisor, while the cluster is idle.
    ray_cores: float
    ray_memory_bytes: int
    #: The share of the machine's CPU that was in use meanwhile, by any process.
    machine_share: float


def measure(trial: Trial, report: Callable[[str], None]) -> Run:
    """Start a cluster, and measure it without clients and under each workload.

    Raises:
        InvalidRun: A request, connection or process was lost.
    """
    size = trial.size
    # With long leases, the clients of other sections cost nothing.
    knobs = Knobs(
        heartbeat_ms=600_000,
        client_lease_ms=1_200_000,
        gateway_beat_ms=trial.beat_ms,
        interest_linger_ms=trial.linger_ms,
    )
    clients = round(sum(one.connections for one in set(map(_at_rest, trial.workloads))))
    parts = math.ceil(clients / _CLIENTS_PER_PROCESS)
    allow_clients(min(clients, _CLIENTS_PER_PROCESS), "--clusters")
    with contextlib.ExitStack() as stack:
        loads = [
            stack.enter_context(OwnProcess(partial(_Load, part, parts), "load"))
            for part in range(parts)
        ]
        local = stack.enter_context(
            scratch_cluster(
                nodes=size.nodes, shards=size.shards, replicas=size.replicas, knobs=knobs
            )
        )
        return _Meter(local, loads, trial, report).run()


class _Meter:
    def __init__(
        self,
        local: ScratchCluster,
        loads: list[OwnProcess],
        trial: Trial,
        report: Callable[[str], None],
    ) -> None:
        self._local, self._loads, self._trial, self._report = local, loads, trial, report
        self._ports = list(local.gateways())
        self._nodes = Processes(local.gateways().values())
        urls = [one.metrics_url for one in local.cluster.descriptions() if one.metrics_url]
        self._waits = BatchWaits(urls, Knobs().batch_ms)

    def run(self) -> Run:
        self._command("add", clients=_NOBODY, ports=[])
        time.sleep(_START_S)
        every = self._local.process_ids() | self._local.ray_process_ids()
        ray = Processes(every - self._nodes.ids, may_exit=True)
        psutil.cpu_percent()
        idle = self._section(_NOBODY)
        ray_cores, ray_memory = ray.used().share, ray.memory
        machine_share, samples = psutil.cpu_percent() / 100, []
        # All clients connect first. Otherwise they would reuse the memory that a section freed.
        populations = dict.fromkeys(map(_at_rest, self._trial.workloads))
        grown = {clients: self._connect(clients, idle) for clients in populations}
        for workload in self._trial.workloads:
            self._settle(idle)
            sample = self._section(workload)
            samples.append(replace(sample, connected_bytes=grown.pop(_at_rest(workload), None)))
        return Run(
            size=self._trial.size,
            beat_ms=self._trial.beat_ms,
            idle=idle,
            samples=samples,
            ray_cores=ray_cores,
            ray_memory_bytes=ray_memory,
            machine_share=machine_share,
        )

    def _command(self, name: str, **arguments: object) -> list[Any]:
        """Run a method of `_Load` in all its processes at once."""
        for load in self._loads:
            load.start(name, **arguments)
        return [load.finish() for load in self._loads]

    def _connect(self, clients: Workload, idle: Sample) -> int:
        """Connect new clients, and return the growth of memory."""
        before, began = self._nodes.memory, time.monotonic()
        if stored := self._command("add", clients=clients, ports=self._ports)[0]:
            self._store(stored)
            self._settle(idle)
        self._command("connect", clients=clients)
        self._settle(idle)
        self._report(f"  {clients.users:,} users connected in {time.monotonic() - began:.0f} s")
        return self._nodes.memory - before

    def _store(self, users: list[str]) -> None:
        """Give each user a last seen."""
        at = SystemClock().now().wall
        rows = [last_seen_record(user_topic("default", user), user, at, "left") for user in users]
        backup = StoredShard(
            ShardKey(1, ShardId(0)), Rows.of(rows), VersionVector(), Sessions([], {})
        )
        if restore(self._local.cluster, [backup], replace=False)[Restored.VOID]:
            raise InvalidRun("a replica refused a last seen")

    def _settle(self, idle: Sample) -> None:
        """Wait until the nodes have worked off their backlog."""
        deadline = time.monotonic() + _SETTLE_S_MAX
        while time.monotonic() < deadline:
            self._nodes.start()
            time.sleep(0.25)
            if self._nodes.used().share < _QUIET * idle.use["cpu_us"] / 1e6 + 0.05:
                return

    def _section(self, workload: Workload) -> Sample:
        self._waits.start()
        memory_before, began = self._nodes.memory, time.monotonic()
        self._command("play", workload=workload)
        time.sleep(self._trial.warm_up_s)
        links, client_bytes = self._local.cluster.sample_links(), sum(self._command("count_bytes"))
        self._nodes.start()
        time.sleep(self._trial.seconds if workload.users else _IDLE_S)
        cpu, memory = self._nodes.used(), self._nodes.memory
        age_s = round(time.monotonic() - began, 1)
        use: dict[Resource, float] = {
            "cpu_us": round(cpu.share * 1e6),
            "memory_bytes": memory,
            "client_bytes": round((sum(self._command("count_bytes")) - client_bytes) / cpu.seconds),
            "link_bytes": round(
                sum(map(_sent_per_s, links, self._local.cluster.sample_links(), strict=False))
            ),
        }
        self._command("rest")
        busy = round(self._waits.busy_share(), 2)
        self._report(f"  {cpu.share:.2f} cores, {busy:.0%} in batches")
        grown = memory - memory_before
        return Sample(workload=workload, age_s=age_s, use=use, busy=busy, grown_bytes=grown)


def _sent_per_s(first: LinkSample, last: LinkSample) -> float:
    before, after = (sum(link.bytes_out for link in one.links) for one in (first, last))
    return 1_000 * (after - before) / (last.wall - first.wall)


def _at_rest(workload: Workload) -> Workload:
    return replace(
        workload, changes_per_s=0.0, status_changes_per_s=0.0, session_s=None, heartbeat_s=None
    )


# --- the trials that calibrate the model, and those that check it ---------------------------------

_SECONDS: Final = 2.5

# Each of these stresses other terms: connections, entries, views of users, and deliveries.
_BARE: Final = Workload(users=2_500)
_PAIRS: Final = Workload(users=400, rooms=12, room_size=2)
_WATCHING: Final = Workload(users=500, watched=40)
_ROOMS: Final = Workload(users=600, rooms=4, room_size=20)
_HALL: Final = Workload(users=200, rooms=1, room_size=200)
# Records, views without rows, views with a last seen, and lists of users that are already loaded.
_STORED: Final = Workload(users=100, stored_users=40_000)
_UNSEEN: Final = Workload(users=400, offline_watched=100, offline_users=60_000)
_SEEN: Final = Workload(users=400, offline_watched=100, offline_users=19_600, stored_users=20_000)
_POPULAR: Final = Workload(users=800, offline_watched=200, offline_users=1_000)
# Lists so few that a gateway soon keeps all the users it may, and drops one for each that it loads.
# They are long, since the ticks of a connect would otherwise outweigh its lookups.
_FEW_UNSEEN: Final = replace(_UNSEEN, users=30, offline_watched=400)
_FEW_SEEN: Final = replace(_SEEN, users=30, offline_watched=400)
#: Lets a section include the closing of the views that it opens.
_LINGER_MS: Final = 500


def _at(clients: Workload, *, changes: int = 0, connects: int = 0, heartbeats: int = 0) -> Workload:
    """Return a workload with these totals per second."""
    return replace(
        clients,
        changes_per_s=changes / clients.users,
        session_s=clients.users / connects if connects else None,
        heartbeat_s=clients.users / heartbeats if heartbeats else None,
    )


CALIBRATION: Final = {
    "one-node": Trial(
        Size(nodes=1, shards=16, replicas=1),
        [
            _at(_BARE, heartbeats=2_500),
            _at(_BARE, connects=200),
            _at(_PAIRS, changes=60),
            _at(_PAIRS, changes=1_200),
            _at(_ROOMS, changes=700),
            _at(_WATCHING, connects=40),
            _at(_HALL, changes=300),
            _at(_HALL, connects=25),
        ],
        _SECONDS,
    ),
    "two-nodes": Trial(
        Size(nodes=2, shards=16, replicas=2),
        [
            _at(_PAIRS, connects=70),
            _at(_PAIRS, changes=1_000),
            _at(_BARE, heartbeats=2_500),
            _at(_BARE, heartbeats=800),
            _at(_ROOMS, changes=50),
            _at(_ROOMS, changes=150),
            _at(_ROOMS, connects=8),
            _at(_ROOMS, changes=300),
            _at(_ROOMS, changes=1_000),
            _at(_ROOMS, connects=30),
        ],
        _SECONDS,
    ),
    "many-shards": Trial(
        Size(nodes=2, shards=256, replicas=2),
        [_at(_PAIRS, changes=1_000), _at(_ROOMS, changes=500)],
        _SECONDS,
    ),
    "few-shards": Trial(
        Size(nodes=6, shards=4, replicas=2),
        [
            _at(_PAIRS, changes=100),
            _at(_PAIRS, changes=1_000),
            _at(_ROOMS, changes=400),
            _at(_WATCHING, connects=20),
            _at(_HALL, changes=200),
        ],
        _SECONDS,
    ),
    "six-nodes": Trial(
        Size(nodes=6, shards=128, replicas=2),
        [
            _at(_PAIRS, changes=300),
            _at(_ROOMS, changes=40),
            _at(_ROOMS, changes=200),
            _at(_ROOMS, connects=8),
        ],
        _SECONDS,
    ),
    "near-lists": Trial(
        Size(nodes=2, shards=16, replicas=2),
        [_at(_STORED, connects=20), _UNSEEN, _SEEN, _at(_POPULAR, connects=40)],
        _SECONDS,
        linger_ms=_LINGER_MS,
    ),
    "far-lists": Trial(
        Size(nodes=5, shards=16, replicas=1),
        [
            _at(_FEW_UNSEEN, connects=20),
            _at(_FEW_SEEN, connects=20),
            _at(_STORED, connects=20),
        ],
        _SECONDS,
        linger_ms=_LINGER_MS,
        warm_up_s=4,
    ),
    # Frequent beats stand for the mesh of a larger cluster.
    "mesh": Trial(Size(nodes=7, shards=1, replicas=2), [], _SECONDS, beat_ms=40),
}

#: No number of nodes, users or rooms per user, and no rate of changes, is one of the calibration.
CHECKS: Final = {
    "busy-rooms": Trial(
        Size(nodes=3, shards=32, replicas=2),
        [
            Workload(
                users=1_500,
                rooms=2,
                room_size=10,
                devices=2,
                watched=3,
                changes_per_s=12 / 60,
                status_changes_per_s=1 / 60,
                session_s=600,
                heartbeat_s=22.5,
            )
        ],
        seconds=8,
    ),
    "quiet-rooms": Trial(
        Size(nodes=4, shards=64, replicas=2),
        [
            Workload(
                users=6_000,
                rooms=5,
                room_size=20,
                changes_per_s=0.2 / 60,
                session_s=1_800,
                heartbeat_s=22.5,
            )
        ],
        seconds=8,
    ),
    "friends": Trial(
        Size(nodes=3, shards=32, replicas=2),
        [
            Workload(
                users=2_000,
                rooms=2,
                watched=6,
                changes_per_s=0.1 / 60,
                status_changes_per_s=0.1 / 60,
                session_s=300,
                heartbeat_s=22.5,
                offline_watched=70,
                offline_users=23_000,
                stored_users=25_000,
            )
        ],
        seconds=8,
        linger_ms=_LINGER_MS,
    ),
    "largest": Trial(
        Size(nodes=4, shards=16, replicas=2),
        [
            Workload(
                users=50_000,
                rooms=2,
                room_size=10,
                watched=10,
                changes_per_s=0.02 / 60,
                status_changes_per_s=0.01 / 60,
                session_s=3_600,
                heartbeat_s=22.5,
            )
        ],
        seconds=20,
    ),
}
