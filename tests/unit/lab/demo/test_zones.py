"""Tests how `presence_actors.lab.demo.zones` names and partitions the zones of a demo."""

import asyncio
import itertools
from pathlib import Path

import pytest

from presence_actors.actors.local.local_ray import LocalRay
from presence_actors.actors.local.state_folder import ClusterState, StateFolder
from presence_actors.config import ClusterConfig
from presence_actors.errors import UsageError
from presence_actors.lab.demo.zones import free_names
from tests.unit.lab.demo.supervised import supervised_show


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


@pytest.mark.parametrize("is_first", [True, False], ids=["before the script's", "during it"])
@pytest.mark.parametrize(("source", "target"), ["ab", "ba"])
def test_a_manual_cut_outlasts_the_script(source, target, is_first, monkeypatch) -> None:
    show, clusters, output = supervised_show()

    async def cut(_span_s: float = 0) -> None:
        clusters[source].cut_zone(target, 2)

    if is_first:
        asyncio.run(cut())
    else:
        monkeypatch.setattr(asyncio, "sleep", cut)
    asyncio.run(show._partition_and_heal(0))
    assert [len(clusters[zone].directory().faults) for zone in (source, target)] == [8, 0]
    assert "holds until you run: presence heal" in output.getvalue()


@pytest.mark.parametrize(
    ("joins_at", "buttons"),
    [
        pytest.param(None, ["join", "cut"], id="never: it cuts, heals and kills"),
        pytest.param(0, ["join", "cut", "kill"], id="before the cut"),
        pytest.param(1, ["join", "heal", "kill"], id="during the cut"),
        pytest.param(2, ["join", "cut", "kill"], id="before the kill"),
    ],
)
async def test_the_automatic_faults_stop_once_the_visitor_acts(joins_at, buttons, monkeypatch):
    show, _, output = supervised_show()
    pauses = itertools.count()

    async def pause(_seconds):
        if next(pauses) == joins_at:
            await show.press("join")

    monkeypatch.setattr(asyncio, "sleep", pause)
    await show._inject_faults()
    await show._look()
    assert show.page_state().buttons == buttons
    assert ("are partitioned" in output.getvalue()) == (joins_at != 0)


async def test_the_page_shows_and_heals_a_cut_from_the_command_line():
    show, clusters, _ = supervised_show()
    clusters["b"].cut_zone("a", 2)
    await show._look()
    assert show.page_state().caption.what == "Partition between zones a and b"
    await show.press("heal")
    assert not clusters["b"].directory().faults
    assert show.page_state().caption.phase == "healed"
