"""Finds the secret for joining other zones, and reports the state of the links to them."""

import contextlib
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import psutil

from presence_actors.actors import local_ray
from presence_actors.actors.directory import Description
from presence_actors.actors.state_folder import LINK_SECRET_FILE, ClusterState, StateFolder
from presence_actors.config import ClusterConfig, parse_address
from presence_actors.errors import ConfigError, PresenceError, UsageError
from presence_actors.links.connection import SeedInfo
from presence_actors.links.handshake import SECRET_SIZE_MIN

#: Permanent refusals. Any other failure, such as a closed port or a timeout, may be temporary.
_FINAL_CODES: Final = frozenset({"version", "cluster", "shards", "proof", "self", "zone"})


def parse_secret(text: bytes, source: str) -> bytes:
    """Parse a link secret from a file's content: hexadecimal, or otherwise raw bytes.

    Raises:
        ConfigError: The secret is too short.
    """
    secret = text.strip()
    with contextlib.suppress(ValueError):
        secret = bytes.fromhex(secret.decode("ascii"))
    if len(secret) < SECRET_SIZE_MIN:
        raise ConfigError(
            "secret-file", source, f"must hold at least {SECRET_SIZE_MIN} bytes of a secret"
        )
    return secret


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


def zones_of(states: Path) -> list[StateFolder]:
    """Return the state folders of all zones on this machine."""
    return [StateFolder(path) for path in sorted(states.glob("*")) if path.is_dir()]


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


class Contact:
    """Combines the workers' reports on the addresses to join. One open link is enough."""

    def __init__(self, config: ClusterConfig, described: Sequence[Description]) -> None:
        self._addresses = [parse_address("join", text) for text in config.join]
        self._seeds: dict[tuple[str, int], list[SeedInfo]] = {one: [] for one in self._addresses}
        for actor in described:
            for seed in actor.seeds:
                self._seeds.setdefault(seed.address, []).append(seed)

    def missing(self) -> dict[str, str]:
        """Return the addresses that no worker has a link to, each with the reason."""
        missing: dict[str, str] = {}
        for (host, port), seeds in self._seeds.items():
            address = f"{host}:{port}"
            if not any(seed.open for seed in seeds):
                reason = next((seed.trouble for seed in seeds if seed.trouble), "no answer")
                missing[address] = reason.removeprefix(f"{address}: ")
        return missing

    def require_not_refused(self) -> None:
        """Check that no joined zone has permanently refused this one.

        Raises:
            UsageError: A zone has refused. The message includes its reason.
        """
        refusal = self._refusal()
        if refusal is not None:
            raise refusal

    def _refusal(self) -> PresenceError | None:
        for (host, port), seeds in self._seeds.items():
            for seed in seeds:
                if not seed.open and seed.code in _FINAL_CODES:
                    return UsageError(f"cannot join {host}:{port}: {seed.trouble}")
        return None
