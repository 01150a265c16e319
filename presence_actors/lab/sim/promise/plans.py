"""Describes a run of the scenario `promise`: machines, users and a schedule of faults.

A schedule is lines of `lab.fault_language`, whose sites are the machines of all zones in order. A
machine is named after the worker whose home it is, so site `b` is `a/w1`.

As a file, a plan is an experiment's TOML with a further table `[promise]`, which experiments skip.
"""

import json
from collections.abc import Callable, Sequence
from random import Random
from string import ascii_lowercase
from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

from presence_actors.config import Knobs, parse_knob
from presence_actors.core.ids import NodeName
from presence_actors.core.shared.placement import gateway_beside
from presence_actors.errors import ConfigError, UsageError
from presence_actors.lab.fault_language import NEVER, Line, read_lines
from presence_actors.lab.sim.cluster.machines import Machines
from presence_actors.lab.sim.plan import Behaviour, Persona, RunPlan

__all__ = [
    "PROMISE",
    "ROOMS",
    "WARM_UP_MS",
    "ends_ms",
    "machines_of",
    "plan_of",
    "read_plan",
    "seconds",
    "text_of",
    "with_faults",
    "with_people",
    "world_of",
]

PROMISE: Final = "promise"
ROOMS: Final = ("room:a", "room:b", "room:c")
#: All devices have come by then.
WARM_UP_MS: Final = 20_000

#: For how long a machine that never returns is judged as lost, and the fault of a new one lasts.
_WITHOUT_END_MS: Final = {"power-off": 130_000, "join": 30_000}
_REPEATING: Final = ("pause", "kill", "kill-gateway", "kill-worker", "power-off")
_VERBS: Final = (*_REPEATING, "cut", "delay", "loss", "clock", "overload", "join", "drain")
_COMMON: Final = (Behaviour.STEADY, Behaviour.CHURNER, Behaviour.HOPPER, Behaviour.CHOOSER)
_USERS: Final = (*(4 * _COMMON)[:14], Behaviour.FUGITIVE, Behaviour.FUGITIVE)

_Count = Annotated[int, msgspec.Meta(ge=1, le=len(ascii_lowercase))]


def plan_of(seed: int = 1, *, zones: int = 1, nodes: int = 3, spares: int = 0) -> RunPlan:
    """Return zones of `nodes` machines each, without users and faults. `spares` make a pool."""
    return RunPlan(
        seed=seed,
        zones=[*ascii_lowercase[:zones]],
        workers=nodes,
        gateways=nodes,
        nodes=True,
        disks=True,
        shards=4,
        replicas=min(2, nodes),
        knobs=Knobs(),
        span_ms=0,
        people=[],
        faults=[],
        pool=spares and nodes + spares,
    )


def machines_of(plan: RunPlan, zone: str | None = None) -> list[NodeName]:
    """Return the machines of a zone, its head first, or those of all zones."""
    zones = plan.zones if zone is None else [zone]
    return [
        NodeName(f"{one}/w{index}") for one in zones for index in range(plan.pool or plan.workers)
    ]


def world_of(plan: RunPlan, log: Callable[[str], None] = lambda _: None) -> Machines:
    """Return the running machines of a plan."""
    config, spares = plan.config(has_webhook=True), plan.pool and plan.pool - plan.workers
    return Machines(config, seed=plan.seed, zones=plan.zones, spares=spares, log=log)


def with_people(plan: RunPlan) -> RunPlan:
    """Add the users of the plan's seed. Two in three stay visible in a room, on all devices."""
    random, people = Random(f"{plan.seed}/people"), list[Persona]()
    gateways = [gateway_beside(one) for one in machines_of(replace(plan, pool=0))]
    for user, behaviour in enumerate(_USERS):
        visible_in = random.sample(ROOMS, random.choice([0, 1, 1]))
        for device in ("mobile", "desktop")[: random.choice([1, 1, 2])]:
            persona = Persona(
                index=len(people),
                user=f"user{user}",
                behaviour=behaviour,
                device=device,
                gateways=random.sample(gateways, len(gateways)),
                arrives_ms=random.randrange(2_000, WARM_UP_MS),
                rooms=random.sample(ROOMS, len(ROOMS)),
                pace_ms=random.choice([10_000, 30_000]),
                visible_in=visible_in,
            )
            people.append(persona)
    return replace(plan, people=people)


def with_faults(plan: RunPlan, lines: Sequence[str]) -> RunPlan:
    """Add a schedule, or raise `BadLine` for a line that this scenario cannot play."""
    schedule, sites = read_lines(lines), len(machines_of(plan))
    for line in schedule:
        if problem := _problem(line, plan, sites):
            raise line.error(problem)
    return replace(plan, schedule=schedule)


def _problem(line: Line, plan: RunPlan, sites: int) -> str | None:
    verb, sides = line.verb, line.sides(sites)
    has_two_sides = len(sides) == 2 and all(sides)  # noqa: PLR2004
    problems = {
        f"the promise has only {', '.join(_VERBS)}, each with its own 'for'": verb not in _VERBS,
        f"there are only {sites} sites": max(line.sites, default=0) >= sites,
        "needs a 'for', since the promise is also judged after the faults": (
            line.end_ms == NEVER and verb not in _WITHOUT_END_MS
        ),
        "cannot repeat here; give each time a line": line.every_ms and verb not in _REPEATING,
        "the promise has only delays that are fixed or rising": line.distribution is not None,
        "needs two sides": verb in ("cut", "delay") and not has_two_sides,
        "must name one site": verb in ("loss", "power-off", "join") and len(line.sites) != 1,
        "needs a pool; give [promise] some spares": verb in ("join", "drain") and not plan.pool,
    }
    return next((text for text, applies in problems.items() if applies), None)


def ends_ms(line: Line) -> int:
    """Return when a line no longer counts as a fault, although a machine may stay on or off."""
    return line.at_ms + _WITHOUT_END_MS[line.verb] if line.end_ms == NEVER else line.end_ms


def seconds(span_ms: int) -> str:
    """Return a time for a line.

    >>> seconds(24_820), seconds(100_000)
    ('24.82s', '100s')
    """
    return f"{span_ms / 1_000:.3f}".rstrip("0").rstrip(".") + "s"


# Files.


class _Promise(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    shards: Annotated[int, msgspec.Meta(ge=1)] = 4
    replicas: _Count = 2
    #: Whether workers and gateways are processes of their own.
    apart: bool = False
    #: How many of the last sites are not in the pool until they join.
    spares: Annotated[int, msgspec.Meta(ge=0)] = 0
    #: How many of the seed's devices take part, unless `people` lists them.
    devices: Annotated[int, msgspec.Meta(ge=1)] | None = None
    people: list[Persona] = []


class _File(msgspec.Struct, forbid_unknown_fields=True):
    faults: list[str]
    seed: Annotated[int, msgspec.Meta(ge=0)] = 0
    sites: _Count = 3
    zones: _Count = 1
    settings: dict[str, str] = {}
    promise: _Promise = msgspec.field(default_factory=_Promise)


def read_plan(text: str, seed: int | None = None) -> RunPlan:
    """Return the plan in a file, perhaps with another seed.

    Raises:
        PresenceError: The text is no such file.
    """
    try:
        file = msgspec.toml.decode(text, type=_File)
    except msgspec.DecodeError as error:
        raise UsageError(str(error), remedy="see docs/internals/simulator.md") from None
    more, (machines, rest) = file.promise, divmod(file.sites, file.zones)
    if rest:
        raise ConfigError("zones", file.zones, f"must divide the {file.sites} sites")
    if more.spares and (file.zones > 1 or more.apart or more.spares >= machines):
        raise ConfigError("spares", more.spares, "need one zone of nodes, and further sites")
    seed, nodes = file.seed if seed is None else seed, machines - more.spares
    plan = replace(
        with_people(plan_of(seed, zones=file.zones, nodes=nodes, spares=more.spares)),
        shards=more.shards,
        replicas=min(more.replicas, nodes),
        nodes=not more.apart,
        knobs=Knobs(**dict(parse_knob(*setting) for setting in file.settings.items())),
    )
    plan.config()
    if odd := {name for one in more.people for name in one.gateways} - {*plan.hosts}:
        raise ConfigError("people", min(odd), "is no gateway of these sites")
    people = (more.people or plan.people)[: more.devices]
    return with_faults(replace(plan, people=people), file.faults)


def text_of(plan: RunPlan) -> str:
    """Return the file of a plan."""
    machines, drawn = machines_of(plan), with_people(plan).people
    names = ", ".join(map(" = ".join, zip(ascii_lowercase, machines, strict=False)))
    lines = [f"seed = {plan.seed}", f"zones = {len(plan.zones)}"]
    lines += [f"sites = {len(machines)}  # {names}", "faults = ["]
    lines += [*(f"    {json.dumps(one.text)}," for one in plan.schedule), "]"]
    # A setting can change what another one is by default.
    settings = plan.knobs.changes_from(Knobs())
    if settings := settings | plan.knobs.changes_from(Knobs(**settings)):
        lines += ["", "[settings]"]
        lines += [f'{name.removesuffix("_ms")} = "{seconds(ms)}"' for name, ms in settings.items()]
    lines += ["", "[promise]", f"shards = {plan.shards}", f"replicas = {plan.replicas}"]
    lines += ["apart = true"] * (not plan.nodes)
    lines += [f"spares = {plan.pool - plan.workers}"] * bool(plan.pool)
    if plan.people != drawn[: len(plan.people)]:
        lines += ["people = [", *(f"    {{ {_pairs(one)} }}," for one in plan.people), "]"]
    elif plan.people != drawn:
        lines.append(f"devices = {len(plan.people)}")
    return "\n".join(lines) + "\n"


def _pairs(persona: Persona) -> str:
    fields = msgspec.structs.asdict(persona).items()
    return ", ".join(f"{name} = {json.dumps(value)}" for name, value in fields if value != [])
