"""Finds the link secret of the zone to join."""

import contextlib
from pathlib import Path

import psutil

from presence_actors.actors import local_ray
from presence_actors.actors.state_folder import (
    LINK_SECRET_FILE,
    ClusterState,
    zones_of,
)
from presence_actors.config import ClusterConfig, parse_address
from presence_actors.errors import ConfigError, UsageError
from presence_actors.links.cluster_secret import SECRET_SIZE_MIN, ClusterSecret
from presence_actors.runtime.saved_text import plain_key


def parse_secret(text: bytes, source: str) -> bytes:
    """Return the encoded `ClusterSecret` in a file's content, which may be in hexadecimal.

    Raises:
        ConfigError: The secret is too short or damaged.
    """
    # A byte-order mark counts as a part of a secret that is too short without it.
    secret = plain if len(plain := plain_key(text)) >= SECRET_SIZE_MIN else text.strip()
    with contextlib.suppress(ValueError):
        secret = bytes.fromhex(secret.decode("ascii"))
    if len(secret) < SECRET_SIZE_MIN:
        raise ConfigError(
            "secret-file", source, f"must hold at least {SECRET_SIZE_MIN} bytes of a secret"
        )
    try:
        return ClusterSecret.decode(secret).encode()
    except ValueError as error:
        raise ConfigError("secret-file", source, f"{error}; copy the file again") from error


def find_secret(config: ClusterConfig, states: Path) -> bytes:
    """Return the secret of the zone to join, which must have been started on this machine.

    Args:
        config: The configuration with the addresses to join.
        states: The parent of all zones' state folders.

    Raises:
        UsageError: No zone recorded in `states` listens at any of the addresses.
    """
    addresses = [parse_address("join", text) for text in config.join]
    damaged = ""
    for folder in zones_of(states):
        try:
            state = folder.read()
        except UsageError as error:
            # Probably an unrelated zone. Mention the error only if no other zone matches.
            damaged = f" ({error.reason})"
            continue
        if state is None or state.config.zone == config.zone:
            continue
        if any(_listens(state, host, port) for host, port in addresses):
            return parse_secret(folder.read_link_secret(), str(folder.path / LINK_SECRET_FILE))
    raise UsageError(
        f"no zone on this machine listens at {', '.join(config.join)}{damaged}",
        remedy="check the address; for a zone on another machine, copy the file "
        f"{LINK_SECRET_FILE} from its state folder and pass it with --secret-file",
    )


def _listens(state: ClusterState, host: str, port: int) -> bool:
    """Return whether local information shows a worker of this cluster at the address."""
    config = state.config
    if config.link_host not in (host, "node"):
        return False
    if config.link_port:
        return config.link_port <= port < config.link_port + config.workers
    if state.local_ray is None:
        return False
    for process in local_ray.processes_of(state.local_ray):
        with contextlib.suppress(psutil.Error):
            for connection in process.net_connections("tcp"):
                if connection.status == psutil.CONN_LISTEN and connection.laddr.port == port:
                    return True
    return False
