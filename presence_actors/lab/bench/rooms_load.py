"""The load in busy rooms: sends changes, and accounts for every delivery and every state.

Latency runs from when a change was due until each member reads it. The load is an open loop, so a
stall cannot hide by delaying it. A change that arrives only with its client's next one counts as
delivered then.
"""

import contextlib
import math
import random
import time
import zlib
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import batched
from typing import Final

import msgspec
import numpy as np
from numpy.typing import NDArray

from presence_actors.lab.bench.generator import Generator, WrongState, generator_process
from presence_actors.lab.bench.meters import Meter, Usage, busy_cpu_s
from presence_actors.lab.bench.plan import Plan
from presence_actors.lab.bench.results import Changes, InvalidRun
from presence_actors.lab.bench.systems import Running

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
        latencies: For each change and each member of its room, the nanoseconds from when it was
            due until she read it, or 0 if it never arrived.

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


class ExpectedState:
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

    def __init__(self, load: Generator, running: Running, plan: Plan, *, first: int = 0) -> None:
        self._load = load
        self._meter = Meter(running)
        self._plan = plan
        self.expected = ExpectedState(first=first, clients=plan.clients, room_size=plan.room_size)
        crowd = (first, plan.clients, plan.room_size)
        load.run("joinRooms", running.ports, *crowd, plan.heartbeat_s, plan.sends_messages)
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
        self._load.run("changeRooms", rate, senders, self._plan.patience_s)
        load = self._load.cpu.used()
        used, ray = self._meter.used()
        busy_s = busy_cpu_s() - busy_s

        self.verify()
        lags, latencies = msgspec.json.decode(self._load.run("roomTimes"), type=tuple[bytes, bytes])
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
        """Exchange only heartbeats. Return the system's CPU use, and their number."""
        self._meter.start()
        count = int(self._load.run("beatRooms", interval_s, seconds))
        return self._meter.used()[0], count

    def heartbeat_us(self, interval_s: float, idle: Usage) -> float:
        """Return the CPU microseconds per heartbeat, above the idle use."""
        self.beat(interval_s, interval_s)  # warms up
        used, count = self.beat(interval_s, max(1, self._plan.short_s // interval_s) * interval_s)
        if count == 0:
            raise InvalidRun("no heartbeat was completed")
        return (used.cpu_s - idle.share * used.seconds) * 1e6 / count

    def _checksums(self) -> list[int]:
        return msgspec.json.decode(self._load.run("roomChecksums"), type=list[int])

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
            before, found, now = found, self._checksums(), time.monotonic()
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
    running: Running, plan: Plan, *, first: int = 0, deadline: float = math.inf
) -> Iterator[Crowd]:
    """Run a load generator with the plan's clients, and stop it on exit.

    Args:
        first: The number of the first client, which determines its user and its room.
        deadline: The time on the monotonic clock at which the load fails.
    """
    with generator_process(deadline) as process:
        yield Crowd(Generator(process), running, plan, first=first)
