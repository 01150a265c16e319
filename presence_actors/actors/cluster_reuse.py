"""Lets a repeated start reuse the running cluster if the options are the same."""

from pathlib import Path
from typing import Final

from presence_actors.actors import local_ray
from presence_actors.actors.cluster import Cluster
from presence_actors.actors.settings import Settings
from presence_actors.actors.state_folder import StateFolder, command_for
from presence_actors.config import ClusterConfig
from presence_actors.errors import UsageError

__all__ = ["differences", "find_running"]

#: {field of `ClusterConfig`: its command-line option}, where the names differ.
_OPTIONS: Final = {"proxies": "proxy", "knobs": "knob", "limits": "limit", "idp": "idp-*"}


def find_running(requested: Settings, *, state_dir: Path, address: str | None) -> Cluster | None:
    """Connect to the running cluster that was started from this machine, or return None.

    Args:
        requested: The requested settings. An empty link secret matches any secret.
        state_dir: The state folder of this zone.
        address: The address of the requested Ray; None for a local Ray.

    Raises:
        UsageError: The cluster is running with different options.
    """
    zone = requested.config.zone
    state = StateFolder(state_dir).read()
    if state is None:
        return None
    ours = state.local_ray
    if ours is not None and not local_ray.is_running(ours):
        return None
    cluster = Cluster.attach(zone, state_dir=state_dir)
    differing = differences(requested, cluster.settings())
    if address != (state.address if ours is None else None):
        differing.append("--address")
    if differing:
        cluster.disconnect()
        raise UsageError(
            f"cluster {zone} is already running with different {', '.join(differing)} "
            f"({command_for(zone, 'status')})",
            remedy=f"stop it with: {command_for(zone, 'down')}",
        )
    return cluster


def differences(requested: Settings, running: Settings) -> list[str]:
    """Return the options of `presence up` in which two clusters differ."""
    # The counts of workers and gateways follow from that of nodes.
    implied = ("workers", "gateways") if requested.config.nodes else ()
    options = [
        "--" + _OPTIONS.get(name, name).replace("_", "-")
        for name in ClusterConfig.__struct_fields__
        if name not in implied and getattr(requested.config, name) != getattr(running.config, name)
    ]
    if requested.link_secret.value and requested.link_secret != running.link_secret:
        options.append("--secret-file")
    if requested.token_key != running.token_key:
        options.append("--jwt-key-file")
    if requested.old_token_key != running.old_token_key:
        options.append("--jwt-old-key-file")
    if {*requested.allowed_origins} != {*running.allowed_origins}:
        options.append("--origin")
    if requested.webhook_keys != running.webhook_keys:
        options.append("--webhook-key-file")
    return options
