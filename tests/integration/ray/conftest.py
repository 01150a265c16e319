"""Fixtures for a real cluster with short timeouts and injectable faults."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from presence_actors.actors.cluster import Cluster
from presence_actors.config import ClusterConfig, Knobs
from presence_actors.errors import Unavailable
from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until

#: Short enough for a test, long enough for two busy cores. A reconnect attempt gets a quarter of
#: the grace period, and may take a second when 200 clients reconnect while a process starts.
SHORT_KNOBS = Knobs(
    heartbeat_ms=1_000,
    client_lease_ms=4_000,
    grace_connection_ms=5_000,
    grace_gateway_ms=8_000,
    gateway_beat_ms=250,
    gateway_lease_ms=2_000,
    unreachable_after_ms=2_000,
    unreachable_ms_max=60_000,
    startup_grace_ms=2_000,
    interest_linger_ms=2_000,
    reconnect_jitter_ms=500,
    reconnect_ms_max=2_000,
)


def start_cluster(state_dir: Path, *, token_key: bytes | None = None, **changes: Any) -> Cluster:
    """Start a cluster with a custom configuration. The caller must `stop` it."""
    settings = {
        "faults": True,
        "homes": False,  # The tests choose their clients' gateways.
        "knobs": SHORT_KNOBS,
        "open" if token_key else "dev": True,
        **changes,
    }
    config = ClusterConfig(**settings)
    port = first_of_free_ports(config.nodes)
    config = msgspec.structs.replace(config, port=port)
    return Cluster.start(config, state_dir=state_dir, token_key=token_key, tied=True)


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Yield the cluster shared by a test module. Tests use the `cluster` fixture instead.

    The scope is the module because a process can be connected to only one Ray at a time, and the
    next module may need a different configuration.
    """
    cluster = start_cluster(tmp_path_factory.mktemp("state"))
    try:
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Iterator[Cluster]:
    """Yield the shared cluster once it is healthy, and remove all faults afterwards."""
    wait_until_healthy(shared_cluster)
    yield shared_cluster
    shared_cluster.heal()


def wait_until_healthy(cluster: Cluster) -> None:
    """Wait until every actor responds, is ready, and has all its links open."""

    def is_whole() -> bool:
        try:
            version = cluster.directory().version
        except Unavailable:
            return False
        inspections = cluster.inspect().values()
        return version > 0 and all(
            inspection is not None
            and inspection.description.directory_version == version
            and all(link.open for link in inspection.links)
            and getattr(inspection.view, "ready", False)
            for inspection in inspections
        )

    until(lambda: is_whole() or None, within_s=40, what="every actor is ready and linked")
