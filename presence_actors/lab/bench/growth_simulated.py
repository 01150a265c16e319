"""Simulates clusters whose users and events grow with their nodes, and compares their CPU time.

It counts the state machines and all codecs, but no sockets, disks or collections of garbage. Each
node has the events of a node near its limit, so its batches have their real size. A cluster's
capacity is its nodes, divided by its CPU time for an event.

Each cluster has a process of its own, and all take short turns, so that drift slows them alike.
"""

import contextlib
import tempfile
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import msgspec

from presence_actors.lab.bench.day_load import DayLoad
from presence_actors.lab.bench.day_schedule import checksum_of
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.generator import WrongState
from presence_actors.lab.bench.growth_crowd import Crowd, label_of
from presence_actors.lab.bench.installations import Installation
from presence_actors.lab.bench.meters import cores, in_turn
from presence_actors.lab.bench.plan import GrowthPlan

_PROGRAM: Final = Path(__file__).with_name("growth_world.py")
_TURN_S: Final = 0.15
#: The size that capacities refer to.
_BASE_NODES: Final = 2


def simulate_growth(
    installations: Sequence[Installation], plan: GrowthPlan, step: Callable[[str], None]
) -> dict[str, list[Figure]]:
    """Return each installation's figures of all runs, or raise `InvalidRun`."""
    found: dict[str, list[Figure]] = {one.title: [] for one in installations}
    for run in range(plan.repeats):
        for homes in plan.routings:
            sides = {
                (one.title, nodes): _Side(one, plan, nodes, homes=homes)
                for nodes in plan.nodes
                for one in installations
            }
            step(f"run {run + 1} of {plan.repeats}: simulating {'homes' if homes else 'friends'}")
            _take_turns(in_turn(run, sides.values()), plan)
            for (title, nodes), side in sides.items():
                name = f"Simulated, {label_of(nodes, homes=homes)}"
                found[title] += side.figures(name)
                bases = {"": title} | {f" of {one.title}": one.title for one in installations[1:]}
                for whose, owner in bases.items():
                    if nodes != _BASE_NODES and (base := sides.get((owner, _BASE_NODES))):
                        times = nodes / side.event_us / (_BASE_NODES / base.event_us)
                        label = f"{name}: capacity against two nodes{whose}"
                        found[title].append(Figure(label, side.events, times, "×"))
    return found


def _take_turns(sides: Sequence[_Side], plan: GrowthPlan) -> None:
    # The pool ends last, since its threads return only when their processes have stopped.
    with ThreadPoolExecutor(cores()) as pool, contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="presence-bench-")))
        for side in sides:
            side.start(stack, folder)
        list(pool.map(_Side.warm_up, sides))
        for turn in range(max(1, round(plan.simulated_s / _TURN_S))):
            for side in in_turn(turn, sides):
                side.take_turn()
        list(pool.map(_Side.verify, sides))


class _Side:
    """One simulated cluster with its clients."""

    def __init__(
        self, installation: Installation, plan: GrowthPlan, nodes: int, *, homes: bool
    ) -> None:
        self._installation, self._plan, self._nodes = installation, plan, nodes
        self._crowd = Crowd(plan, nodes, homes=homes)
        self._spent_ns: list[int] = []
        self.events = 0

    def start(self, stack: contextlib.ExitStack, folder: Path) -> None:
        process = stack.enter_context(self._installation.process(folder, str(_PROGRAM)))
        self._load = DayLoad(process, f"the simulation of {self._installation.title}")

    def warm_up(self) -> None:
        load, crowd = self._load, self._crowd
        load.run("prepare", self._nodes, self._plan.linger_ms, crowd.day.caps)
        load.run("add", crowd.people.sessions)
        crowd.arrive(load, load.connect)
        load.run("play", crowd.next_turn(load, self._plan.simulated_s / 3))
        load.run("spent")

    def take_turn(self) -> None:
        self._load.run("play", period := self._crowd.next_turn(self._load, _TURN_S))
        self.events += period.count

    def verify(self) -> None:
        self._spent_ns = msgspec.json.decode(self._load.run("spent"))
        found = [checksum_of(*one) for one in msgspec.json.decode(self._load.run("beliefs"))]
        if found != (expected := self._crowd.people.checksums()):
            raise WrongState(found, expected)

    @property
    def event_us(self) -> float:
        return sum(self._spent_ns) / 1e3 / self.events

    def figures(self, name: str) -> Iterator[Figure]:
        yield Figure(f"{name}: CPU per event", self.events, self.event_us, "µs")
        if self._nodes > _BASE_NODES:
            skew = max(self._spent_ns) * self._nodes / sum(self._spent_ns)
            yield Figure(f"{name}: the busiest node against the mean", self.events, skew, "×")
