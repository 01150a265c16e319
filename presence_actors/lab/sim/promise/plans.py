"""Draws the machines, users and faults of the scenario `promise`.

A machine is named after the worker whose home it is. At most two faults run at a time:

* `CUT`: between two groups of machines; with `amount`, only from the first to the second.
* `DELAY`: those links lag by up to `amount` ms, at once or as a queue fills, in one or both ways.
* `RESTART`: a process crashes. `CRASH`: it does so every `amount` ms.
* `PAUSE`: a machine stands still; with `amount`, for all but one second in each such period.
  With the topology `BRIEFLY`, only for 4 s of each.
* `LOSS`: a machine loses this share of its packets.
* `MOVE`: a machine loses power. `amount` is its `Fate`.
* `JOIN`: a machine is added to a pool; with `amount`, it flaps, and is off for every other period.
* `NOTICE`: Ray drains machines, which are then switched off; with `amount`, only for that long.

One plan in three also has an `OVERLOAD`, in which the gateways of some machines turn clients away.
Mostly it follows a `RESTART` of several machines together.

Beside them, one machine's `CLOCK` may be wrong by `amount` ms, which excuses nothing. Nine plans
in ten have the default settings, and the others a short `unreachable_ms_max`.

A seed that ends in 0 has a *large* plan. One that ends in 5 or 7 has a *gray* one, in which a link
or a machine is sick for minutes. The others have up to four machines, and faults that end within
three minutes. One that ends in 6 has the quick times. But a seed that ends in 60 to 69, or in 80 to
89, has a *pool*, whose machines come and go.
"""

from __future__ import annotations

from enum import IntEnum
from functools import partial
from itertools import product
from random import Random
from typing import Final

from msgspec.structs import replace

from presence_actors.config import Knobs
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.core.shared.placement import gateway_beside
from presence_actors.lab.sim.plan import Behaviour, FaultKind, Persona, PlannedFault, RunPlan

__all__ = [
    "BRIEFLY",
    "KINDS",
    "PROMISE",
    "ROOMS",
    "Fate",
    "draw_ailments",
    "draw_faults",
    "draw_gray",
    "draw_outages",
    "draw_pool",
    "draw_promise",
    "lost_by",
    "machines_of",
]

PROMISE: Final = "promise"
_OUTAGES: Final = (FaultKind.CUT, FaultKind.MOVE, FaultKind.RESTART)
_AILMENTS: Final = (FaultKind.DELAY, FaultKind.CRASH, FaultKind.PAUSE)
_OF_POOLS: Final = (FaultKind.JOIN, FaultKind.NOTICE)
KINDS: Final = (
    *_OUTAGES,
    *_AILMENTS,
    *_OF_POOLS,
    FaultKind.LOSS,
    FaultKind.CLOCK,
    FaultKind.OVERLOAD,
)
BRIEFLY: Final = "briefly"
ROOMS: Final = ("room:a", "room:b", "room:c")

#: {number: its weight}. The cost of a run grows with the square of both.
_NODES: Final = {2: 5, 3: 6, 4: 6, 5: 3, 6: 2, 7: 1, 8: 1}
_ZONES: Final = {1: 14, 2: 4, 3: 2}
#: {last digit of a seed: its zones}, if it has only a few nodes in each.
_MANY_ZONES: Final = {5: 4, 8: 5}
_FEW_NODES: Final = 3
#: {range of a fault's length in seconds: its weight}.
_LENGTHS: Final = {(1, 6): 4, (6, 20): 5, (20, 60): 8, (60, 180): 3, (180, 600): 1}
_LARGE_EVERY: Final = 10
_GRAY_DIGITS: Final = (5, 7)
_QUICK_DIGIT: Final = 6
_POOL_TENS: Final = (6, 8)
#: The notices of spot machines, and of an operator.
_NOTICES_MS: Final = (18_000, 30_000, 30_000, 60_000)
#: {nodes of a gray plan: their weight}, and how long its first fault lasts.
_GRAY_NODES: Final = {3: 6, 5: 3, 8: 1}
_GRAY_MS: Final = (130_000, 170_000)
#: {(zones, nodes) of a small plan: its weight}, and when its faults end at the latest.
_SMALL_SHAPES: Final = {(1, 2): 2, (1, 3): 5, (1, 4): 3, (2, 2): 1}
_SMALL_MS: Final = 180_000
#: A machine counts as lost if its links lag by this much.
_LATE_MS: Final = 2_500
_FAULTS: Final = (2, 5)
#: Around the usual waits for clients, and beyond twice the longest.
_OVERLOAD_MS: Final = (10_000, 180_000)
_WARM_UP_MS: Final = 20_000
#: Ray is done with a fault this long after its end.
_AFTERMATH_MS: Final = 15_000
_COMMON: Final = (Behaviour.STEADY, Behaviour.CHURNER, Behaviour.HOPPER, Behaviour.CHOOSER)
_USERS: Final = (*(4 * _COMMON)[:14], Behaviour.FUGITIVE, Behaviour.FUGITIVE)


class Fate(IntEnum):
    """What becomes of a machine that has lost power."""

    RETURNS = 0
    REMOVED = 1
    #: It stays away, and no operator comes.
    GONE = 2


def machines_of(plan: RunPlan, zone: str | None = None) -> list[NodeName]:
    """Return the machines of a zone, its head first, or those of all zones."""
    zones = plan.zones if zone is None else [zone]
    return [
        NodeName(f"{one}/w{index}") for one in zones for index in range(plan.pool or plan.workers)
    ]


def lost_by(fault: PlannedFault, plan: RunPlan) -> NodeName | None:
    """Return the machine that a fault takes from all others for its whole length, if any."""
    if fault.kind is FaultKind.MOVE or (fault.kind is FaultKind.PAUSE and not fault.amount):
        return fault.where[0]
    if fault.kind is FaultKind.CUT or (fault.kind is FaultKind.DELAY and fault.amount >= _LATE_MS):
        side, other = sorted(({pair[end] for pair in fault.pairs} for end in (0, 1)), key=len)
        if len(other) + 1 == len(machines_of(plan)):
            return side.pop()
    return None


def draw_promise(seed: int) -> RunPlan:
    """Return the plan of a seed. Two users in three stay visible in a room, on all devices."""
    plan, random = draw_faults(seed), Random(f"{seed}/visible")
    users = sorted({one.user for one in plan.people})
    rooms = {user: random.sample(ROOMS, random.choice([0, 1, 1])) for user in users}
    return replace(plan, people=[replace(one, visible_in=rooms[one.user]) for one in plan.people])


def draw_faults(seed: int) -> RunPlan:
    """Return that plan without such rooms. An overload comes with its last fault, or after it."""
    if seed // 10 % 10 in _POOL_TENS:
        return draw_pool(seed)
    if seed % _LARGE_EVERY in _GRAY_DIGITS:
        return draw_gray(seed)
    plan, random = draw_ailments(seed), Random(f"{seed}/overload")
    if seed % _LARGE_EVERY == _QUICK_DIGIT:
        plan = replace(plan, knobs=Knobs.quick())
    if not _one_in(3, random):
        return plan
    faults = [one for one in plan.faults if one.kind is not FaultKind.CLOCK]
    machines = machines_of(plan, random.choice(plan.zones))
    at_ms, crash = faults[-1].at_ms + random.randrange(20_000), list[PlannedFault]()
    if together := random.sample(machines, random.choice([0, 1, 2, 2, len(machines)])):
        at_ms = max(one.at_ms + one.span_ms for one in faults) + random.randrange(15_000, 60_000)
        span_ms = random.randrange(100, 5_000)
        crash = [PlannedFault(kind=FaultKind.RESTART, at_ms=at_ms, span_ms=span_ms, where=together)]
        # The promise assumes that most clocks are right. Of two, only a node's memory can tell.
        lost = {one.where[0] for one in faults if one.kind is FaultKind.MOVE and one.amount}
        left, has_wrong_clock = {*machines} - lost, len(faults) < len(plan.faults)
        if has_wrong_clock and len(left) < _FEW_NODES and left <= {*together}:
            crash = []
    overload = PlannedFault(
        kind=FaultKind.OVERLOAD,
        at_ms=at_ms + random.choice([0, 0, 0, 10_000]),
        span_ms=random.randrange(*_OVERLOAD_MS),
        where=random.sample(machines, 1) if _one_in(5, random) else machines,
    )
    return replace(plan, faults=[*plan.faults, *crash, overload])


def draw_pool(seed: int) -> RunPlan:
    """Return a plan whose machines join, flap and drain. Half of them have an outage meanwhile.

    Every other one awaits a machine for only a minute, so that the pool also shrinks.
    """
    random = Random(f"{seed}/pool")
    plan = _plan_of(seed, zones=1, nodes=random.choice([3, 3, 4]), random=random)
    _add_people(plan, random)
    present, at_ms = machines_of(plan), _WARM_UP_MS + random.randrange(10_000)
    knobs = Knobs(unreachable_ms_max=60_000, lease_ms=Knobs().lease_ms)
    plan = replace(plan, pool=plan.workers + 2, knobs=random.choice([plan.knobs, knobs]))
    spares = machines_of(plan)[plan.workers :]
    for _ in range(random.randint(1, 3)):
        if spares and (len(present) == 1 or _one_in(2, random)):
            period_ms = random.choice([0, 0, 10_000, 40_000])
            where, span_ms = [spares.pop(0)], 2 * period_ms * random.randint(1, 2) or 30_000
            fault = PlannedFault(
                kind=FaultKind.JOIN, at_ms=at_ms, span_ms=span_ms, where=where, amount=period_ms
            )
            present += where
        else:
            where = random.sample(present[1:], min(len(present) - 1, random.randint(1, 2)))
            span_ms, off_ms = random.choice(_NOTICES_MS), random.choice([0, 0, 20_000])
            fault = PlannedFault(
                kind=FaultKind.NOTICE, at_ms=at_ms, span_ms=span_ms, where=where, amount=off_ms
            )
            present = [one for one in present if one not in where]
        plan.faults.append(fault)
        at_ms += span_ms + random.choice([1_000, 20_000, 70_000])
    if _one_in(2, random):
        outage = _fault(
            plan, random.randrange(_WARM_UP_MS, at_ms), random.randrange(90_000), random
        )
        changing = {machine for one in plan.faults for machine in one.where}
        if changing.union(spares).isdisjoint(outage.where):
            plan.faults.append(replace(outage, amount=0))
    plan.faults.sort(key=lambda one: one.at_ms)
    return plan


def draw_gray(seed: int) -> RunPlan:
    """Return a plan with a long gray fault. Two in three have a second fault, gray or not."""
    random = Random(f"{seed}/gray")
    (nodes,) = random.choices([*_GRAY_NODES], [*_GRAY_NODES.values()])
    plan = _plan_of(seed, zones=1, nodes=nodes, random=random)
    at_ms, span_ms = _WARM_UP_MS + random.randrange(10_000), random.randrange(*_GRAY_MS)
    plan.faults.append(_gray_fault(plan, at_ms, span_ms, random))
    if (second := random.choice([None, _gray_fault, _fault])) is not None:
        later_ms = random.randrange(span_ms)
        plan.faults.append(second(plan, at_ms + later_ms, random.randrange(1_000, 60_000), random))
    _add_people(plan, random)
    return plan


def _gray_fault(plan: RunPlan, at_ms: int, span_ms: int, random: Random) -> PlannedFault:
    one, other = random.sample(machines_of(plan), 2)
    link = partial(PlannedFault, topology="link", pairs=[(one, other)])
    machine, period_ms = partial(PlannedFault, where=[one]), random.randrange(8_000, 30_001, 2_000)
    return random.choice(
        [
            partial(link, kind=FaultKind.CUT, amount=random.randrange(2)),
            partial(link, kind=FaultKind.DELAY, amount=random.choice([700, 2_500, 12_000])),
            partial(machine, kind=FaultKind.PAUSE, topology=BRIEFLY, amount=period_ms),
            partial(machine, kind=FaultKind.CRASH, amount=period_ms),
            partial(machine, kind=FaultKind.LOSS, amount=random.choice([0.1, 0.3, 0.4])),
        ]
    )(at_ms=at_ms, span_ms=span_ms)


def draw_ailments(seed: int) -> RunPlan:
    """Return the plan of a seed without overloads. About half of its outages become ailments."""
    is_large, random = seed % _LARGE_EVERY == 0, Random(f"{seed}/ailments")
    plan = draw_outages(seed // _LARGE_EVERY) if is_large else draw_outages(seed, is_small=True)
    faults = [_ailment(one, random) for one in plan.faults]
    if plan.workers >= _FEW_NODES and _one_in(3, random):
        where, end_ms = [random.choice(machines_of(plan))], faults[-1].at_ms + faults[-1].span_ms
        ahead_ms = random.choice([-1, 1]) * random.choice([1_500, 5_000, 5_000, 40_000])
        at_ms, span_ms = random.choice([0, random.randrange(end_ms)]), random.randrange(end_ms)
        faults.append(
            PlannedFault(
                kind=FaultKind.CLOCK, at_ms=at_ms, span_ms=span_ms, where=where, amount=ahead_ms
            )
        )
    has_many_shards = is_large and len(plan.zones) == 1 and _one_in(4, random)
    return replace(
        plan,
        seed=seed,
        faults=faults,
        nodes=not _one_in(5, random),
        shards=random.choice([8, 16]) if has_many_shards else plan.shards,
        knobs=Knobs(unreachable_ms_max=60_000) if _one_in(10, random) else plan.knobs,
    )


def _one_in(count: int, random: Random) -> bool:
    return not random.randrange(count)


def _ailment(fault: PlannedFault, random: Random) -> PlannedFault:
    if _one_in(2, random):
        return fault
    if fault.kind is FaultKind.CUT:
        pairs = fault.pairs if _one_in(2, random) else [(b, a) for a, b in fault.pairs]
        if _one_in(3, random):
            return replace(fault, pairs=pairs, amount=1)
        lag_ms = random.choice([700, 1_500, 2_500, 4_000, 12_000, 12_000])
        return replace(fault, kind=FaultKind.DELAY, pairs=pairs, amount=lag_ms)
    if fault.kind is FaultKind.RESTART:
        return replace(fault, kind=FaultKind.CRASH, span_ms=8 * fault.span_ms, amount=8_000)
    if _one_in(2, random) and not fault.where[0].endswith("/w0"):
        return replace(fault, amount=Fate.GONE)
    return replace(fault, kind=FaultKind.PAUSE, amount=random.choice([0, 0, 3_000, 5_000]))


def draw_outages(seed: int, *, is_small: bool = False) -> RunPlan:
    """Return a plan in which links and machines only work or fail."""
    random = Random(f"{seed}/promise")
    (nodes,), (zones,) = (random.choices([*one], [*one.values()]) for one in (_NODES, _ZONES))
    if is_small:
        ((zones, nodes),) = random.choices([*_SMALL_SHAPES], [*_SMALL_SHAPES.values()])
    elif nodes <= _FEW_NODES:
        zones = _MANY_ZONES.get(seed % 10, zones)
    plan = _plan_of(seed, zones=zones, nodes=nodes, random=random)
    _add_faults(plan, random)
    if is_small:
        early = (one for one in plan.faults[: random.randint(1, 3)] if one.at_ms < _SMALL_MS)
        plan.faults[:] = [
            replace(one, span_ms=min(one.span_ms, _SMALL_MS - one.at_ms)) for one in early
        ]
    _add_people(plan, random)
    return plan


def _plan_of(seed: int, *, zones: int, nodes: int, random: Random) -> RunPlan:
    return RunPlan(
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


def _add_people(plan: RunPlan, random: Random) -> None:
    gateways = [gateway_beside(machine) for machine in machines_of(plan)]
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
    (kind,) = random.choices(_OUTAGES, (6, 3, 1))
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
