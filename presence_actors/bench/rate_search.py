"""Searches for the highest rate of changes at which a system's p99 is timely."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final

from presence_actors.bench.errors import InvalidRun
from presence_actors.bench.plan import P99_MS_MAX, Plan
from presence_actors.bench.results import Changes, HighestRate, Limit

__all__ = ["search_highest_rate"]

#: A system that is too slow at this rate delays its changes for another reason than load.
_RATE_MIN: Final = 50.0
#: The search ends when the lowest failed rate is within this factor of the highest timely one.
_PRECISION: Final = 1.1
#: Cores count as saturated from this share. A step includes the time in which the system catches
#: up, and some processes are then idle.
_SATURATED: Final = 0.75


def search_highest_rate(
    measure: Callable[[float], Changes],
    known: Sequence[Changes],
    plan: Plan,
    *,
    cores: int,
    has_time: Callable[[], bool] = lambda: True,
) -> HighestRate:
    """Double the rate until the system is too slow, then bisect.

    Args:
        measure: Runs one step at a rate. A step that raises `InvalidRun` ends the search.
        known: The sections that the system has already run; at least one.
        plan: Bounds the rate and the number of steps.
        cores: The cores that the system shares with the load generator.
        has_time: Whether another step may start.
    """
    steps: list[Changes] = []
    failure, broken_rate, is_late = "", math.inf, False
    while len(steps) < plan.search_steps and (rate := _next_rate([*known, *steps], plan)):
        if is_late := not has_time():
            break
        try:
            steps.append(measure(rate))
        except InvalidRun as error:
            failure, broken_rate = f"at {rate:,g} changes/s, {error}", rate
            break
    best, failed = _bounds([*known, *steps])
    limit: Limit
    failed_rate: float | None
    if failure:
        failed_rate, limit = broken_rate, "system"
    elif is_late:
        failed_rate, limit = None if failed is None else failed.rate, "time"
    elif failed is not None:
        failed_rate, limit = failed.rate, _limit_of(failed, cores)
    else:
        failed_rate, limit = None, "clients" if best and best >= plan.rate_max else "steps"
    return HighestRate(
        rate=best, failed_rate=failed_rate, limit=limit, failure=failure, steps=steps
    )


def _bounds(sections: Sequence[Changes]) -> tuple[float | None, Changes | None]:
    """Return the highest timely rate, and the section with the next higher rate."""
    best = max((one.rate for one in sections if one.is_timely), default=None)
    higher = (one for one in sections if best is None or one.rate > best)
    return best, min(higher, key=lambda one: one.rate, default=None)


def _next_rate(sections: Sequence[Changes], plan: Plan) -> float | None:
    best, failed = _bounds(sections)
    if failed is None:
        assert best is not None
        return min(2 * best, plan.rate_max) if best < plan.rate_max else None
    if best is None:
        return max(failed.rate / 4, _RATE_MIN) if failed.rate > _RATE_MIN else None
    middle = float(f"{math.sqrt(best * failed.rate):.2g}")
    return middle if failed.rate > best * _PRECISION and best < middle < failed.rate else None


def _limit_of(failed: Changes, cores: int) -> Limit:
    if failed.cpu_s + failed.load_cpu_s + failed.other_cpu_s > _SATURATED * cores * failed.seconds:
        return "cores"
    if failed.load_cpu_s > _SATURATED * failed.seconds or failed.load_lag_p99_ms > P99_MS_MAX / 2:
        return "load generator"
    return "system"
