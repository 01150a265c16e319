"""Plays a scenario step by step, and turns its end into a verdict."""

import traceback
from typing import Final

from presence_actors.errors import InvariantBroken
from presence_actors.lab.sim.permissions.scenario import Permissions
from presence_actors.lab.sim.permissions.workload import PERMISSIONS
from presence_actors.lab.sim.plan import COLUMNS, matrix_rows
from presence_actors.lab.sim.plan_generator import Options, draw_plan
from presence_actors.lab.sim.promise.plans import PROMISE
from presence_actors.lab.sim.promise.scenario import Promise
from presence_actors.lab.sim.scenario import Scenario
from presence_actors.lab.sim.starts import STARTS, Starts
from presence_actors.lab.sim.swarm.scenario import Swarm
from presence_actors.lab.sim.verdict import Outcome, Verdict, Violation

__all__ = ["Run", "new_run", "run_seed"]

_TRACEBACK_LINES: Final = 12


class Run:
    """Advances the world of a scenario until its end or its first violation."""

    def __init__(self, scenario: Scenario) -> None:
        self.scenario = scenario
        self.world = scenario.world

    def execute(self) -> Verdict:
        """Play the scenario, and return the verdict. An exception counts as a violation."""
        try:
            violation = self._play()
        except InvariantBroken as error:
            violation = self._violation("a machine's own check", [str(error)])
        except Exception:  # noqa: BLE001  # any exception is a finding of this seed
            last = traceback.format_exc().strip().splitlines()[-_TRACEBACK_LINES:]
            violation = self._violation("no machine raises", last)
        if violation is not None:
            self.scenario.log_violation(violation)
        return self._verdict(violation)

    def _play(self) -> Violation | None:
        for span_ms in self.scenario.steps():
            self.world.run(span_ms)
            violation = self.scenario.check_step()
            if violation is not None:
                return violation
        return self.scenario.check_end()

    def _violation(self, invariant: str, what: list[str]) -> Violation:
        return Violation(invariant=invariant, at_ms=self.world.elapsed_ms, what=what)

    def _verdict(self, violation: Violation | None) -> Verdict:
        plan, world, looked = self.scenario.plan, self.world, self.scenario.cases()
        took_effect = self.scenario.effects()
        effective = [kind for kind, _ in took_effect]
        if violation is not None:
            outcome = Outcome.INVALID
        elif (plan.faults or plan.schedule) and not effective:
            outcome = Outcome.UNKNOWN
        else:
            outcome = Outcome.VALID
        columns = [column for column, names in COLUMNS.items() if any(map(looked.get, names))]
        rows = matrix_rows(plan, took_effect) if columns else []
        return Verdict(
            seed=plan.seed,
            outcome=outcome,
            violation=violation,
            virtual_ms=world.elapsed_ms,
            faults={str(kind): effective.count(kind) for kind in sorted(set(effective))},
            planned=len(plan.faults or plan.schedule),
            cells=[(row, column) for row in rows for column in columns],
            trace_hash=world.trace_hash,
            looked=dict(sorted(looked.items())),
            operations=self.scenario.operations(),
            shown_ms=self.scenario.shown_in_faults(),
        )


def new_run(seed: int, options: Options) -> Run:
    """Draw the plan of a seed, and return its run."""
    plan = draw_plan(seed, options)
    if options.scenario == PROMISE:
        return Run(Promise(plan))
    if options.scenario == STARTS:
        return Run(Starts(plan))
    return Run(Permissions(plan) if options.scenario == PERMISSIONS else Swarm(plan))


def run_seed(seed: int, options: Options) -> Verdict:
    """Draw and execute the plan of a seed."""
    return new_run(seed, options).execute()
