"""Brings a zone to the wanted release and options, from whatever state an earlier call has left.

Each step is one that the supervisor finishes by itself, so nothing is undone on an interruption.
"""

import contextlib
import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from presence_actors.actors import machine_checks
from presence_actors.actors.cluster import Cluster
from presence_actors.actors.control import preconditions
from presence_actors.actors.control.readiness import (
    READY_SECONDS,
    Progress,
)
from presence_actors.actors.control.sizes import sized_for
from presence_actors.actors.local.state_folder import (
    StateFolder,
    command_for,
)
from presence_actors.actors.operations.handle import (
    POLL_SECONDS,
)
from presence_actors.actors.operations.starting import (
    guard,
)
from presence_actors.actors.ray import actor_factory, connection, guardian, head
from presence_actors.actors.release import this_release
from presence_actors.actors.settings import Settings
from presence_actors.errors import PresenceError, Unavailable, UsageError

_RAY_POLL_SECONDS: Final = 0.5


class Deployment(NamedTuple):
    """A zone that is, or is becoming, as wanted."""

    cluster: Cluster
    #: What it ran before; None if it has just been started.
    before: Settings | None


def deploy(
    requested: Settings,
    *,
    changed: Callable[[Settings], Settings | None],
    state_dir: Path,
    address: str | None,
    timeout_s: float,
    progress: Progress,
) -> Deployment:
    """Start a zone and wait until it is ready, or order the rolling restart that it needs.

    Args:
        requested: The settings for a start.
        changed: Takes those of a running zone, and returns the wanted ones; None if they will do.
        state_dir: The state folder of the zone.
        address: A running Ray, which may still be booting. None stands for a local one.
        timeout_s: The time limit for a start.
        progress: Called with what it waits for.

    Raises:
        PresenceError: The start or the change is refused, or this release has failed before.
    """
    zone, deadline = requested.config.zone, time.monotonic() + timeout_s
    machines = int(address is not None)
    cluster = _find_running(requested, state_dir, address, machines, timeout_s, progress)
    if cluster is not None:
        running = cluster.changes.settings_to_restart()
        wanted = changed(running)
        if wanted is None and not _lacks_environment(cluster, running):
            return Deployment(cluster, running)
        if _has_begun(cluster):
            _require_untried(zone)
            cluster.changes.restart_with(wanted or running, repeats=False)
            return Deployment(cluster, running)
        cluster.stop()  # It has never served, so there is nothing to roll.
    cluster = Cluster.start_with(
        requested,
        state_dir=state_dir,
        address=address,
        wait=False,
        timeout_s=max(1.0, deadline - time.monotonic()),
        progress=progress,
    )
    try:
        cluster.wait_ready(progress, timeout_s=max(1.0, deadline - time.monotonic()))
    except UsageError:
        cluster.stop()
        raise
    return Deployment(cluster, None)


def _require_untried(zone: str) -> None:
    if (failed := head.failed_release(zone)) and failed.digest == this_release().digest:
        again = command_for(zone, "restart --rolling")
        raise PresenceError(f"{failed.text}; deploy another, or try it again with: {again}")


def start_or_attach(  # noqa: PLR0913  # the arguments of `Cluster.start_with`
    requested: Settings,
    *,
    machines: int,
    require_same: Callable[[Settings], None],
    state_dir: Path,
    address: str | None,
    wait: bool,
    timeout_s: float,
    tied: bool,
    progress: Progress,
) -> Cluster:
    """Start a cluster like `Cluster.start_with`, or return the one that is running.

    An external Ray may be booting or have lost its state. The start waits until it has `machines`
    machines; with 0, it must already be running. `require_same` gets the settings of a running
    cluster, and raises if they will not do.

    Raises:
        UsageError: The cluster is running on another Ray.
        Unavailable: Ray does not answer, or has too few machines in time.
    """
    cluster = _find_running(requested, state_dir, address, machines, timeout_s, progress)
    if cluster is None:
        if machines and requested.config.nodes_per_machine:
            requested = replace(requested, config=sized_for(requested.config, machines))
        return Cluster.start_with(
            requested,
            state_dir=state_dir,
            address=address,
            wait=wait,
            timeout_s=timeout_s,
            tied=tied,
            progress=progress,
        )
    require_same(cluster.settings())
    if wait:
        cluster.wait_ready(progress, timeout_s=timeout_s)
    return cluster


def _find_running(
    requested: Settings,
    state_dir: Path,
    address: str | None,
    machines: int,
    timeout_s: float,
    progress: Progress,
) -> Cluster | None:
    """Return the running zone. Otherwise clean up after it, and wait as `start_or_attach` does."""
    zone, folder = requested.config.zone, StateFolder(state_dir)
    deadline, state = time.monotonic() + timeout_s, folder.read()
    if state is not None and state.is_alive():
        if address != (state.address if state.is_external else None):
            raise UsageError(
                f"cluster {zone} is already running with different --address "
                f"({command_for(zone, 'status')})",
                remedy=f"stop it with: {command_for(zone, 'down')}",
            )
        if address is None:
            return Cluster.attach(zone, state_dir=state_dir)
    if address is None or (state is not None and state.local_ray is not None):
        return None  # The start cleans up after a local Ray.
    preconditions.require_valid(requested, folder)
    _wait_for_ray(address, zone, progress, deadline=deadline if machines else 0)
    if actor_factory.actor_names(zone):
        cluster = Cluster.find(zone, state_dir=state_dir, address=address)
        if _is_running(cluster, progress, deadline):
            return cluster
        _wait_for_ray(address, zone, progress, deadline=deadline)
    elif state is not None:
        with folder.locked():
            folder.note_end(folder.read_end())
            folder.forget()
    label = requested.config.machine_label
    while machines and len(present := actor_factory.answering_machines(label)) < machines:
        if time.monotonic() > deadline:
            raise Unavailable(
                what=f"Ray has {len(present)} of {machines} machines ({', '.join(present)}); "
                f"start Ray on the others{', or lower --machines' * (machines > 1)}",
                where=address,
            )
        progress(f"{machines - len(present)} of {machines} machines")
        time.sleep(_RAY_POLL_SECONDS)
    return None


def _wait_for_ray(address: str, zone: str, progress: Progress, *, deadline: float) -> None:
    while True:
        try:
            connection.open_to(address, zone=zone, settings={})
        except Unavailable:
            if time.monotonic() > deadline:
                raise
            progress("Ray")
            time.sleep(_RAY_POLL_SECONDS)
        else:
            return


def _is_running(cluster: Cluster, progress: Progress, deadline: float) -> bool:
    """Return whether the zone has a supervisor at work. Otherwise end what is left of it."""
    zone = cluster.config.zone
    while True:
        if cluster.has_supervisor():
            with contextlib.suppress(Unavailable):
                if not cluster.learn_config().is_stopped:
                    return True
                break
        elif not (guardian.NAME in actor_factory.actor_names(zone) and head.is_wanted(zone)):
            break
        if time.monotonic() > deadline:
            raise Unavailable(what="its supervisor does not answer", where=f"cluster {zone}")
        progress("the supervisor")
        time.sleep(_RAY_POLL_SECONDS)
    progress("the end of an earlier run")
    cluster.stop()
    return False


def _has_begun(cluster: Cluster) -> bool:
    """Return whether a worker has run. Waits a while for a supervisor that is starting."""
    deadline = time.monotonic() + READY_SECONDS
    while not cluster.directory().workers:
        if time.monotonic() > deadline or any(one.trouble for one in cluster.descriptions()):
            return False
        time.sleep(POLL_SECONDS)
    return True


def _lacks_environment(cluster: Cluster, running: Settings) -> bool:
    """Return whether this job has other packages or variables than the running zone."""
    guard(cluster, running)
    if not this_release().is_shipped:
        return False
    theirs, ours = (
        json.loads(one.environment or "{}") | {"working_dir": ""}
        for one in (running, machine_checks.for_this_release(running))
    )
    return bool(theirs != ours)
