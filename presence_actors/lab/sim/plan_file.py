"""Reads and writes a plan as a file: an experiment's TOML with a further table `[promise]`."""

import json
from string import ascii_lowercase
from typing import Annotated

import msgspec
from msgspec.structs import replace

from presence_actors.config import Knobs, parse_knob
from presence_actors.errors import ConfigError, UsageError
from presence_actors.lab.sim.plan import (
    GUESTS_MAX,
    Persona,
    RunPlan,
    machines_of,
    plan_of,
    seconds,
    with_faults,
    with_people,
)

_Count = Annotated[int, msgspec.Meta(ge=1, le=len(ascii_lowercase))]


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
    guests: Annotated[int, msgspec.Meta(ge=0, le=GUESTS_MAX)] = 0
    regulars: Annotated[int, msgspec.Meta(ge=0, le=100)] = 0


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
        guests=more.guests,
        regulars=more.regulars,
        knobs=Knobs(**dict(parse_knob(*setting) for setting in file.settings.items())),
    )
    plan.config()
    if odd := {name for one in more.people for name in one.gateways} - {*plan.gateways}:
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
    lines += [f"spares = {plan.spares}"] * bool(plan.pool)
    lines += [f"guests = {plan.guests}"] * bool(plan.guests)
    lines += [f"regulars = {plan.regulars}"] * bool(plan.regulars)
    if plan.people != drawn[: len(plan.people)]:
        lines += ["people = [", *(f"    {{ {_pairs(one)} }}," for one in plan.people), "]"]
    elif plan.people != drawn:
        lines.append(f"devices = {len(plan.people)}")
    return "\n".join(lines) + "\n"


def _pairs(persona: Persona) -> str:
    fields = msgspec.structs.asdict(persona).items()
    return ", ".join(f"{name} = {json.dumps(value)}" for name, value in fields if value != [])
