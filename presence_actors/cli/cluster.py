"""`presence status | down | drain | webhooks`: commands that operate a running cluster."""

import time
from typing import Annotated, Final

import typer

from presence_actors.cli.cluster_access import Address, Zone, attach, state_dir_of
from presence_actors.cli.output import AsJson, say, stages
from presence_actors.cli.terminal import console, print_json
from presence_actors.config import parse_duration

#: Delay before a second inspection; longer than it takes to resend a refused delta.
_RECHECK_SECONDS: Final = 1.5

_out = console()
_err = console(stderr=True)


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    app.command()(status)
    app.command()(down)
    app.command()(drain)
    app.command()(webhooks)


def status(*, zone: Zone = "a", address: Address = None, as_json: AsJson = False) -> None:
    """Show nodes, shards, replicas, lags, sessions and links.

    If there are problems, lists them first and exits with status 1.
    """
    from presence_actors.actors.directory import actors_of
    from presence_actors.cli.diagnosis import certificate_problems, find_problems, refusals
    from presence_actors.cli.tables import tables_of
    from presence_actors.runtime.clock import SystemClock

    cluster = attach(zone, address)
    nodes = actors_of(cluster.config) if cluster.config.nodes else {}
    retired = cluster.directory().retired
    inspections = cluster.inspect()
    refused = refusals(inspections)
    if refused:
        # The counters never reset, so only a growing count indicates a problem.
        time.sleep(_RECHECK_SECONDS)
        inspections = cluster.inspect()
    problems = find_problems(inspections, retired, refused_before=refused, nodes=nodes)
    problems += certificate_problems(inspections, SystemClock().now().wall)
    for problem in problems:
        (_err if as_json else _out).print(f"trouble: {problem}", style="red")
    if as_json:
        print_json(inspections)
    else:
        for table in tables_of(inspections, retired, nodes=nodes):
            _out.print(table)
    if problems:
        raise typer.Exit(1)


def drain(
    gateway: Annotated[str, typer.Argument(help="A gateway, such as g0.")],
    *,
    over: Annotated[str, typer.Option(help="Spread the reconnects over this time.")] = "10s",
    undo: Annotated[bool, typer.Option("--undo", help="Accept clients again.")] = False,
    zone: Zone = "a",
    address: Address = None,
) -> None:
    """Move a gateway's clients to other gateways, without presence events.

    The gateway's process keeps running. On a node, its worker keeps serving its replicas.
    """
    from presence_actors.actors import drain as drain_module
    from presence_actors.actors.state_folder import command_for

    spread_ms = parse_duration("--over", over)
    cluster = attach(zone, address)
    if undo:
        say(f"{drain_module.end_drain(cluster, gateway)} accepts clients again")
        return
    name = drain_module.drain(cluster, gateway, spread_ms=spread_ms)
    say(f"{name} is moving its clients to other gateways over {over}, and refuses new ones")
    drain_module.wait_until_empty(cluster, gateway, spread_ms=spread_ms)
    again = command_for(zone, f"drain {gateway} --undo")
    say(f"{name} is empty; to accept clients again: {again}")


def down(*, zone: Zone = "a", address: Address = None) -> None:
    """Stop a cluster, and the Ray that was started for it.

    Does nothing if no cluster is running.
    """
    from presence_actors.actors.cluster import Cluster
    from presence_actors.actors.state_folder import StateFolder

    folder = StateFolder(state_dir_of(zone))
    if address is None and folder.read() is None:
        say(f"no cluster {zone} is running here")
        return
    cluster = Cluster.find(zone, state_dir=folder.path, address=address)
    with stages("Stopping"):
        cluster.stop()
    say(f"cluster {zone} is down")


def webhooks(*, zone: Zone = "a", address: Address = None, as_json: AsJson = False) -> None:
    """Show how many webhooks are waiting, delivered, failed and abandoned."""
    from presence_actors.cli.tables import webhook_counts, webhook_tables_of

    inspections = attach(zone, address).inspect()
    if as_json:
        print_json(webhook_counts(inspections))
        return
    for table in webhook_tables_of(inspections):
        _out.print(table)
