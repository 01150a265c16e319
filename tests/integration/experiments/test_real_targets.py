"""One short experiment on each real target, beside the simulator."""

import tempfile
from pathlib import Path

import psutil
import pytest

from presence_actors.lab.experiments import real, simulated
from presence_actors.lab.experiments.definition import Experiment, Target
from presence_actors.lab.experiments.judge import judge
from presence_actors.lab.experiments.results import Verdict
from presence_actors.lab.experiments.schedule import Status
from presence_actors.lab.experiments.workload import draw_schedule
from tests.integration.machines.conftest import require

pytestmark = [pytest.mark.ray, pytest.mark.long]


def descendants() -> set[psutil.Process]:
    """Leaves out the helper of `multiprocessing`, which ends with this process."""
    children = psutil.Process().children(recursive=True)
    return {one for one in children if "resource_tracker" not in " ".join(one.cmdline())}


@pytest.mark.parametrize("target", [Target.RAY, Target.HOSTS])
def test_a_partition_with_skewed_clocks_has_the_verdict_of_the_simulator(
    target: Target, monkeypatch: pytest.MonkeyPatch
) -> None:
    experiment = Experiment(
        topology="halves",
        on=target,
        users=40,
        actions=10,
        skew_ms=1_000,
        warm_up_ms=1_000,
        duration_ms=5_000,
        cool_down_ms=10_000,
    )
    require(real.why_left_out(experiment))
    schedule = draw_schedule(experiment, seed=7)
    before = descendants()
    # The paths of Ray's sockets would be too long in `tmp_path`.
    with tempfile.TemporaryDirectory() as folder:
        monkeypatch.setattr(tempfile, "tempdir", folder)
        history = real.play(experiment, schedule, lambda _step, _share: None)
        assert not list(Path(folder).iterdir())
    assert descendants() <= before

    run = judge(experiment, schedule, history)
    expected = judge(experiment, schedule, simulated.play(experiment, schedule, lambda *_: None))
    assert (run.verdict, run.findings) == (expected.verdict, []) == (Verdict.VALID, [])
    assert run.measures["agree_s"] is not None
    assert run.measures["repair_bytes"] > 0
    # Both sides noticed the cut.
    assert {belief.site for belief in history.beliefs if belief.shown is Status.DOUBT} == {0, 1}


@pytest.mark.timeout(400)
def test_a_zone_outlasts_a_pause_and_takes_back_a_machine_that_has_lost_its_power() -> None:
    experiment = Experiment(
        topology="custom",
        faults=("2s pause b for 6s", "12s power-off c for 6s"),
        on=Target.HOSTS,
        strategies=("ours",),
        zones=1,
        users=30,
        actions=4,
        second_devices=0.3,
        cool_down_ms=45_000,
    )
    require(real.why_left_out(experiment))
    schedule = draw_schedule(experiment, seed=7)
    before = descendants()
    history = real.play(experiment, schedule, lambda _step, _share: None)
    assert descendants() <= before

    run = judge(experiment, schedule, history)
    assert (run.verdict, run.findings) == (Verdict.VALID, [])
    assert history.patience_ms == experiment.knobs.lost_grace_ms
    assert run.measures["served_share"] == 100
    doubts = [one.at_ms for one in history.beliefs if (one.site, one.shown) == (0, Status.DOUBT)]
    assert any(2_000 < at_ms < 9_000 for at_ms in doubts)
    sure = [one.at_ms for one in history.beliefs if (one.site, one.shown) == (2, Status.ONLINE)]
    assert not any(12_500 < at_ms < 18_000 for at_ms in sure)
    assert max(sure) > 18_000
