"""Provides the models with virtual time, a network with the schedule's faults, and a record."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from functools import partial
from itertools import count
from random import Random
from typing import Final

from presence_actors.config import Knobs
from presence_actors.experiments.history import TRAFFIC_STEP_MS, Belief
from presence_actors.experiments.schedule import Fault, FaultKind, Link, Schedule

__all__ = ["World"]

#: A healthy link is as fast as in the simulator of our service.
_LATENCIES_MS: Final = (1, 2)
_CUTS: Final = (FaultKind.CUT, FaultKind.GATEWAY_CUT)


class World:
    """Runs timers in order of time, and carries frames between sites in the order sent."""

    def __init__(self, schedule: Schedule, knobs: Knobs) -> None:
        self.schedule = schedule
        self.knobs = knobs
        self.sites = range(schedule.layout.sites)
        self.random = Random(f"{schedule.seed}/sites")
        self.now = 0
        self.beliefs: list[Belief] = []
        #: The frames that a fault dropped or delayed.
        self.fault_hits = 0
        self._bytes_sent = 0
        self._timers: list[tuple[int, int, Callable[[], None]]] = []
        self._order = count()
        self._faults: dict[Link, Fault] = {}
        self._last_arrival_ms: dict[Link, int] = {}
        for fault in schedule.faults:
            self.at(fault.start_ms, partial(self._impair, fault))
            if fault.end_ms is not None:
                self.at(fault.end_ms, partial(self._repair, fault))

    def at(self, at_ms: int, call: Callable[[], None]) -> None:
        """Call a function at the given time, after the calls that are already due then."""
        heapq.heappush(self._timers, (at_ms, next(self._order), call))

    def every(
        self, interval_ms: int, call: Callable[[], None], first_ms: int | None = None
    ) -> None:
        """Call a function periodically, from `first_ms` or else from a random phase."""

        def repeat() -> None:
            self.at(self.now + interval_ms, repeat)
            call()

        self.at(self.random.randrange(interval_ms) if first_ms is None else first_ms, repeat)

    def run(self, progress: Callable[[float], None]) -> list[tuple[int, int]]:
        """Run to the end of the schedule, and return the traffic as `History` has it."""
        end_ms = self.schedule.end_ms
        traffic = []
        for until_ms in (*range(0, end_ms, TRAFFIC_STEP_MS), end_ms):
            while self._timers and self._timers[0][0] < until_ms:
                self.now, _, call = heapq.heappop(self._timers)
                call()
            traffic.append((until_ms, self._bytes_sent))
            progress(until_ms / end_ms)
        return traffic

    def send(self, link: Link, frame: bytes, receive: Callable[[bytes], None]) -> None:
        """Pass a frame to `receive`, unless a fault drops it. A frame within a site is free."""
        if link[0] != link[1]:
            self._bytes_sent += len(frame)
        arrival_ms = self.now + self.random.choice(_LATENCIES_MS)
        if (fault := self._faults.get(link)) is not None:
            if fault.kind is FaultKind.DELAY:
                self.fault_hits += 1
                arrival_ms += int(fault.amount)
            elif fault.kind in _CUTS or self.random.random() < fault.amount:
                self.fault_hits += 1
                return
        arrival_ms = max(arrival_ms, self._last_arrival_ms.get(link, 0))
        self._last_arrival_ms[link] = arrival_ms
        self.at(arrival_ms, partial(self._deliver, link, frame, receive))

    def _deliver(self, link: Link, frame: bytes, receive: Callable[[bytes], None]) -> None:
        fault = self._faults.get(link)
        if fault is not None and fault.kind in _CUTS:
            self.fault_hits += 1
        else:
            receive(frame)

    def _impair(self, fault: Fault) -> None:
        self._faults.update(dict.fromkeys(fault.links, fault))

    def _repair(self, fault: Fault) -> None:
        self._faults = {link: other for link, other in self._faults.items() if other is not fault}
