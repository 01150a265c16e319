"""Draws the faults of a plan: their kinds, times, victims and strengths."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import product
from random import Random
from typing import Final

from presence_actors.core.ids import NodeName
from presence_actors.errors import UsageError
from presence_actors.sim.network import Pair
from presence_actors.sim.plan import Fault, FaultKind, Plan, is_gateway, is_worker, node_seats
from presence_actors.sim.population import WARM_UP_MS
from presence_actors.sim.topologies import TOPOLOGIES, cut_pairs

__all__ = ["FaultGenerator", "all_seats", "fits"]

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


def all_seats(plan: Plan, names: Sequence[NodeName]) -> list[NodeName]:
    """Return these names and all that share a process with one of them."""
    if not plan.nodes:
        return list(names)
    return list({seat: None for name in names for seat in node_seats(name)})


@dataclass(frozen=True, slots=True)
class FaultGenerator:
    """Draws a sequence of faults that sometimes overlap and are otherwise separated by gaps."""

    plan: Plan
    kinds: Sequence[FaultKind]
    topology: str | None
    #: What network faults hit: `nodes`, `seats` or `stores`.
    links: str
    random: Random

    def faults(self) -> list[Fault]:
        """Return the faults of the run, ordered by start time."""
        random, plan = self.random, self.plan
        weights = {
            kind: random.random() for kind in self.kinds if random.random() < _KIND_PROBABILITY
        }
        if not weights and self.kinds:
            weights = {random.choice(list(self.kinds)): 1.0}
        mean_gap = random.choice([2_000, 6_000, 15_000])
        faults: list[Fault] = []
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

    def _fault(self, kind: FaultKind, at: int) -> Fault:
        random, span = self.random, self._span(kind)
        match kind:
            case FaultKind.CUT | FaultKind.FLAP | FaultKind.STAGED:
                topology = self.topology or self._topology()
                pairs = self._cut_pairs(topology)
                period = random.choice([500, 2_000, 10_000]) if kind is FaultKind.FLAP else 0
                return Fault(
                    kind=kind,
                    at_ms=at,
                    span_ms=max(span, 2 * period),
                    topology=topology,
                    pairs=pairs,
                    amount=period,
                )
            case FaultKind.CLOCK | FaultKind.DRIFT:
                return Fault(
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
                return Fault(kind=kind, at_ms=at, span_ms=1, pairs=pairs, amount=ahead)
            case FaultKind.CRASH | FaultKind.ZOMBIE:
                where = self._sample_processes(is_worker, 2 if kind is FaultKind.CRASH else 1)
                return Fault(kind=kind, at_ms=at, span_ms=span, where=where)
            case FaultKind.ROLLING:
                where = self._sample_processes(random.choice([is_worker, None]), 9)
                least = (2_000 if self.plan.nodes else 4_000) * len(where)
                return Fault(kind=kind, at_ms=at, span_ms=max(span, least), where=where)
            case FaultKind.DRAIN | FaultKind.STORM | FaultKind.CLIENT_CUT | FaultKind.GARBAGE:
                most = 1 if kind is FaultKind.DRAIN else 3
                share = random.choice([0.3, 1.0]) if kind is FaultKind.CLIENT_CUT else 0
                where = self._sample_hosts(is_gateway, most)
                return Fault(kind=kind, at_ms=at, span_ms=span, where=where, amount=share)
            case FaultKind.GATEWAY_CRASH | FaultKind.PAUSE:
                where = self._sample_processes(None if kind is FaultKind.PAUSE else is_gateway, 1)
                return Fault(kind=kind, at_ms=at, span_ms=span, where=where)
            case _:
                where, amount = self._sample_linked(), self._amount(kind)
                return Fault(kind=kind, at_ms=at, span_ms=span, where=where, amount=amount)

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
