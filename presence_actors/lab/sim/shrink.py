"""Minimises a failing plan: removes lines, guests and devices while the same rule breaks."""

from collections.abc import Callable

from msgspec.structs import replace

from presence_actors.lab.fault_language import Line
from presence_actors.lab.sim.plan import RunPlan
from presence_actors.lab.sim.scenario import Scenario
from presence_actors.lab.sim.verdict import Violation


def shrink(plan: RunPlan, violation: Violation, *, also_users: bool) -> RunPlan:
    """Return a plan with only the lines, and perhaps only the devices, that its failure needs."""

    def fails(candidate: RunPlan) -> bool:
        found = Scenario(candidate).execute().violation
        return found is not None and found.invariant == violation.invariant

    lines = _fewest(plan.schedule, lambda fewer: fails(replace(plan, schedule=fewer)))
    small = replace(plan, schedule=lines)
    if also_users:
        guests = _least(small.guests, lambda count: fails(replace(small, guests=count)))
        small = replace(small, guests=guests)
        regulars = _least(small.regulars, lambda count: fails(replace(small, regulars=count)))
        small = replace(small, regulars=regulars)
        devices = _least(
            len(plan.people),
            lambda count: count > 0 and fails(replace(small, people=plan.people[:count])),
        )
        small = replace(small, people=plan.people[:devices])
    return small


def _fewest(kept: list[Line], fails: Callable[[list[Line]], bool]) -> list[Line]:
    size = max(1, len(kept) // 2)
    while size and kept:
        place = 0
        while place < len(kept):
            fewer = kept[:place] + kept[place + size :]
            if fails(fewer):
                kept = fewer
            else:
                place += size
        size //= 2
    return kept


def _least(count: int, fails: Callable[[int], bool]) -> int:
    step = count
    while step:
        if count >= step and fails(count - step):
            count -= step
        else:
            step //= 2
    return count
