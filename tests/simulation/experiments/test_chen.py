"""`examples/chen.py` has the mistakes and the time to detect that the paper derives."""

import runpy

import pytest

from presence_actors.lab.experiments.definition import Experiment
from presence_actors.lab.experiments.own_strategy import own_strategies
from presence_actors.lab.experiments.runner import run_trial, trials_of
from presence_actors.lab.experiments.schedule import Status
from tests.project_files import ROOT

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

CHEN = str(ROOT / "examples/chen.py")


def finished(*faults, **parameters):
    given = {"strategies": (CHEN,), "arguments": ("bound=2s",), "actions": 0} | parameters
    experiment = Experiment(topology="custom", faults=faults, **given)
    (trial,) = trials_of(experiment, own_strategies(experiment))
    return run_trial(trial)


def test_a_point_that_depends_on_both_loss_and_delay_is_within_a_tenth_of_the_formula(tmp_path):
    example = runpy.run_path(CHEN)
    # The next heartbeat is lost, or else later than five times the mean.
    expected = 3_600 * 0.99 * (0.01 + 0.99 * 0.006738)

    rate, _ = rates = example["measure"]((1_100, 1_500), "1h", tmp_path, "--jobs=1")
    example["draw"]((1_100, 1_500), rates, tmp_path / "chen.png")

    assert example["mistakes_per_hour"](1_100) == pytest.approx(expected, rel=0.001)
    assert rate == pytest.approx(expected, rel=0.1)
    assert (tmp_path / "chen.png").exists()


@pytest.mark.parametrize("verb", ["kill", "power-off"])
def test_a_crash_is_detected_when_the_bound_has_passed_since_the_last_heartbeat(verb):
    measures = finished(f"10.3s {verb} b", sites=3, users=60).run.measures
    assert measures["detection_s"] == measures["longest_detection_s"] == 1.7


@pytest.mark.parametrize("is_pinned", [False, True])
@pytest.mark.parametrize("fault", ["10s kill b for 20s", "10s power-off a b for 20s"])
def test_a_site_that_is_down_shows_nothing_and_all_agree_after_its_restart(fault, is_pinned):
    done = finished(fault, users=40, actions=2, pinned=is_pinned, cool_down_ms=60_000)
    at_b = [one for one in done.recording.history.beliefs if one.site == 1]
    assert {one.shown for one in at_b if 10_000 <= one.at_ms < 30_000} == {Status.DOUBT}
    schedule = done.recording.schedule
    last = {one.user: one for one in schedule.actions}
    shown = {one.user: one.shown for one in at_b}
    settled = [one for one in last.values() if one.at_ms < schedule.end_ms - 20_000]
    assert [shown[one.user] for one in settled] == [one.status for one in settled] != []
