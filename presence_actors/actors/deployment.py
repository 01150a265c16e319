"""Brings a zone to the wanted release and options, from whatever state an earlier call has left.

Each step is one that the supervisor finishes by itself, so nothing is undone on an interruption.
"""

import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from presence_actors.actors.cluster import Cluster, find_running
from presence_actors.actors.control.readiness import Progress
from presence_actors.actors.local.state_folder import command_for
from presence_actors.actors.ray import head
from presence_actors.actors.release import this_release
from presence_actors.actors.settings import Settings
from presence_actors.errors import PresenceError, UsageError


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
    cluster = find_running(requested, state_dir, address, machines, timeout_s, progress)
    if cluster is not None:
        running = cluster.settings_to_restart()
        wanted = changed(running)
        if wanted is None and not cluster.lacks_environment(running):
            return Deployment(cluster, running)
        if cluster.has_begun():
            _require_untried(zone)
            cluster.restart_with(wanted or running, repeats=False)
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
