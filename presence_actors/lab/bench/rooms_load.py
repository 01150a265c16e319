"""The load in busy rooms: sends changes, and accounts for every delivery and every state."""

from __future__ import annotations

import contextlib
import hashlib
import random
import subprocess
import time
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import msgspec
import numpy as np
import psutil
from numpy.typing import NDArray

from presence_actors.lab.bench.commands import ChangeLoad, Command, Connect, Idle, Result
from presence_actors.lab.bench.errors import InvalidRun
from presence_actors.lab.bench.meters import Processes, Usage, busy_cpu_s
from presence_actors.lab.bench.plan import Plan
from presence_actors.lab.bench.programs import child_process
from presence_actors.lab.bench.results import Changes
from presence_actors.lab.bench.system import Running

__all__ = [
    "CLoad",
    "Crowd",
    "Deliveries",
    "ExpectedState",
    "Meter",
    "WrongState",
    "account",
    "digest",
    "random_senders",
    "running_c_load",
]

# Controls the load generator in C, whose commands `raw/change_load/main.c` describes.

_NUMBER_BYTES: Final = 8


class CLoad:
    """A running load generator, whose clients are all in rooms."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._process = process
        self._commands, self._replies = process.stdin, process.stdout
        self._cpu = Processes([process.pid], may_exit=True)
        self._room_size = 0

    def __call__(self, command: Command) -> Result:
        """Run a command, and return its result.

        Raises:
            InvalidRun: A client was disconnected or refused.
        """
        self._cpu.start()
        sent = received = expected = 0
        lags = latencies = b""
        match command:
            case Connect(ports=ports, clients=clients, plain=False):
                self._room_size = command.room_size
                crowd = (command.first, clients, self._room_size)
                self._ask(
                    "connect", command.dialect, command.heartbeat_s, *crowd, len(ports), *ports
                )
                sent = received = expected = clients
            case Idle(seconds=seconds):
                time.sleep(seconds)
                if self._process.poll() is not None:
                    self._read_reply()
            case ChangeLoad(rate=rate, senders=senders):
                sent = len(senders)
                reply = self._ask("change", rate, command.patience_s, sent, *senders)
                received, expected = map(int, reply.split())
                lags = self._replies.read(sent * _NUMBER_BYTES)
                size = sent * self._room_size * _NUMBER_BYTES
                latencies = self._replies.read(size)
                if len(latencies) < size:
                    self._read_reply()
            case _:
                raise AssertionError(f"the load generator in C cannot run {command}")
        used = self._cpu.used()
        return Result(
            seconds=used.seconds,
            cpu_s=used.cpu_s,
            sent=sent,
            received=received,
            expected=expected,
            latencies=latencies,
            lags=lags,
        )

    def beat(self, interval_s: float, seconds: float) -> Result:
        """Send only heartbeats, each client one per interval. Count the completed ones.

        With an interval of 0, the clients only answer the server's heartbeats.
        """
        self._cpu.start()
        count = int(self._ask("beat", interval_s, seconds))
        used = self._cpu.used()
        return Result(seconds=used.seconds, cpu_s=used.cpu_s, sent=count)

    def checksums(self) -> list[int]:
        """Return the checksum of the state that each client has."""
        return [int(word) for word in self._ask("checksums").split()]

    def kill(self) -> None:
        """Make the running command fail. Any thread may call this."""
        self._process.kill()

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


@contextlib.contextmanager
def running_c_load(program: list[str]) -> Iterator[CLoad]:
    """Run the compiled generator, and stop it on exit."""
    with child_process(program, own_session=True) as process:
        yield CLoad(process)


# Chooses the clients that change, and accounts for every delivery of their changes.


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
        latencies: The load generator's `Result.latencies`.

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


# Computes from the schedule alone what each subscriber must have.
#
# `raw/change_load/state.c` computes the same checksums from the frames that the subscribers read.

_FNV_OFFSET: Final = 0xCBF29CE484222325
_FNV_PRIME: Final = 0x100000001B3
_MODULUS: Final = 2**64


class ExpectedState:
    """The latest change of each client of one load generator."""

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


def digest(checksums: Iterable[int]) -> str:
    """Combine the subscribers' checksums into one that is short enough to print."""
    data = b"".join(checksum.to_bytes(8) for checksum in checksums)
    return hashlib.blake2b(data, digest_size=6).hexdigest()


def _entry_hash(user: int, sequence: int) -> int:
    value = _FNV_OFFSET
    for byte in f'"user-{user}""measured"{sequence}'.encode():
        value = (value ^ byte) * _FNV_PRIME % _MODULUS
    value = (value ^ value >> 32) * _FNV_PRIME % _MODULUS
    return value ^ value >> 32


# Gives a running system work through one load generator, and checks the result of that work.

#: Lets a system finish its acknowledgements, so that they do not disturb the next section.
_PAUSE_S: Final = 0.2
#: How long the subscribers' state may go on changing after the load has paused.
_SETTLE_S: Final = 120.0


class WrongState(InvalidRun):
    """After the load has paused, a subscriber's state differs from the schedule."""

    def __init__(self, found: list[int], expected: list[int]) -> None:
        wrong = sum(one != other for one, other in zip(found, expected, strict=True))
        super().__init__(f"{wrong:,} of {len(found):,} subscribers have a wrong state")
        self.checksum, self.expected_checksum = digest(found), digest(expected)


class Meter:
    """Measures all processes of a system."""

    def __init__(self, running: Running) -> None:
        self._own = Processes(running.process_ids)
        # Ray ends its idle workers at any time.
        self._ray = Processes(running.ray_process_ids, may_exit=True)

    def start(self) -> None:
        """Start a section."""
        self._own.start()
        self._ray.start()

    def used(self) -> tuple[Usage, Usage]:
        """Return the CPU use since `start`: of all processes, and of Ray's own among them."""
        own, ray = self._own.used(), self._ray.used()
        return Usage(own.cpu_s + ray.cpu_s, own.seconds), ray

    def resident_bytes(self) -> int:
        """Return the resident memory without Ray's own processes, which see no client."""
        return self._own.memory

    def proportional_bytes(self) -> tuple[int, int]:
        """Return the memory of all processes, and of Ray's own. Shared pages count once."""
        ray = _proportional_bytes(self._ray.ids)
        return _proportional_bytes(self._own.ids) + ray, ray


def _proportional_bytes(process_ids: Iterable[int]) -> int:
    total = 0
    for process_id in process_ids:
        try:
            total += psutil.Process(process_id).memory_full_info().pss
        except psutil.NoSuchProcess:
            continue
    return total


class Crowd:
    """Connected clients in rooms of one size.

    The constructor connects them. It and `change` raise `WrongState` unless every subscriber then
    has the state of the schedule.
    """

    def __init__(self, load: CLoad, connect: Connect, meter: Meter, plan: Plan) -> None:
        self._load = load
        self._connect = connect
        self._meter = meter
        self._plan = plan
        self.expected = ExpectedState(
            first=connect.first, clients=connect.clients, room_size=connect.room_size
        )
        load(connect)
        self.verify()

    def change(self, rate: float, seconds: float) -> Changes:
        """Send changes from random clients, which depend only on the plan and the arguments."""
        rng = random.Random(f"{self._plan.seed}/{rate:g}/{seconds:g}")
        senders = random_senders(self._connect.clients, max(1, round(rate * seconds)), rng)
        self.expected.apply(senders)

        busy_s = busy_cpu_s()
        self._meter.start()
        result = self._load(ChangeLoad(rate, senders, self._plan.patience_s))
        used, ray = self._meter.used()
        busy_s = busy_cpu_s() - busy_s

        self.verify()
        deliveries = account(senders, rate, result.latencies)
        p50, p99 = map(float, np.percentile(deliveries.latencies_ms, [50, 99]))
        lags_ns = np.frombuffer(result.lags, dtype=np.int64)
        return Changes(
            rate=rate,
            changes=len(senders),
            deliveries=len(deliveries.latencies_ms),
            merged=deliveries.merged,
            seconds=result.seconds,
            cpu_s=used.cpu_s,
            ray_cpu_s=ray.cpu_s,
            p50_ms=p50,
            p99_ms=p99,
            load_cpu_s=result.cpu_s,
            load_lag_p99_ms=float(np.percentile(lags_ns, 99)) / 1e6,
            other_cpu_s=max(0.0, busy_s - used.cpu_s - result.cpu_s),
        )

    def beat(self, interval_s: float, seconds: float) -> tuple[Usage, int]:
        """Exchange only heartbeats. Return the system's CPU use, and their number.

        Args:
            interval_s: Ignored if the server starts the heartbeats.
            seconds: The duration.
        """
        self._meter.start()
        count = self._load.beat(interval_s if self._connect.heartbeat_s else 0, seconds).sent
        return self._meter.used()[0], count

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
