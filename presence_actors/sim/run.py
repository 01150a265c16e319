"""Executes a plan in two phases and produces a verdict.

In the first phase, faults and users follow the plan, and the checkers run at every step. In the
second, a core of processes is healed, the rest stay broken, and users stop acting. After
`Plan.quiet_ms` the core's state must match the ground truth exactly.

A verdict is `valid`, `invalid` or `unknown`. It is `unknown` if faults were planned and none took
effect, because such a run proves nothing.
"""

from __future__ import annotations

import enum
import traceback
from typing import Final

import msgspec

from presence_actors.errors import InvariantBroken
from presence_actors.sim.app_servers import AppServers
from presence_actors.sim.checks.availability import Availability, Tallies
from presence_actors.sim.checks.checkers import COLUMNS, Checkers, Violation
from presence_actors.sim.history import History
from presence_actors.sim.nemesis import Nemesis
from presence_actors.sim.network import Cut
from presence_actors.sim.plan import FaultKind, Plan, matrix_rows
from presence_actors.sim.plan_generator import Options, draw_plan
from presence_actors.sim.scene import STEP_MS, Scene
from presence_actors.sim.traffic_meter import TrafficMeter
from presence_actors.sim.workload import Workload
from presence_actors.sim.world import World

__all__ = ["Outcome", "Run", "Verdict", "run_seed"]

_TRACEBACK_LINES: Final = 12


class Outcome(enum.StrEnum):
    """The overall result of a run."""

    VALID = "valid"
    INVALID = "invalid"
    UNKNOWN = "unknown"


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of a run, with its coverage statistics."""

    seed: int
    outcome: Outcome
    violation: Violation | None
    virtual_ms: int
    #: {kind: number of faults that took effect}, and the total number planned.
    faults: dict[str, int]
    planned: int
    #: Covered cells of the fault matrix: (row that took effect, column that was checked).
    cells: list[tuple[str, str]]
    trace_hash: str
    #: {invariant: how often a checker had something to evaluate}.
    looked: dict[str, int]
    #: Answer counts and latencies (I16).
    operations: Tallies


class Run:
    """Connects a world, a workload, a nemesis and the checkers, and advances them in steps."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.world = World(
            plan.config(),
            seed=plan.seed,
            zones=tuple(plan.zones),
            late=[name for one in plan.faults if one.kind is FaultKind.LATE for name in one.where],
            disks=plan.disks,
        )
        self.history = History()
        self.nemesis = Nemesis(self.world, self._log)
        self.workload = Workload(self.world, plan, self.history)
        self.app = AppServers(self.world, plan, self.history)
        self.scene = Scene(plan, self.world, self.history, self.nemesis, self.app)
        self.checkers = Checkers(self.scene)
        self.availability = Availability(self.scene)

    def execute(self) -> Verdict:
        """Run both phases, stopping at the first violation, and return the verdict."""
        try:
            violation = self._phases()
        except InvariantBroken as error:
            violation = Violation(
                invariant="a machine's own check", at_ms=self.world.elapsed_ms, what=[str(error)]
            )
        except Exception:  # noqa: BLE001  # any exception is a finding of this seed
            last = traceback.format_exc().strip().splitlines()[-_TRACEBACK_LINES:]
            violation = Violation(
                invariant="no machine raises", at_ms=self.world.elapsed_ms, what=last
            )
        return self._verdict(violation)

    def _phases(self) -> Violation | None:
        self.workload.begin()
        self.app.begin()
        self.nemesis.schedule(self.plan.faults)
        violation = self._until(self.plan.span_ms)
        if violation is None:
            self._end_faults()
            end_ms = self.world.elapsed_ms + self.plan.quiet_ms
            # Let the core sync first. Otherwise the heal could remove its only source of state.
            while violation is None and not self.scene.has_ready_core():
                if self.world.elapsed_ms >= end_ms:
                    break
                violation = self._until(self.world.elapsed_ms + STEP_MS)
        if violation is None:
            self._heal()
            violation = self._until(self.world.elapsed_ms + self.plan.quiet_ms)
        return violation or self.checkers.end()

    def _until(self, end_ms: int) -> Violation | None:
        while self.world.elapsed_ms < end_ms:
            self.world.run(min(STEP_MS, end_ms - self.world.elapsed_ms))
            self.scene.observe()
            self.availability.observe()
            violation = self.checkers.step()
            if violation is not None:
                return violation
        return None

    def _end_faults(self) -> None:
        self.nemesis.heal()
        self.world.network.heal()
        self.world.relink(*self.plan.hosts)
        meter = self.world.network.meter = TrafficMeter(frozenset(self.plan.core))
        meter.note_stored(self.scene.replicas(core=True))

    def _heal(self) -> None:
        world, plan = self.world, self.plan
        for name in plan.dead:
            if world.processes[name].alive:
                world.kill(name, restart_after_ms=None)
        rest = Cut()
        pairs = [(one, other) for one in plan.lost for other in plan.core]
        world.network.impair(rest, [*pairs, *((other, one) for one, other in pairs)])
        world.relink(*plan.core)
        self.workload.quiesce()
        self.app.quiesce()
        self.scene.healed_ms = world.elapsed_ms
        losses = f"; dead: {', '.join(plan.dead)}" if plan.dead else ""
        losses += f"; cut off: {', '.join(plan.lost)}" if plan.lost else ""
        self._log(f"! the core heals{losses}")

    def _log(self, what: str) -> None:
        self.history.log(self.world.elapsed_ms, what)

    def _verdict(self, violation: Violation | None) -> Verdict:
        took_effect = [
            (one.fault.kind, (one.ended_ms or self.world.elapsed_ms) - one.began_ms)
            for one in self.nemesis.injected
            if one.took_effect
        ]
        effective = [kind for kind, _ in took_effect]
        faults = {str(kind): effective.count(kind) for kind in sorted(set(effective))}
        if violation is not None:
            outcome = Outcome.INVALID
            self._log(f"* {violation}")
        elif self.plan.faults and not effective:
            outcome = Outcome.UNKNOWN
        else:
            outcome = Outcome.VALID
        rows = matrix_rows(self.plan, took_effect)
        columns = [
            column
            for column, names in COLUMNS.items()
            if any(self.checkers.by_invariant.get(name) for name in names)
        ]
        return Verdict(
            seed=self.plan.seed,
            outcome=outcome,
            violation=violation,
            virtual_ms=self.world.elapsed_ms,
            faults=faults,
            planned=len(self.plan.faults),
            cells=[(row, column) for row in rows for column in columns],
            trace_hash=self.world.trace_hash,
            looked=dict(sorted(self.checkers.by_invariant.items())),
            operations=self.availability.tallies(),
        )


def run_seed(seed: int, options: Options) -> Verdict:
    """Draw and execute the plan of a seed."""
    return Run(draw_plan(seed, options)).execute()
