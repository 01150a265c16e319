"""Minimises a failing run: removes faults, users and hosts while the same invariant fails.

Each persona has its own random generator, so removing a fault or a persona leaves the rest of the
run nearly unchanged. A reduction is kept if the run still fails. The result is an `Options` value,
which maps to a command line that replays the failure, or for the promise a plan, which is a file.
"""

from collections.abc import Callable

from msgspec.structs import replace

from presence_actors.errors import UsageError
from presence_actors.lab.sim.plan import RunPlan
from presence_actors.lab.sim.plan_generator import Options, draw_plan
from presence_actors.lab.sim.promise.scenario import Promise
from presence_actors.lab.sim.run import Run, run_seed
from presence_actors.lab.sim.verdict import Verdict, Violation

__all__ = ["shrink", "shrink_schedule"]


def shrink(
    verdict: Verdict,
    options: Options,
    *,
    run: Callable[[int, Options], Verdict] = run_seed,
) -> Options:
    """Return the options of the smallest run found that violates the same invariant."""
    if verdict.violation is None:
        return options
    invariant = verdict.violation.invariant

    def fails(candidate: Options) -> bool:
        try:
            found = run(verdict.seed, candidate).violation
        except UsageError:
            return False  # The cluster is too small for these options.
        return found is not None and found.invariant == invariant

    if options.app is not False and fails(replace(options, app=False)):
        options = replace(options, app=False)
    options = _with_fewer_faults(verdict, options, fails)
    options = _with_fewer_users(verdict, options, fails)
    return _with_fewer_hosts(verdict, options, fails)


def shrink_schedule(plan: RunPlan, violation: Violation, *, also_users: bool) -> RunPlan:
    """Return a plan of the promise with only the lines that it needs to break the same rule."""

    def fails(candidate: RunPlan) -> bool:
        found = Run(Promise(candidate)).execute().violation
        return found is not None and found.invariant == violation.invariant

    def with_lines(kept: tuple[int, ...]) -> RunPlan:
        return replace(plan, schedule=[plan.schedule[number] for number in kept])

    small = with_lines(_fewest((*range(len(plan.schedule)),), lambda few: fails(with_lines(few))))
    count = len(plan.people)
    if also_users:
        count = _least(count, lambda few: fails(replace(small, people=plan.people[:few])))
    return replace(small, people=plan.people[:count])


def _with_fewer_faults(
    verdict: Verdict, options: Options, fails: Callable[[Options], bool]
) -> Options:
    faults = draw_plan(verdict.seed, replace(options, faults=None, hosts=None)).faults
    kept = tuple(range(len(faults))) if options.faults is None else options.faults
    # A fault that starts after the violation cannot have caused it.
    broke_ms = 0 if verdict.violation is None else verdict.violation.at_ms
    begun = tuple(number for number in kept if faults[number].at_ms <= broke_ms)
    if begun != kept and fails(replace(options, faults=begun)):
        kept = begun
    return replace(options, faults=_fewest(kept, lambda few: fails(replace(options, faults=few))))


def _fewest(kept: tuple[int, ...], fails: Callable[[tuple[int, ...]], bool]) -> tuple[int, ...]:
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


def _with_fewer_users(
    verdict: Verdict, options: Options, fails: Callable[[Options], bool]
) -> Options:
    people = len(draw_plan(verdict.seed, options).people)
    return replace(options, people=_least(people, lambda few: fails(replace(options, people=few))))


def _least(count: int, fails: Callable[[int], bool]) -> int:
    step = count // 2
    while step:
        if count > step and fails(count - step):
            count -= step
        else:
            step //= 2
    return count


def _with_fewer_hosts(
    verdict: Verdict, options: Options, fails: Callable[[Options], bool]
) -> Options:
    plan = draw_plan(verdict.seed, options)
    hosts = len(plan.hosts)
    step = len(plan.zones) * (2 if plan.nodes else 1)
    while fails(fewer := replace(options, hosts=hosts - step)):
        options, hosts = fewer, hosts - step
    return options
