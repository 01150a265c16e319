"""Measures what a team needs to size a cluster for the loss of a node.

`presence bench --workload growth` measures what more nodes carry.
"""

import os
import signal
import time
from collections.abc import Callable, Iterator
from functools import partial

from benchmarks.runner import RunContext, Runner
from presence_actors.lab.bench.day_load import DayLoad, started
from presence_actors.lab.bench.day_schedule import Population
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.meters import busy_cpu_s
from presence_actors.lab.bench.plan import DayPlan
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.bench.systems import OURS_DAY


def loss(context: RunContext) -> Iterator[Figure]:
    """Kill one node of a real cluster with friend lists. All programs but the load count."""
    for nodes, users_each in [(2, 100)] if context.options.quick else [(2, 2_500), (4, 2_500)]:
        context.step(f"connecting to {nodes} nodes")
        plan, name = DayPlan(users=nodes * users_each, nodes=nodes), f"Loss of 1 of {nodes} nodes"
        people = Population(plan, seed=0)
        with started(OURS_DAY, plan, people.sessions) as (running, load):
            load.connect(plan.users)
            context.step("calm, and then the kill")
            time.sleep(plan.calm_s)
            calm_cpu_s, calm_s = _cpu_of_others(load, partial(time.sleep, 10))
            load.run("reset")
            cpu_s, span_s = _cpu_of_others(load, partial(_lose, running.server_ids[0], load))
            load.verify(people.checksums(), plan.patience_s)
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
    Runner("Sizing a cluster", [loss], quick="small clusters").run()
