"""The users of one cluster in the benchmark of growth, whether that is simulated or real."""

from collections.abc import Callable
from typing import Final

from presence_actors.lab.bench.day_load import DayLoad
from presence_actors.lab.bench.day_schedule import Event, Period, Population
from presence_actors.lab.bench.plan import GrowthPlan

#: Until a gateway has dropped or kept what the visitors watched, on a node's clock.
_LEAVE_S: Final = 0.15


def label_of(nodes: int, *, homes: bool) -> str:
    """Name a cluster in the report."""
    return f"{'homes' if homes else 'random friends'}, {nodes} node{'s' * (nodes > 1)}"


class Crowd:
    """The day's users, with the plan's events for each node. `slow` stretches all times."""

    def __init__(self, plan: GrowthPlan, nodes: int, *, homes: bool, slow: int = 1) -> None:
        self.day = day = plan.day(nodes, homes=homes)
        self.people = Population(day, plan.seed)
        self._visitors = self.people.add_visitors()
        self._multiple, self._slow = plan.rate * nodes / day.events_per_s / slow, slow

    def arrive(self, load: DayLoad, connect: Callable[[int, int], None]) -> None:
        """Connect all users with `connect(count, first)`, and let the visitors come and go.

        The visitors come halfway. Memory that a server frees after them is thus used again.
        """
        half, visitors = self.day.users // 2, self._visitors
        connect(half, 0)
        if visitors:
            load.connect(len(visitors), visitors.start)
            byes = [Event(0, "bye", one) for one in visitors]
            load.run("play", Period(_LEAVE_S * self._slow, byes))
        connect(self.day.users - half, half)

    def next_turn(self, load: DayLoad, seconds: float) -> Period:
        """Return the events of this many seconds on a node's clock, ready to be played."""
        known = len(self.people.sessions)
        period = self.people.rush(seconds * self._slow, self._multiple)
        load.run("add", self.people.sessions[known:])
        return period
