"""A cluster that an older release has started is refused, but can be inspected and stopped."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from presence_actors.actors.cluster import Cluster
from presence_actors.actors.directory import Seat
from presence_actors.actors.local.state_folder import ClusterState, StateFolder
from presence_actors.config import ClusterConfig
from presence_actors.errors import UsageError


class Older(Cluster):
    """A cluster with a supervisor that has no `settings`, and actors that have no `ask`."""

    def _require(self, _name):
        return object()


def test_the_actors_of_a_release_without_nodes_are_asked_directly(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They have no `ask`, and `presence status` must still inspect them."""
    state = ClusterState(config=ClusterConfig(workers=1), address="", local_ray=None)
    actor = SimpleNamespace(inspect=SimpleNamespace(remote=lambda: "inspection"))
    monkeypatch.setattr(Cluster, "_find", lambda _self, _name: actor)
    monkeypatch.setattr("ray.get", lambda call, **_: call)
    inspections = Cluster(state, StateFolder(tmp_path)).inspect()
    assert inspections == dict.fromkeys(("worker-0", "gateway-0", "gateway-1"), "inspection")


def test_a_cluster_of_an_older_release_is_refused_with_a_remedy(tmp_path: Path) -> None:
    state = ClusterState(config=ClusterConfig(zone="b"), address="", local_ray=None)
    with pytest.raises(UsageError, match=r"older release.*; stop it with: presence down --zone b"):
        Older(state, StateFolder(tmp_path)).settings()
    with pytest.raises(UsageError, match="older release"):
        Older(state, StateFolder(tmp_path)).ask(Seat("b", "gateway", 0), "drain", 1)
