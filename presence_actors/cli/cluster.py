"""`presence down | drain | webhooks`: commands that operate a running cluster."""

from typing import Annotated

import typer

from presence_actors.cli.cluster_access import Address, Zone, attach, state_dir_of
from presence_actors.cli.output import AsJson, say, stages
from presence_actors.cli.terminal import console, print_json
from presence_actors.cli.times import parse_or_warn
from presence_actors.errors import PresenceError

_out = console()


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    app.command()(down)
    app.command()(drain)
    app.command()(webhooks)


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

    spread_ms = parse_or_warn("--over", over)
    cluster = attach(zone, address)
    if undo:
        say(f"{drain_module.end_drain(cluster, gateway)} accepts clients again")
        return
    name = drain_module.drain(cluster, gateway, spread_ms=spread_ms)
    say(f"{name} is moving its clients to other gateways over {over}, and refuses new ones")
    left = drain_module.wait_until_empty(cluster, gateway, spread_ms=spread_ms)
    again = command_for(zone, f"drain {gateway} --undo")
    state = "is empty" if left is None else f"still has {left}"
    say(f"{name} {state}; to accept clients again: {again}")


def down(
    *,
    force: Annotated[bool, typer.Option("--force", help="Stop even if records are lost.")] = False,
    zone: Zone = "a",
    address: Address = None,
) -> None:
    """Stop a cluster, and the Ray that was started for it.

    Does nothing if no cluster is running. Refuses if the disks cannot take the latest records.
    """
    from presence_actors.actors.cluster import Cluster
    from presence_actors.actors.state_folder import StateFolder, command_for

    folder = StateFolder(state_dir_of(zone))
    if address is None and folder.read() is None:
        say(f"no cluster {zone} is running here")
        return
    cluster = Cluster.find(zone, state_dir=folder.path, address=address)
    with stages("Stopping"):
        if not force and (unsaved := cluster.unsaved()):
            at = "" if address is None else f" --address {address}"
            raise PresenceError(
                f"cluster {zone} keeps running, as stopping would lose {unsaved}; free or mend "
                f"the disk, or save the records to another with: {command_for(zone, 'backup FILE')}"
                f"{at}, and then run: {command_for(zone, 'down --force')}{at}"
            )
        lost = cluster.stop()
    report_down(zone, lost)


def report_down(zone: str, lost: str | None) -> None:
    """Say that a cluster has stopped, or raise `PresenceError` with what it has lost."""
    if lost is not None:
        raise PresenceError(f"cluster {zone} is down, and has lost {lost}")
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
