"""`presence bench`: measures this service beside other presence systems."""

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
    from presence_actors.lab.bench.plan import DayPlan, Plan, Turns
    from presence_actors.lab.bench.results import Comparison
    from presence_actors.lab.bench.systems import System

_QUICK: Final = typer.Option("--quick", help="Fewer clients and short sections; at most 5 minutes.")
_ONLY: Final = typer.Option(
    metavar="SYSTEM",
    help="Measure only this system, such as ours or node-redis. Can be repeated.",
)
_WORKLOAD: Final = typer.Option(
    help="Measure only this. Default: the day and busy rooms. The capacity is the highest multiple "
    "of the day's events that one core carries. Messages are measured as with --alternate."
)
_USERS: Final = typer.Option(help="Online users of the day. Default: 5000, or 1000 with --quick.")
_NODES: Final = typer.Option(
    min=1,
    max=8,
    help="Servers of each system in the day. Default: 2. With 1, ours is presence serve, and "
    "--together applies.",
)
_TOGETHER: Final = typer.Option(
    "--together", help="Play only the day, against both systems at once, and kill no server."
)
_FRIENDS: Final = typer.Option(min=1, max=500, help="Friends of each user. Default: 100.")
_CELEBRITY: Final = typer.Option("--celebrity", help="All watch one user, who changes every 5 s.")
_REPEAT: Final = typer.Option(min=1, help="Run the day this many times, and report medians.")
_NO_CAPS: Final = typer.Option("--no-caps", help="The day's clients announce no capabilities.")
_PROFILES: Final = typer.Option(
    "--profiles", help="The day's users each have a profile and an activity. Needs --only ours."
)
# A longer run would reach the time after which idle users become away.
_WATCH: Final = typer.Option(
    min=0,
    max=180,
    metavar="SECONDS",
    help="Watch for at least this long after the day's kill. Default: 120, or 0 with --quick.",
)
_CLIENTS: Final = typer.Option(help="Clients in rooms of 20. Default: 5000, or 2000 with --quick.")
_RATE: Final = typer.Option(min=1, help="Measure this many changes per second. Can be repeated.")
_JSON: Final = typer.Option("--json", metavar="FILE", help="Also write all measurements as JSON.")
_MARKDOWN: Final = typer.Option(metavar="FILE", help="Also write the report as Markdown.")

_in_turns: Final = partial(typer.Option, rich_help_panel="Alternating")
_ALTERNATE: Final = _in_turns(
    "--alternate",
    help="Keep ours and node-redis running, and let them take turns in rooms with 1000 clients. "
    "--only then names a part: idle, changes or heartbeats.",
)
_RUNS: Final = _in_turns(min=1, help="Report medians of this many runs. Default: 3.")
_SECONDS: Final = _in_turns(min=0.1, max=3_600, help="The length of a section. Default: 10.")
_HEARTBEATS: Final = _in_turns(min=1, help="Heartbeats per second. Default: 4000.")
_APART: Final = _in_turns("--apart", help="Run 2 workers and 2 gateways instead of 2 nodes.")


class Workload(StrEnum):
    """The values of `--workload`."""

    DAY = "day"
    ROOMS = "rooms"
    MESSAGES = "messages"
    CAPACITY = "capacity"


def register(app: typer.Typer) -> None:
    """Add this module's command."""
    app.command()(bench)


def bench(  # noqa: PLR0913  # one per option
    *,
    quick: Annotated[bool, _QUICK] = False,
    only: Annotated[list[str] | None, _ONLY] = None,
    workload: Annotated[Workload | None, _WORKLOAD] = None,
    users: Annotated[int | None, _USERS] = None,
    nodes: Annotated[int | None, _NODES] = None,
    together: Annotated[bool, _TOGETHER] = False,
    friends: Annotated[int | None, _FRIENDS] = None,
    celebrity: Annotated[bool, _CELEBRITY] = False,
    repeat: Annotated[int | None, _REPEAT] = None,
    no_caps: Annotated[bool, _NO_CAPS] = False,
    profiles: Annotated[bool, _PROFILES] = False,
    watch: Annotated[int | None, _WATCH] = None,
    clients: Annotated[int | None, _CLIENTS] = None,
    rate: Annotated[list[int] | None, _RATE] = None,
    seed: Annotated[int, typer.Option(help="Determines which clients change.")] = 0,
    json_file: Annotated[Path | None, _JSON] = None,
    markdown: Annotated[Path | None, _MARKDOWN] = None,
    alternate: Annotated[bool, _ALTERNATE] = False,
    runs: Annotated[int | None, _RUNS] = None,
    seconds: Annotated[float | None, _SECONDS] = None,
    heartbeats: Annotated[int | None, _HEARTBEATS] = None,
    apart: Annotated[bool, _APART] = False,
) -> None:
    """Measure this service beside Node.js with Redis, Socket.IO and Phoenix.Presence.

    Starts each system on this machine and gives all the same work: a day of friend lists with
    the loss of a server, then busy rooms. Takes about 18 minutes.
    """
    from presence_actors.lab.bench import plan as plans
    from presence_actors.lab.bench.comparison import compare

    files, rates = _Files(json_file, markdown), rate or []
    of_day = _words(users=users, nodes=nodes, friends=friends, repeat=repeat, watch=watch)
    of_day += ["--celebrity"] * celebrity + ["--no-caps"] * no_caps + ["--profiles"] * profiles
    of_day += ["--together"] * together
    if alternate or workload is Workload.MESSAGES:
        usual = plans.QUICK_ALTERNATING if quick else plans.FULL_ALTERNATING
        plan = _plan(usual, clients=clients, rates=rates, seed=seed, seconds=seconds)
        runs = runs or (1 if quick else None)
        turns = _turns(workload, only or [], of_day, runs=runs, heartbeats=heartbeats)
        _alternate(plan, turns, files, apart=apart)
        return
    if unused := _words(runs=runs, seconds=seconds, heartbeats=heartbeats) + ["--apart"] * apart:
        raise UsageError(f"{unused[0]} needs --alternate", remedy="add that, or leave it out")
    of_rooms = [word for one in rates for word in _words(rate=one)]
    together = together or nodes == 1
    workload = workload or (Workload.DAY if together else None)
    rooms = workload in (None, Workload.ROOMS)
    if workload:
        _refuse(of_day if rooms else of_rooms + _words(clients=clients), f"--workload {workload}")
    systems = _systems(only or [], rooms=rooms)
    if profiles and only != ["ours"]:
        raise UsageError("--profiles: the other systems have none", remedy="add --only ours")
    day_plan = None
    if workload is not Workload.ROOMS:
        day_plan = _day_plan(
            plans.QUICK_DAY if quick else plans.FULL_DAY,
            users=users,
            nodes=nodes,
            friends=friends,
            celebrity=celebrity,
            repeats=repeat,
            caps=() if no_caps else None,
            profiles=profiles,
            watch_s=None if watch is None else float(watch),
        )
    plan = _plan(plans.QUICK if quick else plans.FULL, clients=clients, rates=rates, seed=seed)
    files.require_writable()
    if day_plan and (together or workload is Workload.CAPACITY):
        _refuse(_words(watch=watch), "a day without a kill")
        _without_kill(systems, day_plan, seed, files, is_capacity=workload is Workload.CAPACITY)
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


def _report(found: "Comparison", files: _Files) -> None:
    from presence_actors.lab.bench.report import as_markdown, print_comparison

    try:
        files.write(msgspec.json.format(msgspec.json.encode(found)) + b"\n", as_markdown(found))
    finally:
        print_comparison(found, console())
    statuses = {one.status for one in found.systems}
    statuses.update(one.status for one in (found.day.systems if found.day else []))
    if statuses - {"left out"} != {"measured"}:
        raise typer.Exit(1)


def _alternate(plan: "Plan", turns: "Turns", files: _Files, *, apart: bool) -> None:
    from presence_actors.lab.bench.alternation import alternate
    from presence_actors.lab.bench.systems import BASELINE, OURS, OURS_APART

    files.require_writable()
    ours = OURS_APART if apart else OURS
    with _measuring() as step:
        figures = alternate(
            ours, BASELINE, plan, turns, step=step, skip=lambda what: say(f"Left out: {what}")
        )
    title = f"{plan.clients:,} clients in rooms of {plan.room_size}, against {BASELINE.title}"
    _report_figures(title, turns.runs, figures, files)


def _without_kill(
    chosen: "list[System]", plan: "DayPlan", seed: int, files: _Files, *, is_capacity: bool
) -> None:
    from presence_actors.lab.bench.day_capacity import measure_capacity
    from presence_actors.lab.bench.day_together import measure_together
    from presence_actors.lab.bench.figures import medians_of
    from presence_actors.lab.bench.programs import allow_clients
    from presence_actors.lab.bench.systems import DAY_SYSTEMS

    allow_clients(plan.users, "--users", spare=plan.users)
    systems = [one for one in DAY_SYSTEMS if one.name in {each.name for each in chosen}]
    with _measuring() as step:
        found = (measure_capacity if is_capacity else measure_together)(systems, plan, seed, step)
    servers = "one server" if plan.nodes == 1 else f"{plan.nodes} servers"
    title = f"{' against '.join(one.title for one in systems)}: {plan.users:,} users on {servers}"
    _report_figures(f"{title}, with right checksums", plan.repeats, medians_of(*found), files)


@contextlib.contextmanager
def _measuring() -> Iterator[Callable[[str], None]]:
    from presence_actors.lab.bench.results import InvalidRun, Skipped

    try:
        with stages("Preparing the load") as step:
            yield step
    except (InvalidRun, Skipped) as error:
        raise Unavailable(what=str(error), where="") from error


def _report_figures(title: str, runs: int, figures: "list[Figure]", files: _Files) -> None:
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
) -> "Turns":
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


def _refuse(unused: list[str], mode: str) -> None:
    if unused:
        raise UsageError(f"{unused[0]} does not apply to {mode}", remedy="leave one of them out")


def _words(**options: object) -> list[str]:
    given = {name: value for name, value in options.items() if value is not None}
    return [word for name, value in given.items() for word in (f"--{name}", str(value))]


def _systems(names: list[str], *, rooms: bool) -> "list[System]":
    from presence_actors.lab.bench.systems import DAY_SYSTEMS, SYSTEMS

    known = [one.name for one in SYSTEMS] if rooms else [one.name for one in DAY_SYSTEMS]
    for name in names:
        if name not in known:
            where = "" if rooms else " in --workload day"
            raise UsageError(
                f"--only {name}: no such system{where}", remedy=f"use {', '.join(known)}"
            )
    return [system for system in SYSTEMS if system.name in (names or known)]


def _day_plan(usual: "DayPlan", **fields: object) -> "DayPlan":
    given = {name: value for name, value in fields.items() if value is not None}
    plan = msgspec.structs.replace(usual, **given)
    _require_whole_rooms("--users", plan.users, plan.room_size)
    if plan.friends >= plan.users * plan.accounts_per_user:
        raise UsageError(f"--friends {plan.friends}: too few accounts", remedy="use more --users")
    return plan


def _require_whole_rooms(option: str, count: int, room_size: int) -> None:
    if count <= 0 or count % room_size:
        raise UsageError(
            f"{option} {count} does not fill whole rooms",
            remedy=f"use a positive multiple of {room_size}",
        )


def _plan(
    usual: "Plan", *, clients: int | None, rates: list[int], seed: int, seconds: float | None = None
) -> "Plan":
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
