"""Brings a simulated cluster to a schedule's initial state, and plays the schedule on it."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Final

from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.instants import Instant
from presence_actors.errors import UsageError
from presence_actors.experiments.definition import Experiment
from presence_actors.experiments.history import PLAYING, TRAFFIC_STEP_MS, History, Progress
from presence_actors.experiments.ours import (
    Recorder,
    cluster_config,
    impaired_pairs,
    processes_of,
    zones_of,
)
from presence_actors.experiments.schedule import Fault, FaultKind, Schedule
from presence_actors.experiments.simulated import bulk
from presence_actors.experiments.simulated.devices import Devices
from presence_actors.experiments.simulated.links import Links
from presence_actors.sim.world import World

__all__ = ["play"]

#: The longest wait for one step of the set-up, and the interval at which it is checked.
_SET_UP_MS_MAX: Final = 600_000
_POLL_MS: Final = 100
#: The set-up ends with this pause, so that its traffic does not count as steady traffic.
_SETTLE_MS: Final = 1_000


def play(experiment: Experiment, schedule: Schedule, progress: Progress) -> History:
    """Play a schedule on the simulator, and return what the watchers showed.

    Raises:
        UsageError: With the experiment's settings, the cluster does not reach the initial state.
        InvariantBroken: A machine is inconsistent.
    """
    player = _Player(experiment, schedule)
    player.set_up(progress)
    return player.run(progress)


class _Player:
    """One run."""

    def __init__(self, experiment: Experiment, schedule: Schedule) -> None:
        layout, seed = schedule.layout, schedule.seed
        self._schedule = schedule
        # A check scans a machine's whole state, so the machines are checked only at the end.
        self._world = world = World(
            cluster_config(layout, experiment.knobs),
            seed=seed,
            zones=zones_of(layout),
            check_every=sys.maxsize,
        )
        for site, ahead_ms in enumerate(schedule.clocks_ms):
            for name in processes_of(layout, site):
                world.set_clock(name, ahead_ms=ahead_ms)
        self._links = Links(world, layout, Random(f"{seed}/links"))
        self._devices = Devices(world, layout, Random(f"{seed}/devices"))
        self._recorder = Recorder(schedule)
        #: The world's instant at the schedule's time 0.
        self._start = world.instant

    def set_up(self, progress: Progress) -> None:
        """Connect the initial users, and wait until every watcher shows them."""
        world, schedule = self._world, self._schedule
        progress("connecting", 0)
        self._wait_for(self._are_gateways_ready, "its gateways did not become ready")
        for user, site in enumerate(schedule.initial):
            if site is not None:
                self._devices.sign_in(user, site)
        for site in range(schedule.layout.sites):
            self._devices.watch(site, self._recorder, lambda: world.instant - self._start)
        self._wait_for(lambda: self._recorder.shows_initial, "its watchers missed some users")
        progress("connecting", 1)
        for share in bulk.load(world, schedule):
            progress("loading in bulk", share)
        world.run(_SETTLE_MS)
        self._wait_for(self._has_initial_state, "its replicas missed some users")

    def run(self, progress: Progress) -> History:
        """Play the faults and the actions."""
        world, schedule, links = self._world, self._schedule, self._links
        self._start, bytes_before = world.instant, links.bytes_between_sites
        self._recorder.start()
        for fault in schedule.faults:
            self._at(fault.start_ms, partial(self._inject, fault))
            if fault.end_ms is not None:
                self._at(fault.end_ms, partial(self._heal, fault))
        for action in schedule.actions:
            self._at(action.at_ms, partial(self._devices.act, action))
        traffic, now_ms = [(0, 0)], 0
        while now_ms < schedule.end_ms:
            world.run(min(TRAFFIC_STEP_MS, schedule.end_ms - now_ms))
            now_ms = world.instant - self._start
            traffic.append((now_ms, links.bytes_between_sites - bytes_before))
            progress(PLAYING, now_ms / schedule.end_ms)
        world.check()
        return History(
            beliefs=self._recorder.beliefs,
            traffic=traffic,
            fault_hits=links.hits + self._devices.hits,
            bulk_lost=bulk.count_lost(world, schedule),
        )

    def _at(self, at_ms: int, action: Callable[[], None]) -> None:
        self._world.at(Instant(self._start + at_ms), action)

    def _inject(self, fault: Fault) -> None:
        if fault.kind is FaultKind.CLIENT_CUT and fault.site is not None:
            self._devices.unplug(fault.site)
        else:
            self._links.impair(impaired_pairs(self._schedule.layout, fault), fault)

    def _heal(self, fault: Fault) -> None:
        if fault.kind is FaultKind.CLIENT_CUT and fault.site is not None:
            self._devices.plug_in(fault.site)
        else:
            self._links.repair(impaired_pairs(self._schedule.layout, fault))

    def _are_gateways_ready(self) -> bool:
        machines = (process.machine for process in self._world.processes.values())
        return all(one.ready for one in machines if isinstance(one, GatewayMachine))

    def _has_initial_state(self) -> bool:
        return self._recorder.shows_initial and not bulk.count_lost(self._world, self._schedule)

    def _wait_for(self, condition: Callable[[], bool], failure: str) -> None:
        for _ in range(_SET_UP_MS_MAX // _POLL_MS):
            if condition():
                return
            self._world.run(_POLL_MS)
        raise UsageError(
            f"the simulated cluster did not start: {failure}",
            remedy="bring the settings closer to their defaults",
        )
