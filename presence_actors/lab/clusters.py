"""Runs real clusters for the demo, the experiments and the benchmarks, each on a Ray of its own.

A process can be connected to only one Ray at a time. It can therefore control one cluster itself,
and needs a child process for each further one. All stop on exit, and when this process dies.
"""

import contextlib
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor, wait
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from presence_actors.actors.cluster import Cluster
from presence_actors.actors.cluster_process import ClusterProcess
from presence_actors.actors.local import local_ray
from presence_actors.actors.local.addresses import free_ports
from presence_actors.actors.local.state_folder import StateFolder
from presence_actors.config import ClusterConfig

SCRATCH_ZONE: Final = "bench"
#: Enough for the gateways of every benchmark.
_SCRATCH_PORTS: Final = 8
#: Enough to move a million users to other shards.
_SCRATCH_START_S: Final = 600.0
_POLL_S: Final = 0.1


@contextlib.contextmanager
def running_cluster(config: ClusterConfig, states: Path, **options: Any) -> Iterator[Cluster]:  # noqa: ANN401
    """Run a cluster from this process.

    Args:
        config: The cluster's configuration.
        states: The folder that has a state folder for each zone.
        options: Further arguments of `Cluster.start`.
    """
    cluster = Cluster.start(config, state_dir=states / config.zone, tied=True, **options)
    try:
        yield cluster
    finally:
        cluster.stop()


@dataclass(frozen=True)
class Launch:
    """A cluster for a child process, and the surroundings in which it starts."""

    config: ClusterConfig
    environment: Mapping[str, str] = field(default_factory=dict)
    #: Puts the calling thread into the cluster's network namespace.
    entered: Callable[[], contextlib.AbstractContextManager[None]] = contextlib.nullcontext


@contextlib.contextmanager
def running_in_children(
    launches: Sequence[Launch],
    states: Path,
    *,
    progress: Callable[[float], object],
    link_secret: bytes | None = None,
    token_key: bytes | None = None,
    allowed_origins: Sequence[str] = (),
) -> Iterator[list[ClusterProcess]]:
    """Run each cluster from a child process. All start at once.

    Args:
        launches: The clusters; at least one.
        states: The folder that has a state folder for each zone.
        progress: Called periodically with the share that has started. It may raise to abort.

    Raises:
        PresenceError: A cluster could not start. None is left running.
    """
    ending = threading.Event()

    def require_wanted() -> None:
        if ending.is_set():
            raise CancelledError

    def start(launch: Launch) -> ClusterProcess:
        with launch.entered():
            return ClusterProcess.start(
                launch.config,
                state_dir=states / launch.config.zone,
                link_secret=link_secret,
                token_key=token_key,
                allowed_origins=allowed_origins,
                environment=launch.environment,
                progress=require_wanted,
            )

    def stop(starting: Future[ClusterProcess]) -> None:
        if starting.exception() is None:
            starting.result().stop()

    starts: list[Future[ClusterProcess]] = []
    with ThreadPoolExecutor(2 * len(launches)) as pool:
        try:
            starts.extend(pool.submit(start, launch) for launch in launches)
            while pending := wait(starts, _POLL_S).not_done:
                progress(1 - len(pending) / len(starts))
            yield [starting.result() for starting in starts]
        finally:
            ending.set()
            list(pool.map(stop, starts))


@dataclass(frozen=True)
class ScratchCluster:
    """A cluster on free ports, with its state in a temporary folder."""

    cluster: Cluster
    #: The value of PRESENCE_STATE_DIR with which commands find it.
    states: Path

    def gateways(self) -> dict[int, int]:
        """Return {port: the id of the process that serves it}, lowest port first."""
        urls = {one.url: one.process_id for one in self.cluster.descriptions() if one.url}
        return dict(sorted((int(url.rpartition(":")[2]), one) for url, one in urls.items()))

    def process_ids(self) -> set[int]:
        """Return the processes of all actors, with the supervisor."""
        actors = {one.process_id for one in self.cluster.descriptions()}
        return actors | {self.cluster.supervisor_process_id()}

    def ray_process_ids(self) -> set[int]:
        """Return the processes of Ray itself. It ends its idle workers at any time."""
        state = StateFolder(self.states / SCRATCH_ZONE).read()
        if state is None or state.local_ray is None:
            return set()
        return {one.pid for one in local_ray.processes_of(state.local_ray)} - self.process_ids()


@contextlib.contextmanager
def scratch_cluster(
    *,
    token_key: bytes | None = None,
    webhook_key: bytes | None = None,
    **fields: Any,  # noqa: ANN401
) -> Iterator[ScratchCluster]:
    """Run a cluster that cannot collide with another one on this machine.

    Args:
        token_key: The key of the clients' tokens, which need no permissions. None for development
            mode.
        webhook_key: The key that signs webhooks, if `fields` has their URL.
        fields: The fields of `ClusterConfig` that differ from the defaults of `presence up`.
    """
    port = free_ports(_SCRATCH_PORTS)
    fields = {"dev" if token_key is None else "open": True, **fields}
    config = ClusterConfig(zone=SCRATCH_ZONE, port=port, metrics_port=0, **fields)
    with tempfile.TemporaryDirectory(prefix="presence-bench-") as folder:
        states = Path(folder)
        running = running_cluster(
            config, states, token_key=token_key, webhook_key=webhook_key, timeout_s=_SCRATCH_START_S
        )
        with running as cluster:
            yield ScratchCluster(cluster, states)
