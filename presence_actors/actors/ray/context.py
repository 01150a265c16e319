"""Looks up this process's node, addresses and restart state in Ray."""

import contextlib
import os
import warnings
from typing import Any, Final

import ray

from presence_actors.config import ClusterConfig

#: A placeholder host that stands for the address of the Ray node that the actor runs on.
NODE_HOST: Final = "node"


def ray_node() -> str:
    """Return the machine that this process runs on: its address, which outlives its Ray."""
    return str(ray.util.get_node_ip_address())  # type: ignore[no-untyped-call]  # ships no types


def ray_node_id() -> str:
    """Return the id of this process's Ray node. Each start of Ray has a new one."""
    return str(ray.get_runtime_context().get_node_id())


def job_environment() -> dict[str, Any]:
    """Return the runtime environment of this process, with the addresses of its uploaded files."""
    return dict(ray.get_runtime_context().runtime_env)


def temporary_folder() -> str:
    """Return where this machine's Ray keeps its logs."""
    return str(ray.get_runtime_context().get_temp_dir())


def show_state(kind: str, state: str) -> None:
    """Set this process's title, which Ray's dashboard shows. Each call of an actor resets it.

    Ray labels its own metrics with the title, so the states must be few.
    """
    library: Any = ray._raylet  # noqa: SLF001
    with contextlib.suppress(AttributeError):  # A later Ray may lack it.
        library.setproctitle(f"ray::{kind}({state})")


def rack(config: ClusterConfig) -> str:
    """Return this machine's rack or availability zone; empty if it has no such label."""
    label = config.rack_label
    return label and str(ray.get_runtime_context().get_node_labels().get(label, ""))


def control_address() -> str:
    """Return the address of Ray's control service, as `HOST:PORT`."""
    return str(ray.get_runtime_context().gcs_address)


def has_token() -> bool:
    """Return whether this process's Ray asks for a token. Ray has no public API for this."""
    library: Any = ray._raylet  # noqa: SLF001
    return bool(library.get_authentication_mode() != library.AuthenticationMode.DISABLED)


def token_file() -> str:
    """Return where Ray looks for its token on this machine."""
    return os.environ.get("RAY_AUTH_TOKEN_PATH") or os.path.expanduser("~/.ray/auth_token")  # noqa: PTH111  # never raises


def is_restarted() -> bool:
    """Return whether Ray started this incarnation to replace an earlier one."""
    with warnings.catch_warnings():
        # This property uses a deprecated name inside Ray.
        warnings.simplefilter("ignore")
        return bool(ray.get_runtime_context().was_current_actor_reconstructed)


def link_host(config: ClusterConfig) -> str:
    """Return the host on which this process's peer links listen and are dialled."""
    return ray_node() if config.link_host == NODE_HOST else config.link_host
