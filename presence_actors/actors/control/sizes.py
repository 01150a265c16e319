"""Gives a configuration other counts: those that a command names, or those that suit a pool."""

import contextlib
from typing import Final

import msgspec

from presence_actors.config import ClusterConfig
from presence_actors.errors import ConfigError, UsageError

__all__ = ["resized", "sized_for"]

_REPLICAS: Final = ClusterConfig().replicas
#: A rolling restart needs a second node.
_NODES_MIN: Final = 2


def resized(
    config: ClusterConfig,
    *,
    nodes: int | None = None,
    workers: int | None = None,
    gateways: int | None = None,
    replicas: int | None = None,
) -> ClusterConfig:
    """Return a configuration with other counts, as in `Cluster.scale`.

    Raises:
        PresenceError: The counts are invalid.
    """
    if nodes is None and workers is None and gateways is None:
        nodes, workers, gateways = config.nodes, config.workers, config.gateways
    elif nodes is None:
        nodes = 0
        workers = config.workers if workers is None else workers
        gateways = config.gateways if gateways is None else gateways
    elif workers is not None or gateways is not None:
        raise UsageError(
            "--nodes cannot be combined with --workers or --gateways",
            remedy="give --nodes for processes with both roles, or the others for separate ones",
        )
    elif nodes < 1:
        raise ConfigError("nodes", nodes, "must be at least 1")
    else:
        workers = gateways = nodes
    if replicas is None:
        is_default = config.replicas == min(config.workers, _REPLICAS)
        replicas = min(workers, _REPLICAS) if is_default else config.replicas
    counts = {"nodes": nodes, "workers": workers, "gateways": gateways, "replicas": replicas}
    return msgspec.structs.replace(config, **counts).check()


def sized_for(config: ClusterConfig, machines: int) -> ClusterConfig:
    """Return a pool's configuration for this many machines, as far as its ports have room.

    >>> [sized_for(ClusterConfig(nodes_per_machine=1), count).nodes for count in (1, 2, 5)]
    [2, 2, 5]
    """
    least = max(_NODES_MIN, config.replicas)
    for nodes in range(config.nodes_per_machine * machines, least, -1):
        with contextlib.suppress(ConfigError):
            return resized(config, nodes=nodes, replicas=config.replicas)
    return resized(config, nodes=least, replicas=config.replicas)
