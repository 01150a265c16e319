"""Minimises a failing run: removes faults, users and hosts while the same invariant fails.

Each persona has its own random generator, so removing a fault or a persona leaves the rest of the
run nearly unchanged. A reduction is kept if the run still fails. The result is an `Options` value,
which maps to a command line that replays the failure.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from presence_actors.errors import UsageError
from presence_actors.lab.sim.plan_generator import Options, draw_plan
from presence_actors.lab.sim.run import run_seed
from presence_actors.lab.sim.verdict import Verdict

__all__ = ["shrink"]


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
    size = max(1, len(kept) // 2)
    while size and kept:
        place = 0
        while place < len(kept):
            fewer = kept[:place] + kept[place + size :]
            if fails(replace(options, faults=fewer)):
                kept = fewer
            else:
                place += size
        size //= 2
    return replace(options, faults=kept)


def _with_fewer_users(
    verdict: Verdict, options: Options, fails: Callable[[Options], bool]
) -> Options:
    people = len(draw_plan(verdict.seed, options).people)
    step = people // 2
    while step:
        if people > step and fails(replace(options, people=people - step)):
            people -= step
        else:
            step //= 2
    return replace(options, people=people)


def _with_fewer_hosts(
    verdict: Verdict, options: Options, fails: Callable[[Options], bool]
) -> Options:
    plan = draw_plan(verdict.seed, options)
    hosts = len(plan.hosts)
    step = len(plan.zones) * (2 if plan.nodes else 1)
    while fails(fewer := replace(options, hosts=hosts - step)):
        options, hosts = fewer, hosts - step
    return options
