"""Gives a running system work through one load generator, and checks the result of that work."""

from __future__ import annotations

import random
import time
from collections.abc import Iterable
from typing import Final

import numpy as np
import psutil

from presence_actors.bench.c_load import CLoad
from presence_actors.bench.changes import account, random_senders
from presence_actors.bench.checksums import ExpectedState, digest
from presence_actors.bench.commands import ChangeLoad, Connect
from presence_actors.bench.errors import InvalidRun
from presence_actors.bench.machine import busy_cpu_s
from presence_actors.bench.plan import Plan
from presence_actors.bench.processes import Processes, Usage
from presence_actors.bench.results import Changes
from presence_actors.bench.system import Running

__all__ = ["Crowd", "Meter", "WrongState"]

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
