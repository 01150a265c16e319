"""A short `make rivals`, and the model `ttl` beside the real Redis."""

import subprocess

import pytest
from msgspec.structs import replace

from presence_actors.lab.experiments.real.network import why_unavailable
from presence_actors.lab.experiments.report.files import read_report
from presence_actors.lab.experiments.runner import run_trial, trials_of
from tests.integration.machines.conftest import require, require_programs
from tests.project_files import ROOT

pytestmark = [pytest.mark.sockets, pytest.mark.long, pytest.mark.timeout(1_200)]


@pytest.fixture(scope="module")
def reports(tmp_path_factory):
    require(why_unavailable(as_any_user=True))
    require_programs("npm")
    out = tmp_path_factory.mktemp("rivals")
    command = ["make", "rivals", "CUTS=45s", "LOSS=75s", f"OUT={out}", "ARGS=--repeat=1"]
    subprocess.run(command, cwd=ROOT, check=True)
    assert (out / "trade-off.png").exists()
    return read_report(out / "halves-45s"), read_report(out / "power-off-75s")


def medians(report, key):
    return {one.label: one.median(key) for one in report.outcomes}


def test_a_cut_that_outlasts_a_timeout_causes_wrong_actions_but_none_of_ours(reports):
    wrong = medians(reports[0], "wrong_actions")
    assert wrong["ours"] == 0
    assert min(wrong[label] for label in ("redis", "etcd", "socketio")) > 20


def test_each_rival_is_right_until_the_fault(reports):
    for report in reports:
        for outcome in report.outcomes:
            series = outcome.runs[0].series
            errors = (series.false_offline, series.ghosts, series.stale, *series.doubted)
            assert not any(any(one[: report.fault_ms // series.step_ms]) for one in errors)


def test_users_who_vanish_with_a_machine_are_reported_and_those_who_move_are_not(reports):
    wrong, slowest = (medians(reports[1], key) for key in ("wrong_actions", "longest_leave_s"))
    assert wrong["ours"] == wrong["redis"] == wrong["etcd"] == 0
    assert 15 < slowest["redis"] < 35
    assert 75 < slowest["ours"] < 110


def test_the_model_ttl_predicts_real_redis(reports):
    cut = reports[0]
    (trial,) = trials_of(replace(cut.experiment, strategies=("ttl",), ttl_ms=(30_000,)))
    model = run_trial(trial).run.measures
    for key in ("wrong_actions", "false_offlines", "right_share", "doubt_share", "leave_s"):
        assert model[key] == pytest.approx(medians(cut, key)["redis"], rel=0.2), key
