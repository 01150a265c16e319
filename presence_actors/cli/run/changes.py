"""`presence deploy | scale | restart | drain | drain-zone | retire-zone`: change a cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from presence_actors.cli.cluster_access import Address, Zone, attach, state_folder_of
from presence_actors.cli.options.flags import with_cluster_options
from presence_actors.cli.options.values import GivenOptions, differences
from presence_actors.cli.output import report_unreached, say, stages, warn
from presence_actors.cli.quantities import parse_span
from presence_actors.cli.run.configuration import print_warnings
from presence_actors.cli.run.lifecycle import Timeout, closed_shards, print_started
from presence_actors.config import parse_duration
from presence_actors.errors import PresenceError, UsageError

if TYPE_CHECKING:
    from presence_actors.actors.cluster import Cluster
    from presence_actors.actors.settings import Settings

Over = Annotated[
    str, typer.Option(description="Spread the reconnects of each gateway over this time.")
]
Wait = Annotated[bool, typer.Option(description="Wait until the change is complete.")]


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    app.command()(with_cluster_options(deploy))
    app.command()(scale)
    app.command()(with_cluster_options(restart, changes=True))
    app.command(name="drain-zone")(drain_zone)
    app.command(name="retire-zone")(retire_zone)
    app.command(name="drain")(drain_gateway)


def deploy(given: GivenOptions, *, timeout: Timeout = "10m") -> None:
    """Start a cluster, or roll a running one to this release and these options, or do nothing.

    Takes the options of `presence up`. It can be stopped at any moment, and repeated. A release
    whose nodes do not start is taken back, and only `restart --rolling` tries it again.
    """
    from presence_actors.actors.release import require_ray

    require_ray()
    from presence_actors.actors import deployment

    def changed(running: Settings) -> Settings | None:
        wanted = given.applied_to(running)
        return wanted if differences(running, wanted) else None

    requested, timeout_s = given.settings(), parse_span("--timeout", timeout) / 1_000
    with given.located_errors(), stages("Deploying") as report:
        print_warnings(given, requested)
        cluster, before = deployment.deploy(
            requested,
            changed=changed,
            state_dir=state_folder_of(given.zone).path,
            address=given.address,
            timeout_s=timeout_s,
            progress=lambda stage: report(f"waiting for {stage}"),
        )
    # A start that was interrupted may still be under way, and a change needs all shards.
    if before is not None and (cluster.change() is None or closed_shards(cluster)):
        cluster.wait_ready(timeout_s=timeout_s)
    if closed := closed_shards(cluster):
        raise PresenceError(closed)
    if before is None:
        print_started(cluster, waited=True)
    else:
        _follow(cluster, before, wait=True)


def scale(  # each is an option
    *,
    nodes: Annotated[int | None, typer.Option(description="Number of nodes.")] = None,
    replicas: Annotated[
        int | None, typer.Option(description="Number of replicas per shard.")
    ] = None,
    over: Over = "10s",
    wait: Wait = True,
    zone: Zone = "a",
    address: Address = None,
) -> None:
    """Add or remove nodes while the cluster runs, without presence events.

    Counts that are not given stay as they are.
    """
    if nodes is replicas is None:
        raise UsageError("no size is given", remedy="add --nodes or --replicas")
    over_ms = parse_span("--over", over)
    cluster = attach(zone, address)
    running = cluster.settings()
    with stages("Checking"):
        cluster.scale(nodes=nodes, replicas=replicas, over_ms=over_ms, wait=False)
    _follow(cluster, running, wait=wait)


def restart(
    given: GivenOptions,
    *,
    rolling: Annotated[
        bool, typer.Option("--rolling", description="Restart one process at a time; required.")
    ] = False,
    refuse_old_tokens: Annotated[
        bool,
        typer.Option(
            "--refuse-old-tokens", description="Let a new key disconnect the old key's clients."
        ),
    ] = False,
    over: Over = "10s",
    wait: Wait = True,
) -> None:
    """Restart the processes with this release and new options, without presence events.

    Takes the options of `presence up`. Those that are not given stay as they are.
    """
    from presence_actors.actors.local.state_folder import command_for

    if not rolling:
        raise UsageError(
            "restart needs --rolling",
            remedy=f"add it; to restart all at once, run {command_for(given.zone, 'down')}, "
            f"then {command_for(given.zone, 'up')}",
        )
    over_ms = parse_span("--over", over)
    cluster = attach(given.zone, given.address)
    running = cluster.changes.settings_to_restart()
    wanted = given.applied_to(running)
    with given.located_errors(), stages("Checking"):
        print_warnings(given, wanted)
        cluster.changes.restart_with(wanted, refuse_old_tokens=refuse_old_tokens, over_ms=over_ms)
    _follow(cluster, running, wait=wait)


def _follow(cluster: Cluster, before: Settings, *, wait: bool) -> None:
    """Print what changes, and then each step once."""
    from presence_actors.actors.local.state_folder import command_for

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


def drain_gateway(
    gateway: Annotated[str, typer.Argument(description="A gateway, such as g0.")],
    *,
    over: Annotated[str, typer.Option(description="Spread the reconnects over this time.")] = "10s",
    undo: Annotated[bool, typer.Option("--undo", description="Accept clients again.")] = False,
    zone: Zone = "a",
    address: Address = None,
) -> None:
    """Move a gateway's clients to other gateways, without presence events.

    The gateway's process keeps running. On a node, its worker keeps serving its replicas.
    """
    from presence_actors.actors import drain
    from presence_actors.actors.local.state_folder import command_for

    spread_ms = parse_duration("--over", over)
    cluster = attach(zone, address)
    if undo:
        say(f"{drain.end_drain(cluster, gateway)} accepts clients again")
        return
    name = drain.drain(cluster, gateway, spread_ms=spread_ms)
    say(f"{name} is moving its clients to other gateways over {over}, and refuses new ones")
    left = drain.wait_until_empty(cluster, gateway, spread_ms=spread_ms)
    again = command_for(zone, f"drain {gateway} --undo")
    state = "is empty" if left is None else f"still has {left}"
    say(f"{name} {state}; to accept clients again: {again}")


def drain_zone(
    zone: Annotated[str, typer.Argument(metavar="ZONE", description="The zone to empty.")],
    *,
    to: Annotated[str, typer.Option(metavar="ZONE", description="The zone that takes over.")] = "",
    over: Annotated[str, typer.Option(description="Spread the reconnects over this time.")] = "10s",
    timeout: Annotated[str, typer.Option(description="Stop waiting after this time.")] = "10m",
    undo: Annotated[bool, typer.Option("--undo", description="Accept clients again.")] = False,
    address: Address = None,
) -> None:
    """Move all clients to another zone without events, and wait until it has saved all records."""
    from presence_actors.actors import drain
    from presence_actors.actors.local.state_folder import command_for

    if undo == bool(to):
        raise UsageError("drain-zone needs either --to ZONE or --undo")
    spread_ms, timeout_s = parse_span("--over", over), parse_span("--timeout", timeout) / 1_000
    cluster = attach(zone, address)
    if undo:
        drain.end_zone_drain(cluster)
        say(f"zone {zone} accepts clients again")
        return
    with stages(f"Asking zone {to}") as report:
        drain.drain_zone(cluster, to, spread_ms=spread_ms, timeout_s=timeout_s, progress=report)
    say(f"zone {zone} is empty, and zone {to} has all its records")
    say(f"next, in every other zone: presence retire-zone {zone} --zone {to}")
    say(f"and then: {command_for(zone, 'down')}")


def retire_zone(
    retired: Annotated[str, typer.Argument(metavar="ZONE", description="The zone to retire.")],
    *,
    zone: Zone = "a",
    address: Address = None,
    undo: Annotated[bool, typer.Option("--undo", description="Restore a retired zone.")] = False,
) -> None:
    """Retire a zone that will not come back, and report its users as gone."""
    cluster = attach(zone, address)
    if undo:
        report_unreached(cluster.restore_zone(retired))
        say(f"zone {zone} expects zone {retired} again")
        return
    report_unreached(cluster.retire_zone(retired))
    say(f"zone {retired} is retired in zone {zone}: its users leave")
