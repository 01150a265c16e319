"""`presence scale | restart`: commands that change a cluster while it runs."""

import dataclasses
from typing import TYPE_CHECKING, Annotated

import typer

from presence_actors.cli.cluster_access import Address, Zone, attach
from presence_actors.cli.configuration import print_warnings
from presence_actors.cli.options.differences import differences
from presence_actors.cli.options.flags import with_cluster_options
from presence_actors.cli.options.values import GivenOptions, Value
from presence_actors.cli.output import say, stages, warn
from presence_actors.cli.times import parse_span
from presence_actors.errors import UsageError

if TYPE_CHECKING:
    from presence_actors.actors.cluster import Cluster
    from presence_actors.actors.settings import Settings

Over = Annotated[str, typer.Option(help="Spread the reconnects of each gateway over this time.")]
Wait = Annotated[bool, typer.Option(help="Wait until the change is complete.")]


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    app.command()(scale)
    app.command()(with_cluster_options(restart, changes=True))


def scale(  # each is an option
    *,
    nodes: Annotated[int | None, typer.Option(help="Number of nodes.")] = None,
    workers: Annotated[int | None, typer.Option(help="Number of workers, set apart.")] = None,
    gateways: Annotated[int | None, typer.Option(help="Number of gateways, set apart.")] = None,
    replicas: Annotated[int | None, typer.Option(help="Number of replicas per shard.")] = None,
    over: Over = "10s",
    wait: Wait = True,
    zone: Zone = "a",
    address: Address = None,
) -> None:
    """Add or remove processes while the cluster runs, without presence events.

    Counts that are not given stay as they are.
    """
    if nodes is workers is gateways is replicas is None:
        raise UsageError(
            "no size is given", remedy="add --nodes, --workers, --gateways or --replicas"
        )
    over_ms = parse_span("--over", over)
    cluster = attach(zone, address)
    running = cluster.settings()
    with stages("Checking"):
        cluster.scale(
            nodes=nodes,
            workers=workers,
            gateways=gateways,
            replicas=replicas,
            over_ms=over_ms,
            wait=False,
        )
    _follow(cluster, running, wait=wait)


def restart(
    given: GivenOptions,
    *,
    rolling: Annotated[
        bool, typer.Option("--rolling", help="Restart one process at a time; required.")
    ] = False,
    refuse_old_tokens: Annotated[
        bool,
        typer.Option("--refuse-old-tokens", help="Let a new key disconnect the old key's clients."),
    ] = False,
    over: Over = "10s",
    wait: Wait = True,
) -> None:
    """Restart the processes with this release and new options, without presence events.

    Takes the options of `presence up`. Those that are not given stay as they are.
    """
    from presence_actors.actors.state_folder import command_for

    if not rolling:
        raise UsageError(
            "restart needs --rolling",
            remedy=f"add it; to restart all at once, run {command_for(given.zone, 'down')}, "
            f"then {command_for(given.zone, 'up')}",
        )
    over_ms = parse_span("--over", over)
    cluster = attach(given.zone, given.address)
    running = cluster.settings()
    if given.values.keys() & {"workers", "gateways"} and "nodes" not in given.values:
        counts = {name: Value(getattr(running.config, name)) for name in ("workers", "gateways")}
        given = dataclasses.replace(given, values=counts | given.values)
    wanted = given.applied_to(running)
    with given.located_errors(), stages("Checking"):
        print_warnings(given, wanted)
        cluster.restart_with(wanted, refuse_old_tokens=refuse_old_tokens, over_ms=over_ms)
    _follow(cluster, running, wait=wait)


def _follow(cluster: "Cluster", before: "Settings", *, wait: bool) -> None:
    """Print what changes, and then each step once."""
    from presence_actors.actors.state_folder import command_for

    zone = cluster.config.zone
    for difference in differences(before, cluster.settings()):
        say(str(difference))
    goes_on = f"the change of cluster {zone} goes on; see: {command_for(zone, 'status')}"
    if not wait:
        say(goes_on)
        return
    printed = ["preparing"]
    with stages("Changing") as report:

        def progress(step: str) -> None:
            report(step)
            if (action := step.partition(":")[0]) not in printed[-1:]:
                printed.append(action)
                say(action)

        try:
            cluster.wait_changed(progress)
        except KeyboardInterrupt:
            warn(goes_on)
            raise
    say(f"cluster {zone} is up to date: {', '.join(cluster.gateway_urls)}")
