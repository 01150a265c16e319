"""Finds the running cluster that `--zone` and `--address` select."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from presence_actors.cli.options.config_file import configured_zone
from presence_actors.config import check_zone

if TYPE_CHECKING:
    from presence_actors.actors.cluster import Cluster
    from presence_actors.actors.local.server_process import ServerProcess
    from presence_actors.actors.local.state_folder import StateFolder


def _zone_or_configured(context: typer.Context, zone: str) -> str:
    source = context.get_parameter_source("zone")
    is_default = source is not None and source.name == "DEFAULT"
    return configured_zone(context.params.get("config")) if is_default else zone


Zone = Annotated[
    str, typer.Option(description="Zone name of the cluster.", callback=_zone_or_configured)
]
Address = Annotated[
    str | None,
    typer.Option(description="Address of a running Ray, HOST:PORT or auto. Default: a local Ray."),
]


def state_folder_of(zone: str) -> StateFolder:
    """Return the state folder of a zone.

    Raises:
        ConfigError: The zone name is invalid.
    """
    from presence_actors.actors.local.state_folder import StateFolder, states_folder

    return StateFolder(states_folder() / check_zone(zone))


def server_of(zone: str, address: str | None) -> ServerProcess | None:
    """Return the process of the `presence serve` that these options select, which may be dead."""
    state = state_folder_of(zone).read() if address is None else None
    return None if state is None else state.server


def attach(zone: str, address: str | None) -> Cluster:
    """Connect to the running cluster of a zone."""
    from presence_actors.actors.cluster import Cluster

    return Cluster.attach(zone, state_dir=state_folder_of(zone).path, address=address)


@contextlib.contextmanager
def attached_to(zone: str) -> Iterator[Cluster]:
    """Connect to a zone's cluster temporarily: a process can use only one Ray at a time."""
    from presence_actors.actors.cluster import Cluster

    cluster = Cluster.find(zone, state_dir=state_folder_of(zone).path)
    try:
        cluster.connect()
        yield cluster
    finally:
        cluster.disconnect()


def cluster_secret_keys(folder: StateFolder | None, secret_file: Path | None) -> list[bytes]:
    """Return the keys of the cluster secret in a file, or else in a state folder, if it has one."""
    from presence_actors.actors.local.state_folder import LINK_SECRET_FILE, parse_secret
    from presence_actors.cli.options.table import read_secret
    from presence_actors.links.cluster_secret import ClusterSecret

    if secret_file is not None:
        secret = parse_secret(read_secret(secret_file, "secret-file"), str(secret_file))
    elif folder is not None and (folder.path / LINK_SECRET_FILE).exists():
        secret = parse_secret(folder.read_link_secret(), str(folder.path / LINK_SECRET_FILE))
    else:
        return []
    return [*ClusterSecret.decode(secret).keys]
