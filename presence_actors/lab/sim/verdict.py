"""Turns the end of a run into a verdict: `valid`, `invalid` or `unknown`.

A verdict is `unknown` if faults were planned and none took effect, because such a run proves
nothing.
"""

from __future__ import annotations

import enum
import traceback
from collections.abc import Callable
from typing import Final

import msgspec

from presence_actors.errors import InvariantBroken
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.nemesis import Injected
from presence_actors.lab.sim.plan import Plan, matrix_rows
from presence_actors.lab.sim.swarm.availability import Tallies
from presence_actors.lab.sim.swarm.scenario import COLUMNS, Violation

__all__ = ["Outcome", "Verdict", "first_violation", "verdict_of"]

_TRACEBACK_LINES: Final = 12


class Outcome(enum.StrEnum):
    """The overall result of a run."""

    VALID = "valid"
    INVALID = "invalid"
    UNKNOWN = "unknown"


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of a run, with its coverage statistics."""

    seed: int
    outcome: Outcome
    violation: Violation | None
    virtual_ms: int
    #: {kind: number of faults that took effect}, and the total number planned.
    faults: dict[str, int]
    planned: int
    #: Covered cells of the fault matrix: (row that took effect, column that was checked).
    cells: list[tuple[str, str]]
    trace_hash: str
    #: {invariant: how often a checker had something to evaluate}.
    looked: dict[str, int]
    #: Answer counts and latencies (I16).
    operations: Tallies


def first_violation(world: World, phases: Callable[[], Violation | None]) -> Violation | None:
    """Run the phases of a run. An exception counts as a violation."""
    try:
        return phases()
    except InvariantBroken as error:
        return Violation(
            invariant="a machine's own check", at_ms=world.elapsed_ms, what=[str(error)]
        )
    except Exception:  # noqa: BLE001  # any exception is a finding of this seed
        last = traceback.format_exc().strip().splitlines()[-_TRACEBACK_LINES:]
        return Violation(invariant="no machine raises", at_ms=world.elapsed_ms, what=last)


def verdict_of(
    plan: Plan,
    world: World,
    injected: list[Injected],
    violation: Violation | None,
    looked: dict[str, int],
    operations: Tallies | None = None,
) -> Verdict:
    """Return the verdict of a run that has ended."""
    took_effect = [
        (one.fault.kind, (one.ended_ms or world.elapsed_ms) - one.began_ms)
        for one in injected
        if one.took_effect
    ]
    effective = [kind for kind, _ in took_effect]
    if violation is not None:
        outcome = Outcome.INVALID
    elif plan.faults and not effective:
        outcome = Outcome.UNKNOWN
    else:
        outcome = Outcome.VALID
    columns = [column for column, names in COLUMNS.items() if any(map(looked.get, names))]
    return Verdict(
        seed=plan.seed,
        outcome=outcome,
        violation=violation,
        virtual_ms=world.elapsed_ms,
        faults={str(kind): effective.count(kind) for kind in sorted(set(effective))},
        planned=len(plan.faults),
        cells=[(row, column) for row in matrix_rows(plan, took_effect) for column in columns],
        trace_hash=world.trace_hash,
        looked=dict(sorted(looked.items())),
        operations=operations or {},
    )
