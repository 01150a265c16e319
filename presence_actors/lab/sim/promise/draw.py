"""Draws the machines of the scenario `promise`, and its faults as the lines of a schedule.

At most two faults of links and machines run at a time. A wrong clock and an overload come on top.
Most plans are *small*: up to four machines, and faults that end within three minutes. A *large* one
has up to 24 machines, in a *gray* one a link or a machine is sick for minutes, and the machines of
a *pool* come and go. A *wide* one has the faults of a small one on eight machines. In a *blackout*,
all machines of a zone lose power at once.
"""

from collections.abc import Callable, Iterable
from functools import partial
from random import Random
from string import ascii_lowercase
from typing import Final

from msgspec.structs import replace

from presence_actors.config import Knobs
from presence_actors.core.shared.doubt_lease import MACHINES_MIN
from presence_actors.lab.sim.plan import RunPlan
from presence_actors.lab.sim.promise.plans import (
    WARM_UP_MS,
    machines_of,
    plan_of,
    seconds,
    with_faults,
    with_people,
)

__all__ = ["draw_promise"]


# Each table is {choice: its weight}. The cost of a run grows with the square of its machines.
_SMALL_SHAPES: Final = {(1, 2): 2, (1, 3): 5, (1, 4): 3, (2, 2): 1}
_NODES: Final = {2: 5, 3: 6, 4: 6, 5: 3, 6: 2, 7: 1, 8: 1}
_ZONES: Final = {1: 14, 2: 4, 3: 2}
#: For zones of up to three machines.
_SMALL_ZONES: Final = {1: 28, 2: 8, 3: 4, 4: 5, 5: 5}
_GRAY_NODES: Final = {3: 6, 5: 3, 8: 1}
_LENGTHS_S: Final = {(1, 6): 4, (6, 20): 5, (20, 60): 8, (60, 180): 3, (180, 600): 1}
_OUTAGES: Final = {"cut": 6, "power-off": 3, "kill": 1}

_RARE_ONE_IN: Final = 10
_WIDE_NODES: Final = 8
_SMALL_MS: Final = 180_000
_GRAY_MS: Final = (130_000, 170_000)
#: The notices of spot machines, and of an operator.
_NOTICES_MS: Final = (18_000, 30_000, 30_000, 60_000)
#: Around the usual waits for clients, and beyond twice the longest.
_OVERLOAD_MS: Final = (10_000, 180_000)
#: Ray is done with a fault this long after its end.
_AFTERMATH_MS: Final = 15_000


def draw_promise(seed: int) -> RunPlan:
    """Return the plan of a seed."""
    draw = _Draw(seed)
    kinds: dict[Callable[[], None], int] = {draw.small: 12, draw.large: 2, draw.gray: 4}
    kinds |= {partial(draw.small, is_quick=True): 2, draw.pool: 5}
    kind = draw.pick(kinds)
    for name, other in (("wide", draw.wide), ("blackout", draw.blackout)):
        kind = kind if Random(f"{seed}/{name}").randrange(_RARE_ONE_IN) else other
    kind()
    lines = [text for _, _, text in sorted(draw.lines, key=lambda line: line[0])]
    return with_faults(with_people(draw.plan), lines)


class _Draw:
    """A plan in the making."""

    def __init__(self, seed: int) -> None:
        self._random = Random(f"{seed}/promise")
        self.plan, self._sites = plan_of(seed), ""
        #: The start, the end and the text of each line.
        self.lines: list[tuple[int, int, str]] = []
        #: The sites that never return.
        self._lost: set[str] = set()
        self._first_ms = WARM_UP_MS + self._random.randrange(10_000)

    def pick[T](self, weights: dict[T, int]) -> T:
        return self._random.choices([*weights], [*weights.values()])[0]

    def _one_in(self, count: int) -> bool:
        return not self._random.randrange(count)

    def _shape(self, zones: int, nodes: int, *, spares: int = 0) -> None:
        plan = plan_of(self.plan.seed, zones=zones, nodes=nodes, spares=spares)
        replicas = 3 if nodes >= MACHINES_MIN and self._one_in(7) else 2
        self.plan = replace(plan, shards=self._random.randint(2, 4), replicas=replicas)
        self._sites = ascii_lowercase[: len(machines_of(plan))]

    def _zone_of(self, site: str) -> str:
        size = len(self._sites) // len(self.plan.zones)
        first = self._sites.index(site) // size * size
        return self._sites[first : first + size]

    def _add(self, at_ms: int, span_ms: int, what: str, ending: str | None = None) -> None:
        ending = f" for {seconds(span_ms)}" if ending is None else ending
        self.lines.append((at_ms, at_ms + span_ms, f"{seconds(at_ms)} {what}{ending}"))

    def _repeat(self, at_ms: int, span_ms: int, what: str, each_ms: int, period_ms: int) -> None:
        times = map(seconds, (each_ms, period_ms, at_ms + span_ms))
        self._add(at_ms, span_ms, what, " for {} every {} until {}".format(*times))

    @property
    def _end_ms(self) -> int:
        return max(end_ms for _, end_ms, _ in self.lines)

    # The kinds of plan.

    def small(self, *, is_quick: bool = False) -> None:
        self._shape(*self.pick(_SMALL_SHAPES))
        self._outages(self._random.randint(1, 3), until_ms=_SMALL_MS)
        self.plan = replace(self.plan, knobs=Knobs.quick()) if is_quick else self.plan

    def large(self) -> None:
        nodes = self.pick(_NODES)
        self._shape(self.pick(_SMALL_ZONES if nodes <= MACHINES_MIN else _ZONES), nodes)
        if len(self.plan.zones) == 1 and self._one_in(4):
            self.plan = replace(self.plan, shards=self._random.choice([8, 16]))
        self._outages(self._random.randint(2, 5), until_ms=1 << 40)

    def wide(self) -> None:
        """Each node serves one shard to all gateways, and so is missed by all."""
        self._shape(1, _WIDE_NODES)
        self.plan = replace(self.plan, shards=_WIDE_NODES)
        self._outages(self._random.randint(1, 3), until_ms=_SMALL_MS)

    def blackout(self) -> None:
        """Of three or more machines, one may never return."""
        self._shape(*self.pick(_SMALL_SHAPES))
        zone = self._zone_of(self._random.choice(self._sites))
        is_removed = self.plan.workers >= MACHINES_MIN and self._one_in(2)
        for site in zone:
            span_ms = self._random.randrange(1_000, 10_000)
            ending = " then remove" * (is_removed and site == zone[-1])
            self._add(
                self._first_ms, span_ms, f"power-off {site}", f" for {seconds(span_ms)}{ending}"
            )

    def gray(self) -> None:
        """Two in three have a second fault, gray or not."""
        random = self._random
        self._shape(1, self.pick(_GRAY_NODES))
        span_ms = random.randrange(*_GRAY_MS)
        self._gray_fault(self._first_ms, span_ms)
        if second := random.choice([None, self._gray_fault, self._outage]):
            second(self._first_ms + random.randrange(span_ms), random.randrange(1_000, 60_000))

    def pool(self) -> None:
        """Half of them have an outage meanwhile, and half await a machine for only a minute."""
        random, at_ms = self._random, self._first_ms
        self._shape(1, nodes := random.choice([3, 3, 4]), spares=2)
        if self._one_in(2):
            knobs = Knobs(unreachable_ms_max=60_000, lease_ms=Knobs().lease_ms)
            self.plan = replace(self.plan, knobs=knobs)
        present, spares = [*self._sites[:nodes]], [*self._sites[nodes:]]
        for _ in range(random.randint(1, 3)):
            span_ms = 0
            if spares and (len(present) == 1 or self._one_in(2)):
                present.append(site := spares.pop(0))
                off_ms = random.choice([0, 0, 10_000, 40_000])
                span_ms = 2 * off_ms * random.randint(1, 2) or 30_000
                self._add(at_ms, span_ms, f"join {site}", "")
                if off_ms:
                    what = f"power-off {site}"
                    self._repeat(at_ms + off_ms, span_ms - off_ms, what, off_ms, 2 * off_ms)
            elif drained := random.sample(present[1:], min(len(present) - 1, random.randint(1, 2))):
                self._add(at_ms, span_ms := random.choice(_NOTICES_MS), f"drain {_group(drained)}")
                for site in drained if self._one_in(3) else ():
                    self._add(at_ms + span_ms + 20_000, 0, f"join {site}", "")
                present = [one for one in present if one not in drained]
            at_ms += span_ms + random.choice([1_000, 20_000, 70_000])
        if self._one_in(2):
            times = random.randrange(WARM_UP_MS, at_ms), random.randrange(1, 90_000)
            self._outage(
                *times, among="".join(one for one in self._sites[:nodes] if one in present)
            )

    def _outages(self, count: int, *, until_ms: int) -> None:
        """Add outages and ailments, and then perhaps a wrong clock and an overload."""
        random, at_ms = self._random, self._first_ms
        self.plan = replace(self.plan, nodes=not self._one_in(5))
        if self._one_in(10):
            self.plan = replace(self.plan, knobs=Knobs(unreachable_ms_max=60_000))
        for _ in range(count):
            ends = sorted(end_ms + _AFTERMATH_MS for _, end_ms, _ in self.lines)
            if (at_ms := max([at_ms, *ends[:-1]])) >= until_ms:
                break
            least, most = self.pick(_LENGTHS_S)
            span_ms = random.randrange(1_000 * least, 1_000 * most)
            self._outage(at_ms, min(span_ms, until_ms - at_ms), is_ailment=self._one_in(2))
            # The next fault comes before this one is detected, while it lasts, or afterwards.
            at_ms += random.randrange(random.choice([4_000, span_ms, span_ms + 60_000]))
        end_ms, has_wrong_clock = (
            self._end_ms,
            self.plan.workers >= MACHINES_MIN and self._one_in(3),
        )
        if self._one_in(3):
            self._overload(has_wrong_clock=has_wrong_clock)
        if has_wrong_clock:
            error = random.choice("+-") + seconds(random.choice([1_500, 5_000, 5_000, 40_000]))
            times = random.choice([0, random.randrange(end_ms)]), random.randrange(1, end_ms)
            self._add(*times, f"clock {error} {random.choice(self._sites)}")

    # The kinds of fault.

    def _overload(self, *, has_wrong_clock: bool) -> None:
        """It comes with the last fault, or mostly after a later crash of several machines."""
        random = self._random
        zone = self._zone_of(random.choice(self._sites))
        at_ms = self.lines[-1][0] + random.randrange(20_000)
        together = random.sample(zone, random.choice([0, 1, 2, 2, len(zone)]))
        # The promise assumes that most clocks are right. Of two, only a node's memory can tell.
        left = {*zone} - self._lost
        if together and not (has_wrong_clock and len(left) < MACHINES_MIN and left <= {*together}):
            at_ms = self._end_ms + random.randrange(15_000, 60_000)
            self._add(at_ms, random.randrange(100, 5_000), f"kill {_group(together)}")
        what = f"overload {_group(random.choice(zone) if self._one_in(5) else zone)}"
        self._add(at_ms + random.choice([0, 0, 0, 10_000]), random.randrange(*_OVERLOAD_MS), what)

    def _outage(
        self, at_ms: int, span_ms: int, *, is_ailment: bool = False, among: str = ""
    ) -> None:
        """Add a fault in which a link or a machine fails. In an ailment, it half works."""
        random, verb = self._random, self.pick(_OUTAGES)
        site = random.choice(among or self._sites)
        may_go = site != self._zone_of(site)[0] and not among
        if verb == "cut":
            self._cut(at_ms, span_ms, *self._sides(site), is_ailment=is_ailment)
        elif verb == "kill":
            what, span_ms = f"{self._kill} {site}", min(span_ms, 5_000)
            if is_ailment:
                self._repeat(at_ms, 8 * span_ms, what, 4_000, 8_000)
            else:
                self._add(at_ms, span_ms, what)
        elif is_ailment and may_go and self.plan.workers >= MACHINES_MIN and self._one_in(2):
            self._lost.add(site)
            self._add(at_ms, span_ms, f"power-off {site}", "")
        elif is_ailment and (period_ms := random.choice([0, 0, 3_000, 5_000])):
            self._repeat(at_ms, span_ms, f"pause {site}", period_ms - 1_000, period_ms)
        elif is_ailment:
            self._add(at_ms, span_ms, f"pause {site}")
        elif may_go and self._one_in(3):
            self._lost.add(site)
            self._add(at_ms, span_ms, f"power-off {site}", f" for {seconds(span_ms)} then remove")
        else:
            self._add(at_ms, span_ms, f"power-off {site}")

    @property
    def _kill(self) -> str:
        return "kill" if self.plan.nodes else self._random.choice(["kill-gateway", "kill-worker"])

    def _sides(self, site: str) -> tuple[str, str]:
        """Cut off a machine, a head, any group or a zone; or break a link of machines or zones."""
        random, sites, zone = self._random, self._sites, self._zone_of(site)
        group = "".join(random.sample(sites, random.randrange(1, len(sites))))

        def rest(side: str) -> str:
            return "".join(one for one in sites if one not in side)

        shapes = [(side, rest(side)) for side in (site, zone[0], group)]
        shapes.append((site, random.choice(rest(site))))
        if rest(zone):
            shapes += [(zone, rest(zone)), (zone, self._zone_of(random.choice(rest(zone))))]
        return random.choice(shapes)

    def _cut(self, at_ms: int, span_ms: int, *sides: str, is_ailment: bool) -> None:
        one, other = map(_group, sides[::-1] if is_ailment and self._one_in(2) else sides)
        if not is_ailment:
            self._add(at_ms, span_ms, f"cut {one} | {other}")
        elif self._one_in(3):
            self._add(at_ms, span_ms, f"cut {one} -> {other}")
        else:
            self._add(
                at_ms, span_ms, self._delay(one, other, 700, 1_500, 2_500, 4_000, 12_000, 12_000)
            )

    def _delay(self, one: str, other: str, *delays_ms: int) -> str:
        delay, way = seconds(self._random.choice(delays_ms)), "|" if self._one_in(3) else "->"
        return f"delay {delay} {one} {way} {other}{' rising' * self._one_in(2)}"

    def _gray_fault(self, at_ms: int, span_ms: int) -> None:
        random, (one, other) = self._random, self._random.sample(self._sites, 2)
        add, repeat = (partial(call, at_ms, span_ms) for call in (self._add, self._repeat))
        period_ms = random.randrange(8_000, 30_001, 2_000)
        random.choice(
            [
                partial(add, f"cut {one} {random.choice(['|', '->'])} {other}"),
                partial(add, self._delay(one, other, 700, 2_500, 12_000)),
                partial(add, f"loss {random.choice([10, 30, 40])}% {one}"),
                partial(repeat, f"pause {one}", 4_000, period_ms),
                partial(repeat, f"kill {one}", period_ms // 2, period_ms),
            ]
        )()


def _group(sites: Iterable[str]) -> str:
    return " ".join(sorted(sites))
