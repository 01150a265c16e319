"""Executes a plan in two phases and produces a verdict.

In the first phase, faults and users follow the plan, and the checkers run at every step. In the
second, a core of processes is healed, the rest stay broken, and users stop acting. After
`Plan.quiet_ms` the core's state must match the ground truth exactly.
"""

from __future__ import annotations

from functools import partial

from presence_actors.lab.sim.cluster.network import Cut, TrafficMeter
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.history import History
from presence_actors.lab.sim.nemesis import Nemesis
from presence_actors.lab.sim.permissions.scenario import PermissionsRun
from presence_actors.lab.sim.permissions.workload import PERMISSIONS
from presence_actors.lab.sim.plan import Change, FaultKind, Plan
from presence_actors.lab.sim.plan_generator import Options, draw_plan
from presence_actors.lab.sim.promise.plans import PROMISE
from presence_actors.lab.sim.promise.scenario import PromiseRun
from presence_actors.lab.sim.swarm.availability import Availability
from presence_actors.lab.sim.swarm.scenario import Checkers, Violation
from presence_actors.lab.sim.swarm.scene import STEP_MS, Scene
from presence_actors.lab.sim.swarm.workload import AppServers, Workload
from presence_actors.lab.sim.verdict import Outcome, Verdict, first_violation, verdict_of

__all__ = ["Outcome", "Run", "Verdict", "new_run", "run_seed"]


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
        violation = first_violation(self.world, self._phases)
        if violation is not None:
            self._log(f"* {violation}")
        looked, operations = self.checkers.by_invariant, self.availability.tallies()
        return verdict_of(
            self.plan, self.world, self.nemesis.injected, violation, looked, operations
        )

    def _phases(self) -> Violation | None:
        self.workload.begin()
        self.app.begin()
        self.nemesis.schedule(self.plan.faults)
        for change in self.plan.changes:
            self.world.after(change.at_ms, partial(self._change, change))
        violation = self._until(self.plan.span_ms)
        if violation is None and self.plan.changes:
            violation = self._finish_changes()
        if violation is None:
            self._end_faults()
            end_ms = self.world.elapsed_ms + self.plan.quiet_ms
            # Let the core sync first. Otherwise the heal could remove its only source of state.
            while violation is None and not self.scene.has_ready_core():
                if self.world.elapsed_ms >= end_ms:
                    break
                self.world.open_shards()
                violation = self._until(self.world.elapsed_ms + STEP_MS)
        if violation is None:
            self._heal()
            violation = self._until(self.world.elapsed_ms + self.plan.quiet_ms)
        return violation or self.checkers.end()

    def _change(self, change: Change) -> None:
        self._log(f"! {change}")
        rollout = self.world.rollout(change.zone)
        rollout.scale(workers=change.workers, gateways=change.gateways, replicas=change.replicas)
        if change.restarts:
            rollout.restart()

    def _finish_changes(self) -> Violation | None:
        """End the faults, and give each process the time for a drain and a restart."""
        self._end_faults()
        world = self.world
        end_ms = world.elapsed_ms + len(self.plan.hosts) * self.plan.quiet_ms
        while any(one.step is not None for one in world.rollouts.values()):
            violation = self._until(world.elapsed_ms + STEP_MS)
            if violation is not None or world.elapsed_ms >= end_ms:
                return violation
        return None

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


def new_run(seed: int, options: Options) -> Run | PermissionsRun | PromiseRun:
    """Draw the plan of a seed, and return its run."""
    plan = draw_plan(seed, options)
    if options.scenario == PROMISE:
        return PromiseRun(plan)
    return PermissionsRun(plan) if options.scenario == PERMISSIONS else Run(plan)


def run_seed(seed: int, options: Options) -> Verdict:
    """Draw and execute the plan of a seed."""
    return new_run(seed, options).execute()
