"""The load in busy rooms: sends changes, and accounts for every delivery and every state.

Latency runs from when a change was due until each member reads it. The load is an open loop, so a
stall cannot hide by delaying it. A change that arrives only with its client's next one counts as
delivered then.
"""

import contextlib
import math
import random
import subprocess
import time
import zlib
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import batched
from pathlib import Path
from typing import Final

import msgspec
import numpy as np
from numpy.typing import NDArray

from presence_actors.errors import UsageError
from presence_actors.lab.bench.generator import Generator, WrongState, generator_process
from presence_actors.lab.bench.meters import Meter, Processes, Usage, busy_cpu_s
from presence_actors.lab.bench.plan import Plan
from presence_actors.lab.bench.programs import build_c, child_process
from presence_actors.lab.bench.results import Changes, InvalidRun, Skipped
from presence_actors.lab.bench.systems import Running, System

__all__ = ["Crowd", "build_generator", "running_crowd"]

# --- the generator --------------------------------------------------------------------------------

_NUMBER_BYTES: Final = 8


def build_generator(folder: Path) -> list[str]:
    """Compile the load generator. Return its command, or raise `UsageError`."""
    try:
        return build_c("change_load", folder)
    except Skipped as reason:
        raise UsageError(
            f"the load generator cannot be built: {reason}",
            remedy="install gcc and the headers of the C library",
        ) from None


class RoomsLoad(Generator):
    """A generator that plays busy rooms, with the commands of `raw/load/rooms.cjs`."""

    def connect(self, system: System, ports: list[int], plan: Plan, *, first: int) -> None:
        """Connect the plan's clients round-robin to the ports, and let them join their rooms."""
        how = (system.heartbeat.interval_s, system.dialect == "messages")
        self.run("joinRooms", ports, first, plan.clients, plan.room_size, *how)

    def change(self, rate: float, senders: list[int], plan: Plan) -> None:
        """Send one change from each sender in turn."""
        self.run("changeRooms", rate, senders, plan.patience_s)

    def times(self) -> tuple[bytes, bytes]:
        """Return the times of the last changes."""
        return msgspec.json.decode(self.run("roomTimes"), type=tuple[bytes, bytes])

    def beat(self, interval_s: float, seconds: float) -> int:
        """Send only heartbeats, each client one per interval. Count the completed ones."""
        return int(self.run("beatRooms", interval_s, seconds))

    def checksums(self) -> list[int]:
        """Return the checksum of the state that each client has."""
        return msgspec.json.decode(self.run("roomChecksums"), type=list[int])


class CLoad:
    """A running load generator, whose commands `raw/change_load/main.c` describes.

    Each method raises `InvalidRun` if a client was disconnected or refused.
    """

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._commands, self._replies = process.stdin, process.stdout
        self.cpu = Processes([process.pid], may_exit=True)

    def connect(self, system: System, ports: list[int], plan: Plan, *, first: int) -> None:
        """Connect the plan's clients round-robin to the ports, and let them join their rooms."""
        heartbeat_s = 0 if system.heartbeat.from_server else system.heartbeat.interval_s
        crowd = (first, plan.clients, plan.room_size)
        self._ask("connect", system.dialect, heartbeat_s, *crowd, len(ports), *ports)

    def change(self, rate: float, senders: list[int], plan: Plan) -> tuple[bytes, bytes]:
        """Send one change from each sender in turn.

        Returns:
            Two arrays of nanoseconds since a change was due: until it was sent, and until each
            member of its room read it. The latter is 0 if the change never arrived.
        """
        self._ask("change", rate, plan.patience_s, len(senders), *senders)
        lags = self._replies.read(len(senders) * _NUMBER_BYTES)
        size = len(senders) * plan.room_size * _NUMBER_BYTES
        latencies = self._replies.read(size)
        if len(latencies) < size:
            self._read_reply()
        return lags, latencies

    def beat(self, interval_s: float, seconds: float) -> int:
        """Send only heartbeats, each client one per interval. Count the completed ones.

        With an interval of 0, the clients only answer the server's heartbeats.
        """
        return int(self._ask("beat", interval_s, seconds))

    def checksums(self) -> list[int]:
        """Return the checksum of the state that each client has."""
        return [int(word) for word in self._ask("checksums").split()]

    def _ask(self, *words: str | float) -> str:
        # If the generator has exited, its last line gives the reason.
        with contextlib.suppress(BrokenPipeError):
            self._commands.write(" ".join(map(str, words)).encode() + b"\n")
            self._commands.flush()
        return self._read_reply()

    def _read_reply(self) -> str:
        line = self._replies.readline().decode(errors="replace").strip() or "error: it has exited"
        if line.startswith("error: "):
            raise InvalidRun(f"the load generator failed: {line.removeprefix('error: ')}")
        return line


# --- senders and deliveries -----------------------------------------------------------------------


def random_senders(clients: int, count: int, rng: random.Random) -> list[int]:
    """Return the sender of each of `count` changes.

    A sender is drawn from the clients that sent none of the last `clients // 2` changes. Otherwise
    two changes of one client could fall into one tick, and the service would deliver only one.
    """
    available = list(range(clients))
    resting: deque[int] = deque()
    senders = []
    for _ in range(count):
        sender = available.pop(rng.randrange(len(available)))
        senders.append(sender)
        resting.append(sender)
        if len(resting) > clients // 2:
            available.append(resting.popleft())
    return senders


class Deliveries(msgspec.Struct, frozen=True, kw_only=True):
    """The deliveries of one section."""

    #: One for each change and each member of its room, from the time when the change was due.
    latencies_ms: NDArray[np.float64]
    #: How many of them arrived only as part of a later change of the same client.
    merged: int


def account(senders: Sequence[int], rate: float, latencies: bytes) -> Deliveries:
    """Give every delivery a latency.

    A service that falls behind may merge two changes of one client. The earlier change then counts
    as delivered with the later one. Otherwise the slowest deliveries would be left out.

    Args:
        senders: The sender of each change.
        rate: Changes per second.
        latencies: As `CLoad.change` returns them.

    Raises:
        InvalidRun: A member received neither a change nor a later one of the same client.
    """
    table = np.frombuffer(latencies, dtype=np.int64).reshape(len(senders), -1) / 1e6
    missing = table == 0
    incomplete = missing.any(axis=1)
    next_change: dict[int, int] = {}
    for change in reversed(range(len(senders))):
        sender = senders[change]
        if incomplete[change]:
            later = next_change.get(sender)
            if later is None:
                raise InvalidRun(f"the last change of client {sender} did not reach its whole room")
            members = missing[change]
            table[change, members] = table[later, members] + (later - change) * 1e3 / rate
        next_change[sender] = change
    return Deliveries(latencies_ms=table.ravel(), merged=int(missing.sum()))


# --- the expected state ---------------------------------------------------------------------------

_FNV_OFFSET: Final = 0xCBF29CE484222325
_FNV_PRIME: Final = 0x100000001B3
_MODULUS: Final = 2**64


class ExpectedState:
    """The latest change of each client of one load generator, from the schedule alone.

    `raw/change_load/state.c` computes the same checksums from the frames that the subscribers read.
    """

    def __init__(self, *, first: int, clients: int, room_size: int) -> None:
        self._first = first
        self._room_size = room_size
        self._entry_hashes = [_entry_hash(first + client, 0) for client in range(clients)]
        self._changes = 0

    def apply(self, senders: Sequence[int]) -> None:
        """Apply one change of each sender in turn. Changes are numbered from 1."""
        latest = {sender: number for number, sender in enumerate(senders, self._changes + 1)}
        for sender, number in latest.items():
            self._entry_hashes[sender] = _entry_hash(self._first + sender, number)
        self._changes += len(senders)

    def checksums(self) -> list[int]:
        """Return for each client the checksum of its room."""
        hashes, size = self._entry_hashes, self._room_size
        rooms = [sum(hashes[at : at + size]) % _MODULUS for at in range(0, len(hashes), size)]
        return [rooms[client // size] for client in range(len(hashes))]


def _entry_hash(user: int, sequence: int) -> int:
    value = _FNV_OFFSET
    for byte in f'"user-{user}""measured"{sequence}'.encode():
        value = (value ^ byte) * _FNV_PRIME % _MODULUS
    value = (value ^ value >> 32) * _FNV_PRIME % _MODULUS
    return value ^ value >> 32


class ExpectedRooms:
    """The latest change of each client of one load generator, from the schedule alone.

    `raw/load/member.cjs` computes the same checksums from the frames that the subscribers read.
    """

    def __init__(self, *, first: int, clients: int, room_size: int) -> None:
        self._first = first
        self._room_size = room_size
        self._sequences = [0] * clients
        self._changes = 0

    def apply(self, senders: Sequence[int]) -> None:
        """Apply one change of each sender in turn. Changes are numbered from 1."""
        for sender in senders:
            self._changes += 1
            self._sequences[sender] = self._changes

    def checksums(self) -> list[int]:
        """Return for each client the checksum of its room."""
        users = enumerate(self._sequences, self._first)
        lines = (f"user-{user} measured {sequence}" for user, sequence in users)
        rooms = batched(lines, self._room_size, strict=True)
        sums = [zlib.crc32("\n".join(sorted(room)).encode()) for room in rooms]
        return [checksum for checksum in sums for _ in range(self._room_size)]


# --- the crowd ------------------------------------------------------------------------------------

#: Lets a system finish its acknowledgements, so that they do not disturb the next section.
_PAUSE_S: Final = 0.2
#: How long the subscribers' state may go on changing after the load has paused.
_SETTLE_S: Final = 120.0
#: Enough for a compiler at run time to optimise the path of a change.
_WARM_UP_RATE: Final = 1_000.0


class Crowd:
    """Connected clients in rooms of one size.

    The constructor connects them. It and `change` raise `WrongState` unless every subscriber then
    has the state of the schedule.
    """

    def __init__(
        self,
        load: CLoad | RoomsLoad,
        system: System,
        running: Running,
        plan: Plan,
        *,
        first: int = 0,
    ) -> None:
        self._load = load
        self._server_beats = system.heartbeat.from_server
        self._meter = Meter(running)
        self._plan = plan
        expected = ExpectedState if isinstance(load, CLoad) else ExpectedRooms
        self.expected = expected(first=first, clients=plan.clients, room_size=plan.room_size)
        load.connect(system, running.ports, plan, first=first)
        self.verify()

    def warm_up(self) -> None:
        """Send changes that are not measured."""
        self.change(min(_WARM_UP_RATE, self._plan.clients), self._plan.short_s)

    def change(self, rate: float, seconds: float) -> Changes:
        """Send changes from random clients, which depend only on the plan and the arguments."""
        rng = random.Random(f"{self._plan.seed}/{rate:g}/{seconds:g}")
        senders = random_senders(self._plan.clients, max(1, round(rate * seconds)), rng)
        self.expected.apply(senders)

        busy_s = busy_cpu_s()
        self._meter.start()
        self._load.cpu.start()
        times = self._load.change(rate, senders, self._plan)
        load = self._load.cpu.used()
        used, ray = self._meter.used()
        busy_s = busy_cpu_s() - busy_s

        self.verify()
        lags, latencies = (
            self._load.times() if isinstance(self._load, RoomsLoad) else times or (b"", b"")
        )
        deliveries = account(senders, rate, latencies)
        p50, p99 = map(float, np.percentile(deliveries.latencies_ms, [50, 99]))
        lags_ns = np.frombuffer(lags, dtype=np.int64)
        return Changes(
            rate=rate,
            changes=len(senders),
            deliveries=len(deliveries.latencies_ms),
            merged=deliveries.merged,
            seconds=load.seconds,
            cpu_s=used.cpu_s,
            ray_cpu_s=ray.cpu_s,
            p50_ms=p50,
            p99_ms=p99,
            load_cpu_s=load.cpu_s,
            load_lag_p99_ms=float(np.percentile(lags_ns, 99)) / 1e6,
            other_cpu_s=max(0.0, busy_s - used.cpu_s - load.cpu_s),
        )

    def beat(self, interval_s: float, seconds: float) -> tuple[Usage, int]:
        """Exchange only heartbeats. Return the system's CPU use, and their number.

        Args:
            interval_s: Ignored if the server starts the heartbeats.
            seconds: The duration.
        """
        self._meter.start()
        count = self._load.beat(0 if self._server_beats else interval_s, seconds)
        return self._meter.used()[0], count

    def heartbeat_us(self, interval_s: float, idle: Usage) -> float:
        """Return the CPU microseconds per heartbeat, above the idle use."""
        self.beat(interval_s, interval_s)  # warms up
        used, count = self.beat(interval_s, max(1, self._plan.short_s // interval_s) * interval_s)
        if count == 0:
            raise InvalidRun("no heartbeat was completed")
        return (used.cpu_s - idle.share * used.seconds) * 1e6 / count

    def verify(self) -> list[int]:
        """Return the subscribers' checksums once they match the schedule.

        Raises:
            WrongState: They differ, and have not changed for the plan's patience.
            InvalidRun: They keep changing. A slow system must not be reported as wrong.
        """
        expected = self.expected.checksums()
        found: list[int] = []
        began = changed = time.monotonic()
        while True:
            time.sleep(_PAUSE_S)
            before, found, now = found, self._load.checksums(), time.monotonic()
            if found == expected:
                return found
            if found != before:
                changed = now
            if now > changed + self._plan.patience_s:
                raise WrongState(found, expected)
            if now > began + _SETTLE_S:
                raise InvalidRun(f"the state is still changing {_SETTLE_S:g} s after the load")


@contextlib.contextmanager
def running_crowd(
    generator: list[str],
    system: System,
    running: Running,
    plan: Plan,
    *,
    first: int = 0,
    deadline: float = math.inf,
) -> Iterator[Crowd]:
    """Run a load generator with the plan's clients, and stop it on exit.

    Args:
        generator: The result of `build_generator`, or empty for the one in Node.js.
        first: The number of the first client, which determines its user and its room.
        deadline: The time on the monotonic clock at which the load fails.
    """
    if not generator:
        with generator_process(deadline) as process:
            yield Crowd(RoomsLoad(process), system, running, plan, first=first)
        return
    with child_process(generator, own_session=True, deadline=deadline) as process:
        yield Crowd(CLoad(process), system, running, plan, first=first)
