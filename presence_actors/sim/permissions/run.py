"""Executes a plan of the scenario `permissions`: faults and changing rules, then a calm."""

from __future__ import annotations

from typing import Final

from presence_actors.sim.checks.checkers import Violation
from presence_actors.sim.history import History
from presence_actors.sim.nemesis import Nemesis
from presence_actors.sim.permissions.end_checks import broadcasts_arrive, watchers_see_what_they_may
from presence_actors.sim.permissions.oracle import Oracle
from presence_actors.sim.permissions.stored_rules import PROMISED_MS, StoredRules
from presence_actors.sim.permissions.watchers import Subscriber
from presence_actors.sim.permissions.workload import Workload
from presence_actors.sim.permissions.world import TappedWorld
from presence_actors.sim.plan import Plan
from presence_actors.sim.verdict import Verdict, first_violation, verdict_of

__all__ = ["PermissionsRun"]

#: Shorter than any fault, so that none goes unobserved.
_STEP_MS: Final = 200
_COMPLETE: Final = "P6"


class PermissionsRun:
    """Connects a world, the devices, a nemesis and the oracle."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.world = TappedWorld(plan)
        self.history = History()
        self.nemesis = Nemesis(self.world, self._log)
        self.oracle = Oracle(self.world, StoredRules(self.world))
        self.world.before_output = self.oracle.stored.read
        self.workload = Workload(plan, self.world, self.oracle, self._log)

    def execute(self) -> Verdict:
        """Run both phases, stopping at the first violation, and return the verdict."""
        violation = first_violation(self.world, self._phases)
        if violation is not None:
            self._log(f"* {violation}")
        return verdict_of(
            self.plan, self.world, self.nemesis.injected, violation, dict(self.oracle.coverage)
        )

    def _phases(self) -> Violation | None:
        oracle, watchers = self.oracle, self.workload.watchers
        self.workload.begin()
        self.nemesis.schedule(self.plan.faults)
        if self._run(self.plan.span_ms):
            self.nemesis.heal()
            self.workload.is_calm = True
            self._log("! the core heals")
        if self._run(self.plan.quiet_ms):
            for check in (watchers_see_what_they_may, broadcasts_arrive):
                for what in check(oracle, watchers):
                    oracle.report(_COMPLETE, what)
        return oracle.violation

    def _run(self, span_ms: int) -> bool:
        """Advance in steps, and return whether there is no violation so far."""
        for _ in range(span_ms // _STEP_MS):
            if self.oracle.violation is None:
                if self.workload.is_calm:
                    self.world.open_shards()
                self.world.run(_STEP_MS)
                self._step()
        return self.oracle.violation is None

    def _step(self) -> None:
        """Check for what a gateway has failed to send: a close, or the leave of a hidden user."""
        oracle = self.oracle
        oracle.stored.observe()
        self.workload.app.check_lifts()
        for watcher in self.workload.watchers:
            link = watcher.link if isinstance(watcher, Subscriber) else None
            if link is None or not link.gateway.alive:
                continue
            if self.world.elapsed_ms - link.since_ms > PROMISED_MS:
                oracle.judge_open(link.access)
            for name, room in watcher.rooms.items():
                if room.is_live and room.entries:
                    oracle.judge_shown(link.access, name, room.entries.values())

    def _log(self, what: str) -> None:
        self.history.log(self.world.elapsed_ms, what)
