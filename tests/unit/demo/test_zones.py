"""Tests how `presence_actors.demo.zones` names the zones of a demo."""

from pathlib import Path

import pytest

from presence_actors.actors.local_ray import LocalRay
from presence_actors.actors.state_folder import ClusterState, StateFolder
from presence_actors.config import ClusterConfig
from presence_actors.demo.zones import free_names
from presence_actors.errors import UsageError


def _remember(states: Path, zone: str, *, local_ray: LocalRay | None = None) -> None:
    state = ClusterState(config=ClusterConfig(zone=zone), address="", local_ray=local_ray)
    StateFolder(states / zone).write(state)


def test_a_demo_takes_no_name_of_a_cluster_that_runs(tmp_path: Path) -> None:
    """`presence status` keeps showing the user's own zone `a`."""
    assert free_names(tmp_path, 2) == ["a", "b"]
    _remember(tmp_path, "a")
    assert free_names(tmp_path, 2) == ["b", "c"]


def test_the_name_of_a_cluster_whose_ray_is_gone_is_free(tmp_path: Path) -> None:
    """This happens after a reboot, for example."""
    gone = LocalRay(address="", process_id=2**22 + 1, folder="presence-ray-gone")
    _remember(tmp_path, "a", local_ray=gone)
    assert free_names(tmp_path, 2) == ["a", "b"]


def test_a_name_with_an_unreadable_state_file_is_skipped(tmp_path: Path) -> None:
    """The file may be half written, for example. The demo uses the next letter."""
    (tmp_path / "a").mkdir()
    (tmp_path / "a" / "state.json").write_text("{")
    assert free_names(tmp_path, 1) == ["b"]


def test_without_a_free_name_the_error_names_a_remedy(tmp_path: Path) -> None:
    """All letters are taken."""
    for letter in "abcdefghijklmnopqrstuvwxyz":
        _remember(tmp_path, letter)
    with pytest.raises(UsageError, match="presence down"):
        free_names(tmp_path, 2)
