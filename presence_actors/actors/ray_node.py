"""Where this process runs, as Ray knows it."""

import warnings
from typing import Final

import ray

from presence_actors.actors.addresses import is_everywhere, local_host, outer_address
from presence_actors.config import ClusterConfig
from presence_actors.edge.auth.origins import is_loopback

#: As a host to listen on: the address of the Ray node, whichever it turns out to be.
NODE_HOST: Final = "node"


def ray_node() -> str:
    """The Ray node of this process."""
    return str(ray.get_runtime_context().get_node_id())


def is_restarted() -> bool:
    """Whether an earlier life of this actor has ended, and Ray has started this one."""
    with warnings.catch_warnings():
        # What this asks inside Ray has a newer name there.
        warnings.simplefilter("ignore")
        return bool(ray.get_runtime_context().was_current_actor_reconstructed)


def link_host(config: ClusterConfig) -> str:
    """Where this process's peer links listen, and are dialled."""
    return _node_address() if config.link_host == NODE_HOST else config.link_host


def public_host(config: ClusterConfig) -> str:
    """What clients call the machine of this gateway."""
    if not is_everywhere(config.host):
        return config.host
    node = _node_address()
    # The address in Ray is IPv4. A Ray of our own has a loopback one, which is of no use elsewhere.
    if config.host == "::" or is_loopback(node):
        return outer_address(config.host) or local_host(config.host)
    return node


def _node_address() -> str:
    return str(ray.util.get_node_ip_address())  # type: ignore[no-untyped-call]  # ships no types
