"""Measures several systems, one after another, with the same work."""

import math
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from presence_actors.actors.release import this_release
from presence_actors.lab.bench.day import measure_day
from presence_actors.lab.bench.day_schedule import make_schedule
from presence_actors.lab.bench.meters import this_machine
from presence_actors.lab.bench.plan import FULL, DayPlan, Plan
from presence_actors.lab.bench.programs import allow_clients
from presence_actors.lab.bench.results import Comparison, Day, Outcome
from presence_actors.lab.bench.rooms import Deadlines, measure_system
from presence_actors.lab.bench.systems import BASELINE, DAY_SYSTEMS, SYSTEMS, System
from presence_actors.lab.commits import commit_of

#: The time that the last system may need after its last step of the search has started.
_AFTER_SEARCH_S: Final = 25.0


def compare(
    systems: Sequence[System],
    plan: Plan,
    *,
    day_plan: DayPlan | None,
    rooms: bool,
    command: str,
    step: Callable[[str], None],
) -> Comparison:
    """Measure the systems.

    Args:
        systems: The systems to measure. All others are reported as left out.
        plan: The seed, the time limit and the work in rooms. Rates that its clients cannot send
            are left out.
        day_plan: The work of the day. None leaves the day out.
        rooms: Whether to measure busy rooms.
        command: The line that repeats the run.
        step: Called with the name of each section.

    Raises:
        UsageError: This machine cannot generate the load.
    """
    began = time.monotonic()
    if rooms:
        further = max(plan.large_clients, plan.clients * plan.silent)
        allow_clients(plan.clients + further, "--clients")
    if day_plan:
        # In a storm, a server also holds attempts that their clients have given up.
        allow_clients(day_plan.users, "--users", spare=day_plan.users)
    too_high = [rate for rate in plan.rates if rate > plan.rate_max]
    rates = tuple(rate for rate in plan.rates if rate not in too_high)
    plan = msgspec.structs.replace(plan, rates=rates or (plan.rate_max,))
    release = this_release()
    commit = commit_of(Path(release.folder))

    names = {system.name for system in systems}
    day_systems = [system for system in DAY_SYSTEMS if system.name in names]
    run_s = plan.run_s_max or math.inf
    day, outcomes = None, []
    if day_plan and day_systems:
        schedule = make_schedule(day_plan, plan.seed)
        day = measure_day(day_systems, schedule, step, began + (run_s / 2 if rooms else run_s))
    if rooms:
        outcomes = _measure_rooms(systems, plan, step, began + run_s)
    left_out = _day_left_out(day, systems) if day_plan else ["The day: not named by --workload"]
    left_out += _left_out(outcomes, plan, too_high) if rooms else ["Rooms: not named by --workload"]
    return Comparison(
        command=command,
        release=str(release),
        commit=commit,
        machine=this_machine(),
        plan=plan,
        seconds=time.monotonic() - began,
        baseline=BASELINE.name,
        day=day,
        systems=outcomes,
        left_out=left_out,
    )


def _measure_rooms(
    systems: Sequence[System], plan: Plan, step: Callable[[str], None], end: float
) -> list[Outcome]:
    def report(number: int, system: System, section: str) -> None:
        step(f"{system.title} ({number} of {len(systems)}): {section}")

    outcomes: list[Outcome] = []
    for system in systems:
        now, remaining = time.monotonic(), len(systems) - len(outcomes)
        share_s = (end - _AFTER_SEARCH_S - now) / remaining
        deadlines = Deadlines(search=now + share_s, run=end)
        progress = partial(report, len(outcomes) + 1, system)
        outcomes.append(measure_system(system, plan, progress, deadlines))
    return outcomes


def _day_left_out(day: Day | None, systems: Sequence[System]) -> list[str]:
    outcomes = day.systems if day else []
    lines = [f"{one.title}, the day: {one.reason}" for one in outcomes if one.status == "left out"]
    chosen = {one.name for one in outcomes}
    if others := [system.title for system in DAY_SYSTEMS if system.name not in chosen]:
        lines.append(f"The day of {'; '.join(others)}: not named by --only")
    if others := [system.title for system in systems if system.name not in chosen]:
        lines.append(f"The day of {'; '.join(others)}: it needs friend lists and several servers")
    if day and not day.plan.dropped_share:
        lines.append("Sessions that end without bye: their grace period is too long for --quick")
    return lines


def _left_out(outcomes: Sequence[Outcome], plan: Plan, too_high: Sequence[float]) -> list[str]:
    lines = [f"{one.title}: {one.reason}" for one in outcomes if one.status == "left out"]
    chosen = {one.name for one in outcomes}
    if others := [system.title for system in SYSTEMS if system.name not in chosen]:
        lines.append(f"{'; '.join(others)}: not named by --only")
    lines += [f"{rate:,g} changes/s: {plan.clients:,} clients are too few" for rate in too_high]
    if not plan.silent:
        lines.append(
            "CPU per silent client and memory per connection: they need another start of each "
            "system and a whole heartbeat interval, which is too long for --quick"
        )
    if plan.seconds < FULL.seconds:
        lines.append(
            f"Longer sections and a finer search: to save time, --quick measures a rate for "
            f"{plan.seconds:g} s instead of {FULL.seconds:g} s, and searches in "
            f"{plan.search_steps} steps instead of {FULL.search_steps}"
        )
    return lines
