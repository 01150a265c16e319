"""Describes a run as data: its machines, its users and a schedule of faults.

A schedule is lines of `lab.fault_language`, whose sites are the machines of all zones in order. A
machine is named after the worker whose home it is, so site `b` is `a/w1`.

A plan determines the whole run. Each device has its own random generator, so removing devices or
faults leaves the rest of the run nearly unchanged. Shrinking depends on that.
"""

import enum
from collections.abc import Sequence
from functools import cached_property
from random import Random
from string import ascii_lowercase
from typing import Final

import msgspec
from msgspec.structs import replace

from presence_actors.config import Knobs
from presence_actors.core.ids import NodeName
from presence_actors.core.shared.placement import gateway_beside
from presence_actors.lab.fault_language import NEVER, OF_FRAMES, Line, read_lines
from presence_actors.lab.sim.shape import SimConfig

#: Incremented whenever a change makes a seed draw a different plan.
PLAN_VERSION: Final = 13
ROOMS: Final = ("room:a", "room:b", "room:c")
#: All devices have come by then.
WARM_UP_MS: Final = 20_000
#: A socket for each of four users, and a further socket, an event stream and a poller.
GUESTS_MAX: Final = 7

_WEBHOOK: Final = "http://127.0.0.1:1/"
#: {verb that needs no 'for': for how long its line lasts}. A lost machine is judged for that long.
_WITHOUT_END_MS: Final = {"power-off": 130_000, "join": 30_000, "upgrade": 0, "poison": 0}
_REPEATING: Final = ("pause", "kill", "kill-gateway", "kill-worker", "power-off", "cut-devices")
_OF_ONE_SITE: Final = ("loss", "power-off", "join", "upgrade", "poison", "cut-gateway", *OF_FRAMES)


class Behaviour(enum.StrEnum):
    """The pattern of actions of a simulated device."""

    #: Stays connected unless a fault interrupts it.
    STEADY = "steady"
    #: Signs in, and then signs off, vanishes or is kicked.
    CHURNER = "churner"
    #: Joins rooms, and moves between gateways.
    HOPPER = "hopper"
    #: The same, and is sometimes invisible.
    CHOOSER = "chooser"
    #: Turns invisible during a fault, and moves to another gateway at once.
    FUGITIVE = "fugitive"


_COMMON: Final = (Behaviour.STEADY, Behaviour.CHURNER, Behaviour.HOPPER, Behaviour.CHOOSER)
_USERS: Final = (*(4 * _COMMON)[:14], Behaviour.FUGITIVE, Behaviour.FUGITIVE)


class Persona(msgspec.Struct, frozen=True, kw_only=True):
    """One device of one user, and how it behaves."""

    index: int
    user: str
    behaviour: Behaviour = Behaviour.STEADY
    device: str
    #: The gateways that it knows.
    gateways: list[NodeName]
    arrives_ms: int
    rooms: list[str] = []
    #: The mean time between two actions.
    pace_ms: int = 10_000
    #: The rooms in which its credentials may keep the user visible.
    visible_in: list[str] = []


class RunPlan(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """The description of a whole run."""

    seed: int
    zones: list[str]
    #: How many machines of each zone have a worker and a gateway at the start.
    workers: int
    #: Whether those two share a process.
    nodes: bool = True
    #: If not 0, the zone has a node on each machine, and this many machines exist.
    pool: int = 0
    shards: int = 4
    replicas: int
    knobs: Knobs
    #: The devices whose presence the judge of the promise follows.
    people: list[Persona] = []
    #: How many devices of a second tenant take part, whose permissions keep changing.
    guests: int = 0
    #: How many further devices keep changing their intents, or are kicked.
    regulars: int = 0
    schedule: list[Line] = []

    def config(self, *, has_webhook: bool = False) -> SimConfig:
        """Return the cluster configuration of one zone."""
        return SimConfig(
            zone=self.zones[0],
            nodes=self.workers if self.nodes else 0,
            workers=self.workers,
            gateways=self.workers,
            nodes_per_machine=min(1, self.pool),
            shards=self.shards,
            replicas=self.replicas,
            webhook=_WEBHOOK if has_webhook else "",
            knobs=self.knobs,
        ).check()

    @cached_property
    def gateways(self) -> list[NodeName]:
        """The gateways of all zones at the start."""
        return [gateway_beside(machine) for machine in machines_of(replace(self, pool=0))]

    @property
    def spares(self) -> int:
        """How many machines of a pool have yet to join at the start."""
        return self.pool and self.pool - self.workers

    @property
    def has_wrong_clock(self) -> bool:
        """Whether a machine has one at some time."""
        return any(line.verb == "clock" for line in self.schedule)


def plan_of(seed: int = 1, *, zones: int = 1, nodes: int = 3, spares: int = 0) -> RunPlan:
    """Return zones of `nodes` machines each, without users and faults. `spares` make a pool."""
    return RunPlan(
        seed=seed,
        zones=[*ascii_lowercase[:zones]],
        workers=nodes,
        replicas=min(2, nodes),
        knobs=Knobs(),
        pool=spares and nodes + spares,
    )


def machines_of(plan: RunPlan, zone: str | None = None) -> list[NodeName]:
    """Return the machines of a zone, its head first, or those of all zones."""
    zones = plan.zones if zone is None else [zone]
    size = plan.pool or plan.workers
    return [NodeName(f"{name}/w{index}") for name in zones for index in range(size)]


def with_people(plan: RunPlan) -> RunPlan:
    """Add the users of the plan's seed. Two in three stay visible in a room, on all devices."""
    random, people = Random(f"{plan.seed}/people"), list[Persona]()
    for user, behaviour in enumerate(_USERS):
        visible_in = random.sample(ROOMS, random.choice([0, 1, 1]))
        for device in ("mobile", "desktop")[: random.choice([1, 1, 2])]:
            persona = Persona(
                index=len(people),
                user=f"user{user}",
                behaviour=behaviour,
                device=device,
                gateways=random.sample(plan.gateways, len(plan.gateways)),
                arrives_ms=random.randrange(2_000, WARM_UP_MS),
                rooms=random.sample(ROOMS, len(ROOMS)),
                pace_ms=random.choice([10_000, 30_000]),
                visible_in=visible_in,
            )
            people.append(persona)
    return replace(plan, people=people)


def with_faults(plan: RunPlan, lines: Sequence[str]) -> RunPlan:
    """Add a schedule, or raise `BadLine` for a line that the simulator cannot play."""
    schedule = read_lines(lines)
    for line in schedule:
        if problem := _problem(line, plan):
            raise line.error(problem)
    return replace(plan, schedule=schedule)


def _problem(line: Line, plan: RunPlan) -> str | None:
    verb, sites = line.verb, len(machines_of(plan))
    sides = line.sides(sites)
    has_two_sides = len(sides) == 2 and all(sides)  # noqa: PLR2004
    problems = {
        "ends no fault here; give the fault itself a 'for'": verb in ("heal", "resume", "restart"),
        f"there are only {sites} sites": max(line.sites, default=0) >= sites,
        "needs a 'for', since the promise is also judged after the faults": (
            line.end_ms == NEVER and verb not in _WITHOUT_END_MS
        ),
        "cannot repeat here; give each time a line": line.every_ms and verb not in _REPEATING,
        "the promise has only delays that are fixed or rising": line.distribution is not None,
        "needs two sides": verb in ("cut", "delay") and not has_two_sides,
        "must name one site": verb in _OF_ONE_SITE and len(line.sites) != 1,
        "needs a pool; give [promise] some spares": verb in ("join", "drain") and not plan.pool,
        "needs two machines in its zone": verb == "upgrade" and plan.workers == 1,
        "needs `apart = true` under [promise]": verb == "cut-gateway" and plan.nodes,
        "rules out guests, whose tokens expire by the true time": verb == "clock" and plan.guests,
    }
    return next((text for text, applies in problems.items() if applies), None)


def ends_ms(line: Line) -> int:
    """Return when a line is over, although a machine may stay on or off."""
    return line.at_ms + _WITHOUT_END_MS[line.verb] if line.end_ms == NEVER else line.end_ms


def seconds(span_ms: int) -> str:
    """Return a time for a line.

    >>> seconds(24_820), seconds(100_000)
    ('24.82s', '100s')
    """
    return f"{span_ms / 1_000:.3f}".rstrip("0").rstrip(".") + "s"


def is_gateway(name: NodeName) -> bool:
    """Return whether the name is a gateway's."""
    return name.partition("/")[2].startswith("g")


def node_seats(name: NodeName) -> list[NodeName]:
    """Return the gateway and the worker of the node that has this seat."""
    zone, _, seat = name.partition("/")
    return [NodeName(f"{zone}/{letter}{seat[1:]}") for letter in "gw"]
