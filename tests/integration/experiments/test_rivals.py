"""A short `make rivals`, the model `ttl` beside the real Redis, and what defines each rival."""

import os
import subprocess
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from multiprocessing import get_context

import pytest
from msgspec.structs import replace

from presence_actors.lab.experiments.definition import Experiment
from presence_actors.lab.experiments.own_system import own_systems
from presence_actors.lab.experiments.real.network import why_unavailable
from presence_actors.lab.experiments.report.files import read_report
from presence_actors.lab.experiments.results import Failure
from presence_actors.lab.experiments.runner import run_trial, trials_of
from presence_actors.lab.experiments.schedule import FellBehind
from tests.integration.machines.conftest import require, require_programs
from tests.project_files import ROOT

pytestmark = [pytest.mark.sockets, pytest.mark.long, pytest.mark.timeout(1_800)]


@contextmanager
def with_programs():
    require(why_unavailable())
    with pytest.MonkeyPatch.context() as patch:
        for programs in ROOT.glob("build/rival-programs/*/bin"):
            patch.setenv("PATH", str(programs), prepend=os.pathsep)
        require_programs("etcd", "redis-server")
        yield


@pytest.fixture(scope="module")
def reports(tmp_path_factory):
    require(why_unavailable(as_any_user=True))
    require_programs("npm")
    out = tmp_path_factory.mktemp("rivals")
    command = ["make", "rivals", "ROWS=cut lost-machine", f"OUT={out}", "ARGS=--repeat=1"]
    subprocess.run(command, cwd=ROOT, check=True)
    assert (out / "rivals.png").exists()
    return [
        {path.parent.name: read_report(path) for path in out.glob(f"*/{row}")}
        for row in ("cut", "lost-machine")
    ]


def medians(groups, key):
    return {
        one.label if group == "rivals" else group: one.median(key)
        for group, report in groups.items()
        for one in report.outcomes
    }


def test_a_cut_causes_wrong_actions_in_each_product_and_in_no_guarded_design(reports):
    wrong = medians(reports[0], "wrong_actions")
    assert [wrong.pop(one) for one in ("ours", "ours-tuned", "etcd-five", "etcd-zoned")] == [0] * 4
    assert min(wrong.values()) > 0
    assert min(wrong["redis"], wrong["socketio"]) > 20


def test_each_rival_is_right_until_the_fault(reports):
    for report in (one for groups in reports for one in groups.values()):
        for outcome in report.outcomes:
            series = outcome.runs[0].series
            errors = (series.false_offline, series.ghosts, series.stale, *series.doubted)
            assert not any(any(one[: report.fault_ms // series.step_ms]) for one in errors)


def test_users_who_vanish_with_a_machine_are_reported_and_those_who_move_are_not(reports):
    wrong, slowest = (medians(reports[1], key) for key in ("wrong_actions", "longest_leave_s"))
    # Now and then, a change of status reaches Phoenix's watcher as a leave and a join.
    if wrong.pop("phoenix", 0):
        assert medians(reports[1], "wrong_action_s")["phoenix"] < 0.25
    assert set(wrong.values()) == {0}
    assert all(45 < slowest[one] < 70 for one in ("redis", "etcd-five", "etcd-zoned", "ours-tuned"))
    assert 75 < slowest["ours"] < 110


def test_the_model_ttl_predicts_real_redis(reports):
    cut = replace(
        reports[0]["ours"].experiment,
        strategies=("ttl",),
        ttl_ms=(30_000,),
        systems=(f"{RIVALS}/redis.mjs --ttl 30s",),
    )
    trials = trials_of(cut, systems=own_systems(cut, []))
    with with_programs():
        real, model = (run_trial(one).run.measures for one in trials)
    for key in ("wrong_actions", "false_offlines", "right_share", "doubt_share", "leave_s"):
        assert model[key] == pytest.approx(real[key], rel=0.2), key


# Each rival in two zones of three machines, with second devices.

RIVALS = ROOT / "examples/rivals"
GUARDED = ("fence", "hold")
PLAIN = ("redis --ttl 10s", "etcd --ttl 10s", "socketio")
CUT = "5s cut a b c | d e f for 40s"
LOSS = "5s power-off f"
BROKEN_LINK = "5s cut a | b for 40s"
NO_QUORUM = "5s power-off a b for 30s"
PAUSE = "5s pause a for 30s"
RESTART = "5s kill f for 3s"
RUNS = {
    CUT: (*GUARDED, *PLAIN, "socketio-ask"),
    LOSS: GUARDED,
    BROKEN_LINK: GUARDED,
    NO_QUORUM: GUARDED,
    PAUSE: GUARDED,
    RESTART: (*GUARDED, "redis --ttl 20s", "etcd --ttl 20s", "socketio"),
}


def trial_of(fault, rival):
    name, _, arguments = rival.partition(" ")
    experiment = Experiment(
        topology="custom",
        faults=(fault,),
        sites=6,
        zones=2,
        users=60,
        actions=1,
        second_devices=0.3,
        seed=7,
        duration_ms=40_000,
        cool_down_ms=35_000,
        strategies=(),
        systems=(f"rival={RIVALS / name}.mjs {arguments}",),
    )
    return trials_of(experiment, systems=own_systems(experiment, []))[0]


@pytest.fixture(scope="module")
def installed():
    require_programs("npm")
    if not (RIVALS / "node_modules").exists():
        command = ["npm", "ci"]
        subprocess.run(command, cwd=RIVALS, check=True)


@pytest.fixture(scope="module")
def runs(installed):
    """Return the run of each fault and rival. One that falls behind is repeated alone."""
    keys = [(fault, rival) for fault, rivals in RUNS.items() for rival in rivals]
    with with_programs():
        with ProcessPoolExecutor(7, get_context("spawn")) as pool:
            futures = {key: pool.submit(run_trial, trial_of(*key)) for key in keys}
        found = [
            (
                run_trial(trial_of(*key))
                if isinstance(one.exception(), FellBehind)
                else one.result()
            ).run
            for key, one in futures.items()
        ]
    assert [one for one in found if isinstance(one, Failure)] == []
    return dict(zip(keys, found, strict=True))


@pytest.mark.parametrize("fault", RUNS)
def test_fence_is_never_wrong(runs, fault):
    run = runs[fault, "fence"]
    assert (run.measures["wrong_actions"], run.findings) == (0, [])


def test_fence_moves_the_devices_of_a_minority_and_serves_nobody_without_a_quorum(runs):
    cut, no_quorum = (runs[fault, "fence"].measures for fault in (CUT, NO_QUORUM))
    assert cut["served_share"] == 100
    assert 0 < cut["unserved_s"] < 3
    assert no_quorum["served_share"] < 50
    assert no_quorum["unserved_s"] > 15


@pytest.mark.parametrize("fault", [CUT, BROKEN_LINK, NO_QUORUM, PAUSE, RESTART])
def test_hold_serves_everybody_and_agrees_after_the_fault(runs, fault):
    run = runs[fault, "hold"]
    assert run.measures["served_share"] in (100, None)
    assert run.measures["unserved_s"] < 2
    assert (run.findings, run.fault_hits > 0) == ([], True)


def test_fence_reports_who_vanished_with_a_machine_and_hold_only_goodbyes(runs):
    fence, hold = (runs[LOSS, rival].measures for rival in GUARDED)
    assert (fence["unreported_share"], hold["wrong_actions"]) == (0, 0)
    assert 15 < fence["longest_leave_s"] < 25
    assert 0 < hold["unreported_share"] < 100
    assert hold["longest_leave_s"] < 5


@pytest.mark.parametrize("rival", GUARDED)
def test_a_server_behind_a_broken_link_uses_another_member(runs, rival):
    measures = runs[BROKEN_LINK, rival].measures
    assert measures["unreported_share"] == 0
    assert measures["right_share"] > 90


@pytest.mark.parametrize("rival", PLAIN)
def test_a_plain_timeout_gives_up_the_users_behind_a_cut(runs, rival):
    assert runs[CUT, rival].measures["wrong_actions"] > 20


def test_asking_all_servers_tells_little_in_a_cut(runs):
    assert runs[CUT, "socketio-ask"].measures["doubt_share"] > 50


@pytest.mark.parametrize("rival", RUNS[RESTART])
def test_a_quick_restart_loses_nobody_and_leaves_no_ghost(runs, rival):
    run = runs[RESTART, rival]
    assert (run.findings, run.measures["unreported_share"]) == ([], 0)


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("fence.mjs --lease 20", "--lease must be a time such as 30s"),
        ("fence.mjs --lease 5s", "--lease must be at least 6s"),
        ("fence.mjs --members 4", "--members must be 3 or 5"),
        ("redis.mjs --lease 20s", "Its options, with their defaults: --ttl 30s"),
    ],
    ids=range(4),
)
def test_a_rival_explains_a_bad_argument(installed, words, error):
    command = ["node", *words.split(), "serve", "0", "127.0.0.1"]
    options = {"cwd": RIVALS, "timeout": 30}
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert (done.returncode, error in done.stderr) == (2, True), done.stderr
