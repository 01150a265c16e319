"""Lets a repeated start reuse the running cluster."""

from pathlib import Path

from presence_actors.actors import local_ray
from presence_actors.actors.cluster import Cluster
from presence_actors.actors.state_folder import StateFolder, command_for
from presence_actors.errors import UsageError

__all__ = ["find_running"]


def find_running(zone: str, *, state_dir: Path, address: str | None) -> Cluster | None:
    """Connect to the running cluster that was started from this machine, or return None.

    Args:
        zone: The zone's name.
        state_dir: The state folder of this zone.
        address: The address of the requested Ray; None for a local Ray.

    Raises:
        UsageError: The cluster is running on another Ray.
    """
    state = StateFolder(state_dir).read()
    if state is None:
        return None
    ours = state.local_ray
    if ours is not None and not local_ray.is_running(ours):
        return None
    cluster = Cluster.attach(zone, state_dir=state_dir)
    if address != (state.address if ours is None else None):
        cluster.disconnect()
        raise UsageError(
            f"cluster {zone} is already running with different --address "
            f"({command_for(zone, 'status')})",
            remedy=f"stop it with: {command_for(zone, 'down')}",
        )
    return cluster
