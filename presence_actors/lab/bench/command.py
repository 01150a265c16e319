"""`presence bench`: measures this service beside other presence systems."""

from __future__ import annotations

import contextlib
import os
import shlex
from collections.abc import Callable, Iterator
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple

import msgspec
import typer

from presence_actors.cli.output import console, say, stages
from presence_actors.errors import Unavailable, UsageError

if TYPE_CHECKING:
    from presence_actors.lab.bench.figures import Figure
    from presence_actors.lab.bench.installations import Installation
    from presence_actors.lab.bench.plan import DayPlan, GrowthPlan, Plan, Turns
    from presence_actors.lab.bench.results import Comparison
    from presence_actors.lab.bench.systems import DaySystem, System


_QUICK: Final = typer.Option(
    "--quick", description="Fewer clients and short sections; at most 5 minutes."
)
_ONLY: Final = typer.Option(
    metavar="SYSTEM",
    description="Measure only this system, such as ours or node-redis. Can be repeated.",
)
_WORKLOAD: Final = typer.Option(
    description="Measure only this. Default: the day and busy rooms. The capacity is the "
    "highest multiple "
    "of the day's events that one core carries. Messages are measured as with --alternate. Growth "
    "compares clusters whose users and events grow with their nodes."
)
_USERS: Final = typer.Option(
    description="Online users of the day. Default: 5000, or 1000 with --quick. In growth, "
    "those of each "
    "node: 600."
)
_NODES: Final = typer.Option(
    ge=1,
    le=8,
    description="Servers of each system in the day. Default: 2. With 1, ours is presence "
    "serve, and "
    "--together applies. In growth it can be repeated. Default: 1, 2, 4 and 8.",
)
_BESIDE: Final = typer.Option(
    metavar="FOLDER",
    description="Also measure this checkout or virtual environment, of 0.5.0 or later, in "
    "growth or the "
    "day; --together applies. This installation shows the spread of equal code. Can be repeated.",
)
_TOGETHER: Final = typer.Option(
    "--together", description="Play only the day, against all systems at once, and kill no server."
)
_FRIENDS: Final = typer.Option(ge=1, le=500, description="Friends of each user. Default: 100.")
_CELEBRITY: Final = typer.Option(
    "--celebrity", description="All watch one user, who changes every 5 s."
)
_REPEAT: Final = typer.Option(
    ge=1, description="Run the day or growth this many times, and report medians."
)
_NO_CAPS: Final = typer.Option(
    "--no-caps", description="The day's clients announce no capabilities."
)
_PROFILES: Final = typer.Option(
    "--profiles",
    description="The day's users each have a profile and an activity. Needs --only ours.",
)
# A longer run would reach the time after which idle users become away.
_WATCH: Final = typer.Option(
    ge=0,
    le=180,
    metavar="SECONDS",
    description="Watch for at least this long after the day's kill. Default: 120, or 0 "
    "with --quick.",
)
_CLIENTS: Final = typer.Option(
    description="Clients in rooms of 20. Default: 5000, or 2000 with --quick."
)
_RATE: Final = typer.Option(
    ge=1, description="Measure this many changes per second. Can be repeated."
)
_JSON: Final = typer.Option(
    "--json", metavar="FILE", description="Also write all measurements as JSON."
)
_MARKDOWN: Final = typer.Option(metavar="FILE", description="Also write the report as Markdown.")

_in_turns: Final = partial(typer.Option, rich_help_panel="Alternating")
_ALTERNATE: Final = _in_turns(
    "--alternate",
    description="Keep ours and node-redis running, and let them take turns in rooms with "
    "1000 clients. "
    "--only then names a part: idle, changes or heartbeats.",
)
_RUNS: Final = _in_turns(ge=1, description="Report medians of this many runs. Default: 3.")
_SECONDS: Final = _in_turns(
    ge=0.1, le=3_600, description="The length of a section. Default: 10, or 12 in growth."
)
_HEARTBEATS: Final = _in_turns(ge=1, description="Heartbeats per second. Default: 4000.")

_in_growth: Final = partial(typer.Option, rich_help_panel="Growth")
_ROUTING: Final = _in_growth(
    description="Measure only random friends, or only tenants with one gateway each. Default: both."
)
_PART: Final = _in_growth(
    description="Measure only simulated or only real clusters. Default: both."
)


class Routing(StrEnum):
    """The values of `--routing`."""

    RANDOM = "random"
    HOMES = "homes"


class Part(StrEnum):
    """The values of `--part`."""

    SIMULATED = "simulated"
    REAL = "real"


class Workload(StrEnum):
    """The values of `--workload`."""

    DAY = "day"
    ROOMS = "rooms"
    MESSAGES = "messages"
    CAPACITY = "capacity"
    GROWTH = "growth"


def register(app: typer.Typer) -> None:
    """Add this module's command."""
    app.command()(bench)


def bench(  # noqa: PLR0913  # one per option
    *,
    quick: Annotated[bool, _QUICK] = False,
    only: Annotated[list[str] | None, _ONLY] = None,
    workload: Annotated[Workload | None, _WORKLOAD] = None,
    users: Annotated[int | None, _USERS] = None,
    nodes: Annotated[list[int] | None, _NODES] = None,
    beside: Annotated[list[Path] | None, _BESIDE] = None,
    together: Annotated[bool, _TOGETHER] = False,
    friends: Annotated[int | None, _FRIENDS] = None,
    celebrity: Annotated[bool, _CELEBRITY] = False,
    repeat: Annotated[int | None, _REPEAT] = None,
    no_caps: Annotated[bool, _NO_CAPS] = False,
    profiles: Annotated[bool, _PROFILES] = False,
    watch: Annotated[int | None, _WATCH] = None,
    clients: Annotated[int | None, _CLIENTS] = None,
    rate: Annotated[list[int] | None, _RATE] = None,
    seed: Annotated[int, typer.Option(description="Determines which clients change.")] = 0,
    json_file: Annotated[Path | None, _JSON] = None,
    markdown: Annotated[Path | None, _MARKDOWN] = None,
    alternate: Annotated[bool, _ALTERNATE] = False,
    runs: Annotated[int | None, _RUNS] = None,
    seconds: Annotated[float | None, _SECONDS] = None,
    heartbeats: Annotated[int | None, _HEARTBEATS] = None,
    routing: Annotated[Routing | None, _ROUTING] = None,
    part: Annotated[Part | None, _PART] = None,
) -> None:
    """Measure this service beside Node.js with Redis, Socket.IO and Phoenix.Presence.

    Starts each system on this machine and gives all the same work: a day of friend lists with
    the loss of a server, then busy rooms. Takes about 18 minutes.
    """
    from presence_actors.lab.bench import plan as plans
    from presence_actors.lab.bench.comparison import compare

    files, rates = _Files(json_file, markdown), rate or []
    sizes, others = sorted(set(nodes or [])), _installations(beside or [])
    only_day = _words(watch=watch) + ["--celebrity"] * celebrity + ["--no-caps"] * no_caps
    only_day += ["--profiles"] * profiles + ["--together"] * together
    if workload is Workload.GROWTH:
        unused = _words(clients=clients, runs=runs, heartbeats=heartbeats) + ["--rate"] * len(rates)
        _refuse(only_day + unused + ["--alternate"] * alternate, "--workload growth")
        growth = _given(
            plans.QUICK_GROWTH if quick else plans.GrowthPlan(),
            seed=seed,
            nodes=tuple(sizes) or None,
            routings=None if routing is None else (routing is Routing.HOMES,),
            users=users,
            friends=friends,
            repeats=repeat,
            real_s=seconds,
        )
        _growth(_systems(only or [], rooms=False), others, growth, part, files)
        return
    _require(
        "--workload growth",
        _words(routing=routing, part=part) + ["a second --nodes"] * len(sizes[1:]),
    )
    size = sizes[0] if sizes else None
    of_day = _words(users=users, nodes=size, friends=friends, repeat=repeat) + only_day
    of_day += ["--beside"] * len(others)
    if alternate or workload is Workload.MESSAGES:
        usual = plans.QUICK_ALTERNATING if quick else plans.FULL_ALTERNATING
        plan = _plan(usual, clients=clients, rates=rates, seed=seed, seconds=seconds)
        runs = runs or (1 if quick else None)
        turns = _turns(workload, only or [], of_day, runs=runs, heartbeats=heartbeats)
        _alternate(plan, turns, files)
        return
    _require("--alternate", _words(runs=runs, seconds=seconds, heartbeats=heartbeats))
    of_rooms = [word for one in rates for word in _words(rate=one)]
    together = together or size == 1 or bool(others)
    workload = workload or (Workload.DAY if together else None)
    rooms = workload in (None, Workload.ROOMS)
    if workload:
        _refuse(of_day if rooms else of_rooms + _words(clients=clients), f"--workload {workload}")
    systems = _systems(only or [], rooms=rooms)
    if profiles and only != ["ours"]:
        raise UsageError("--profiles: the other systems have none", remedy="add --only ours")
    day_plan = None
    if workload is not Workload.ROOMS:
        day_plan = _given(
            plans.QUICK_DAY if quick else plans.FULL_DAY,
            users=users,
            nodes=size,
            friends=friends,
            celebrity=celebrity,
            repeats=repeat,
            caps=() if no_caps else None,
            profiles=profiles,
            watch_s=None if watch is None else float(watch),
        )
        _require_users(day_plan)
    plan = _plan(plans.QUICK if quick else plans.FULL, clients=clients, rates=rates, seed=seed)
    files.require_writable()
    if day_plan and (together or workload is Workload.CAPACITY):
        _refuse(_words(watch=watch), "a day without a kill")
        _without_kill(
            systems, others, day_plan, seed, files, is_capacity=workload is Workload.CAPACITY
        )
        return
    words = ["presence", "bench", *["--quick"] * quick]
    words += [word for name in only or [] for word in ("--only", name)]
    words += [*_words(workload=workload), *of_day, *of_rooms]
    words += _words(clients=plan.clients if rooms else None, seed=seed)

    with stages("Preparing the load") as step:
        found = compare(
            systems, plan, day_plan=day_plan, rooms=rooms, command=shlex.join(words), step=step
        )
    _report(found, files)


class _Files(NamedTuple):
    """The requested files. They are written before the output, which a closed pipe would end."""

    json: Path | None
    markdown: Path | None

    def require_writable(self) -> None:
        for path in filter(None, self):
            _require_writable(path)

    def write(self, json: bytes, markdown: str) -> None:
        for path, content in ((self.json, json), (self.markdown, markdown.encode())):
            if path is not None:
                _write(path, content)


def _report(found: Comparison, files: _Files) -> None:
    from presence_actors.lab.bench.report import as_markdown, print_comparison

    try:
        files.write(msgspec.json.format(msgspec.json.encode(found)) + b"\n", as_markdown(found))
    finally:
        print_comparison(found, console())
    statuses = {one.status for one in found.systems}
    statuses.update(one.status for one in (found.day.systems if found.day else []))
    if statuses - {"left out"} != {"measured"}:
        raise typer.Exit(1)


def _alternate(plan: Plan, turns: Turns, files: _Files) -> None:
    from presence_actors.lab.bench.alternation import alternate
    from presence_actors.lab.bench.systems import BASELINE, OURS

    files.require_writable()
    with _measuring() as step:
        figures = alternate(
            OURS, BASELINE, plan, turns, step=step, skip=lambda what: say(f"Left out: {what}")
        )
    title = f"{plan.clients:,} clients in rooms of {plan.room_size}, against {BASELINE.title}"
    _report_figures(title, turns.runs, figures, files)


def _without_kill(
    chosen: list[System],
    others: list[Installation],
    plan: DayPlan,
    seed: int,
    files: _Files,
    *,
    is_capacity: bool,
) -> None:
    from presence_actors.lab.bench.day_capacity import measure_capacity
    from presence_actors.lab.bench.day_together import measure_together
    from presence_actors.lab.bench.figures import side_by_side
    from presence_actors.lab.bench.programs import allow_clients
    from presence_actors.lab.bench.systems import installed

    allow_clients(plan.users, "--users", spare=plan.users)
    versions, baseline = _sides(chosen, others)
    systems = [*map(installed, versions), *baseline]
    with _measuring() as step:
        found = (measure_capacity if is_capacity else measure_together)(systems, plan, seed, step)
    figures = side_by_side(dict(zip((one.title for one in systems), found, strict=True)))
    servers = "one server" if plan.nodes == 1 else f"{plan.nodes} servers"
    title = f"The day of {plan.users:,} users on {servers}, with right checksums"
    _report_figures(title, plan.repeats, figures, files)


def _growth(
    chosen: list[System],
    others: list[Installation],
    plan: GrowthPlan,
    part: Part | None,
    files: _Files,
) -> None:
    from presence_actors.lab.bench.figures import side_by_side
    from presence_actors.lab.bench.growth_real import measure_growth, slowed
    from presence_actors.lab.bench.growth_simulated import simulate_growth
    from presence_actors.lab.bench.programs import allow_clients, require_program

    _require_users(plan.day(1, homes=True))
    versions, baseline = _sides(chosen, others)
    if part is Part.SIMULATED and not versions:
        raise UsageError("--part simulated: only ours has a simulator", remedy="leave out --only")
    files.require_writable()
    allow_clients(plan.users * max(plan.nodes), "--users", spare=plan.users)
    figures: list[Figure] = []
    try:
        with _measuring() as step:
            for program in ("node", *["npm", "redis-server"] * len(baseline)):
                if part is not Part.SIMULATED:
                    require_program(program)
            if versions and part is not Part.REAL:
                figures += side_by_side(simulate_growth(versions, plan, step))
            if part is not Part.SIMULATED:
                systems = [*(slowed(one, plan) for one in versions), *baseline]
                figures += side_by_side(measure_growth(systems, plan, step))
    finally:
        if figures:
            each = f"{plan.users:,} users and {plan.rate:g} events a second for each node"
            _report_figures(
                f"Growth with {each}, with right checksums", plan.repeats, figures, files
            )


def _installations(paths: list[Path]) -> list[Installation]:
    """Return the installations of `--beside`, each with a title of its own."""
    from presence_actors.lab.bench.installations import THIS, find_installation

    found = {THIS.title: THIS}
    for one in map(find_installation, paths):
        title = f"{one.title} ({len(found)})" if one.title in found else one.title
        found[title] = msgspec.structs.replace(one, title=title)
    return list(found.values())[1:]


def _sides(
    chosen: list[System], others: list[Installation]
) -> tuple[list[Installation], list[DaySystem]]:
    """Return the versions of this service that are to run, and the baseline if that is."""
    from presence_actors.lab.bench.installations import THIS
    from presence_actors.lab.bench.systems import BASELINE, NODE_REDIS_DAY, OURS

    return [THIS] * (OURS in chosen) + others, [NODE_REDIS_DAY] * (BASELINE in chosen)


@contextlib.contextmanager
def _measuring() -> Iterator[Callable[[str], None]]:
    from presence_actors.lab.bench.results import InvalidRun, Skipped

    try:
        with stages("Preparing the load") as step:
            yield step
    except (InvalidRun, Skipped) as error:
        raise Unavailable(what=str(error), where="") from error


def _report_figures(title: str, runs: int, figures: list[Figure], files: _Files) -> None:
    from presence_actors.lab.bench.figures import grid_of, json_of

    grid = grid_of(title + (f"; medians of {runs} runs" if runs > 1 else ""), figures)
    try:
        files.write(json_of(figures), grid.as_markdown() + "\n")
    finally:
        console().print(grid.title, grid.as_table(wraps_labels=True), soft_wrap=False)


def _turns(
    workload: Workload | None,
    parts: list[str],
    of_day: list[str],
    *,
    runs: int | None,
    heartbeats: int | None,
) -> Turns:
    from presence_actors.lab.bench.plan import Turns

    usual = Turns()
    if workload is Workload.MESSAGES:
        unused = of_day + ["--only"] * len(parts) + _words(heartbeats=heartbeats)
        _refuse(unused, f"--workload {workload}")
        return Turns(parts=(workload,), runs=runs or usual.runs)
    _refuse(of_day + _words(workload=workload), "--alternate")
    for part in parts:
        if part not in usual.parts:
            raise UsageError(
                f"--only {part}: no such part of --alternate",
                remedy=f"use {', '.join(usual.parts)}",
            )
    return Turns(
        parts=tuple(parts) or usual.parts,
        runs=runs or usual.runs,
        heartbeat_rate=heartbeats or usual.heartbeat_rate,
    )


def _require(option: str, unused: list[str]) -> None:
    if unused:
        raise UsageError(f"{unused[0]} needs {option}", remedy="add that, or leave it out")


def _refuse(unused: list[str], mode: str) -> None:
    if unused:
        raise UsageError(f"{unused[0]} does not apply to {mode}", remedy="leave one of them out")


def _words(**options: object) -> list[str]:
    given = {name: value for name, value in options.items() if value is not None}
    return [word for name, value in given.items() for word in (f"--{name}", str(value))]


def _systems(names: list[str], *, rooms: bool) -> list[System]:
    from presence_actors.lab.bench.systems import DAY_SYSTEMS, SYSTEMS

    known = [one.name for one in SYSTEMS] if rooms else [one.name for one in DAY_SYSTEMS]
    for name in names:
        if name not in known:
            where = "" if rooms else " in --workload day"
            raise UsageError(
                f"--only {name}: no such system{where}", remedy=f"use {', '.join(known)}"
            )
    return [system for system in SYSTEMS if system.name in (names or known)]


def _given[P: msgspec.Struct](usual: P, **fields: object) -> P:
    given = {name: value for name, value in fields.items() if value is not None}
    return msgspec.structs.replace(usual, **given)


def _require_users(plan: DayPlan) -> None:
    _require_whole_rooms("--users", plan.users, plan.room_size)
    if plan.friends >= plan.users * plan.accounts_per_user:
        raise UsageError(f"--friends {plan.friends}: too few accounts", remedy="use more --users")


def _require_whole_rooms(option: str, count: int, room_size: int) -> None:
    if count <= 0 or count % room_size:
        raise UsageError(
            f"{option} {count} does not fill whole rooms",
            remedy=f"use a positive multiple of {room_size}",
        )


def _plan(
    usual: Plan, *, clients: int | None, rates: list[int], seed: int, seconds: float | None = None
) -> Plan:
    plan = msgspec.structs.replace(
        usual,
        seed=seed,
        seconds=seconds or usual.seconds,
        clients=usual.clients if clients is None else clients,
        rates=tuple(sorted(map(float, set(rates)))) or usual.rates,
    )
    _require_whole_rooms("--clients", plan.clients, plan.room_size)
    if rates and max(rates) > plan.rate_max:
        raise UsageError(
            f"--rate {max(rates)}: {plan.clients:,} clients send at most {plan.rate_max:,g} "
            "changes per second",
            remedy="use more --clients",
        )
    return plan


def _require_writable(path: Path) -> None:
    """Fail before the run, and leave an existing file as it is."""
    # Unlike the methods of `Path`, these functions raise no error for an unreadable folder.
    is_new = not os.path.exists(path)  # noqa: PTH110
    target = path.parent if is_new else path
    if os.path.isdir(target) != is_new or not os.access(target, os.W_OK):  # noqa: PTH112
        raise UsageError(f"{path} cannot be written", remedy="name a file in a writable folder")


def _write(path: Path, content: bytes) -> None:
    try:
        path.write_bytes(content)
    except OSError as error:
        raise UsageError(f"{path} cannot be written ({error.strerror})") from error
