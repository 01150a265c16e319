"""Measures real clusters whose users and events grow with their nodes, on a single core.

Eight busy nodes need eight cores. So time runs slower here: each node gets its events at a fraction
of the plan's rate, and `--knob` stretches its timers by as much. Its batches thus have the size
that they would have on a core of its own. Apart from that and `slowed/sitecustomize.py`, the
servers are as they are shipped.

The limits of this method:

- The servers and the load share one core, so every batch finds cold caches.
- Ray's threads are not slowed, so they interrupt each event far more often than they would.
- The baseline has no timer to stretch. It wakes up for each event, and would do so less when busy.
- Node.js compiles its code as it warms up, so the connects of so few users cost it more than usual.
- A delay is stretched too, so compare it only between versions of ours.
- The CPU of an event or connect is without that of the idle cluster, and of Ray's own processes.
"""

import contextlib
import math
import os
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
import numpy as np

from presence_actors.config import Knobs
from presence_actors.lab.bench.day_load import DayLoad, started
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.generator import WrongState
from presence_actors.lab.bench.growth_crowd import Crowd, label_of
from presence_actors.lab.bench.installations import Installation
from presence_actors.lab.bench.meters import BatchWaits, Processes, Usage, in_turn, pin
from presence_actors.lab.bench.plan import GrowthPlan
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.bench.systems import DaySystem, Running, running_installed

#: The settings that decide what a batch holds, and the timeouts that must outlast them.
_STRETCHED: Final = (
    *("batch_ms", "flush_ms", "gateway_tick_ms", "gossip_interval_ms", "gossip_idle_ms"),
    *("resend_ms", "gateway_beat_ms", "gateway_lease_ms", "peer_silence_ms"),
    *("unreachable_after_ms", "snapshot_wait_ms", "interest_linger_ms", "grace_connection_ms"),
)
_SLOWED: Final = Path(__file__).with_name("slowed")
_PRINT_KNOBS: Final = """
import msgspec, presence_actors.config
print(msgspec.json.encode(presence_actors.config.Knobs()).decode())
"""
_KNOBS: Final = Knobs()
#: On a node's clock: until all replicas have a change.
_REPLICATED_S: Final = (_KNOBS.gossip_idle_ms + _KNOBS.batch_ms) / 1_000
_TURN_S: Final = 6.0
#: The most events of a turn, for each user. With more, a session could end before its welcome.
_TURN_EVENTS_MAX: Final = 0.75


def slowed(installation: Installation, plan: GrowthPlan) -> DaySystem:
    """Return an installation as a system whose timers are stretched."""

    def run(folder: Path, key: bytes, nodes: int) -> contextlib.AbstractContextManager[Running]:
        knobs = msgspec.json.decode(installation.ask(folder, "-c", _PRINT_KNOBS))
        knobs["interest_linger_ms"] = plan.linger_ms
        flags = [f"--knob={name}={knobs[name] * plan.slow(nodes)}" for name in _STRETCHED]
        sources = os.pathsep.join(filter(None, [installation.sources, str(_SLOWED)]))
        variables = {"PRESENCE_BENCH_SLOW": str(plan.slow(nodes))}
        patched = msgspec.structs.replace(installation, sources=sources, variables=variables)
        return running_installed(patched, folder, key, nodes, *flags)

    return DaySystem(name=installation.title, title=installation.title, setup="", run=run)


def measure_growth(
    systems: Sequence[DaySystem], plan: GrowthPlan, step: Callable[[str], None]
) -> dict[str, list[Figure]]:
    """Return each system's figures of all runs, or raise `InvalidRun` or `Skipped`."""
    found: dict[str, list[Figure]] = {one.title: [] for one in systems}
    for run in range(plan.repeats):
        for homes in plan.routings:
            for nodes in plan.nodes:
                label = label_of(nodes, homes=homes)
                tell = partial(_tell, step, f"run {run + 1} of {plan.repeats}, {label}")
                for title, figure in _compare(in_turn(run, systems), plan, nodes, homes, tell):
                    name = f"Real, {label}: {figure.name}"
                    found[title].append(msgspec.structs.replace(figure, name=name))
    return found


def _tell(step: Callable[[str], None], prefix: str, what: str) -> None:
    step(f"{prefix}: {what}")


def _compare(
    systems: Sequence[DaySystem],
    plan: GrowthPlan,
    nodes: int,
    homes: bool,  # noqa: FBT001
    step: Callable[[str], None],
) -> list[tuple[str, Figure]]:
    slow, sides = plan.slow(nodes), {}
    turn_s = min(_TURN_S, plan.real_s, slow * _TURN_EVENTS_MAX * plan.users / plan.rate)
    # The pool ends last, since a process dies with the thread that has started it.
    with ThreadPoolExecutor(len(systems)) as pool, contextlib.ExitStack() as stack:
        step("starting")
        crowds = [Crowd(plan, nodes, homes=homes, slow=slow) for _ in systems]
        starts = [
            _begun(started(one, crowd.day, crowd.people.sessions, slow=slow), pool, stack)
            for one, crowd in zip(systems, crowds, strict=True)
        ]
        wait(starts)
        for system, crowd, start in zip(systems, crowds, starts, strict=True):
            step(f"users connect to {system.title}")
            sides[system.title] = _Side(*start.result(), crowd, slow, pool)
        step("warming up")
        for side in sides.values():
            side.take_turn(turn_s)
        for side in sides.values():
            side.begin()
        turns = math.ceil(plan.real_s / turn_s)
        for turn in range(turns):
            step(f"turn {turn + 1} of {turns}")
            for side in sides.values():
                side.take_turn(turn_s)
        step("idle")
        for side in sides.values():
            side.rest()
        time.sleep(max(2 * _KNOBS.gateway_beat_ms * slow / 1_000, plan.real_s * 2 / 3))
        idle = {title: side.servers.used().share for title, side in sides.items()}
        return [
            (title, one)
            for title, side in sides.items()
            for one in side.figures(title, idle[title])
        ]


def _begun[T](
    manager: contextlib.AbstractContextManager[T],
    pool: ThreadPoolExecutor,
    stack: contextlib.ExitStack,
) -> Future[T]:
    """Enter a context in the background, since a slowed cluster mostly waits while it starts."""
    entering = pool.submit(stack.enter_context(contextlib.ExitStack()).enter_context, manager)
    stack.callback(wait, [entering])
    return entering


class _Side:
    """A system with its clients, which the constructor connects."""

    def __init__(
        self, running: Running, load: DayLoad, crowd: Crowd, slow: int, pool: ThreadPoolExecutor
    ) -> None:
        self._load, self._crowd, self._slow, self._pool = load, crowd, slow, pool
        self.servers = Processes(running.process_ids)
        self._waits = BatchWaits(running.metrics_urls, _KNOBS.batch_ms * slow)
        self._empty_bytes = self.servers.memory
        self._connects: list[Usage] = []
        self._turns: list[Usage] = []
        self._events = self._marks = 0
        self._ending: Future[None] | None = None
        crowd.arrive(load, self._connect)
        self._refused = sum(load.tally().setbacks.values())

    def _connect(self, count: int, first: int) -> None:
        self.servers.start()
        self._load.connect(count, first)
        self._connects.append(self.servers.used())

    def begin(self) -> None:
        """Forget the turns so far."""
        self.rest()
        self._load.run("reset")
        self._marks = self._load.tally().marks
        self._waits.start()
        self._turns, self._events = [], 0

    def take_turn(self, seconds: float) -> None:
        """Play a turn. The work that it leaves for later is billed during the next system's."""
        period = self._crowd.next_turn(self._load, seconds / self._slow)
        self.rest()
        self._move({max(os.sched_getaffinity(0))})
        self._load.run("play", period)
        self._events += period.count
        self._load.connect(0)  # Wait for the lists of the last sessions.
        self._ending = self._pool.submit(self._end_turn)

    def _end_turn(self) -> None:
        time.sleep(_REPLICATED_S * self._slow)
        self._turns.append(self.servers.used())
        usable = os.sched_getaffinity(0)
        self._move(usable - {max(usable)} or usable)

    def _move(self, to: set[int]) -> None:
        # Otherwise each write would hand the core to its reader, as cores of their own would not.
        pin([*self.servers.ids, *self._load.cpu.ids], to, policy=os.SCHED_BATCH)

    def rest(self) -> None:
        """Wait for the end of the last turn, and start a section."""
        if self._ending is not None:
            self._ending.result()
        self.servers.start()

    def figures(self, title: str, idle_share: float) -> Iterator[Figure]:
        """Check what the clients believe, and yield the results."""
        day, events = self._crowd.day, self._events
        try:
            self._load.verify(self._crowd.people.checksums(), day.patience_s)
        except WrongState as error:
            causes = self._load.tally().setbacks or "none"
            raise InvalidRun(f"{title}: {error}; their setbacks: {causes}") from error
        tally, users = self._load.tally(), day.users
        event_us, connect_us = (
            1e6 * sum(one.cpu_s - idle_share * one.seconds for one in sections) / count
            for sections, count in ((self._turns, events), (self._connects, users))
        )
        yield Figure("CPU per event", events, event_us, "µs")
        yield Figure("CPU while idle", 1, 100 * idle_share, "% of a core")
        yield Figure("CPU per connect", users, connect_us / 1e3, "ms")
        yield Figure("connects that were refused", users, self._refused, "")
        grown = self.servers.memory - self._empty_bytes
        yield Figure("memory per user", users, grown / users / 1e3, "kB")
        if tally.changes_ms:
            p99_ms = float(np.percentile(tally.changes_ms, 99))
            yield Figure(
                f"change p99, {self._slow} times slower", len(tally.changes_ms), p99_ms, "ms"
            )
        if self._waits.urls:
            yield Figure("requests in batches", events, 100 * self._waits.busy_share(), "%")
        setbacks = tally.marks - self._marks + sum(tally.setbacks.values())
        yield Figure("marks and refusals", 1, setbacks, "")
