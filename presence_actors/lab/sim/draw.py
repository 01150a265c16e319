"""Draws a plan from a seed: its machines, its settings, and its faults as the lines of a schedule.

Plans aim at where failures have been found. Half of all faults strike Ray's head, and most follow
another at a moment of change: before that is detected, as its lease ends and a successor starts,
or just after its machine is back. At most two faults of links and machines run at a time. A wrong
clock, an overload and what must do no harm at all come on top.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from random import Random
from string import ascii_lowercase
from typing import Final

import msgspec
from msgspec.structs import replace

from presence_actors.config import Knobs
from presence_actors.core.shared.doubt_lease import MACHINES_MIN
from presence_actors.errors import UsageError
from presence_actors.lab.sim.cuts import cut, cuts_of, machines_for
from presence_actors.lab.sim.plan import (
    GUESTS_MAX,
    WARM_UP_MS,
    RunPlan,
    machines_of,
    plan_of,
    seconds,
    with_faults,
    with_people,
)

# Each table is {choice: its weight}. The cost of a run grows with the square of its machines.
_SMALL_SHAPES: Final = {(1, 2): 2, (1, 3): 7, (1, 4): 4, (2, 2): 1}
_NODES: Final = {2: 5, 3: 6, 4: 6, 5: 3, 6: 2, 7: 1, 8: 1}
_ZONES: Final = {1: 14, 2: 4, 3: 2}
#: For zones of up to three machines.
_SMALL_ZONES: Final = {1: 28, 2: 8, 3: 4, 4: 5, 5: 5}
_GRAY_NODES: Final = {3: 6, 5: 3, 8: 1}
_LENGTHS_S: Final = {(1, 6): 4, (6, 20): 4, (20, 60): 10, (60, 180): 5}
_BARRAGE_LENGTHS_S: Final = {(1, 6): 3, (6, 20): 5, (20, 35): 1}

#: The faults that real machines have, and with those of single frames.
_REAL: Final = {"cut": 10, "slow": 4, "crash": 3, "power-off": 4, "pause": 2}
_ALL: Final = _REAL | {"flap": 1, "frames": 3}
#: {kind of plan: its weight}.
_KINDS: Final = {
    "small": 16,
    "barrage": 12,
    "gray": 4,
    "pool": 4,
    "wide": 2,
    "blackout": 3,
    "large": 1,
    "lone": 1,
}
#: {scenario: the faults of its plans, or its kinds of plan}.
SCENARIOS: Final[dict[str, Mapping[str, int]]] = {
    "swarm": _KINDS,
    "promise": _KINDS,
    "permissions": _ALL,
    "changes": {"small": 1, "pool": 1},
    "restarts": {"blackout": 1},
    "partition": {"cut": 1},
    "flapping": {"flap": 1},
    "lossy": {"frames": 1},
    "slow": {"slow": 1},
    "crash": {"crash": 1},
    "gateways": {"crash": 1},
    "zombie": {"zombie": 1},
    "pause": {"pause": 1},
    "moves": {"power-off": 1},
    "clocks": {"clock": 1},
    "poison": {"poison": 1},
    "garbage": {"garbage": 1},
    "storm": {"storm": 1},
    "calm": {},
}

#: Leases, grace periods and even the horizon pass within a run. Beats and gossip are as usual.
BRIEF: Final = Knobs(
    heartbeat_ms=2_500,
    client_lease_ms=6_000,
    grace_connection_ms=8_000,
    grace_gateway_ms=14_000,
    lease_ms=9_000,
    unreachable_ms_max=20_000,
    interest_linger_ms=2_000,
    horizon_ms=70_000,
    reconnect_jitter_ms=2_000,
    reconnect_ms_max=2_500,
    client_backoff_ms=2_500,
)
_TIMES: Final = {Knobs(): 12, Knobs(unreachable_ms_max=60_000): 2, Knobs.quick(): 3, BRIEF: 3}

_WIDE_NODES: Final = 8
_SMALL_MS: Final = 180_000
_GRAY_MS: Final = (130_000, 170_000)
#: The notices of spot machines, and of an operator.
_NOTICES_MS: Final = (18_000, 30_000, 30_000, 60_000)
#: Around the usual waits for clients, and beyond twice the longest.
_OVERLOAD_MS: Final = (10_000, 180_000)
#: Ray is done with a fault this long after its end.
_AFTERMATH_MS: Final = 15_000
#: Ray has given a silent machine up by then, and started a successor.
_REPLACED_MS: Final = 40_000
_FLAPS_MAX: Final = 6
_BARRAGE_FAULTS: Final = 12
_REGULARS: Final = 4


class Options(msgspec.Struct, frozen=True):
    """What a plan must have, whatever its seed. None leaves a choice to the seed."""

    scenario: str = "swarm"
    topology: str | None = None
    #: Faults keep coming until then.
    span_ms: int | None = None
    #: The numbers of the lines to keep, and how many devices.
    faults: tuple[int, ...] | None = None
    people: int | None = None
    nodes: bool | None = None
    pulse: bool | None = None


def draw_plan(seed: int, options: Options | None = None) -> RunPlan:
    """Return the plan of a seed.

    Raises:
        UsageError: The scenario or the topology is unknown, or the options contradict each other.
    """
    options = options or Options()
    if options.scenario not in SCENARIOS:
        valid = ", ".join([*SCENARIOS, "starts"])
        raise UsageError(f"unknown scenario {options.scenario!r}", remedy=f"choose one of {valid}")
    draw = _Draw(seed, options)
    lines = draw.lines()
    kept = [text for at, text in enumerate(lines) if options.faults is None or at in options.faults]
    plan = with_people(draw.plan)
    return with_faults(replace(plan, people=plan.people[: options.people]), kept)


class _Draw:
    """A plan in the making."""

    def __init__(self, seed: int, options: Options) -> None:
        self._random, self._options = Random(f"{seed}/plan"), options
        self.plan, self._sites = plan_of(seed), ""
        #: The start, the end and the text of each line.
        self._lines: list[tuple[int, int, str]] = []
        #: The sites that never return.
        self._lost: set[str] = set()
        self._first_ms = WARM_UP_MS + self._random.randrange(10_000)
        self._faults: Mapping[str, int] = _REAL if options.scenario == "promise" else _ALL
        self._lengths_s = _LENGTHS_S

    def lines(self) -> list[str]:
        """Complete the plan, and return its schedule."""
        options, weights = self._options, SCENARIOS[self._options.scenario]
        has_kinds = bool(weights.keys() & _KINDS.keys())
        self._faults = self._faults if has_kinds else weights
        if options.topology is not None:
            self._partitioned(options.topology)
        elif has_kinds and options.span_ms is None:
            kinds = {kind: weight for kind, weight in weights.items() if self._allows(kind)}
            getattr(self, f"_{self._pick(kinds)}")()
        else:
            self._small()
        self._add_extras()
        return [text for _, _, text in sorted(self._lines, key=lambda line: line[0])]

    def _allows(self, kind: str) -> bool:
        return kind != "pool" or self._options.nodes is not False

    def _pick[T](self, weights: Mapping[T, int]) -> T:
        return self._random.choices([*weights], [*weights.values()])[0]

    def _one_in(self, count: int) -> bool:
        return not self._random.randrange(count)

    def _shape(self, zones: int, nodes: int, *, spares: int = 0) -> None:
        plan, options = (
            plan_of(self.plan.seed, zones=zones, nodes=nodes, spares=spares),
            self._options,
        )
        replicas = 3 if nodes >= MACHINES_MIN and self._one_in(7) else 2
        is_apart = (self._one_in(6) and not spares) or options.scenario == "gateways"
        self.plan = replace(
            plan,
            shards=self._random.randint(1, 4),
            replicas=replicas,
            nodes=not is_apart if options.nodes is None else options.nodes,
        )
        self._sites = ascii_lowercase[: len(machines_of(plan))]

    def _site(self, among: str = "") -> str:
        """Return the head of a zone in half of the cases."""
        site = self._random.choice(among or self._sites)
        head = self._zone_of(site)[0]
        return head if self._one_in(3) and head in (among or self._sites) else site

    def _zone_of(self, site: str) -> str:
        size = len(self._sites) // len(self.plan.zones)
        first = self._sites.index(site) // size * size
        return self._sites[first : first + size]

    def _add(self, at_ms: int, span_ms: int, what: str, ending: str | None = None) -> None:
        ending = f" for {seconds(span_ms)}" if ending is None else ending
        self._lines.append((at_ms, at_ms + span_ms, f"{seconds(at_ms)} {what}{ending}"))

    def _repeat(self, at_ms: int, span_ms: int, what: str, each_ms: int, period_ms: int) -> None:
        times = map(seconds, (each_ms, period_ms, at_ms + span_ms))
        self._add(at_ms, span_ms, what, " for {} every {} until {}".format(*times))

    @property
    def _end_ms(self) -> int:
        return max((end_ms for _, end_ms, _ in self._lines), default=self._first_ms + 30_000)

    # The kinds of plan.

    def _small(self) -> None:
        self._shape(*self._pick(_SMALL_SHAPES))
        self.plan = replace(self.plan, knobs=self._pick(_TIMES))
        self._series(self._random.randint(2, 4))

    def _barrage(self) -> None:
        """Short faults keep coming, since most bugs show as one begins or ends."""
        self._shape(*self._pick(_SMALL_SHAPES))
        self.plan = replace(self.plan, knobs=self._pick(_TIMES))
        self._lengths_s = _BARRAGE_LENGTHS_S
        self._series(_BARRAGE_FAULTS)

    def _lone(self) -> None:
        """One fault lasts for as long as the promise allows doubt."""
        self._shape(1, self._pick(_GRAY_NODES))
        self._fault(self._first_ms, self._random.randrange(*_GRAY_MS))

    def _large(self) -> None:
        """Up to 24 machines have faults for minutes."""
        nodes = self._pick(_NODES)
        self._shape(self._pick(_SMALL_ZONES if nodes <= MACHINES_MIN else _ZONES), nodes)
        if len(self.plan.zones) == 1 and self._one_in(4):
            self.plan = replace(self.plan, shards=self._random.choice([8, 16]))
        self._series(self._random.randint(2, 5), until_ms=3 * _SMALL_MS)

    def _wide(self) -> None:
        """Each of eight nodes serves one shard to all gateways, and so is missed by all."""
        self._shape(1, _WIDE_NODES)
        self.plan = replace(self.plan, shards=_WIDE_NODES)
        self._series(2)

    def _partitioned(self, topology: str) -> None:
        machines, zones = machines_for(topology), 1 + (topology == "zone-cut")
        if "cut" not in self._faults:
            what = f"--topology {topology!r}: scenario {self._options.scenario!r} cuts no links"
            raise UsageError(what, remedy="leave one of them out")
        self._shape(zones, machines // zones)
        self.plan = replace(self.plan, nodes=self.plan.nodes and topology != "gateway-cut")
        self._series(self._random.randint(2, 3))

    def _blackout(self) -> None:
        """All machines of a zone lose power. Of three or more, one may never return."""
        self._shape(*self._pick(_SMALL_SHAPES))
        zone = self._zone_of(self._random.choice(self._sites))
        is_removed = self.plan.workers >= MACHINES_MIN and self._one_in(2)
        for site in zone:
            span_ms = self._random.randrange(1_000, 10_000)
            ending = f" for {seconds(span_ms)}" + " then remove" * (is_removed and site == zone[-1])
            self._add(self._first_ms, span_ms, f"power-off {site}", ending)
        if not is_removed:
            self._fault(self._end_ms + self._random.randrange(30_000), self._length_ms())

    def _gray(self) -> None:
        """A link or a machine is sick for minutes. Most have a second fault, gray or not."""
        random = self._random
        self._shape(1, self._pick(_GRAY_NODES))
        span_ms = random.randrange(*_GRAY_MS)
        self._gray_fault(self._first_ms, span_ms)
        if second := random.choice([None, *2 * [self._gray_fault, self._fault]]):
            second(self._first_ms + random.randrange(span_ms), random.randrange(1_000, 60_000))

    def _pool(self) -> None:
        """Machines come and go. Half of the plans have a fault too, and half await one briefly."""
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
            among = "".join(site for site in self._sites[:nodes] if site in present)
            random.choice([self._cut, self._cut, self._crash, self._power_off])(*times, among)

    def _series(self, count: int, *, until_ms: int = _SMALL_MS) -> None:
        """Add faults, each at a moment that the one before has made delicate."""
        random, at_ms, ends = self._random, self._first_ms, list[int]()
        if (asked_ms := self._options.span_ms) is not None:
            count, until_ms = asked_ms, asked_ms
        for _ in range(count if self._faults else 0):
            earlier = (end_ms + _AFTERMATH_MS for end_ms in sorted(ends)[:-1])
            if (at_ms := max([at_ms, *earlier])) >= until_ms:
                break
            self._fault(at_ms, min(self._length_ms(), until_ms - at_ms))
            ends.append(self._lines[-1][1])
            span_ms = max(1, ends[-1] - at_ms)
            moments = {
                (0, 4_000): 2,  # It is not detected yet.
                (0, span_ms): 2,
                (15_000, 35_000): 3,  # Its lease ends, and Ray starts a successor.
                (span_ms, span_ms + 10_000): 4,  # Its machine restarts, or joins Ray again.
                (span_ms + 10_000, span_ms + 80_000): 1,  # Clients are still awaited.
            }
            at_ms += random.randrange(*self._pick(moments))
        if self._faults.keys() >= _REAL.keys() and self._options.scenario != "permissions":
            self._add_clock_and_overload()

    def _length_ms(self) -> int:
        least, most = self._pick(self._lengths_s)
        return self._random.randrange(1_000 * least, 1_000 * most)

    # What comes on top.

    def _add_clock_and_overload(self) -> None:
        end_ms, has_wrong_clock = (
            self._end_ms,
            self.plan.workers >= MACHINES_MIN and self._one_in(6),
        )
        if self._one_in(5):
            self._overload(has_wrong_clock=has_wrong_clock)
        if has_wrong_clock:
            at_ms = self._random.choice([0, self._random.randrange(end_ms)])
            self._clock(at_ms, self._random.randrange(1, end_ms))

    def _add_extras(self) -> None:
        random, options, end_ms = self._random, self._options, self._end_ms
        is_swarm, plan = options.scenario == "swarm", self.plan
        if options.scenario == "changes" or (is_swarm and self._one_in(10)):
            self._add(random.randrange(WARM_UP_MS, end_ms), 0, f"upgrade {self._sites[0]}", "")
        for harass in (self._garbage, self._poison, self._storm) if is_swarm else ():
            if self._one_in(8):
                harass(random.randrange(WARM_UP_MS, end_ms), random.randrange(1_000, 30_000))
        has_guests = options.scenario == "permissions" or (is_swarm and self._one_in(4))
        if has_guests and not any(" clock " in text for _, _, text in self._lines):
            plan = replace(plan, guests=GUESTS_MAX)
        plan = replace(
            plan, regulars=_REGULARS * (options.scenario != "promise" and self._one_in(2))
        )
        has_pulse, per_beat = self._one_in(2), random.choice([1, 1, 1, 1, 2, 4])
        if has_pulse if options.pulse is None else options.pulse:
            knobs = replace(plan.knobs, pulse_ms=plan.knobs.gateway_beat_ms // per_beat)
            plan = replace(plan, knobs=knobs)
        self.plan = plan

    def _overload(self, *, has_wrong_clock: bool) -> None:
        """It comes with the last fault, or mostly after a later crash of several machines."""
        random = self._random
        zone = self._zone_of(random.choice(self._sites))
        at_ms = self._lines[-1][0] + random.randrange(20_000)
        together = random.sample(zone, random.choice([0, 1, 2, 2, len(zone)]))
        # The promise assumes that most clocks are right. Of two, only a node's memory can tell.
        left = {*zone} - self._lost
        if together and not (has_wrong_clock and len(left) < MACHINES_MIN and left <= {*together}):
            at_ms = self._end_ms + random.randrange(15_000, 60_000)
            self._add(at_ms, random.randrange(100, 5_000), f"kill {_group(together)}")
        what = f"overload {_group(random.choice(zone) if self._one_in(5) else zone)}"
        self._add(at_ms + random.choice([0, 0, 0, 10_000]), random.randrange(*_OVERLOAD_MS), what)

    # The kinds of fault.

    def _fault(self, at_ms: int, span_ms: int) -> None:
        add: Callable[[int, int], None] = getattr(
            self, "_" + self._pick(self._faults).replace("-", "_")
        )
        add(at_ms, span_ms)

    def _cut(self, at_ms: int, span_ms: int, among: str = "") -> None:
        if (topology := self._options.topology) is not None:
            cuts = cuts_of(topology, self._sites, self._random)
        elif not self.plan.nodes and self._one_in(4):
            cuts = [f"cut-gateway {self._site()}"]
        else:
            cuts = [cut(*self._sides(self._site(among)), "->" if self._one_in(4) else "|")]
        for what in cuts:
            self._add(at_ms, span_ms, what)

    def _zombie(self, at_ms: int, span_ms: int) -> None:
        """Cut a machine off for so long that Ray replaces its node, which runs on."""
        site = self._random.choice(self._zone_of(self._site())[1:])
        self._add(at_ms, max(span_ms, _REPLACED_MS), f"cut {site}")

    def _flap(self, at_ms: int, span_ms: int) -> None:
        what, period_ms = cut(*self._sides(self._site())), self._random.choice([4_000, 10_000])
        for begin_ms in range(at_ms, at_ms + span_ms, period_ms)[:_FLAPS_MAX]:
            self._add(begin_ms, period_ms // 4, what)

    def _slow(self, at_ms: int, span_ms: int) -> None:
        sides = map(_group, self._sides(self._site()))
        self._add(at_ms, span_ms, self._delay(*sides, delays_ms=(700, 1_500, 2_500, 4_000, 12_000)))

    def _frames(self, at_ms: int, span_ms: int) -> None:
        faults = ["corrupt 2%", "corrupt 20%", "duplicate 50%", "reorder 50ms", "reorder 400ms"]
        self._add(at_ms, span_ms, f"{self._random.choice(faults)} {self._site()}")

    def _crash(self, at_ms: int, span_ms: int, among: str = "") -> None:
        verb = "kill" if self.plan.nodes else self._random.choice(["kill-gateway", "kill-worker"])
        what, span_ms = f"{verb} {self._site(among)}", min(span_ms, 5_000)
        if not among and self._one_in(2):
            self._repeat(at_ms, 8 * span_ms, what, 4_000, 8_000)
        else:
            self._add(at_ms, span_ms, what)

    def _pause(self, at_ms: int, span_ms: int) -> None:
        what = f"pause {self._site()}"
        if period_ms := self._random.choice([0, 0, 3_000, 5_000]):
            self._repeat(at_ms, span_ms, what, period_ms - 1_000, period_ms)
        else:
            self._add(at_ms, span_ms, what)

    def _power_off(self, at_ms: int, span_ms: int, among: str = "") -> None:
        site, ending = self._site(among), f" for {seconds(span_ms)}"
        if site != self._zone_of(site)[0] and not among and self._one_in(2):
            self._lost.add(site)
            is_gone = self.plan.workers >= MACHINES_MIN and self._one_in(2)
            ending = "" if is_gone else f"{ending} then remove"
        self._add(at_ms, span_ms, f"power-off {site}", ending)

    def _clock(self, at_ms: int, span_ms: int) -> None:
        """Keep all wrong clocks to one machine, and small where no majority can correct them."""
        errors_ms = [1_500, 5_000, 5_000, 40_000] if self.plan.workers >= MACHINES_MIN else [900]
        error = self._random.choice("+-") + seconds(self._random.choice(errors_ms))
        self._add(at_ms, span_ms, f"clock {error} {Random(self.plan.seed).choice(self._sites)}")

    def _poison(self, at_ms: int, _span_ms: int) -> None:
        self._add(at_ms, 0, f"poison {self._site()}", "")

    def _garbage(self, at_ms: int, span_ms: int) -> None:
        self._add(at_ms, span_ms, f"garbage {self._site()}")

    def _storm(self, at_ms: int, span_ms: int) -> None:
        sites = _group(self._random.sample(self._sites, self._random.randint(1, len(self._sites))))
        self._add(at_ms, self._random.choice([100, span_ms]), f"cut-devices {sites}")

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
        side, other = random.sample(random.choice(shapes), 2)
        return side, other

    def _delay(self, side: str, other: str, *, delays_ms: tuple[int, ...]) -> str:
        delay, way = seconds(self._random.choice(delays_ms)), "|" if self._one_in(3) else "->"
        return f"delay {delay} {side} {way} {other}{' rising' * self._one_in(2)}"

    def _gray_fault(self, at_ms: int, span_ms: int) -> None:
        random, (one, other) = self._random, self._random.sample(self._sites, 2)
        add, repeat = (partial(call, at_ms, span_ms) for call in (self._add, self._repeat))
        period_ms = random.randrange(8_000, 30_001, 2_000)
        random.choice(
            [
                partial(add, f"cut {one} {random.choice(['|', '->'])} {other}"),
                partial(add, self._delay(one, other, delays_ms=(700, 2_500, 12_000))),
                partial(add, f"loss {random.choice([10, 30, 40])}% {one}"),
                partial(repeat, f"pause {one}", 4_000, period_ms),
                partial(repeat, f"kill {one}", period_ms // 2, period_ms),
            ]
        )()


def _group(sites: Iterable[str]) -> str:
    return " ".join(sorted(sites))
