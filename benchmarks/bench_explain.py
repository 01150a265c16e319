"""Measures what the transitions behind `presence explain` cost: recording, memory and lookups.

    python -m benchmarks.bench_explain [--quick] [--json FILE]

README.md in this folder explains each figure and how it is measured.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import random
import statistics
import time
import tracemalloc
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

from rich.console import Console

from crdt import KeyHasher
from presence_actors.config import ClusterConfig
from presence_actors.core.effects import Send
from presence_actors.core.events import (
    ClientConnected,
    ClientSent,
    ClusterChanged,
    DeadlineReached,
    HeartbeatsReceived,
    MessagesReceived,
)
from presence_actors.core.explanation import Cause, Recorded
from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.gateway.sessions.registry import SessionHistory
from presence_actors.core.gateway.sessions.session import mint_session
from presence_actors.core.ids import (
    ConnectionId,
    NodeName,
    UserId,
    mint_node_id,
    user_topic,
)
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import Worker
from presence_actors.core.replica.row_history import RowHistory
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.shared.rules import Marker, Markers, marker_row
from presence_actors.core.shared.transition_ring import TransitionRing
from presence_actors.core.vocabulary import Hello, Identity, Patch, Set, Sub
from presence_actors.edge.auth.tokens import DEFAULT_NAMESPACE
from presence_actors.lab.bench.errors import InvalidRun
from presence_actors.lab.bench.figures import Figure, print_figures, write_figures

_EPOCH_MS: Final = 1_800_000_000_000
_CLIENTS: Final = 1_000
_ROOM_SIZE: Final = 20
#: 500 changes a second, in the ticks of a busy node.
_TICK_MS, _CHANGES_PER_TICK = 20, 10
_TICKS_PER_SECTION: Final = 25


def _now(instant: int) -> Now:
    return Now(Instant(instant), WallMs(_EPOCH_MS + instant))


def _room_of(client: int) -> str:
    return f"room:{client // _ROOM_SIZE}"


class Machines:
    """A gateway and two workers without I/O, in virtual time, with clients in rooms."""

    def __init__(self) -> None:
        config, self._instant, self._rng = ClusterConfig(), 0, random.Random(1)
        names = [NodeName(name) for name in ("a/g0", "a/w0", "a/w1")]
        self._nodes = {
            one: mint_node_id(one, start_wall_ms=_EPOCH_MS, random_64=1) for one in names
        }
        common: dict[str, Any] = {"shards": config.shards, "replicas": 2, "knobs": config.knobs}
        self._gateway = GatewayMachine(self._nodes[names[0]], rng=self._rng, now=_now(0), **common)
        self._machines: dict[NodeName, Any] = {names[0]: self._gateway}
        for name in names[1:]:
            self._machines[name] = WorkerMachine(
                self._nodes[name], hasher=KeyHasher(b"bench"), first=True, now=_now(0), **common
            )
        workers = [Worker(name, name, (name, 1)) for name in names[1:]]
        for name in names:
            self._post(name, ClusterChanged(workers, {names[0]: "ws://gateway"}, 1))
        self._run(ticks=100)
        for client in map(ConnectionId, range(_CLIENTS)):
            self.post(
                ClientConnected(client, Identity(DEFAULT_NAMESPACE, UserId(f"user-{client}")))
            )
            for frame in (Hello(), Sub(topics=[_room_of(client)]), Set(topic=_room_of(client))):
                self.post(ClientSent(client, frame))
        self._run(ticks=100)
        if not self._gateway.ready or self._gateway.inspect().sessions != _CLIENTS:
            raise InvalidRun("the machines did not start")

    def post(self, event: object) -> None:
        """Pass an event to the gateway."""
        self._post(NodeName("a/g0"), event)

    def section(self, event_of: Callable[[ConnectionId, int], object]) -> float:
        """Post events for the clients in turn, and return the CPU microseconds per event."""
        self.post(HeartbeatsReceived([*map(ConnectionId, range(_CLIENTS))]))
        start = time.process_time()
        for _ in range(_TICKS_PER_SECTION):
            first = self._instant // _TICK_MS * _CHANGES_PER_TICK
            for number in range(first, first + _CHANGES_PER_TICK):
                self.post(event_of(ConnectionId(number % _CLIENTS), number // _CLIENTS))
            self._run(ticks=1)
        return 1e6 * (time.process_time() - start) / (_TICKS_PER_SECTION * _CHANGES_PER_TICK)

    def _run(self, *, ticks: int) -> None:
        for _ in range(ticks):
            self._instant += _TICK_MS
            for name in self._machines:
                self._post(name, DeadlineReached())

    def _post(self, name: NodeName, event: object) -> None:
        for effect in self._machines[name].handle(event, _now(self._instant)):
            if isinstance(effect, Send):
                self._post(effect.to, MessagesReceived(self._nodes[name], effect.messages))


#: {what is measured: the event of a client in its nth turn}.
_EVENTS: Final[dict[str, Callable[[ConnectionId, int], object]]] = {
    "change in a room": lambda one, n: ClientSent(one, Patch(topic=_room_of(one), meta={"at": n})),
    "change of a status": lambda one, n: ClientSent(one, Set(status="away" if n % 2 else "dnd")),
    "heartbeat": lambda one, _: HeartbeatsReceived([one]),
}


@contextlib.contextmanager
def _without_recording() -> Iterator[None]:
    originals = {owner: owner.note for owner in (SessionHistory, RowHistory)}
    for owner in originals:
        owner.note = lambda *_, **__: None  # type: ignore[method-assign]
    try:
        yield
    finally:
        for owner, original in originals.items():
            owner.note = original  # type: ignore[method-assign]


def measure_recording(runs: int) -> Iterator[Figure]:
    """Give the same machines sections with and without recording.

    The order is random. Otherwise periodic work would always fall into the same kind of section.
    """
    machines, rng = Machines(), random.Random(1)
    for name, event_of in _EVENTS.items():
        costs: dict[bool, list[float]] = {True: [], False: []}
        for _ in range(runs):
            for records in rng.sample([True, False], 2):
                with contextlib.nullcontext() if records else _without_recording():
                    costs[records].append(machines.section(event_of))
        ours, without = (statistics.mean(costs[records]) for records in (True, False))
        yield Figure(f"CPU per {name}", runs, ours, "µs", without)


def measure_ring(runs: int) -> Iterator[Figure]:
    """Fill a ring. Time the lookup of an absent user, which searches all of it, and a sweep."""
    markers, now = Markers(), _now(0)
    node = mint_node_id(NodeName("a/g0"), start_wall_ms=_EPOCH_MS, random_64=1)
    session = mint_session(Identity(DEFAULT_NAMESPACE, UserId("alice")), now.wall, random.Random(1))
    recorded, users = (
        Recorded(now.wall, Cause.CONNECTED, session, "desktop", node),
        itertools.count(),
    )
    tracemalloc.start()
    ring = TransitionRing(markers, now.wall)
    while not ring.is_full:
        ring.add(user_topic(DEFAULT_NAMESPACE, f"user-{next(users)}"), recorded, now)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    yield Figure("transitions in a full ring", 1, next(users), "")
    yield Figure("memory of a full ring", 1, peak / 1e6, "MB")
    lookups = [_ms_of(partial(ring.latest, f"default/user:absent-{n}")) for n in range(runs)]
    yield Figure("lookup in a full ring, median", runs, statistics.median(lookups), "ms")
    yield Figure("lookup in a full ring, longest", runs, max(lookups), "ms")
    markers.add(marker_row(DEFAULT_NAMESPACE, "user-500", Marker(now.wall, b"secret"), kept_ms=1))
    ring.note_marker()
    steps, instant = [], 0
    while (due := ring.deadline()) is not None:
        instant = due
        steps.append(_ms_of(partial(ring.run_due, _now(due))))
    yield Figure("step of an erasure, median", len(steps), statistics.median(steps), "ms")
    yield Figure("erasure in a full ring", 1, instant / 1e3, "s")


def _ms_of(action: Callable[[], object]) -> float:
    start = time.process_time()
    action()
    return 1e3 * (time.process_time() - start)


def main() -> None:
    """Measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--quick", action="store_true", help="a tenth of the runs")
    parser.add_argument("--json", type=Path, help="write the figures to this file")
    options = parser.parse_args()
    runs = 10 if options.quick else 100
    figures = [*measure_recording(runs), *measure_ring(runs)]
    print_figures("recording, against none", figures, Console(highlight=False, markup=False))
    if options.json is not None:
        write_figures(figures, options.json)


if __name__ == "__main__":
    main()
