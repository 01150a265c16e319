"""Draws a plan from a seed: each run has its own cluster, users, leases and fault weights.

Each run omits some kinds of fault, which lets the others reach deeper states (swarm testing). All
leases and the horizon are short enough to expire within a run.

Odd seeds run as nodes. Most of these plans partition and disturb whole nodes, and the others single
seats. No fault comes between the two seats of a node.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import product
from random import Random
from typing import Final

import msgspec
from msgspec.structs import replace

from presence_actors.config import Knobs
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.core.shared.doubt_lease import MACHINES_MIN
from presence_actors.errors import UsageError
from presence_actors.lab.sim.cluster.network import Pair
from presence_actors.lab.sim.partitions import TOPOLOGIES, cut_pairs
from presence_actors.lab.sim.permissions.workload import (
    FAULT_KINDS,
    KNOBS,
    PERMISSIONS,
    draw_watchers,
)
from presence_actors.lab.sim.plan import (
    Change,
    FaultKind,
    Persona,
    PlannedFault,
    RunPlan,
    is_gateway,
    is_worker,
    node_seats,
)
from presence_actors.lab.sim.promise.draw import draw_promise
from presence_actors.lab.sim.promise.plans import PROMISE
from presence_actors.lab.sim.starts import STARTS, draw_starts
from presence_actors.lab.sim.swarm.workload import (
    WARM_UP_MS,
    draw_app_server,
    draw_personas,
    has_app_server,
)

__all__ = ["SCENARIOS", "SPAN_MS", "SPAN_MS_MIN", "Options", "draw_plan", "has_nodes"]

# Faults: their kinds, times, victims and strengths.

_KIND_PROBABILITY: Final = 0.7
#: The approximate length of a long partition, in horizons.
_LONG_PARTITION_HORIZONS: Final = 1.1

_Test = Callable[[NodeName], bool]


def fits(topology: str, hosts: list[NodeName]) -> bool:
    """Return whether there are enough hosts for a topology."""
    try:
        cut_pairs(topology, hosts, Random(0))
    except UsageError:
        return False
    return True


def all_seats(plan: RunPlan, names: Sequence[NodeName]) -> list[NodeName]:
    """Return these names and all that share a process with one of them."""
    if not plan.nodes:
        return list(names)
    return list({seat: None for name in names for seat in node_seats(name)})


@dataclass(frozen=True, slots=True)
class FaultGenerator:
    """Draws a sequence of faults that sometimes overlap and are otherwise separated by gaps."""

    plan: RunPlan
    kinds: Sequence[FaultKind]
    topology: str | None
    #: What network faults hit: `nodes`, `seats` or `stores`.
    links: str
    random: Random

    def faults(self) -> list[PlannedFault]:
        """Return the faults of the run, ordered by start time."""
        random, plan = self.random, self.plan
        weights = {
            kind: random.random() for kind in self.kinds if random.random() < _KIND_PROBABILITY
        }
        if not weights and self.kinds:
            weights = {random.choice(list(self.kinds)): 1.0}
        mean_gap = random.choice([2_000, 6_000, 15_000])
        faults: list[PlannedFault] = []
        at = WARM_UP_MS + random.randrange(4_000)
        while weights and at < plan.span_ms:
            (kind,) = random.choices(list(weights), list(weights.values()))
            fault = self._fault(kind, at)
            faults.append(fault)
            overlap = random.random() < 0.3  # noqa: PLR2004
            at += 0 if overlap else fault.span_ms
            at += int(random.expovariate(1 / mean_gap)) + 1
        return faults

    def _span(self, kind: FaultKind) -> int:
        """Draw a duration close to one of the system's timeouts."""
        knobs = self.plan.knobs
        bounds = [
            1_000,
            knobs.peer_silence_ms,
            knobs.gateway_lease_ms,
            knobs.unreachable_after_ms,
            knobs.grace_connection_ms,
            knobs.client_lease_ms,
            knobs.unreachable_ms_max // 2,
            knobs.unreachable_ms_max + knobs.grace_gateway_ms,
        ]
        if kind in (FaultKind.CUT, FaultKind.STAGED):
            bounds.append(int(knobs.horizon_ms * _LONG_PARTITION_HORIZONS))
        return int(self.random.choice(bounds) * self.random.uniform(0.6, 1.2))

    def _sample_hosts(self, test: _Test | None, most: int) -> list[NodeName]:
        names = [name for name in self.plan.hosts if test is None or test(name)]
        return sorted(self.random.sample(names, self.random.randint(1, min(most, len(names)))))

    def _sample_processes(self, test: _Test | None, most: int) -> list[NodeName]:
        """Draw processes, and return all their seats."""
        return all_seats(
            self.plan, self._sample_hosts(is_worker if self.plan.nodes else test, most)
        )

    def _sample_linked(self) -> list[NodeName]:
        """Draw the hosts whose links are disturbed."""
        if self.links == "nodes":
            return self._sample_processes(None, 2)
        return self._sample_hosts(is_worker if self.links == "stores" else None, 3)

    def _cut_hosts(self) -> list[NodeName]:
        """Return the hosts that a topology arranges. A worker may stand for its node."""
        return [name for name in self.plan.hosts if self.links == "seats" or is_worker(name)]

    def _cut_pairs(self, topology: str) -> list[Pair]:
        """Draw the pairs that a partition blocks, again if all lie within nodes."""
        pairs: list[Pair] = []
        while not pairs:
            for one, other in cut_pairs(topology, self._cut_hosts(), self.random):
                if self.links == "nodes":
                    pairs += product(node_seats(one), node_seats(other))
                elif other not in all_seats(self.plan, [one]):
                    pairs.append((one, other))
        return pairs

    def _fault(self, kind: FaultKind, at: int) -> PlannedFault:
        random, span = self.random, self._span(kind)
        match kind:
            case FaultKind.CUT | FaultKind.FLAP | FaultKind.STAGED:
                topology = self.topology or self._topology()
                pairs = self._cut_pairs(topology)
                period = random.choice([500, 2_000, 10_000]) if kind is FaultKind.FLAP else 0
                return PlannedFault(
                    kind=kind,
                    at_ms=at,
                    span_ms=max(span, 2 * period),
                    topology=topology,
                    pairs=pairs,
                    amount=period,
                )
            case FaultKind.CLOCK | FaultKind.DRIFT:
                return PlannedFault(
                    kind=kind,
                    at_ms=at,
                    span_ms=span,
                    where=self._sample_processes(None, 2),
                    amount=self._clock_error(kind),
                )
            case FaultKind.POISON:
                workers = random.sample([name for name in self.plan.hosts if is_worker(name)], 2)
                drift = self.plan.knobs.drift_ms_max
                ahead = random.choice([drift + 50, 3_600_000, 315_360_000_000, -1])
                pairs = [(workers[0], workers[1])]
                return PlannedFault(kind=kind, at_ms=at, span_ms=1, pairs=pairs, amount=ahead)
            case FaultKind.CRASH | FaultKind.ZOMBIE:
                where = self._sample_processes(is_worker, 2 if kind is FaultKind.CRASH else 1)
                return PlannedFault(kind=kind, at_ms=at, span_ms=span, where=where)
            case FaultKind.ROLLING:
                where = self._sample_processes(random.choice([is_worker, None]), 9)
                least = (2_000 if self.plan.nodes else 4_000) * len(where)
                return PlannedFault(kind=kind, at_ms=at, span_ms=max(span, least), where=where)
            case FaultKind.DRAIN | FaultKind.STORM | FaultKind.CLIENT_CUT | FaultKind.GARBAGE:
                most = 1 if kind is FaultKind.DRAIN else 3
                share = random.choice([0.3, 1.0]) if kind is FaultKind.CLIENT_CUT else 0
                where = self._sample_hosts(is_gateway, most)
                return PlannedFault(kind=kind, at_ms=at, span_ms=span, where=where, amount=share)
            case FaultKind.GATEWAY_CRASH | FaultKind.PAUSE:
                where = self._sample_processes(None if kind is FaultKind.PAUSE else is_gateway, 1)
                return PlannedFault(kind=kind, at_ms=at, span_ms=span, where=where)
            case _:
                where, amount = self._sample_linked(), self._amount(kind)
                return PlannedFault(kind=kind, at_ms=at, span_ms=span, where=where, amount=amount)

    def _topology(self) -> str:
        return self.random.choice([name for name in TOPOLOGIES if fits(name, self._cut_hosts())])

    def _clock_error(self, kind: FaultKind) -> float:
        drift = self.plan.knobs.drift_ms_max
        if kind is FaultKind.DRIFT:
            return self.random.choice([-20_000, -200, 200, 20_000])
        # No large forward jumps: once corrected, a worker could not stamp for equally long. See
        # docs/internals/failure-model.md.
        return self.random.choice([-4, 4, drift // 3, -drift // 3, 2 * drift, -2 * drift, -288_000])

    def _amount(self, kind: FaultKind) -> float:
        random = self.random
        match kind:
            case FaultKind.LOSS:
                return random.choice([0.01, 0.05, 0.2, 0.3])
            case FaultKind.DUPLICATE:
                return random.choice([0.2, 0.5])
            case FaultKind.CORRUPT:
                return random.choice([0.001, 0.02])
            case FaultKind.REORDER:
                return random.choice([50, 400])
            case FaultKind.DELAY:
                return random.choice([50, 1_000])
            case FaultKind.RATE:
                return random.choice([2_000, 20_000])
            case _:
                return 0.0


# The scenario `changes`, in which an operator scales and restarts the zones.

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
_RESTART_SHARE: Final = 0.3
#: The share of the fault phase that has no faults, at most.
_SPARED: Final = 0.6


def with_room_to_move(plan: RunPlan) -> RunPlan:
    """Return a plan with enough workers, gateways and shards for every kind of change."""
    workers = 3 if plan.zones[1:] else 4
    gateways = workers if plan.nodes else max(2, plan.gateways)
    return replace(plan, workers=workers, gateways=gateways, shards=3, replicas=2)


def with_changes(plan: RunPlan, faults: list[PlannedFault]) -> tuple[RunPlan, list[PlannedFault]]:
    """Return a plan with its changes, and those faults that it keeps.

    The plan's hosts are the largest size, at which the run begins. Faults spare the first part of
    the run, so that a checker can require changes alone to go unnoticed.
    """
    random = Random(f"{plan.seed}/changes")
    spared_ms = random.uniform(0, _SPARED) * plan.span_ms
    changes: list[Change] = []
    at_ms = WARM_UP_MS
    while at_ms < plan.span_ms:
        restarts, workers = random.random() < _RESTART_SHARE, random.randint(1, plan.workers)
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


# The whole plan.

#: The default length of a run.
SPAN_MS: Final = 300_000
#: In a shorter run some seeds have no time for a fault: there are none at the end
#: (`RunPlan.quiet_ms`, at most 77 s) or at the beginning (at most 12 s).
SPAN_MS_MIN: Final = 90_000
#: The mean time between two moves of workers, and between two restarts with disks.
_RARE_GAP_MS: Final = 40_000

#: Drawn from a separate generator, so that they do not affect the other faults.
_MOVES: Final = (FaultKind.LATE, FaultKind.MOVE)
#: The `swarm` scenario includes moves if the seed ends in one of these digits.
_WITH_MOVES: Final = (1, 5, 8)
#: The faults of workers with disks, which also have a generator of their own.
_RESTARTS: Final = (FaultKind.RESTART, FaultKind.OLD_DISK)
#: In the `swarm` scenario, workers have disks if the seed ends in one of these digits.
_WITH_DISKS: Final = (4, 7, 8, 9)
#: The share of restarts that take all processes of a zone.
_WHOLE_RESTARTS: Final = 0.6
#: The scenario of the regression seeds. It draws neither nodes nor many shards, so that these seeds
#: keep their plans.
_STILL: Final = "still"
#: The share of plans with three or four shards, not one or two.
_MANY_SHARDS: Final = 0.25
#: {what the network faults of a plan with nodes hit: its weight}.
_LINKS: Final = {"nodes": 7, "seats": 2, "stores": 1}
_SWARM: Final = tuple(FaultKind)

#: {scenario: the kinds of fault that it draws from}.
SCENARIOS: Final[dict[str, tuple[FaultKind, ...]]] = {
    "swarm": _SWARM,
    _STILL: tuple(kind for kind in _SWARM if kind not in (*_MOVES, *_RESTARTS)),
    "moves": _MOVES,
    "restarts": _RESTARTS,
    "calm": (),
    "partition": (FaultKind.CUT, FaultKind.STAGED),
    "flapping": (FaultKind.FLAP,),
    "lossy": (FaultKind.LOSS, FaultKind.DUPLICATE, FaultKind.REORDER, FaultKind.CORRUPT),
    "slow": (FaultKind.DELAY, FaultKind.RATE, FaultKind.CLOG, FaultKind.SWIZZLE),
    "crash": (FaultKind.CRASH, FaultKind.ROLLING),
    "zombie": (FaultKind.ZOMBIE,),
    "gateways": (FaultKind.GATEWAY_CRASH, FaultKind.DRAIN),
    "pause": (FaultKind.PAUSE,),
    "clocks": (FaultKind.CLOCK, FaultKind.DRIFT),
    "poison": (FaultKind.POISON,),
    "storm": (FaultKind.STORM, FaultKind.CLIENT_CUT),
    "garbage": (FaultKind.GARBAGE,),
    PERMISSIONS: FAULT_KINDS,
    CHANGES: CHANGE_FAULTS,
    PROMISE: (),
    STARTS: (),
}


#: The kinds of fault that use a partition topology.
_CUTS: Final = frozenset({FaultKind.CUT, FaultKind.FLAP, FaultKind.STAGED})


class Options(msgspec.Struct, frozen=True):
    """Constraints on the plan drawn from a seed."""

    scenario: str = "swarm"
    #: The topology of all partitions; None for any.
    topology: str | None = None
    span_ms: int = SPAN_MS
    #: The indices of the faults to keep, and the number of personas to keep; None for all.
    faults: tuple[int, ...] | None = None
    people: int | None = None
    #: Gateways per zone, apart from the workers; None lets the seed decide.
    gateways: int | None = None
    #: How many of the drawn hosts to keep; None for all.
    hosts: int | None = None
    #: Whether there is an app server; None lets the seed decide.
    app: bool | None = None
    #: Whether each worker shares a process with a gateway; None lets the seed decide.
    nodes: bool | None = None
    #: Whether workers have disks; None lets the scenario and the seed decide.
    disks: bool | None = None
    #: Whether a pulse is forced on; None lets the scenario and the seed decide.
    pulse: bool | None = None


_AS_DRAWN: Final = Options()


def has_nodes(seed: int, options: Options) -> bool:
    """Return whether a run consists of nodes. Otherwise workers and gateways are apart."""
    if options.nodes is not None or options.scenario in (PROMISE, STARTS):
        return options.nodes is not False
    return seed % 2 == 1 and options.gateways is None and options.scenario != _STILL


def _has_disks(seed: int, options: Options) -> bool:
    if options.disks is not None:
        return options.disks
    is_drawn = options.scenario in ("swarm", PERMISSIONS, CHANGES) and seed % 10 in _WITH_DISKS
    return is_drawn or SCENARIOS[options.scenario] == _RESTARTS


def _with_pulse(plan: RunPlan, options: Options) -> RunPlan:
    """Force a pulse on in four of eight seeds, mostly the longest. Nothing else changes."""
    is_drawn = plan.seed // 4 % 2 == 1 and options.scenario != _STILL
    if not (is_drawn if options.pulse is None else options.pulse):
        return plan
    per_beat = Random(f"{plan.seed}/pulse").choice([1, 1, 1, 1, 2, 4])
    knobs = msgspec.structs.replace(plan.knobs, pulse_ms=-(-plan.knobs.gateway_beat_ms // per_beat))
    return msgspec.structs.replace(plan, knobs=knobs)


def draw_plan(seed: int, options: Options = _AS_DRAWN) -> RunPlan:
    """Return the plan of a seed.

    Raises:
        UsageError: The scenario or topology is unknown, or an option does not fit the cluster.
    """
    kinds, is_of_permissions = _kinds(options), options.scenario == PERMISSIONS
    if options.scenario == PROMISE:
        return _with_pulse(_promise(seed, options), options)
    if options.scenario == STARTS:
        if options != Options(STARTS, nodes=options.nodes or None):
            raise UsageError(f"scenario {STARTS!r} draws its own cluster, faults and length")
        return draw_starts(seed)
    random = Random(seed)
    plan = _cluster(seed, options, random)
    plan = with_room_to_move(plan) if options.scenario == CHANGES else plan
    plan = msgspec.structs.replace(plan, span_ms=max(0, options.span_ms - plan.quiet_ms))
    draw_people = draw_watchers if is_of_permissions else draw_personas
    plan = msgspec.structs.replace(plan, people=draw_people(plan, random))
    others = [kind for kind in kinds if kind not in (*_MOVES, *_RESTARTS)]
    links = _links(plan, options.topology)
    faults = FaultGenerator(plan, others, options.topology, links, random).faults()
    dead, lost = _losses(plan, random) if faults and not is_of_permissions else ([], [])
    if is_of_permissions:
        # Partitions of their own, because only one that outlasts the promise can break it.
        faults += FaultGenerator(plan, [FaultKind.CUT], options.topology, links, random).faults()
    if kinds == _MOVES or (set(_MOVES) < set(kinds) and seed % 10 in _WITH_MOVES):
        faults += _moves(plan)
    if plan.disks and FaultKind.RESTART in kinds:
        faults += [fault for fault in _restarts(plan) if fault.kind in kinds]
    if options.scenario == CHANGES:
        (plan, faults), dead, lost = with_changes(plan, faults), [], []
    # The regression seeds keep their plans.
    faults = faults if options.scenario == "still" else _with_most_clocks_right(plan, faults)
    if options.faults is not None:
        faults = [faults[number] for number in options.faults if number < len(faults)]
    has_app = has_app_server(seed) if options.app is None else options.app
    if has_app and not is_of_permissions:
        plan = msgspec.structs.replace(plan, app=draw_app_server(plan))
    people = plan.people if options.people is None else plan.people[: options.people]
    plan = msgspec.structs.replace(plan, faults=faults, people=people, dead=dead, lost=lost)
    if options.hosts is not None:
        plan = _with_hosts(plan, options.hosts)
    if options.topology is not None:
        cut_pairs(options.topology, plan.hosts, Random(0))
    return _with_pulse(plan, options)


def _with_most_clocks_right(plan: RunPlan, faults: list[PlannedFault]) -> list[PlannedFault]:
    """Keep the wrong clocks of a zone that votes to one machine. A wrong majority would win."""
    sizes = [max(one.workers, one.gateways) for one in plan.changes]
    if max(plan.workers, plan.gateways, *sizes) < MACHINES_MIN:
        return faults
    #: {zone: the seats of that machine}.
    wrong: dict[str, list[NodeName]] = {}

    def moved(fault: PlannedFault) -> PlannedFault:
        if fault.kind not in (FaultKind.CLOCK, FaultKind.DRIFT):
            return fault
        for name in fault.where:
            wrong.setdefault(zone_of(name), [one for one in fault.where if one in node_seats(name)])
        where = [seat for zone in dict.fromkeys(map(zone_of, fault.where)) for seat in wrong[zone]]
        return msgspec.structs.replace(fault, where=where)

    return [*map(moved, faults)]


def _promise(seed: int, options: Options) -> RunPlan:
    kept = Options(
        PROMISE, faults=options.faults, people=options.people, nodes=options.nodes or None
    )
    if msgspec.structs.replace(options, pulse=None) != kept:
        raise UsageError(
            f"scenario {PROMISE!r} draws its own cluster, partitions and length",
            remedy="narrow it only with --faults and --people",
        )
    plan = draw_promise(seed)
    lines = [one for one in plan.schedule if options.faults is None or one.index in options.faults]
    return msgspec.structs.replace(plan, schedule=lines, people=plan.people[: options.people])


def _kinds(options: Options) -> tuple[FaultKind, ...]:
    """Return the kinds of fault of the scenario, unless the options contradict each other."""
    kinds = SCENARIOS.get(options.scenario)
    if kinds is None:
        valid = ", ".join(SCENARIOS)
        raise UsageError(f"unknown scenario {options.scenario!r}", remedy=f"choose one of {valid}")
    if options.topology is not None and not _CUTS.intersection(kinds):
        raise UsageError(
            f"--topology {options.topology!r}: scenario {options.scenario!r} cuts no links",
            remedy="leave one of them out",
        )
    if options.nodes and options.gateways is not None:
        raise UsageError("--nodes with --gateways", remedy="give one of them")
    if options.disks is False and kinds == _RESTARTS:
        raise UsageError(
            f"--no-disks with scenario {options.scenario!r}", remedy="give one of them"
        )
    if options.scenario == CHANGES and (options.hosts or options.gateways):
        raise UsageError(
            f"scenario {CHANGES!r} chooses its own sizes", remedy="omit --hosts and --gateways"
        )
    if options.scenario == PERMISSIONS and options.app is not None:
        raise UsageError(f"scenario {PERMISSIONS!r} has its own app server", remedy="omit --app")
    return kinds


def _cluster(seed: int, options: Options, random: Random) -> RunPlan:
    """Draw the shape and the settings of the cluster, as a plan without users and faults."""
    nodes, wants_zones = has_nodes(seed, options), options.topology == "zone-cut"
    zones = ["a", "b"] if random.random() < 0.2 or wants_zones else ["a"]  # noqa: PLR2004
    workers = 2 if len(zones) > 1 else random.choice([2, 3, 3])
    gateways = random.choice([1, 2]) if len(zones) > 1 else random.choice([2, 3])
    knobs = KNOBS if options.scenario == PERMISSIONS else _knobs(random)
    many = (
        options.scenario not in (_STILL, PERMISSIONS)
        and Random(f"{seed}/shards").random() < _MANY_SHARDS
    )
    return RunPlan(
        seed=seed,
        zones=zones,
        workers=workers,
        gateways=workers if nodes else options.gateways or gateways,
        nodes=nodes,
        disks=_has_disks(seed, options),
        shards=random.choice([3, 4] if many else [1, 2]),
        replicas=random.randint(max(1, workers - 1), workers) if workers > 2 else 2,  # noqa: PLR2004
        knobs=knobs,
        span_ms=0,
        people=[],
        faults=[],
    )


def _links(plan: RunPlan, topology: str | None) -> str:
    """Draw what the network faults hit. A topology that needs more hosts gets the seats."""
    workers = [name for name in plan.hosts if is_worker(name)]
    if not plan.nodes or (topology is not None and not fits(topology, workers)):
        return "seats"
    return Random(f"{plan.seed}/links").choices(list(_LINKS), list(_LINKS.values()))[0]


def _moves(plan: RunPlan) -> list[PlannedFault]:
    """Draw late starts (never of a zone's first worker) and restarts on other machines."""
    random = Random(f"{plan.seed}/moves")
    faults: list[PlannedFault] = []
    workers = [name for name in plan.hosts if is_worker(name)]
    for zone in plan.zones:
        in_zone = [name for name in workers if zone_of(name) == zone]
        late = random.sample(in_zone[1:], random.randrange(len(in_zone)))
        faults += [
            PlannedFault(
                kind=FaultKind.LATE,
                at_ms=0,
                span_ms=int(random.uniform(0.05, 0.6) * plan.span_ms),
                where=all_seats(plan, [name]),
            )
            for name in late
        ]
    at_ms = WARM_UP_MS
    while (at_ms := at_ms + int(random.expovariate(1 / _RARE_GAP_MS))) < plan.span_ms:
        mover = random.choice(workers)
        other = random.choice([one for one in workers if zone_of(one) == zone_of(mover)])
        span_ms = random.randrange(500, 2 * plan.knobs.grace_gateway_ms)
        faults.append(
            PlannedFault(kind=FaultKind.MOVE, at_ms=at_ms, span_ms=span_ms, pairs=[(mover, other)])
        )
    return faults


def _restarts(plan: RunPlan) -> list[PlannedFault]:
    """Draw restarts of one worker or of a whole zone. `amount` is the age of an older disk."""
    random = Random(f"{plan.seed}/restarts")
    faults: list[PlannedFault] = []
    at_ms = WARM_UP_MS
    while (at_ms := at_ms + int(random.expovariate(1 / _RARE_GAP_MS))) < plan.span_ms:
        worker, kind = random.choice([*filter(is_worker, plan.hosts)]), random.choice(_RESTARTS)
        zone = [name for name in plan.hosts if zone_of(name) == zone_of(worker) and name != worker]
        faults.append(
            PlannedFault(
                kind=kind,
                at_ms=at_ms,
                span_ms=random.randrange(500, plan.knobs.grace_gateway_ms),
                where=all_seats(
                    plan, [worker, *(zone if random.random() < _WHOLE_RESTARTS else ())]
                ),
                amount=random.randrange(1_000, at_ms) if kind is FaultKind.OLD_DISK else 0,
            )
        )
    return faults


def _with_hosts(plan: RunPlan, hosts: int) -> RunPlan:
    """Reduce a plan to at most `hosts` hosts: remove whole nodes, or gateways before workers."""
    zones, workers, gateways = len(plan.zones), plan.workers, plan.gateways
    while (workers + gateways) * zones > hosts:
        if plan.nodes and workers > 1:
            workers = gateways = workers - 1
        elif gateways > 1:
            gateways -= 1
        elif workers > 1:
            workers -= 1
        else:
            raise UsageError(
                f"--hosts {hosts}: each zone needs a worker and a gateway",
                remedy=f"give at least {2 * zones}, or another seed",
            )
    replicas = min(plan.replicas, workers)
    small = msgspec.structs.replace(plan, workers=workers, gateways=gateways, replicas=replicas)
    left = small.hosts
    small = msgspec.structs.replace(
        small,
        faults=[kept for fault in plan.faults if (kept := _on_hosts(fault, left)) is not None],
        people=[_at_gateways(persona, left) for persona in plan.people],
        dead=[name for name in plan.dead if name in left],
        lost=[name for name in plan.lost if name in left],
    )
    if any(map(is_worker, small.core)) and any(map(is_gateway, small.core)):
        return small
    return msgspec.structs.replace(small, dead=[], lost=[])


def _on_hosts(fault: PlannedFault, left: list[NodeName]) -> PlannedFault | None:
    """Restrict a fault to the remaining hosts. Return None if it has no target left."""
    where = [name for name in fault.where if name in left]
    pairs = [pair for pair in fault.pairs if pair[0] in left and pair[1] in left]
    return msgspec.structs.replace(fault, where=where, pairs=pairs) if where or pairs else None


def _at_gateways(persona: Persona, left: list[NodeName]) -> Persona:
    home = persona.gateways[0].partition("/")[0]
    kept = [name for name in persona.gateways if name in left]
    return msgspec.structs.replace(persona, gateways=kept or [NodeName(f"{home}/g0")])


#: The greatest `unreachable_after_ms` and `resend_ms` that are drawn: the margin of the horizon.
_MARGIN_MS_MAX: Final = 5_000 + 600


def _knobs(random: Random) -> Knobs:
    between = random.randint
    beat = between(400, 900)
    gateway_lease = 4 * beat + between(0, 1_500)
    idle = between(500, 1_000)
    silence = 2 * beat + between(100, 600)
    heartbeat = between(3_000, 6_000)
    lease = 2 * heartbeat + between(1_000, 4_000)
    grace, gateway_grace = between(4_000, 9_000), between(6_000, 12_000)
    unreachable = between(15_000, 25_000)
    drift = between(300, 1_000)
    least = lease + gateway_lease + grace + gateway_grace + unreachable + 2 * drift
    return Knobs(
        heartbeat_ms=heartbeat,
        client_lease_ms=lease,
        auto_away_ms=between(15_000, 60_000),
        grace_connection_ms=grace,
        grace_gateway_ms=gateway_grace,
        gateway_beat_ms=beat,
        gateway_lease_ms=gateway_lease,
        peer_silence_ms=silence,
        unreachable_after_ms=max(4 * idle, silence) + between(0, 1_000),
        unreachable_ms_max=unreachable,
        gossip_interval_ms=between(20, 60),
        gossip_idle_ms=idle,
        resend_ms=between(300, 600),
        interest_linger_ms=between(2_000, 8_000),
        snapshot_wait_ms=between(400, 1_000),
        startup_grace_ms=between(2_500, 4_000),
        horizon_ms=least + _MARGIN_MS_MAX + between(0, 10_000),
        drift_ms_max=drift,
        reconnect_jitter_ms=between(500, 2_000),
        reconnect_ms_max=between(2_500, 5_000),
    ).check()


def _losses(plan: RunPlan, random: Random) -> tuple[list[NodeName], list[NodeName]]:
    """Draw `RunPlan.dead` and `RunPlan.lost`, sparing one gateway and one replica of each shard."""
    if plan.zones[1:] or random.random() < 0.6:  # noqa: PLR2004
        return [], []
    workers = [name for name in plan.hosts if is_worker(name)]
    gateways = [name for name in plan.hosts if is_gateway(name)]
    # A shard with r replicas survives the loss of r - 1 workers.
    gone = random.sample(workers, random.randint(0, plan.replicas - 1))
    if not plan.nodes:
        gone += random.sample(gateways, random.randint(0, len(gateways) - 1))
    dead = [name for name in gone if random.random() < 0.5]  # noqa: PLR2004
    return all_seats(plan, dead), all_seats(plan, [name for name in gone if name not in dead])
