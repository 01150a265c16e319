"""Two Ray clusters on this machine that are connected only by peer links."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from presence_actors.actors.cluster import Cluster
from presence_actors.actors.cluster_process import ClusterProcess
from presence_actors.actors.local import local_ray
from presence_actors.actors.local.state_folder import StateFolder
from presence_actors.config import ClusterConfig
from tests.integration.free_ports import first_of_free_ports
from tests.stories.stage import REAL_KNOBS

#: The Ray processes that a cluster cannot run without.
_ESSENTIAL_PROCESSES = ("gcs_server", "raylet")


class TwoZones(NamedTuple):
    """Zone `a`, controlled by this process, and the joined zone `b`, controlled by a child."""

    a: Cluster
    b: ClusterProcess
    states: Path

    def incarnations(self, zone: str) -> dict[str, tuple[str, int]]:
        """Return the incarnation and process id of each actor and each essential Ray process."""
        cluster: Cluster | ClusterProcess = self.a if zone == "a" else self.b
        found = {
            str(actor.name): (str(actor.node), actor.process_id) for actor in cluster.descriptions()
        }
        found["supervisor"] = ("", cluster.supervisor_process_id())
        state = StateFolder(self.states / zone).read()
        assert state is not None
        assert state.local_ray is not None
        for process in local_ray.processes_of(state.local_ray):
            if process.name() in _ESSENTIAL_PROCESSES:
                found[process.name()] = (str(process.create_time()), process.pid)
        assert found.keys() >= set(_ESSENTIAL_PROCESSES)
        return found


@contextmanager
def two_zones(states: Path, *, token_key: bytes | None = None) -> Iterator[TwoZones]:
    """Start both zones with the scenarios' short leases, and stop them on exit."""
    access = {"open" if token_key else "dev": True}
    config = ClusterConfig(
        shards=8,
        port=first_of_free_ports(2),
        faults=True,
        homes=False,
        knobs=REAL_KNOBS,
        **access,
    )
    a = Cluster.start(config, state_dir=states / "a", token_key=token_key, tied=True)
    try:
        config = ClusterConfig(
            zone="b",
            join=a.link_addresses,
            shards=8,
            port=first_of_free_ports(2),
            faults=True,
            homes=False,
            knobs=REAL_KNOBS,
            **access,
        )
        b = ClusterProcess.start(config, state_dir=states / "b", token_key=token_key)
        try:
            yield TwoZones(a, b, states)
        finally:
            b.stop()
    finally:
        a.stop()
