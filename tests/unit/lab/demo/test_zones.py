"""Tests how `presence_actors.lab.demo.zones` names and partitions the zones of a demo."""

import asyncio
import io
from pathlib import Path

import pytest
from rich.console import Console

from presence_actors.actors.cluster import Cluster
from presence_actors.actors.control.supervision import Supervision
from presence_actors.actors.local.local_ray import LocalRay
from presence_actors.actors.local.state_folder import ClusterState, StateFolder
from presence_actors.config import ClusterConfig
from presence_actors.errors import UsageError
from presence_actors.lab.demo.show import Plan, Show
from presence_actors.lab.demo.zones import Zones, free_names
from tests.unit.actors.surveys import Zone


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


class Supervised(Cluster):
    """A cluster whose supervisor runs in this process."""

    gateway_urls = ("ws://gateway",)

    def __init__(self, zone: str) -> None:
        config = ClusterConfig(zone=zone)
        super().__init__(ClusterState(config=config, address="", local_ray=None), None)
        self.supervision = Supervision(config, started=0)

    def directory(self):
        return self.supervision.directory

    def inspect(self):
        zone = Zone()
        zone.change("a/w0", faults=self.directory().faults)
        return zone.seats

    def _ask_supervisor(self, method, *arguments):
        return getattr(self.supervision, method)(*arguments)


@pytest.mark.parametrize("is_first", [True, False], ids=["before the script's", "during it"])
@pytest.mark.parametrize(("source", "target"), ["ab", "ba"])
def test_a_manual_cut_outlasts_the_script(source, target, is_first, monkeypatch) -> None:
    clusters = {zone: Supervised(zone) for zone in "ab"}
    plan = Plan(for_s=None, people=1, zones=2, port=0, seed=0, table=False, drama=True)
    output = io.StringIO()
    show = Show(plan, Zones(clusters["a"], [clusters["b"]]), Console(file=output, width=200))

    async def cut(_span_s: float = 0) -> None:
        clusters[source].cut_zone(target, 2)

    if is_first:
        asyncio.run(cut())
    else:
        monkeypatch.setattr(asyncio, "sleep", cut)
    asyncio.run(show._partition_and_heal(0))
    assert [len(clusters[zone].directory().faults) for zone in (source, target)] == [8, 0]
    assert "holds until you run: presence heal" in output.getvalue()
