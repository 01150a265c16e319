"""`presence up | down`: start a cluster from flags and a configuration file, and stop it."""

from __future__ import annotations

import contextlib
import signal
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Annotated, Final

import typer

from presence_actors.cli.cluster_access import (
    Address,
    Zone,
    attached_to,
    server_of,
    state_folder_of,
)
from presence_actors.cli.examine.logs import echoed_log
from presence_actors.cli.options.flags import with_cluster_options
from presence_actors.cli.options.values import GivenOptions, require_same
from presence_actors.cli.output import (
    say,
    stages,
    warn,
)
from presence_actors.cli.quantities import parse_span
from presence_actors.cli.run.configuration import print_warnings
from presence_actors.errors import PresenceError, UsageError
from presence_actors.runtime.process import ENDING_SIGNALS

if TYPE_CHECKING:
    from presence_actors.actors.cluster import Cluster
    from presence_actors.actors.local.server_process import ServerProcess
    from presence_actors.actors.settings import Settings

#: How often `--foreground` checks that the cluster is alive.
_POLL_SECONDS: Final = 0.2

Timeout = Annotated[str, typer.Option(description="Abort the start after this time, such as 10m.")]
Machines = Annotated[
    int,
    typer.Option(
        ge=0, description="With --address: wait until that Ray runs on this many machines."
    ),
]
Foreground = Annotated[
    bool,
    typer.Option(
        "--foreground",
        description="Run until Ctrl-C or SIGTERM, then stop the cluster. Prints the log meanwhile.",
    ),
]


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    app.command()(with_cluster_options(up))
    app.command()(down)


def up(
    given: GivenOptions,
    *,
    wait: Annotated[bool, typer.Option(description="Wait until the cluster is ready.")] = True,
    timeout: Timeout = "3m",
    machines: Machines = 0,
    foreground: Foreground = False,
) -> None:
    """Start a cluster. It keeps running until `presence down`.

    If the cluster is already running with other options, says what would change, and fails.
    A failed start leaves nothing running. Its own Ray gets a limit of up to 65,536 open files.
    """
    requested = given.settings()
    timeout_s = parse_span("--timeout", timeout) / 1_000
    if machines and given.address is None:
        raise UsageError("--machines needs a running Ray", remedy="name it with --address")
    with echoed_log(requested.config) if foreground else contextlib.nullcontext():
        with given.located_errors():
            print_warnings(given, requested)
            cluster = _start(
                requested, given, machines, wait=wait, timeout_s=timeout_s, tied=foreground
            )
        announce = partial(print_started, cluster, waited=wait)
        unread = closed_shards(cluster) if wait else None
        if foreground:
            if unread:
                warn(unread)
            run_in_foreground(cluster, announce)
        elif unread:
            raise PresenceError(unread)
        else:
            announce()


def down(
    *,
    force: Annotated[
        bool, typer.Option("--force", description="Stop even if records are lost.")
    ] = False,
    zone: Zone = "a",
    address: Address = None,
) -> None:
    """Stop a cluster and the Ray that was started for it, or `presence serve`.

    Does nothing if no cluster is running. Refuses if the disks cannot take the latest records, or
    if the backups are out of reach.
    """
    if (server := server_of(zone, address)) is not None:
        _report_down(zone, _stop_server(server, zone, force=force))
        return
    from presence_actors.actors.cluster import Cluster
    from presence_actors.actors.local.state_folder import command_for

    folder = state_folder_of(zone)
    if address is None and folder.read() is None:
        say(f"no cluster {zone} is running here")
        return
    cluster = Cluster.find(zone, state_dir=folder.path, address=address)
    with stages("Stopping"):
        if not force and (unsaved := cluster.stopping.unsaved()):
            at = "" if address is None else f" --address {address}"
            raise PresenceError(
                f"cluster {zone} keeps running, as stopping would lose {unsaved}; free or mend "
                f"the disk, or save the records to another with: {command_for(zone, 'backup FILE')}"
                f"{at}, and then run: {command_for(zone, 'down --force')}{at}"
            )
        if not force and (trouble := cluster.stopping.backup_trouble()):
            raise _without_backup(zone, trouble)
        lost = cluster.stop()
    _report_down(zone, lost, cluster.missing_backup)


def _without_backup(zone: str, trouble: str) -> PresenceError:
    return PresenceError(
        f"cluster {zone} keeps running, as it could not write its last backup: {trouble}; mend "
        "that, or add --force and keep its machines"
    )


def _stop_server(server: ServerProcess, zone: str, *, force: bool) -> str | None:
    """Stop `presence serve`, or clean up after its crash. Describe the records that are lost."""
    from presence_actors.actors.backups.keeper import LAST_BACKUP_SECONDS
    from presence_actors.actors.health.diagnosis import unsaved_records
    from presence_actors.actors.local.state_folder import command_for
    from presence_actors.cli.examine.survey_client import find_survey

    folder, unsaved, trouble, has_backups = state_folder_of(zone), None, "", False
    with contextlib.suppress(PresenceError):
        if (state := folder.read()) is not None:
            has_backups, survey = bool(state.config.backups), find_survey(zone, timeout_s=1)
            unsaved = unsaved_records(survey.seats.values(), state.config)
            trouble = survey.directory.backups.trouble
    if trouble and not force:
        raise _without_backup(zone, trouble)
    if unsaved and not force:
        raise PresenceError(
            f"the server keeps running, as stopping would lose {unsaved}; free or mend the disk, "
            f"or run: {command_for(zone, 'down --force')}"
        )
    if server.is_running():
        server.stop(backup_s=LAST_BACKUP_SECONDS * has_backups)
        return unsaved
    with folder.locked():
        if server_of(zone, None) == server:
            folder.note_end(folder.read_end())
            folder.forget()
    return None


def _start(
    requested: Settings,
    given: GivenOptions,
    machines: int,
    *,
    wait: bool,
    timeout_s: float,
    tied: bool,
) -> Cluster:
    """Return the running cluster if it matches the request, or start one if none is running."""
    from presence_actors.actors.release import require_ray

    require_ray()
    from presence_actors.actors.deployment import start_or_attach

    with stages("Starting Ray") as report:
        return start_or_attach(
            requested,
            machines=machines,
            require_same=lambda running: require_same(running, requested, given),
            state_dir=state_folder_of(requested.config.zone).path,
            address=given.address,
            wait=wait,
            timeout_s=timeout_s,
            tied=tied,
            progress=lambda stage: report(f"waiting for {stage}"),
        )


def closed_shards(cluster: Cluster) -> str | None:
    """Describe the shards that lack their records, and the ways out."""
    from presence_actors.actors.local.state_folder import command_for

    if (unread := cluster.unread()) is None:
        return None
    command = partial(command_for, cluster.config.zone)
    return (
        f"cluster {cluster.config.zone} runs with closed shards: {unread}. They open when a "
        f"missing machine returns, or after {command('down')} with the file put back. Otherwise "
        f"add a backup with {command('restore' if cluster.config.backups else 'restore FILE')} if "
        f"you have one, and accept the loss with: {command('open-shards')}"
    )


def print_started(cluster: Cluster, *, waited: bool) -> None:
    """Print a new cluster's addresses, and what its operator should know."""
    from presence_actors.actors.health.racks import judge_racks
    from presence_actors.actors.local.addresses import is_wildcard
    from presence_actors.actors.local.state_folder import command_for
    from presence_actors.edge.auth.headers import is_loopback_host

    config, urls = cluster.config, cluster.gateway_urls
    say(f"cluster {config.zone} {'is up' if waited else 'is starting'}: {', '.join(urls)}")
    if urls and config.dev:
        say(f"open to all users of this machine; console: http{urls[0].removeprefix('ws')}/")
    elif urls:
        say(f"for a link to the console, run: {command_for(config.zone, 'console')}")
    if urls and is_wildcard(config.host) and not config.public_url:
        if any(is_loopback_host(url.partition("//")[2]) for url in urls):
            warn("found no address that other machines can reach; set one with --public-url")
        else:
            say("clients receive these addresses; if they need different ones, set --public-url")
    for address, why in cluster.unreached.items() if waited else ():
        warn(f"no contact with {address} yet, and still trying: {why}")
    for address in cluster.link_addresses[:1]:
        tls = " --link-tls DIR" if config.link_tls else ""
        say(f"to join another zone to it: presence up --zone NAME --join {address}{tls}")
    described = cluster.descriptions()
    if metrics := [one.metrics_url for one in described if one.metrics_url]:
        say(f"metrics: {', '.join(metrics)}")
    racks = {one.host: one.rack for one in described if one.role == "worker" and one.host}
    verdict = judge_racks([*racks.values()], config.knobs.lease_ms)
    if waited and verdict.warning:  # Otherwise some machines may not have reported yet.
        warn(f"warning: {verdict.warning}")
    if waited and not config.webhook and (unposted := cluster.unposted()):
        warn(f"warning: {unposted}")
    if waited and (wait := cluster.restart_wait()):
        say(wait)
    say(f"{command_for(config.zone, 'status')} | {command_for(config.zone, 'down')}")
    _warn_if_retired(cluster)


def run_in_foreground(cluster: Cluster, announce: Callable[[], None]) -> None:
    """Keep a cluster running until a signal. All but SIGINT succeed, unless records are lost.

    Args:
        cluster: The cluster, which is stopped on exit.
        announce: Prints that the cluster is up. Called after the signal handlers are installed,
            because a service manager may send a signal as soon as it reads that line.
    """
    received: list[int] = []
    # Use handlers, not a mask: Ray's threads would receive a signal that this thread blocks.
    before = {
        number: signal.signal(number, lambda number, _frame: received.append(number))
        for number in ENDING_SIGNALS
    }
    try:
        try:
            announce()
            while cluster.is_alive() and not received:
                time.sleep(_POLL_SECONDS)
        finally:
            lost = cluster.stop()
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
    if not received:
        raise PresenceError(f"cluster {cluster.config.zone} has ended: its Ray is gone")
    _report_down(cluster.config.zone, lost, cluster.missing_backup)
    if received[0] == signal.SIGINT:
        raise KeyboardInterrupt


def _warn_if_retired(ours: Cluster) -> None:
    """Warn about zones on this machine that have retired this zone and so hide its users.

    The zones joined with this one are recognised by their shared link secret.
    """
    from presence_actors.actors.local.state_folder import (
        command_for,
        states_folder,
        zones_of,
    )

    zone = ours.config.zone
    secret = state_folder_of(zone).read_link_secret()
    # A process can be connected to only one Ray at a time.
    ours.disconnect()
    for folder in zones_of(states_folder()):
        other = folder.path.name
        # Skip zones that cannot be queried, for example because their Ray is gone.
        with contextlib.suppress(PresenceError):
            if other == zone or folder.read_link_secret() != secret:
                continue
            with attached_to(other) as cluster:
                retired = zone in cluster.directory().retired
            if retired:
                undo = command_for(other, f"retire-zone {zone} --undo")
                warn(
                    f"zone {other} has retired zone {zone}, and hides its users; undo with: {undo}"
                )


def _report_down(zone: str, lost: str | None, missing_backup: str | None = None) -> None:
    """Say that a cluster has stopped, or raise `PresenceError` with what it has lost."""
    if lost is not None:
        raise PresenceError(f"cluster {zone} is down, and has lost {lost}")
    if missing_backup is not None:
        raise PresenceError(
            f"cluster {zone} is down without a last backup, so keep its machines: {missing_backup}"
        )
    say(f"cluster {zone} is down")
