"""A start that is repeated: the cluster that runs will do, if it is the one that is asked for."""

from pathlib import Path
from typing import Final

from presence_actors.actors import local_ray
from presence_actors.actors.cluster import Cluster
from presence_actors.actors.settings import Settings
from presence_actors.actors.state_folder import StateFolder, command_for
from presence_actors.config import ClusterConfig
from presence_actors.errors import UsageError

__all__ = ["differences", "find_running"]

#: {field of a cluster's configuration: its option, where that is called otherwise}.
_OPTIONS: Final = {"proxies": "proxy", "knobs": "knob"}


def find_running(asked: Settings, *, state_dir: Path, address: str | None) -> Cluster | None:
    """The cluster that was started from here and runs, connected; None if there is none.

    Args:
        asked: What is asked for. An empty link secret stands for any.
        state_dir: Where this zone is remembered.
        address: Of the Ray that is asked for; None for one of our own.

    Raises:
        UsageError: It runs with other options.
    """
    zone = asked.config.zone
    state = StateFolder(state_dir).read()
    if state is None:
        return None
    ours = state.local_ray
    if ours is not None and not local_ray.is_running(ours):
        return None
    cluster = Cluster.attach(zone, state_dir=state_dir)
    differing = differences(asked, cluster.settings())
    if address != (state.address if ours is None else None):
        differing.append("--address")
    if differing:
        cluster.disconnect()
        raise UsageError(
            f"cluster {zone} is already running, with another {', '.join(differing)} "
            f"({command_for(zone, 'status')})",
            remedy=f"stop it with: {command_for(zone, 'down')}",
        )
    return cluster


def differences(asked: Settings, running: Settings) -> list[str]:
    """The options of `presence up` that make two clusters differ."""
    options = [
        "--" + _OPTIONS.get(name, name).replace("_", "-")
        for name in ClusterConfig.__struct_fields__
        if getattr(asked.config, name) != getattr(running.config, name)
    ]
    if asked.link_secret.value and asked.link_secret != running.link_secret:
        options.append("--secret-file")
    if asked.token_key != running.token_key:
        options.append("--jwt-key-file")
    if {*asked.allowed_origins} != {*running.allowed_origins}:
        options.append("--origin")
    if asked.webhook_keys != running.webhook_keys:
        options.append("--webhook-key-file")
    return options
