"""`presence bench`: measures this service beside other presence systems."""

import os
import shlex
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
import typer

from presence_actors.cli.output import console, stages
from presence_actors.errors import UsageError

if TYPE_CHECKING:
    from presence_actors.lab.bench.plan import DayPlan, Plan
    from presence_actors.lab.bench.system import System

_QUICK: Final = typer.Option("--quick", help="Fewer clients and short sections; at most 5 minutes.")
_ONLY: Final = typer.Option(
    metavar="SYSTEM",
    help="Measure only this system, such as ours or node-redis. Can be repeated.",
)
_WORKLOAD: Final = typer.Option(help="Measure only the day, or only busy rooms. Default: both.")
_USERS: Final = typer.Option(help="Online users of the day. Default: 5000, or 1000 with --quick.")
_REPEAT: Final = typer.Option(min=1, help="Run the day this many times, and report medians.")
_NO_CAPS: Final = typer.Option("--no-caps", help="The day's clients announce no capabilities.")
# A longer run would reach the time after which idle users become away.
_WATCH: Final = typer.Option(
    min=0, max=180, metavar="SECONDS", help="Watch for at least this long after the day's kill."
)
_CLIENTS: Final = typer.Option(help="Clients in rooms of 20. Default: 5000, or 2000 with --quick.")
_RATE: Final = typer.Option(min=1, help="Measure this many changes per second. Can be repeated.")
_JSON: Final = typer.Option("--json", metavar="FILE", help="Also write all measurements as JSON.")
_MARKDOWN: Final = typer.Option(metavar="FILE", help="Also write the report as Markdown.")


class Workload(StrEnum):
    """The values of `--workload`."""

    DAY = "day"
    ROOMS = "rooms"


def register(app: typer.Typer) -> None:
    """Add this module's command."""
    app.command()(bench)


def bench(  # noqa: PLR0913  # one per option
    *,
    quick: Annotated[bool, _QUICK] = False,
    only: Annotated[list[str] | None, _ONLY] = None,
    workload: Annotated[Workload | None, _WORKLOAD] = None,
    users: Annotated[int | None, _USERS] = None,
    repeat: Annotated[int | None, _REPEAT] = None,
    no_caps: Annotated[bool, _NO_CAPS] = False,
    watch: Annotated[int | None, _WATCH] = None,
    clients: Annotated[int | None, _CLIENTS] = None,
    rate: Annotated[list[int] | None, _RATE] = None,
    seed: Annotated[int, typer.Option(help="Determines which clients change.")] = 0,
    json_file: Annotated[Path | None, _JSON] = None,
    markdown: Annotated[Path | None, _MARKDOWN] = None,
) -> None:
    """Measure this service beside Node.js with Redis, Socket.IO and Phoenix.Presence.

    Starts each system on this machine and gives all the same work: a day of friend lists with
    the loss of a server, then busy rooms. Takes about 14 minutes.
    """
    from presence_actors.lab.bench.comparison import compare
    from presence_actors.lab.bench.report import as_markdown, print_comparison

    of_day = _words(users=users, repeat=repeat, watch=watch) + ["--no-caps"] * no_caps
    of_rooms = [word for one in rate or [] for word in _words(rate=one)]
    unused = of_day if workload is Workload.ROOMS else of_rooms + _words(clients=clients)
    if workload and unused:
        raise UsageError(
            f"{unused[0]} does not apply to --workload {workload}", remedy="leave one of them out"
        )
    rooms = workload is not Workload.DAY
    systems = _systems(only or [], rooms=rooms)
    day_plan = None
    if workload is not Workload.ROOMS:
        day_plan = _day_plan(quick=quick, users=users, repeat=repeat, no_caps=no_caps, watch=watch)
    plan = _plan(quick=quick, clients=clients, rates=rate or [], seed=seed)
    for path in filter(None, (json_file, markdown)):
        _require_writable(path)
    words = ["presence", "bench", *["--quick"] * quick]
    words += [word for name in only or [] for word in ("--only", name)]
    words += [*_words(workload=workload), *of_day, *of_rooms]
    words += _words(clients=plan.clients if rooms else None, seed=seed)

    with stages("Preparing the load") as report:
        found = compare(
            systems, plan, day_plan=day_plan, rooms=rooms, command=shlex.join(words), step=report
        )
    # The files come first, so that a closed pipe loses no measurement.
    try:
        if json_file is not None:
            _write(json_file, msgspec.json.format(msgspec.json.encode(found)) + b"\n")
        if markdown is not None:
            _write(markdown, as_markdown(found).encode())
    finally:
        print_comparison(found, console())
    statuses = {one.status for one in found.systems}
    statuses.update(one.status for one in (found.day.systems if found.day else []))
    if statuses - {"left out"} != {"measured"}:
        raise typer.Exit(1)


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


def _day_plan(
    *, quick: bool, users: int | None, repeat: int | None, no_caps: bool, watch: int | None
) -> "DayPlan":
    from presence_actors.lab.bench.plan import FULL_DAY, QUICK_DAY

    usual = QUICK_DAY if quick else FULL_DAY
    if users is not None:
        _require_whole_rooms("--users", users, usual.room_size)
    return msgspec.structs.replace(
        usual,
        users=users or usual.users,
        repeats=repeat or usual.repeats,
        caps=() if no_caps else usual.caps,
        watch_s=float(watch or usual.watch_s),
    )


def _require_whole_rooms(option: str, count: int, room_size: int) -> None:
    if count <= 0 or count % room_size:
        raise UsageError(
            f"{option} {count} does not fill whole rooms",
            remedy=f"use a positive multiple of {room_size}",
        )


def _plan(*, quick: bool, clients: int | None, rates: list[int], seed: int) -> "Plan":
    from presence_actors.lab.bench.plan import FULL, QUICK

    usual = QUICK if quick else FULL
    plan = msgspec.structs.replace(
        usual,
        seed=seed,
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
