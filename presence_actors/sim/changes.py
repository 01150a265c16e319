"""Draws the plan of the scenario `changes`, in which an operator scales and restarts the zones.

The plan's hosts are the largest size, at which the run begins. Faults spare the first part of the
run, so that `change_checks` can require changes alone to go unnoticed.
"""

from __future__ import annotations

from random import Random
from typing import Final

from msgspec.structs import replace

from presence_actors.core.ids import NodeName, zone_of
from presence_actors.sim.plan import Change, Fault, FaultKind, Persona, Plan
from presence_actors.sim.population import WARM_UP_MS

__all__ = ["CHANGES", "CHANGE_FAULTS", "with_changes", "with_room_to_move"]

CHANGES: Final = "changes"
CHANGE_FAULTS: Final = (
    FaultKind.CUT,
    FaultKind.FLAP,
    FaultKind.LOSS,
    FaultKind.REORDER,
    FaultKind.CLOG,
    FaultKind.CRASH,
    FaultKind.GATEWAY_CRASH,
    FaultKind.PAUSE,
    FaultKind.CLOCK,
    FaultKind.STORM,
    FaultKind.RESTART,
)
#: The mean time between two wishes. Many come while the previous one is under way.
_GAP_MS: Final = 25_000
_RESTARTS: Final = 0.3
#: The share of the fault phase that has no faults, at most.
_SPARED: Final = 0.6


def with_room_to_move(plan: Plan) -> Plan:
    """Return a plan with enough workers, gateways and shards for every kind of change."""
    workers = 3 if plan.zones[1:] else 4
    gateways = workers if plan.nodes else max(2, plan.gateways)
    return replace(plan, workers=workers, gateways=gateways, shards=3, replicas=2)


def with_changes(plan: Plan, faults: list[Fault]) -> tuple[Plan, list[Fault]]:
    """Return a plan with its changes, and those faults that it keeps."""
    random = Random(f"{plan.seed}/changes")
    spared_ms = random.uniform(0, _SPARED) * plan.span_ms
    changes: list[Change] = []
    at_ms = WARM_UP_MS
    while at_ms < plan.span_ms:
        restarts, workers = random.random() < _RESTARTS, random.randint(1, plan.workers)
        gateways = workers if plan.nodes else random.randint(1, plan.gateways)
        zone, replicas = random.choice(plan.zones), random.choice([1, 2, 2, 2, 3])
        changes.append(Change(at_ms, zone, workers, gateways, replicas, restarts))
        at_ms += 1 + int(random.expovariate(1 / _GAP_MS))
    # A restart needs a second worker and a second gateway, at least in the end.
    changes += [Change(plan.span_ms, z, random.randint(2, plan.workers), 2, 2) for z in plan.zones]
    people = [*map(_with_first_gateway, plan.people)]
    kept = [fault for fault in faults if fault.at_ms >= spared_ms]
    return replace(plan, changes=changes, people=people), kept


def _with_first_gateway(persona: Persona) -> Persona:
    """Give a device the address of the one gateway that is never removed."""
    first = NodeName(f"{zone_of(persona.gateways[0])}/g0")
    return replace(persona, gateways=list(dict.fromkeys([*persona.gateways, first])))
