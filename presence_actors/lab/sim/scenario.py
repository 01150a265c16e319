"""Defines what a `Run` plays: a world with a workload, faults and checks."""

from abc import ABC, abstractmethod
from collections.abc import Iterator

from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.history import History
from presence_actors.lab.sim.plan import RunPlan
from presence_actors.lab.sim.verdict import Tallies, Violation

__all__ = ["Scenario"]


class Scenario(ABC):
    """The workload, faults and checks of one plan."""

    def __init__(self, plan: RunPlan, world: World) -> None:
        self.plan = plan
        self.world = world
        self.history = History()

    @abstractmethod
    def steps(self) -> Iterator[int]:
        """Start and end the workload and the faults. Yield each span of time that is to pass."""

    def check_step(self) -> Violation | None:
        """Return a violation in the step that has just passed, if any."""
        return None

    @abstractmethod
    def check_end(self) -> Violation | None:
        """Return a violation after the last step, if any."""

    @abstractmethod
    def effects(self) -> list[tuple[str, int]]:
        """Return the kind and the length of each fault that has taken effect."""

    @abstractmethod
    def cases(self) -> dict[str, int]:
        """Return {invariant: how often a checker had something to evaluate}."""

    def operations(self) -> Tallies:
        """Return the answer counts and latencies, if the scenario measures them."""
        return {}

    def shown_in_faults(self) -> tuple[int, int]:
        """Return `Verdict.shown_ms`, if the scenario measures it."""
        return 0, 0

    def log(self, what: str) -> None:
        """Append a line to the time line."""
        self.history.log(self.world.elapsed_ms, what)

    def log_violation(self, violation: Violation) -> None:
        """End the time line with a violation."""
        self.log(f"* {violation}")
