"""The benchmark of growth, with tiny clusters."""

import json
import shutil
from statistics import median

import pytest
from msgspec.structs import replace

from presence_actors.lab.bench import growth_simulated
from presence_actors.lab.bench.figures import grid_of, json_of, side_by_side
from presence_actors.lab.bench.growth_real import measure_growth, slowed
from presence_actors.lab.bench.growth_simulated import simulate_growth
from presence_actors.lab.bench.installations import THIS, find_installation
from presence_actors.lab.bench.plan import GrowthPlan
from presence_actors.lab.bench.rooms_load import WrongState
from presence_actors.lab.bench.systems import NODE_REDIS_DAY
from tests.project_files import ROOT

TINY = GrowthPlan(nodes=(2, 3), users=20, friends=10, rate=100, simulated_s=0.15, real_s=0.5)


def ignore(_step):
    pass


@pytest.mark.slow
def test_a_simulated_capacity_follows_from_the_cpu_of_an_event():
    figures = simulate_growth([THIS], replace(TINY, routings=(True,)), ignore)["Ours"]
    found = {one.name.removeprefix("Simulated, homes, "): one.value for one in figures}
    assert found["3 nodes: capacity against two nodes"] == pytest.approx(
        1.5 * found["2 nodes: CPU per event"] / found["3 nodes: CPU per event"]
    )


@pytest.mark.long
def test_a_simulated_cluster_that_loses_changes_gets_no_figures(tmp_path, monkeypatch):
    source, change = growth_simulated._PROGRAM.read_text(), '"set", status=self._status'
    (program := tmp_path / "world.py").write_text(source.replace(change, '"set", status="online"'))
    monkeypatch.setattr(growth_simulated, "_PROGRAM", program)
    with pytest.raises(WrongState):
        simulate_growth([THIS], replace(TINY, nodes=(2,), routings=(False,)), ignore)


@pytest.mark.long
def test_another_checkout_runs_its_own_code(tmp_path):
    for package in ("presence_actors", "crdt"):
        shutil.copytree(ROOT / package, tmp_path / "earlier" / package)
    with (tmp_path / "earlier/presence_actors/__init__.py").open("a") as file:
        file.write(f"\nopen({str(tmp_path / 'imported')!r}, 'w').close()\n")
    plan = replace(TINY, routings=(False,), repeats=2)
    found = simulate_growth([THIS, find_installation(tmp_path / "earlier")], plan, ignore)
    assert (tmp_path / "imported").exists()

    figures = side_by_side(found)
    assert grid_of("", figures).head == ["Figure", "Ours", "earlier", "Ours / earlier"]
    first, *_, last = json.loads(json_of(figures))
    ours, earlier = first["runs"].values()
    assert (first["value"], first["baseline"]) == (median(ours), median(earlier))
    assert first["ratios"] == {"Ours / earlier": [ours[0] / earlier[0], ours[1] / earlier[1]]}
    assert last["name"].endswith("3 nodes: capacity against two nodes of earlier")


@pytest.mark.long
@pytest.mark.ray
@pytest.mark.sockets
def test_real_clusters_end_with_right_checksums_beside_the_baseline():
    if missing := [name for name in ("node", "npm", "redis-server") if not shutil.which(name)]:
        pytest.skip(f"needs {missing}")
    plan = replace(TINY, nodes=(1, 2), routings=(True,))
    found = measure_growth([slowed(THIS, plan), NODE_REDIS_DAY], plan, ignore)
    figures = {one.name: one for one in side_by_side(found)}
    for size in ("1 node", "2 nodes"):
        assert figures[f"Real, homes, {size}: CPU per connect"].ratio > 0
        assert list(figures[f"Real, homes, {size}: requests in batches"].runs) == ["Ours"]
