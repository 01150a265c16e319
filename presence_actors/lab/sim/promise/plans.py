"""Draws the machines, users and faults of the scenario `promise`. All settings are the defaults.

A machine is named after the worker whose home it is. There are three kinds of fault, and at most
two at a time: a `CUT` between machines, a `RESTART` of a crashed node, and a `MOVE` after a loss of
power. With `amount`, an operator removes that machine in the end. Otherwise it returns.
"""

from __future__ import annotations

from itertools import product
from random import Random
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.lab.sim.plan import Behaviour, FaultKind, Persona, PlannedFault, RunPlan

__all__ = ["KINDS", "PROMISE", "ROOMS", "draw_promise", "machines_of"]

PROMISE: Final = "promise"
KINDS: Final = (FaultKind.CUT, FaultKind.MOVE, FaultKind.RESTART)
ROOMS: Final = ("room:a", "room:b", "room:c")

#: {number: its weight}. The cost of a run grows with the square of both.
_NODES: Final = {2: 5, 3: 6, 4: 6, 5: 3, 6: 2, 7: 1, 8: 1}
_ZONES: Final = {1: 14, 2: 4, 3: 2}
#: {last digit of a seed: its zones}, if it has only a few nodes in each.
_MANY_ZONES: Final = {5: 4, 8: 5}
_FEW_NODES: Final = 3
#: {range of a fault's length in seconds: its weight}.
_LENGTHS: Final = {(1, 6): 4, (6, 20): 5, (20, 60): 8, (60, 180): 3, (180, 600): 1}
_FAULTS: Final = (2, 5)
_WARM_UP_MS: Final = 20_000
#: Ray is done with a fault this long after its end.
_AFTERMATH_MS: Final = 15_000
_COMMON: Final = (Behaviour.STEADY, Behaviour.CHURNER, Behaviour.HOPPER, Behaviour.CHOOSER)
_USERS: Final = (*(4 * _COMMON)[:14], Behaviour.FUGITIVE, Behaviour.FUGITIVE)


def machines_of(plan: RunPlan, zone: str | None = None) -> list[NodeName]:
    """Return the machines of a zone, its head first, or those of all zones."""
    zones = plan.zones if zone is None else [zone]
    return [NodeName(f"{one}/w{index}") for one in zones for index in range(plan.workers)]


def draw_promise(seed: int) -> RunPlan:
    """Return the plan of a seed."""
    random = Random(f"{seed}/promise")
    (nodes,), (zones,) = (random.choices([*one], [*one.values()]) for one in (_NODES, _ZONES))
    if nodes <= _FEW_NODES:
        zones = _MANY_ZONES.get(seed % 10, zones)
    plan = RunPlan(
        seed=seed,
        zones=[*"abcde"[:zones]],
        workers=nodes,
        gateways=nodes,
        nodes=True,
        disks=True,
        shards=random.randint(2, 4),
        replicas=3 if nodes > 2 and random.random() < 0.15 else 2,  # noqa: PLR2004
        knobs=Knobs(),
        span_ms=0,
        people=[],
        faults=[],
    )
    _add_faults(plan, random)
    gateways = [NodeName(machine.replace("/w", "/g")) for machine in machines_of(plan)]
    for user, behaviour in enumerate(_USERS):
        for device in ("mobile", "desktop")[: random.choice([1, 1, 2])]:
            persona = Persona(
                index=len(plan.people),
                user=f"user{user}",
                behaviour=behaviour,
                device=device,
                gateways=random.sample(gateways, len(gateways)),
                arrives_ms=random.randrange(2_000, _WARM_UP_MS),
                rooms=random.sample(ROOMS, len(ROOMS)),
                pace_ms=random.choice([10_000, 30_000]),
            )
            plan.people.append(persona)
    return plan


def _add_faults(plan: RunPlan, random: Random) -> None:
    at_ms = _WARM_UP_MS + random.randrange(10_000)
    for _ in range(random.randint(*_FAULTS)):
        ends = sorted(one.at_ms + one.span_ms + _AFTERMATH_MS for one in plan.faults)
        at_ms = max([at_ms, *ends[:-1]])
        ((least, most),) = random.choices([*_LENGTHS], [*_LENGTHS.values()])
        span_ms = random.randrange(1_000 * least, 1_000 * most)
        plan.faults.append(_fault(plan, at_ms, span_ms, random))
        # The next fault comes before this one is detected, while it lasts, or afterwards.
        at_ms += random.randrange(random.choice([4_000, span_ms, span_ms + 60_000]))


def _fault(plan: RunPlan, at_ms: int, span_ms: int, random: Random) -> PlannedFault:
    (kind,) = random.choices(KINDS, (6, 3, 1))
    machines = machines_of(plan)
    machine = random.choice(machines)
    if kind is FaultKind.RESTART:
        return PlannedFault(kind=kind, at_ms=at_ms, span_ms=min(span_ms, 5_000), where=[machine])
    if kind is FaultKind.MOVE:
        is_removed = not machine.endswith("/w0") and random.random() < 0.3  # noqa: PLR2004
        return PlannedFault(
            kind=kind, at_ms=at_ms, span_ms=span_ms, where=[machine], amount=is_removed
        )
    zone = machines_of(plan, zone_of(machine))
    sides = {
        "machine": [machine],
        "head": zone[:1],
        "split": random.sample(machines, random.randrange(1, len(machines))),
        "link": [machine],
    }
    if len(plan.zones) > 1:
        sides |= {"zone": zone, "zone-link": zone}
    topology = random.choice([*sides])
    others = [one for one in machines if one not in sides[topology]]
    peer = random.choice(others)
    others = {"link": [peer], "zone-link": machines_of(plan, zone_of(peer))}.get(topology, others)
    pairs = [*product(sides[topology], others)]
    return PlannedFault(kind=kind, at_ms=at_ms, span_ms=span_ms, topology=topology, pairs=pairs)
