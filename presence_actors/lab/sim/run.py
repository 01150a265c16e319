"""Advances a simulated world step by step, and turns its end into a verdict."""

import traceback
from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import Iterator
from typing import Final

from presence_actors.errors import InvariantBroken
from presence_actors.lab.sim.cluster.machines import Machines
from presence_actors.lab.sim.plan import RunPlan
from presence_actors.lab.sim.verdict import Outcome, Verdict, Violation

_TRACEBACK_LINES: Final = 12
_LINES_MAX: Final = 20_000


class Run[World: Machines](ABC):
    """One run of a plan, until its end or its first violation."""

    world: World

    def __init__(self, plan: RunPlan) -> None:
        self.plan = plan
        #: The time line, as (time, what happened). A very long run drops its oldest lines.
        self.lines: deque[tuple[int, str]] = deque(maxlen=_LINES_MAX)

    @abstractmethod
    def steps(self) -> Iterator[int]:
        """Start and end the workload and the faults. Yield each span of time that is to pass."""

    @abstractmethod
    def check_step(self) -> Violation | None:
        """Return a violation in the step that has just passed, if any."""

    @abstractmethod
    def check_end(self) -> Violation | None:
        """Return a violation after the last step, if any."""

    @abstractmethod
    def effects(self) -> list[str]:
        """Return the verb of each fault that has taken effect."""

    @abstractmethod
    def cases(self) -> dict[str, int]:
        """Return {rule: how often a checker had something to evaluate}."""

    def shown_in_faults(self) -> tuple[int, int]:
        """Return `Verdict.shown_ms`, if the run measures it."""
        return 0, 0

    def log(self, what: str) -> None:
        """Append a line to the time line."""
        self.lines.append((self.world.elapsed_ms, what))

    def execute(self) -> Verdict:
        """Play the run, and return the verdict. An exception counts as a violation."""
        try:
            violation = self._play()
        except InvariantBroken as error:
            violation = self._violation("a machine's own check", str(error))
        except Exception:  # noqa: BLE001  # any exception is a finding of this seed
            last = traceback.format_exc().strip().splitlines()[-_TRACEBACK_LINES:]
            violation = self._violation("no machine raises", "\n    ".join(last))
        if violation is not None:
            # Later lines do not explain it.
            self.lines = deque(line for line in self.lines if line[0] <= violation.at_ms)
            self.lines.append((violation.at_ms, f"* {violation}"))
        return self._verdict(violation)

    def _play(self) -> Violation | None:
        for span_ms in self.steps():
            self.world.run(span_ms)
            if (violation := self.check_step()) is not None:
                return violation
        return self.check_end()

    def _violation(self, invariant: str, what: str) -> Violation:
        return Violation(invariant=invariant, at_ms=self.world.elapsed_ms, what=[what])

    def _verdict(self, violation: Violation | None) -> Verdict:
        effects = self.effects()
        outcome = Outcome.UNKNOWN if self.plan.schedule and not effects else Outcome.VALID
        return Verdict(
            seed=self.plan.seed,
            outcome=outcome if violation is None else Outcome.INVALID,
            violation=violation,
            virtual_ms=self.world.elapsed_ms,
            faults=dict(Counter(sorted(effects))),
            trace_hash=self.world.trace_hash,
            looked=dict(sorted(self.cases().items())),
            shown_ms=self.shown_in_faults(),
        )
