"""Which zones can be retired."""

from pathlib import Path

import pytest

from presence_actors.actors.cluster import Cluster
from presence_actors.actors.directory import Directory
from presence_actors.actors.local.state_folder import ClusterState, StateFolder
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import ZoneId
from presence_actors.core.messages import ZoneReport
from presence_actors.errors import UsageError


class FakeCluster(Cluster):
    """A cluster with a fake supervisor that echoes each call."""

    def ask_supervisor(self, method, *arguments):
        if method == "directory":
            return Directory(retired=("c",), zones=(ZoneReport(ZoneId("b"), 1, []),))
        return [f"{method} {arguments[0]}"]


def test_only_a_known_zone_can_be_retired_or_restored(tmp_path: Path) -> None:
    state = ClusterState(config=ClusterConfig(), address="", local_ray=None)
    cluster = FakeCluster(state, StateFolder(tmp_path))
    for zone in "bc":
        assert cluster.retire_zone(zone) == [f"retire_zone {zone}"]
        assert cluster.restore_zone(zone) == [f"restore_zone {zone}"]
    for act in (cluster.retire_zone, cluster.restore_zone):
        with pytest.raises(UsageError, match="zone a knows no zone zz; choose one of b, c"):
            act("zz")
    with pytest.raises(UsageError, match="cannot retire itself"):
        cluster.retire_zone("a")
