"""Measures what a team needs to size a cluster: what more nodes carry, and what a loss costs.

`growth` is simulated, since eight busy nodes need eight cores. Each node has the same load, and
batches as it does near its limit. The figure is the CPU time of the state machines and the codecs,
without sockets, for each change or new session. The clusters take turns, so drift slows all alike.

`leading` and `loss` run real clusters. At *tables*, each user has one room and one friend. They are
*led* if the app sends all members of a room to the same gateway.
"""

from __future__ import annotations

import gc
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from msgspec.structs import replace

from benchmarks.runner import RunContext, Runner, cpu_ns
from presence_actors.config import ClusterConfig
from presence_actors.core.events import GatewayEvent, WorkerEvent
from presence_actors.core.ids import NodeName
from presence_actors.core.vocabulary import Bye, Ok, Set, Sub
from presence_actors.lab.bench.day_load import DayLoad, started
from presence_actors.lab.bench.day_schedule import Event, Population
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.meters import Meter, busy_cpu_s, in_turn
from presence_actors.lab.bench.plan import DayPlan
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.bench.systems import OURS_DAY
from presence_actors.lab.sim.cluster.network import Frame
from presence_actors.lab.sim.cluster.process import Process
from presence_actors.lab.sim.cluster.world import Client, World

_WORKLOADS: Final = ("friend lists", "tables", "tables, led")
_MIXED: Final = "tables, of which half are led"
#: Changes and new sessions per second, for each node.
_RATE: Final = 40
_TURNS: Final = 4
_SETTLE_S: Final = 0.3


class _People(Population):
    """The users of one of `_WORKLOADS`, or of `_MIXED`."""

    def __init__(self, workload: str, nodes: int, users_each: int) -> None:
        self._workload, self._has_lists = workload, workload == _WORKLOADS[0]
        plan = DayPlan(users=nodes * users_each, nodes=nodes)
        self.plan = plan = plan if self._has_lists else replace(plan, friends=1)
        #: The multiple of the day's events that gives each node its `_RATE`.
        self.multiple = _RATE / users_each / (1 / plan.change_interval_s + 1 / plan.session_s)
        #: The sessions at tables that are led.
        self.led: set[int] = set()
        super().__init__(plan, seed=0)

    def _start(self, seat: int) -> int:
        session = self.sessions[index := super()._start(seat)]
        rounds, server = divmod(seat // self.plan.room_size, self.plan.nodes)
        if self._workload == _WORKLOADS[2] or (self._workload == _MIXED and rounds % 2):
            session = replace(session, server=server)
            self.led.add(index)
        self.sessions[index] = replace(session, rooms=session.rooms[: 1 + self._has_lists])
        return index


def _count(events: list[Event]) -> int:
    return sum(one.action != "bye" for one in events)


class _Simulated(World):
    """A busy cluster that meters its servers, and not its clients."""

    def __init__(self, people: _People) -> None:
        self.cpu_ns, self._is_metering = 0.0, False
        config = ClusterConfig(nodes=people.plan.nodes)
        super().__init__(config, check_every=sys.maxsize, encode_every=1)
        self.people, self.events, self.input_ms = people, 0, 1_000
        self._visits: dict[int, Client] = {}
        self._away: set[int] = set()
        self.run(4_000)
        for index in range(people.plan.users):
            self.after(index, partial(self._act, Event(0, "start", index)))
        self.run(people.plan.users + 1_000)
        self.cpu_ns = 0

    def play_a_second(self) -> None:
        events = self.people.rush(1, self.people.multiple).events
        for event in events:
            self.after(int(1_000 * event.at_s), partial(self._act, event))
        self.events += _count(events)
        self.run(1_000)

    def verify(self) -> None:
        self.run(1_000)
        for client in (one for one in self._visits.values() if not one.closed):
            if not (client.answers and all(isinstance(a, Ok) for a in client.answers.values())):
                raise InvalidRun(f"{client.name} was not served: {client.answers}")

    def _act(self, event: Event) -> None:
        index, session = event.session, self.people.sessions[event.session]
        if event.action == "start":
            self._visits[index] = client = self.client(
                f"u{session.user}", gateways=[session.server]
            )
            for room in session.rooms:
                client.ask(Set(topic=room, meta={}))
            client.ask(Sub(topics=session.rooms, users=[f"u{one}" for one in session.friends]))
        elif event.action == "change":
            self._away ^= {index}
            self._visits[index].ask(Set(status="away" if index in self._away else "online"))
        else:
            self._visits.pop(index).ask(Bye())

    def _meter(self, work: Callable[[], None]) -> None:
        if self._is_metering:
            work()
            return
        self._is_metering = True
        self.cpu_ns += cpu_ns(work)
        self._is_metering = False

    def _post(self, process: Process, event: GatewayEvent | WorkerEvent) -> None:
        self._meter(partial(super()._post, process, event))

    def _receive(self, sender: Process, to: NodeName, frame: Frame) -> None:
        self._meter(partial(super()._receive, sender, to, frame))


def growth(context: RunContext) -> Iterator[Figure]:
    """Simulate each workload on 2, 4 and 8 nodes."""
    sizes, users_each = ((2, 4), 40) if context.options.quick else ((2, 4, 8), 200)
    worlds = {}
    for workload in _WORKLOADS:
        for nodes in sizes:
            context.step(f"{workload}: connecting to {nodes} simulated nodes")
            worlds[workload, nodes] = _Simulated(_People(workload, nodes, users_each))
            gc.freeze()
    gc.disable()  # A collection would bill a server for the clients, and for the other clusters.
    for turn in range(_TURNS):
        context.step(f"second {turn + 1} of {_TURNS}")
        for world in in_turn(turn, worlds.values()):
            world.play_a_second()
    gc.enable()
    gc.unfreeze()
    costs_ms = {key: world.cpu_ns / world.events / 1e6 for key, world in worlds.items()}
    for (workload, nodes), world in worlds.items():
        world.verify()
        name, cost_ms = f"Simulated {workload}, {nodes} nodes", costs_ms[workload, nodes]
        times = nodes / 2 * costs_ms[workload.removesuffix(", led"), 2] / cost_ms
        yield Figure(f"{name}: CPU per event", world.events, cost_ms, "ms")
        yield Figure(f"{name}: capacity", world.events, times, "× two nodes, not led")


def leading(context: RunContext) -> Iterator[Figure]:
    """On a real cluster, let the led tables and the others take turns. Idle CPU is deducted."""
    nodes, users_each, seconds = (2, 80, 1) if context.options.quick else (4, 400, 5)
    people, costs_ms = _People(_MIXED, nodes, users_each), {False: 0.0, True: 0.0}
    context.step(f"connecting to {nodes} nodes")
    with started(OURS_DAY, people.plan, people.sessions) as (running, load):
        load.connect(people.plan.users)
        meter = Meter(running)
        for turn in range(_TURNS):
            context.step(f"turn {turn + 1} of {_TURNS}")
            known, period = len(people.sessions), people.rush(seconds, 2 * people.multiple)
            load.run("add", people.sessions[known:])
            meter.start()
            time.sleep(seconds)
            idle, _ = meter.used()
            for is_led in in_turn(turn, costs_ms):
                events = [one for one in period.events if (one.session in people.led) == is_led]
                meter.start()
                load.run("play", replace(period, events=events))
                time.sleep(_SETTLE_S)
                used, _ = meter.used()
                cpu_s = used.cpu_s - idle.share * used.seconds
                costs_ms[is_led] += 1e3 * cpu_s / _count(events) / _TURNS
        time.sleep(people.plan.calm_s)
        if sorted(load.checksums()) != sorted(people.checksums()):
            raise InvalidRun("some clients show a wrong state")
    name = f"Real tables, led, {nodes} nodes: CPU per event"
    yield Figure(name, _TURNS, costs_ms[True], "ms", costs_ms[False], "not led")


def loss(context: RunContext) -> Iterator[Figure]:
    """Kill one node of a real cluster with friend lists. All programs but the load count."""
    for nodes, users_each in [(2, 100)] if context.options.quick else [(2, 2_500), (4, 2_500)]:
        context.step(f"connecting to {nodes} nodes")
        people, name = _People(_WORKLOADS[0], nodes, users_each), f"Loss of 1 of {nodes} nodes"
        with started(OURS_DAY, people.plan, people.sessions) as (running, load):
            load.connect(people.plan.users)
            context.step("calm, and then the kill")
            time.sleep(people.plan.calm_s)
            calm_cpu_s, calm_s = _cpu_of_others(load, partial(time.sleep, 10))
            load.run("reset")
            cpu_s, span_s = _cpu_of_others(load, partial(_lose, running.server_ids[0], load))
            load.verify(people.checksums(), people.plan.patience_s)
            tally = load.tally()
        if tally.offline_unmarked or tally.left:
            raise InvalidRun("a user who was returning was signed off")
        cost_ms = 1e3 * (cpu_s - calm_cpu_s / calm_s * span_s) / users_each
        yield Figure(f"{name}: CPU per lost client", users_each, cost_ms, "ms")
        yield Figure(f"{name}: all are back after", users_each, tally.listed_s, "s")


def _cpu_of_others(load: DayLoad, work: Callable[[], None]) -> tuple[float, float]:
    """Return the machine's CPU time without the load's during a call, and the call's length."""
    busy_s = busy_cpu_s()
    load.cpu.start()
    work()
    own = load.cpu.used()
    return busy_cpu_s() - busy_s - own.cpu_s, own.seconds


def _lose(process_id: int, load: DayLoad) -> None:
    os.kill(process_id, signal.SIGKILL)
    end = time.monotonic() + DayPlan().back_s_max
    time.sleep(1)
    while waiting := int(load.run("waiting")):
        if time.monotonic() > end:
            raise InvalidRun(f"{waiting:,} clients did not return")
        time.sleep(0.5)
    time.sleep(DayPlan().calm_s)


if __name__ == "__main__":
    Runner("Sizing a cluster", [growth, leading, loss], quick="small clusters").run()
