"""Asks a zone's supervisor for its gateways and keys, on behalf of an app server on Ray."""

from typing import Any

import ray

from presence_actors.actors.cluster import Cluster
from presence_actors.actors.directory import SUPERVISOR
from presence_actors.actors.local.state_folder import states_folder
from presence_actors.actors.ray import actor_factory, connection
from presence_actors.actors.settings import Settings
from presence_actors.config import check_zone
from presence_actors.errors import Unavailable, UsageError

__all__ = ["discover"]


def discover(zone: str, *, timeout_s: float, may_connect: bool) -> tuple[list[str], Settings]:
    """Return the URLs at which a zone's gateways listen, and its settings.

    With `may_connect`, a process without Ray is connected to the Ray of a zone on this machine.

    Raises:
        UsageError: The zone does not run on this process's Ray.
        Unavailable: The supervisor does not answer, or no gateway has started.
    """
    check_zone(zone)
    if not ray.is_initialized():
        # Looking for an actor would start a new Ray.
        if not may_connect:
            raise UsageError("this process is not connected to Ray", remedy="call ray.init first")
        Cluster.attach(zone, state_dir=states_folder() / zone)
    with connection.translated(f"{SUPERVISOR} of cluster {zone}"):
        try:
            supervisor: Any = actor_factory.find_actor(SUPERVISOR, zone)
        except ValueError as error:
            raise UsageError(
                f"cluster {zone} does not run on the Ray that this process is connected to",
                remedy="check the zone, or start it there with: presence up --address ADDRESS",
            ) from error
        calls = [supervisor.describe.remote(), supervisor.settings.remote()]
        descriptions, settings = ray.get(calls, timeout=timeout_s)
    urls = [one.url for one in descriptions if one.url is not None]
    if not urls:
        raise Unavailable(what="no gateway has started", where=f"cluster {zone}")
    return urls, settings
