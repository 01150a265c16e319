"""Carries out each mode of `presence bench`: makes its plan, measures, and reports."""

import contextlib
import os
import shlex
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, assert_never

import msgspec
import typer
from msgspec.structs import replace

from presence_actors.cli.output import console, say, stages
from presence_actors.errors import Unavailable, UsageError
from presence_actors.lab.bench import plan as plans
from presence_actors.lab.bench.alternation import alternate
from presence_actors.lab.bench.comparison import compare
from presence_actors.lab.bench.day_capacity import measure_capacity
from presence_actors.lab.bench.day_together import measure_together
from presence_actors.lab.bench.figures import Figure, grid_of, json_of, side_by_side
from presence_actors.lab.bench.growth_real import measure_growth, slowed
from presence_actors.lab.bench.growth_simulated import simulate_growth
from presence_actors.lab.bench.installations import THIS, Installation, find_installation
from presence_actors.lab.bench.modes import Mode, Options, Part, Routing
from presence_actors.lab.bench.programs import allow_clients, require_program
from presence_actors.lab.bench.report import as_markdown, print_comparison
from presence_actors.lab.bench.results import InvalidRun, Skipped
from presence_actors.lab.bench.systems import (
    BASELINE,
    DAY_SYSTEMS,
    NODE_REDIS_DAY,
    OURS,
    SYSTEMS,
    DaySystem,
    System,
    installed,
)

_REMOVED_SYSTEMS: Final = ("socketio", "phoenix", "phoenix-tuned")


def run(options: Options) -> None:
    """Measure what the options ask for. Bad ones raise `UsageError` before anything starts."""
    mode = options.mode()
    for path in filter(None, (options.json_file, options.markdown)):
        _require_writable(path)
    if options.part is not Part.SIMULATED and not shutil.which("node"):
        raise UsageError("the load generator needs Node.js", remedy="install Node.js 26 or newer")
    match mode:
        case Mode.WHOLE | Mode.DAY | Mode.ROOMS:
            _one_after_another(options, mode)
        case Mode.TOGETHER | Mode.CAPACITY:
            _without_kill(options, mode)
        case Mode.ALTERNATE | Mode.MESSAGES:
            _in_turns(options, mode)
        case Mode.GROWTH:
            _growth(options, mode)
        case _:
            assert_never(mode)


# --- the four kinds of run ------------------------------------------------------------------------


def _one_after_another(options: Options, mode: Mode) -> None:
    systems, has_rooms = _systems(options, mode), mode is not Mode.DAY
    day_plan = None if mode is Mode.ROOMS else _day_plan(options)
    plan = _rooms_plan(options, plans.QUICK if options.quick else plans.FULL)
    command = shlex.join(replace(options, clients=plan.clients if has_rooms else None).words())
    with stages("Preparing the load") as step:
        found = compare(
            systems, plan, day_plan=day_plan, rooms=has_rooms, command=command, step=step
        )
    try:
        _write(options, msgspec.json.format(msgspec.json.encode(found)) + b"\n", as_markdown(found))
    finally:
        print_comparison(found, console())
    statuses = {outcome.status for outcome in found.systems}
    statuses.update(outcome.status for outcome in (found.day.systems if found.day else []))
    if statuses - {"left out"} != {"measured"}:
        raise typer.Exit(1)


def _without_kill(options: Options, mode: Mode) -> None:
    versions, baseline = _sides(options, mode)
    systems, plan = [*map(installed, versions), *baseline], _day_plan(options)
    allow_clients(plan.users, "--users", spare=plan.users)
    measure = measure_capacity if mode is Mode.CAPACITY else measure_together
    with _measuring() as step:
        found = measure(systems, plan, options.seed, step)
    figures = side_by_side(dict(zip((system.title for system in systems), found, strict=True)))
    servers = "one server" if plan.nodes == 1 else f"{plan.nodes} servers"
    title = f"The day of {plan.users:,} users on {servers}, with right checksums"
    _report(options, title, plan.repeats, figures)


def _in_turns(options: Options, mode: Mode) -> None:
    usual = plans.QUICK_ALTERNATING if options.quick else plans.FULL_ALTERNATING
    plan = replace(_rooms_plan(options, usual), sends_messages=mode is Mode.MESSAGES)
    parts = plans.Turns().parts
    if unknown := [part for part in options.only or () if part not in parts]:
        raise UsageError(
            f"--only {unknown[0]}: no such part of {mode}", remedy=f"use {', '.join(parts)}"
        )
    turns = _with_given(
        plans.Turns(runs=1) if options.quick else plans.Turns(),
        parts=("changes",) if plan.sends_messages else tuple(options.only or parts),
        runs=options.runs,
        heartbeat_rate=options.heartbeats,
    )
    with _measuring() as step:
        figures = alternate(
            OURS, BASELINE, plan, turns, step=step, skip=lambda what: say(f"Left out: {what}")
        )
    title = f"{plan.clients:,} clients in rooms of {plan.room_size}, against {BASELINE.title}"
    _report(options, title, turns.runs, figures)


def _growth(options: Options, mode: Mode) -> None:
    plan = _with_given(
        plans.QUICK_GROWTH if options.quick else plans.GrowthPlan(),
        seed=options.seed,
        nodes=options.sizes or None,
        routings=options.routing and (options.routing is Routing.HOMES,),
        users=options.users,
        friends=options.friends,
        repeats=options.repeat,
        real_s=options.seconds,
    )
    _require_users(plan.day(1, homes=True))
    versions, baseline = _sides(options, mode)
    is_real = options.part is not Part.SIMULATED
    if not (is_real or versions):
        raise UsageError("--part simulated: only ours has a simulator", remedy="leave out --only")
    allow_clients(plan.users * max(plan.nodes), "--users", spare=plan.users)
    figures: list[Figure] = []
    try:
        with _measuring() as step:
            for program in ("npm", "redis-server") if is_real and baseline else ():
                require_program(program)  # Otherwise that would show only after the simulation.
            if versions and options.part is not Part.REAL:
                figures += side_by_side(simulate_growth(versions, plan, step))
            if is_real:
                systems = [*(slowed(version, plan) for version in versions), *baseline]
                figures += side_by_side(measure_growth(systems, plan, step))
    finally:
        if figures:
            each = f"{plan.users:,} users and {plan.rate:g} events a second for each node"
            _report(options, f"Growth with {each}, with right checksums", plan.repeats, figures)


@contextlib.contextmanager
def _measuring() -> Iterator[Callable[[str], None]]:
    try:
        with stages("Preparing the load") as step:
            yield step
    except (InvalidRun, Skipped) as error:
        raise Unavailable(what=str(error), where="") from error


# --- systems and plans ----------------------------------------------------------------------------


def _systems(options: Options, mode: Mode) -> list[System]:
    has_rooms = mode in (Mode.WHOLE, Mode.ROOMS)
    known = [one.name for one in SYSTEMS] if has_rooms else [one.name for one in DAY_SYSTEMS]
    for name in options.only or ():
        if name in _REMOVED_SYSTEMS:
            raise UsageError(
                f"--only {name}: that system is no longer measured",
                remedy="see CHANGELOG.md#compare-with-socketio-and-phoenix-under-faults",
            )
        if name not in known:
            raise UsageError(
                f"--only {name}: no such system in {mode}", remedy=f"use {', '.join(known)}"
            )
    return [system for system in SYSTEMS if system.name in (options.only or known)]


def _sides(options: Options, mode: Mode) -> tuple[list[Installation], list[DaySystem]]:
    """Return the versions of this service that are to run, and the baseline if that is."""
    by_title = {THIS.title: THIS}
    for other in map(find_installation, options.beside or ()):
        title = f"{other.title} ({len(by_title)})" if other.title in by_title else other.title
        by_title[title] = replace(other, title=title)
    chosen = _systems(options, mode)
    if OURS not in chosen:
        del by_title[THIS.title]
    return [*by_title.values()], [NODE_REDIS_DAY] * (BASELINE in chosen)


def _day_plan(options: Options) -> plans.DayPlan:
    if options.profiles and options.only != [OURS.name]:
        raise UsageError("--profiles: the other systems have none", remedy="add --only ours")
    plan = _with_given(
        plans.QUICK_DAY if options.quick else plans.FULL_DAY,
        users=options.users,
        nodes=min(options.sizes, default=None),
        friends=options.friends,
        celebrity=options.celebrity,
        repeats=options.repeat,
        caps=() if options.no_caps else None,
        profiles=options.profiles,
        watch_s=options.watch,
    )
    _require_users(plan)
    return plan


def _rooms_plan(options: Options, usual: plans.Plan) -> plans.Plan:
    rates = tuple(sorted(map(float, set(options.rate or ()))))
    plan = _with_given(
        usual,
        seed=options.seed,
        seconds=options.seconds,
        clients=options.clients,
        rates=rates or None,
    )
    _require_whole_rooms("--clients", plan.clients, plan.room_size)
    if rates and rates[-1] > plan.rate_max:
        raise UsageError(
            f"--rate {rates[-1]:.0f}: {plan.clients:,} clients send at most {plan.rate_max:,g} "
            "changes per second",
            remedy="use more --clients",
        )
    return plan


def _with_given[P: msgspec.Struct](usual: P, **fields: object) -> P:
    return replace(usual, **{name: value for name, value in fields.items() if value is not None})


def _require_users(plan: plans.DayPlan) -> None:
    _require_whole_rooms("--users", plan.users, plan.room_size)
    if plan.friends >= plan.users * plan.accounts_per_user:
        raise UsageError(f"--friends {plan.friends}: too few accounts", remedy="use more --users")


def _require_whole_rooms(option: str, count: int, room_size: int) -> None:
    if count <= 0 or count % room_size:
        raise UsageError(
            f"{option} {count} does not fill whole rooms",
            remedy=f"use a positive multiple of {room_size}",
        )


# --- output ---------------------------------------------------------------------------------------


def _report(options: Options, title: str, runs: int, figures: list[Figure]) -> None:
    grid = grid_of(title + (f"; medians of {runs} runs" if runs > 1 else ""), figures)
    try:
        _write(options, json_of(figures), grid.as_markdown() + "\n")
    finally:
        console().print(grid.title, grid.as_table(wraps_labels=True), soft_wrap=False)


def _require_writable(path: Path) -> None:
    """Fail before the run, and leave an existing file as it is."""
    # Unlike the methods of `Path`, these functions raise no error for an unreadable folder.
    is_new = not os.path.exists(path)  # noqa: PTH110
    target = path.parent if is_new else path
    if os.path.isdir(target) != is_new or not os.access(target, os.W_OK):  # noqa: PTH112
        raise UsageError(f"{path} cannot be written", remedy="name a file in a writable folder")


def _write(options: Options, json: bytes, markdown: str) -> None:
    """Write the requested files. That comes before the output, which a closed pipe would end."""
    for path, content in ((options.json_file, json), (options.markdown, markdown.encode())):
        if path is not None:
            try:
                path.write_bytes(content)
            except OSError as error:
                raise UsageError(f"{path} cannot be written ({error.strerror})") from error
