"""Finds the running cluster that `--zone` and `--address` select."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from presence_actors.cli.options.config_file import configured_zone
from presence_actors.config import check_zone

if TYPE_CHECKING:
    from presence_actors.actors.cluster import Cluster


def _zone_or_configured(context: typer.Context, zone: str) -> str:
    source = context.get_parameter_source("zone")
    is_default = source is not None and source.name == "DEFAULT"
    return configured_zone(context.params.get("config")) if is_default else zone


Zone = Annotated[str, typer.Option(help="Zone name of the cluster.", callback=_zone_or_configured)]
Address = Annotated[
    str | None,
    typer.Option(help="Address of a running Ray, HOST:PORT or auto. Default: a local Ray."),
]


def state_dir_of(zone: str) -> Path:
    """Return the state folder of a zone.

    Raises:
        ConfigError: The zone name is invalid.
    """
    from presence_actors.actors.local.state_folder import states_folder

    return states_folder() / check_zone(zone)


def attach(zone: str, address: str | None) -> "Cluster":
    """Connect to the running cluster of a zone."""
    from presence_actors.actors.cluster import Cluster

    return Cluster.attach(zone, state_dir=state_dir_of(zone), address=address)


@contextlib.contextmanager
def attached_to(zone: str) -> Iterator["Cluster"]:
    """Connect to a zone's cluster temporarily: a process can use only one Ray at a time."""
    from presence_actors.actors.cluster import Cluster

    cluster = Cluster.find(zone, state_dir=state_dir_of(zone))
    try:
        cluster.connect()
        yield cluster
    finally:
        cluster.disconnect()
