"""`presence bench`: measures this service beside other presence systems."""

import os
import shlex
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
import typer

from presence_actors.cli.output import stages
from presence_actors.cli.terminal import console
from presence_actors.errors import UsageError

if TYPE_CHECKING:
    from presence_actors.bench.plan import Plan
    from presence_actors.bench.system import System

_QUICK: Final = typer.Option("--quick", help="Fewer clients and short sections; at most 5 minutes.")
_ONLY: Final = typer.Option(
    metavar="SYSTEM",
    help="Measure only this system, such as ours or node-redis. Can be repeated.",
)
_CLIENTS: Final = typer.Option(help="Clients in rooms of 20. Default: 5000, or 2000 with --quick.")
_RATE: Final = typer.Option(min=1, help="Measure this many changes per second. Can be repeated.")
_JSON: Final = typer.Option("--json", metavar="FILE", help="Also write all measurements as JSON.")
_MARKDOWN: Final = typer.Option(metavar="FILE", help="Also write the report as Markdown.")


def register(app: typer.Typer) -> None:
    """Add this module's command."""
    app.command()(bench)


def bench(
    *,
    quick: Annotated[bool, _QUICK] = False,
    only: Annotated[list[str] | None, _ONLY] = None,
    clients: Annotated[int | None, _CLIENTS] = None,
    rate: Annotated[list[int] | None, _RATE] = None,
    seed: Annotated[int, typer.Option(help="Determines which clients change.")] = 0,
    json_file: Annotated[Path | None, _JSON] = None,
    markdown: Annotated[Path | None, _MARKDOWN] = None,
) -> None:
    """Measure this service beside Node.js with Redis, Socket.IO and Phoenix.Presence.

    Starts each system on this machine and gives all the same work; takes about 11 minutes.
    """
    from presence_actors.bench.comparison import compare
    from presence_actors.bench.rendering import as_markdown, print_comparison

    systems = _systems(only or [])
    plan = _plan(quick=quick, clients=clients, rates=rate or [], seed=seed)
    for path in filter(None, (json_file, markdown)):
        _require_writable(path)
    words = ["presence", "bench", *["--quick"] * quick]
    words += [word for name in only or [] for word in ("--only", name)]
    words += [word for one in rate or [] for word in ("--rate", str(one))]
    words += ["--clients", str(plan.clients), "--seed", str(seed)]

    with stages("Building the load generator") as report:
        found = compare(systems, plan, command=shlex.join(words), step=report)
    # The files come first, so that a closed pipe loses no measurement.
    try:
        if json_file is not None:
            _write(json_file, msgspec.json.format(msgspec.json.encode(found)) + b"\n")
        if markdown is not None:
            _write(markdown, as_markdown(found).encode())
    finally:
        print_comparison(found, console())
    if {one.status for one in found.systems} - {"left out"} != {"measured"}:
        raise typer.Exit(1)


def _systems(names: list[str]) -> "list[System]":
    from presence_actors.bench.systems import SYSTEMS

    known = [system.name for system in SYSTEMS]
    for name in names:
        if name not in known:
            raise UsageError(f"--only {name}: no such system", remedy=f"use {', '.join(known)}")
    return [system for system in SYSTEMS if not names or system.name in names]


def _plan(*, quick: bool, clients: int | None, rates: list[int], seed: int) -> "Plan":
    from presence_actors.bench.plan import FULL, QUICK

    usual = QUICK if quick else FULL
    plan = msgspec.structs.replace(
        usual,
        seed=seed,
        clients=usual.clients if clients is None else clients,
        rates=tuple(sorted(map(float, set(rates)))) or usual.rates,
    )
    if plan.clients <= 0 or plan.clients % plan.room_size:
        raise UsageError(
            f"--clients {clients} does not fill whole rooms",
            remedy=f"use a positive multiple of {plan.room_size}",
        )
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
