"""Gives a configuration other counts: those that a command names, or those that suit a pool."""

import contextlib
from typing import Final

import msgspec

from presence_actors.config import ClusterConfig
from presence_actors.errors import ConfigError

_REPLICAS: Final = ClusterConfig().replicas
#: A rolling restart needs a second node.
_NODES_MIN: Final = 2


def resized(
    config: ClusterConfig, *, nodes: int | None = None, replicas: int | None = None
) -> ClusterConfig:
    """Return a configuration with other counts, as in `Cluster.scale`.

    Raises:
        ConfigError: The counts are invalid.
    """
    nodes = config.nodes if nodes is None else nodes
    if replicas is None:
        is_default = config.replicas == min(config.nodes, _REPLICAS)
        replicas = min(nodes, _REPLICAS) if is_default else config.replicas
    return msgspec.structs.replace(config, nodes=nodes, replicas=replicas).check()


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
