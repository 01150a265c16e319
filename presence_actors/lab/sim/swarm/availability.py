"""Measures answer rates and latencies in calm periods and on each side of a partition (I16).

An operation is classified by how many workers of the zone its gateway could reach, in both
directions, at the time of the request. Operations that a gateway answers itself (rooms, status,
meta) are counted separately from intents, which a replica must acknowledge. An operation is
excluded if the device was down before the answer, because it was neither answered nor refused.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass, field
from typing import Final

import msgspec

from presence_actors.core.ids import NodeName, zone_of
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.vocabulary import Intent
from presence_actors.lab.sim.history import CallOutcome, Device, Op
from presence_actors.lab.sim.plan import FaultKind, is_worker
from presence_actors.lab.sim.swarm.scene import Scene

__all__ = ["Availability", "Side", "Tallies", "Tally", "merge_tallies", "tally_lines"]


class Side(enum.StrEnum):
    """A gateway's connectivity at the time of a request."""

    CALM = "calm"
    #: During a fault, the gateway reached most of its workers, some, or none that could answer.
    MOST = "most workers in reach"
    FEW = "few workers in reach"
    NONE = "no replica in reach"


class Tally(msgspec.Struct):
    """Counts of requests and answers, with a latency histogram."""

    asked: int = 0
    answered: int = 0
    #: {latency in milliseconds: number of answers}.
    times: dict[int, int] = {}

    def add(self, op: Op) -> None:
        """Count one operation."""
        self.asked += 1
        if op.outcome is CallOutcome.OK and op.took_ms is not None:
            self.answered += 1
            self.times[op.took_ms] = self.times.get(op.took_ms, 0) + 1

    def merge(self, other: Tally) -> None:
        """Add the counts of another tally."""
        self.asked += other.asked
        self.answered += other.answered
        for took_ms, count in other.times.items():
            self.times[took_ms] = self.times.get(took_ms, 0) + count

    def percentile(self, share: float) -> int | None:
        """Return the latency in ms that covers this share of the answers; None without answers.

        >>> Tally(2, 2, {5: 1, 9: 1}).percentile(0.5), Tally(2, 2, {5: 1, 9: 1}).percentile(0.99)
        (5, 9)
        """
        passed = 0
        for took_ms, count in sorted(self.times.items()):
            passed += count
            if passed >= share * self.answered:
                return took_ms
        return None

    def as_json(self) -> dict[str, object]:
        """Return the counts and percentiles for JSON output."""
        return {
            "asked": self.asked,
            "answered": self.answered,
            **{f"p{name}_ms": self.percentile(share) for name, share in _SHARES.items()},
        }

    def __str__(self) -> str:
        counts = f"{self.answered:,} of {self.asked:,} answered"
        parts = [f"p{name} {self.percentile(share)} ms" for name, share in _SHARES.items()]
        return ", ".join([counts, *(parts if self.answered else [])])


#: {kind of request: {side: tally}}.
Tallies = dict[str, dict[str, Tally]]

_SHARES: Final = {"50": 0.5, "99": 0.99, "99.9": 0.999}
_BY_GATEWAYS: Final = "operations"
_BY_REPLICAS: Final = "choices"


def merge_tallies(into: Tallies, other: Tallies) -> None:
    """Add the tallies of another run."""
    for what, sides in other.items():
        for side, tally in sides.items():
            into.setdefault(what, {}).setdefault(side, Tally(times={})).merge(tally)


def tally_lines(tallies: Tallies) -> list[str]:
    """Format the tallies as human-readable lines."""
    return [
        f"{what}, {side}: {sides[side]}"
        for what, sides in sorted(tallies.items())
        for side in Side
        if side in sides
    ]


@dataclass(slots=True)
class Availability:
    """Classifies each operation at the first step after its request."""

    scene: Scene
    #: {device number: how many of its operations are classified}.
    _classified: dict[int, int] = field(default_factory=dict)
    _sides: list[tuple[Op, Side]] = field(default_factory=list)

    def observe(self) -> None:
        """Classify new operations. Call once per step, after `Scene.observe`."""
        for device in self.scene.history.devices:
            classified = self._classified.get(device.number, 0)
            if classified < len(device.ops):
                self._classified[device.number] = len(device.ops)
                for op in device.ops[classified:]:
                    self._sides.append((op, self._side(device, op)))

    def tallies(self) -> Tallies:
        """Return the tallies of all uninterrupted operations."""
        found: Tallies = {}
        for op, side in self._sides:
            if op.was_interrupted:
                continue
            what = _BY_REPLICAS if isinstance(op.message, Intent) else _BY_GATEWAYS
            found.setdefault(what, {}).setdefault(side, Tally(times={})).add(op)
        return found

    def _side(self, device: Device, op: Op) -> Side:
        if self.scene.calm_ms:
            return Side.CALM
        gateway = self.scene.gateway_of(device)
        if gateway is None:
            return Side.NONE
        workers = [
            name
            for name in self.scene.hosts
            if is_worker(name) and zone_of(name) == zone_of(gateway)
        ]
        reachable = [name for name in workers if self._can_reach(gateway, name)]
        shard = self.scene.shard_of(f"default/user:{device.persona.user}")
        if not any(
            isinstance(machine := self.scene.world.processes[name].machine, WorkerMachine)
            and (not isinstance(op.message, Intent) or machine.replica(shard) is not None)
            for name in reachable
        ):
            return Side.NONE
        return Side.MOST if 2 * len(reachable) > len(workers) else Side.FEW

    def _can_reach(self, gateway: NodeName, worker: NodeName) -> bool:
        world = self.scene.world
        if world.network.is_cut(gateway, worker) or world.network.is_cut(worker, gateway):
            return False
        if any(
            {gateway, worker} & set(injected.fault.where)
            for injected in self.scene.nemesis.active
            if injected.fault.kind is FaultKind.ZOMBIE
        ):
            return False  # The gateway may be linked to either incarnation.
        processes = [world.processes[name] for name in (gateway, worker)]
        return all(process.alive and process.inbox is None for process in processes)
