"""`presence status | down | drain | webhooks`: a running cluster and its operator."""

import contextlib
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from presence_actors.cli.terminal import console, print_json
from presence_actors.config import check_zone, parse_duration

if TYPE_CHECKING:
    from presence_actors.actors.cluster import Cluster

ENDING_SIGNALS: Final = frozenset({signal.SIGINT, signal.SIGTERM})
#: Where no person watches, a command that waits says so after this time, and again each time.
_TELL_SECONDS: Final = 10.0
#: Longer than a delta that was refused waits to be sent again.
_AGAIN_SECONDS: Final = 1.5

_out = console()
_err = console(stderr=True)

Zone = Annotated[str, typer.Option(help="The name of the cluster.")]
Address = Annotated[
    str | None,
    typer.Option(help="Of a Ray that runs already, HOST:PORT or auto. Default: one of our own."),
]
AsJson = Annotated[bool, typer.Option("--json", help="For programs.")]


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    app.command()(status)
    app.command()(down)
    app.command()(drain)
    app.command()(webhooks)


def state_dir_of(zone: str) -> Path:
    """Where this machine remembers the cluster of a zone.

    Raises:
        ConfigError: No zone can have that name.
    """
    from presence_actors.actors.state_folder import states_folder

    return states_folder() / check_zone(zone)


def status(*, zone: Zone = "a", address: Address = None, as_json: AsJson = False) -> None:
    """Show shards, replicas, lags, sessions and links.

    Ends with 1 if anything is wrong, and says it first.
    """
    from presence_actors.cli.diagnosis import refusals, troubles_of
    from presence_actors.cli.tables import tables_of

    cluster = attach(zone, address)
    retired = cluster.directory().retired
    pictures = cluster.inspect()
    refused = refusals(pictures)
    if refused:
        # Counts stay when the cause is gone, so only those that still grow are a trouble.
        time.sleep(_AGAIN_SECONDS)
        pictures = cluster.inspect()
    troubles = troubles_of(pictures, retired, refused_before=refused)
    for trouble in troubles:
        (_err if as_json else _out).print(f"trouble: {trouble}", style="red")
    if as_json:
        print_json(pictures)
    else:
        for table in tables_of(pictures, retired):
            _out.print(table)
    if troubles:
        raise typer.Exit(1)


def drain(
    gateway: Annotated[str, typer.Argument(help="A gateway, such as g0.")],
    *,
    over: Annotated[str, typer.Option(help="The time over which its clients go.")] = "10s",
    undo: Annotated[bool, typer.Option("--undo", help="Have it take clients in again.")] = False,
    zone: Zone = "a",
    address: Address = None,
) -> None:
    """Empty a gateway: its clients go to the others, and nobody hears of it."""
    from presence_actors.actors import drain as drain_module
    from presence_actors.actors.state_folder import command_for

    spread_ms = parse_duration("--over", over)
    cluster = attach(zone, address)
    if undo:
        say(f"{drain_module.end_drain(cluster, gateway)} takes clients in again")
        return
    name = drain_module.drain(cluster, gateway, spread_ms=spread_ms)
    say(f"{name} sends its clients to the others, over {over}, and takes nobody in")
    drain_module.wait_until_empty(cluster, gateway, spread_ms=spread_ms)
    again = command_for(zone, f"drain {gateway} --undo")
    say(f"{name} is empty; to have it take clients in again: {again}")


def down(*, zone: Zone = "a", address: Address = None) -> None:
    """End a cluster, and the Ray that was started for it.

    Harmless where none runs.
    """
    from presence_actors.actors.cluster import Cluster
    from presence_actors.actors.state_folder import StateFolder

    folder = StateFolder(state_dir_of(zone))
    if address is None and folder.read() is None:
        say(f"no cluster {zone} is running here")
        return
    cluster = Cluster.find(zone, state_dir=folder.path, address=address)
    with stages("Ending"):
        cluster.stop()
    say(f"cluster {zone} is down")


@contextlib.contextmanager
def stages(first: str) -> Iterator[Callable[[str], None]]:
    """Say what is being waited for: on a terminal at once, elsewhere only if it takes long."""
    began = told = time.monotonic()

    def tell(stage: str) -> None:
        nonlocal told
        now = time.monotonic()
        if now - told >= _TELL_SECONDS:
            told = now
            _err.print(f"{stage} ({now - began:.0f} s)")

    if not _err.is_terminal:
        yield tell
        return
    line = _err.status(first)
    # Its thread inherits this: signals are for the main thread, which holds them back at times.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, ENDING_SIGNALS)
    try:
        line.start()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
    try:
        yield lambda stage: line.update(f"{stage} ({time.monotonic() - began:.0f} s)")
    finally:
        line.stop()


def say(line: str) -> None:
    """Print a line for people."""
    _out.print(line)


def warn(line: str) -> None:
    """Print a line for people on standard error."""
    _err.print(line)


def report_untold(untold: list[str]) -> None:
    """Name the actors that could not be told."""
    if untold:
        _err.print(f"{', '.join(untold)} did not answer, and will be told when back")


def attach(zone: str, address: str | None) -> "Cluster":
    """The running cluster of a zone, with this process connected to it."""
    from presence_actors.actors.cluster import Cluster

    return Cluster.attach(zone, state_dir=state_dir_of(zone), address=address)


@contextlib.contextmanager
def visited(zone: str) -> Iterator["Cluster"]:
    """The running cluster of one zone after the other: a process is attached to one at a time."""
    from presence_actors.actors.cluster import Cluster

    cluster = Cluster.find(zone, state_dir=state_dir_of(zone))
    try:
        cluster.connect()
        yield cluster
    finally:
        cluster.disconnect()


def webhooks(*, zone: Zone = "a", address: Address = None, as_json: AsJson = False) -> None:
    """Show what app servers were told, what they did not take, and what was given up."""
    from presence_actors.cli.tables import webhook_counts, webhook_tables_of

    pictures = attach(zone, address).inspect()
    if as_json:
        print_json(webhook_counts(pictures))
        return
    for table in webhook_tables_of(pictures):
        _out.print(table)
