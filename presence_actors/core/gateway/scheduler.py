"""Runs the jobs of a gateway that are due, within one budget per tick.

Jobs run in a fixed order, whichever became due first. Otherwise the order of a tick's frames could
tell a user who hides from one who leaves. A job may wake a later one for the same tick.

A job gets a slice of `WORK_PER_TICK`, but at most half of what is left of the budget, so none
starves. It subtracts what it does from `Scheduler.work`, and wakes its timer if it has more to do.

The budget exists because a gateway that visits all its topics at once looks silent, loses a link,
and must then visit them all again. It counts work, since the simulator could not repeat a budget in
milliseconds.
"""

from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import Final

from presence_actors.core import limits
from presence_actors.core.instants import Instant
from presence_actors.core.shared.lease import NEVER, StallGuard, Timer

_SLICES_PER_TICK: Final = 8


class Scheduler:
    """The jobs in their order, each with its timer."""

    def __init__(self, stall_guard: StallGuard) -> None:
        self._stall_guard = stall_guard
        self.jobs: dict[Timer, Callable[[], None]] = {}
        #: What is left of the running job's slice. All input between two ticks shares one more.
        self.work = limits.WORK_PER_TICK

    def run(self, now: Instant) -> Instant:
        """Run the jobs of one tick, and return when the next one is due."""
        budget = _SLICES_PER_TICK * limits.WORK_PER_TICK
        for timer in self.jobs:
            if timer.at > now and not timer.waiters:
                continue
            if timer.expires and self._stall_guard.is_active(now):
                timer.at = self._stall_guard.until
                continue
            self.work = granted = max(1, min(timer.slices * limits.WORK_PER_TICK, budget // 2))
            timer.woken = NEVER
            self.jobs[timer]()
            timer.rearm()
            budget -= granted - max(0, self.work)
        self.work = limits.WORK_PER_TICK
        return min([timer.at for timer in self.jobs])

    def prune(self, until: Instant) -> None:
        """Cancel the ticks up to this instant for leases that were renewed or released."""
        for timer in self.jobs:
            if timer.at <= until:
                for table in timer.tables:
                    table.prune(until)
                timer.rearm()


class Sweeps:
    """Visits large collections a slice at a time, so that no tick is long.

    Sweeps run one after the other. Each visits the items that exist when it begins.
    A sweep that is added again while it runs is finished first, so constant changes starve no item.
    """

    def __init__(self, scheduler: Scheduler, timer: Timer) -> None:
        self._scheduler = scheduler
        self.timer = timer
        self._waiting: dict[Hashable, Iterator[int]] = {}
        self._running: Iterator[int] | None = None
        #: Whether a sweep is unfinished.
        self.is_due = False

    def add[Item](self, key: Hashable, items: Iterable[Item], visit: Callable[[Item], int]) -> None:
        """Queue a sweep, unless one with this key waits. `visit` returns the work that it did."""
        if key not in self._waiting:
            self._waiting[key] = self._steps(items, visit)
            self.is_due = True
            self.timer.wake()

    def _steps[Item](self, items: Iterable[Item], visit: Callable[[Item], int]) -> Iterator[int]:
        for item in list(items):
            yield visit(item)

    def run(self) -> None:
        """Use up the slice of the running job."""
        while self._running is not None or self._waiting:
            if self._running is None:
                self._running = self._waiting.pop(next(iter(self._waiting)))
            for work in self._running:
                self._scheduler.work -= work
                if self._scheduler.work <= 0:
                    self.timer.wake()
                    return
            self._running = None
        self.is_due = False
