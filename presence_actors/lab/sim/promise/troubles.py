"""Records for sentence 4 which gateways a fault keeps from which replicas, and checks readiness.

A machine is *sick* while a fault strikes it, or while it is on the smaller side of a cut. A shard
is *out* in a zone that has no synced replica of it on a healthy machine. Nothing is demanded of
either. Nor is it in the moment after a fault strikes, in which gateways change their replicas.
"""

from __future__ import annotations

from itertools import product
from typing import Final

from presence_actors.core.ids import ShardId, Topic, user_topic
from presence_actors.core.shared.placement import shard_of
from presence_actors.lab.sim.plan import RunPlan, is_gateway
from presence_actors.lab.sim.promise.judge import ALL, FRESH_MS, READY, Cut, Record
from presence_actors.lab.sim.promise.machines import Machines
from presence_actors.lab.sim.promise.plans import ROOMS, machines_of

__all__ = ["Troubles"]

_ROUND_MS: Final = 1_000


class Troubles:
    """Fills `Record.troubles` and `Record.probes`."""

    def __init__(self, world: Machines, plan: RunPlan, record: Record) -> None:
        self._world, self._plan, self._record = world, plan, record
        self._faults: list[Cut] = []
        #: (zone, time) for each round in which all workers of the zone had just restarted.
        self._pauses: list[tuple[str, int]] = []
        users = [one.user for one in plan.people] + [one.user for one in record.screens]
        topics = {user: user_topic("default", user) for user in users}
        topics |= {room: Topic(f"default/{room}") for room in ROOMS}
        self._shards = {need: shard_of(one, shards=plan.shards) for need, one in topics.items()}
        world.after(_ROUND_MS, self._round)

    def note(self, fault: Cut) -> None:
        """Add a fault that begins."""
        self._faults.append(fault)
        self.note_failover()
        self._survey()

    def note_failover(self) -> None:
        """Record that a process has just ended or lost contact."""
        for machine in machines_of(self._plan):
            self._add(machine, ALL)

    def add_pauses(self) -> None:
        """Count the pause after a zone's restart as a trouble of its rooms, which it is not."""
        for zone, at in self._pauses:
            for key in product(machines_of(self._plan, zone), ROOMS):
                self._record.troubles.setdefault(key, []).append((at, at + _ROUND_MS))

    def _add(self, machine: str, need: str) -> None:
        spans, now = self._record.troubles.setdefault((machine, need), []), self._world.elapsed_ms
        begin = spans.pop()[0] if spans and spans[-1][1] >= now else now
        spans.append((begin, now + _ROUND_MS))

    def _round(self) -> None:
        world, record = self._world, self._record
        if record.faults and record.faults[-1][1] + 2 * FRESH_MS > world.elapsed_ms:
            self._survey()
        for one in (one for one in world.running if is_gateway(one.name)):
            age_ms, why = world.elapsed_ms - world.started_ms[one.node], one.gateway.unready
            if age_ms >= FRESH_MS and why != "draining":
                record.probes.append((world.elapsed_ms, world.place_of(one), why is None))
        knobs = self._plan.knobs
        recently = max(0, world.elapsed_ms - knobs.returns_ms(knobs.reconnect_ms_max))
        for zone in self._plan.zones:
            workers = (world.processes[name] for name in machines_of(self._plan, zone))
            if all(world.started_ms[one.node] > recently for one in workers if one.alive):
                self._pauses.append((zone, world.elapsed_ms))
        world.after(_ROUND_MS, self._round)

    def _survey(self) -> None:
        world, plan = self._world, self._plan
        sick: set[str] = {*world.lost}
        for cut in (one for one in self._faults if world.elapsed_ms <= one.end):
            least = min(len(cut.side), len(cut.other))
            sick.update(*(side for side in (cut.side, cut.other) if len(side) == least))
        for machine, need in product(sorted(sick), (ALL, READY)):
            self._add(machine, need)
        for zone in plan.zones:
            workers = [world.processes[name] for name in machines_of(plan, zone)]
            well = [one.worker for one in workers if one.alive and world.place_of(one) not in sick]
            out = [
                shard
                for shard in map(ShardId, range(plan.shards))
                if not any((replica := one.replica(shard)) and replica.is_synced for one in well)
            ]
            needs = [need for need, shard in self._shards.items() if shard in out]
            if 2 * len(out) > plan.shards or (out and 2 * len(well) < len(workers)):
                needs.append(READY)
            for machine, need in product(machines_of(plan, zone), needs):
                self._add(machine, need)
