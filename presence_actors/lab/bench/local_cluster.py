"""Runs a cluster on a local Ray for a benchmark, and finds its processes."""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import msgspec

from presence_actors.actors.cluster import Cluster
from presence_actors.actors.local import local_ray
from presence_actors.actors.local.addresses import free_ports
from presence_actors.actors.local.state_folder import StateFolder
from presence_actors.config import ClusterConfig
from presence_actors.lab.bench.meters import Processes
from presence_actors.lab.bench.service import Group

__all__ = ["LocalCluster", "default_config", "running_cluster"]

_ZONE: Final = "bench"
#: Enough for the gateways of every benchmark.
_PORTS: Final = 8
#: Enough to move a million users to other shards.
_START_S: Final = 600.0


class LocalCluster(msgspec.Struct, frozen=True):
    """A running cluster and its Ray."""

    cluster: Cluster
    ray: local_ray.LocalRay

    def ports(self) -> list[int]:
        """Return the gateways' ports, lowest first."""
        return sorted(_port(url) for url in self.cluster.gateway_urls)

    def gateways_at(self, ports: list[int]) -> Processes:
        """Return the processes that serve these ports."""
        described = self.cluster.descriptions()
        return Processes(one.process_id for one in described if one.url and _port(one.url) in ports)

    def groups(self) -> dict[Group, Processes]:
        """Return the processes. "gateways" and "workers" are given only if they share none."""
        described = self.cluster.descriptions()
        actors = {one.process_id for one in described}
        gateways = {one.process_id for one in described if one.url}
        ours = actors | {self.cluster.supervisor_process_id()}
        of_ray = {process.pid for process in local_ray.processes_of(self.ray)} - ours
        # Ray ends its idle workers at any time.
        groups: dict[Group, Processes] = {
            "all": Processes(ours),
            "ray": Processes(of_ray, may_exit=True),
        }
        if workers := actors - gateways:
            groups["gateways"], groups["workers"] = Processes(gateways), Processes(workers)
        return groups


def default_config() -> ClusterConfig:
    """Return the configuration of `running_cluster` without options, apart from its ports."""
    return ClusterConfig(zone=_ZONE)


@contextlib.contextmanager
def running_cluster(
    *,
    gateways: int | None = None,
    token_key: bytes | None = None,
    **options: Any,  # noqa: ANN401
) -> Iterator[LocalCluster]:
    """Run a cluster, and stop it on exit.

    Args:
        gateways: The number of gateways beside two workers, each in its own process. None leaves
            both at the defaults of `presence up`.
        token_key: The key of the clients' tokens. None for development mode.
        options: Further fields of `ClusterConfig`.
    """
    if gateways is not None:
        options |= {"workers": 2, "gateways": gateways}
    config = ClusterConfig(zone=_ZONE, port=free_ports(_PORTS), **options)
    with tempfile.TemporaryDirectory(prefix="presence-bench-") as folder:
        state_dir = Path(folder) / _ZONE
        cluster = Cluster.start(
            config, state_dir=state_dir, token_key=token_key, tied=True, timeout_s=_START_S
        )
        try:
            state = StateFolder(state_dir).read()
            assert state is not None
            assert state.local_ray is not None
            yield LocalCluster(cluster, state.local_ray)
        finally:
            cluster.stop()


def _port(url: str) -> int:
    return int(url.rpartition(":")[2])
