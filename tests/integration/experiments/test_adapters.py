"""Systems under `presence experiment --system`: a toy, mute ones, and broken adapters."""

import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest
from msgspec.structs import replace

from presence_actors.lab.experiments import real
from presence_actors.lab.experiments.definition import Experiment, Target
from presence_actors.lab.experiments.real import adapter
from presence_actors.lab.experiments.real.network import why_unavailable
from presence_actors.lab.experiments.report.files import read_report
from presence_actors.lab.experiments.results import ranked, says_too_little
from presence_actors.lab.experiments.schedule import StrategyFailed
from presence_actors.lab.experiments.workload import draw_schedule
from tests.command_line import run_here
from tests.integration.machines.conftest import require
from tests.project_files import ROOT

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

TOY = ROOT / "examples/rivals/toy.py"
READY = """echo '{"ready":true}'"""
SERVE = f"{READY}; sleep 600"


def driver(on_action=":"):
    return f"while read -r line; do case $line in *ping*) {READY};; *) {on_action};; esac; done"


def showing(shown, users=range(1)):
    lines = (
        f'{{"site":{site},"user":{user},"shown":"{shown}"}}' for site in (0, 1) for user in users
    )
    return "; ".join(f"echo '{line}'" for line in lines)


@pytest.fixture
def script(tmp_path):
    """Return a function that writes an adapter with a daemon. Check that nothing outlives it."""
    require(why_unavailable())

    def write(name, serve, drive):
        path = tmp_path / name
        path.write_text(
            f"#!/bin/sh\nexport ADAPTER_TEST={tmp_path}; setsid sleep 600 &\n"
            f'if [ "$1" = serve ]; then {serve}; else {drive}; fi\n'
        )
        path.chmod(0o755)
        return path

    yield write
    environments = (one.info["environ"] or {} for one in psutil.process_iter(["environ"]))
    assert str(tmp_path) not in {one.get("ADAPTER_TEST") for one in environments}


BROKEN = {
    "exited with the status 3": ("echo no licence >&2; exit 3", driver()),
    "`serve 0` did not print": ("sleep 600", driver()),
    "`serve .` printed 'Listening'": (f"echo Listening; {SERVE}", driver()),
    "`drive 1` exited with the status 0": (SERVE, driver("exit")),
    "did not answer a ping": (SERVE, driver(f"{showing('online')}; sleep 600")),
    "shown must be one of offline": (SERVE, driver(showing("gone"))),
    "user must be a number from 0 to 0": (SERVE, driver(showing("away", [1]))),
    "a very long line": (SERVE, driver("cat /dev/zero")),
}


@pytest.mark.parametrize("error", BROKEN, ids=range(len(BROKEN)))
def test_a_broken_adapter_gets_an_error_and_no_history(script, monkeypatch, error):
    monkeypatch.setattr(adapter, "_START_SECONDS", 5)
    experiment = Experiment(topology="halves", on=Target.HOSTS, users=1)
    schedule = replace(draw_schedule(experiment, 0), initial=(0,), actions=())
    with pytest.raises(StrategyFailed, match=error) as failure:
        real.play_system(script("broken", *BROKEN[error]), experiment, schedule, lambda *_: None)
    assert failure.value.calls == (["no licence"] if "3" in error else [])


def experiment(topology, out, *systems, prefix=(), options=()):
    words = "--users 20 --actions 12 --crashes 0% --warm-up 1s --for 12s --cool-down 4s --fresh 2s"
    command = [*prefix, sys.executable, "-m", "presence_actors.cli", "experiment", topology]
    command += [*words.split(), "--strategies=", "--no-plots", f"--out={out}", "--jobs=4"]
    command += [*options, *(f"--system={one}" for one in systems)]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.long
def test_a_toy_gets_a_report_in_which_mute_systems_come_last(script, tmp_path):
    assert len(TOY.read_text().splitlines()) < 60
    mute = script("mute", SERVE, driver())
    marks = script("marks", SERVE, f"{showing('marked-offline', range(20))}; {driver()}")
    done = experiment("halves", tmp_path / "out", mute, marks, TOY, script("broken", "exit 3", ":"))
    assert done.returncode == 1
    assert "broken failed in halves with seed 0: the adapter's `serve" in done.stderr
    assert "valid" not in done.stdout
    report = read_report(tmp_path / "out")
    order = ranked(report.outcomes)
    assert [(one.label, says_too_little(one)) for one in order] == [
        ("toy", False),
        ("mute", True),
        ("marks", True),
    ]
    assert order[0].median("wrong_actions") > 0
    assert [one.label for one in report.failures] == ["broken"]


@pytest.mark.long
def test_a_parallel_run_that_falls_behind_runs_again_and_costs_no_result(script, tmp_path):
    orders, toy = tmp_path / "orders", f'{sys.executable} {TOY} "$@"'
    orders.touch()
    noting = script("noting", toy, f"tee -a {orders} | {toy}")
    with ThreadPoolExecutor() as pool:
        run = pool.submit(experiment, "halves", tmp_path / "out", noting, TOY, options=["--for=3s"])
        while '"set"' not in orders.read_text():
            assert not run.done(), run.result().stderr
            time.sleep(0.05)
        every = psutil.process_iter(["cmdline"])
        tee = next(one for one in every if one.info["cmdline"] == ["tee", "-a", str(orders)])
        (player,) = (one for one in tee.parents() if "--multiprocessing-fork" in one.cmdline())
        player.suspend()
        time.sleep(1.5)
        player.resume()
    done = run.result()
    assert done.returncode == 0, done.stderr
    assert done.stderr.count("noting, seed 0 fell behind its schedule, and will run again") == 1
    assert [one.label for one in read_report(tmp_path / "out").outcomes] == ["noting", "toy"]


@pytest.mark.long
def test_a_user_who_is_not_root_can_kill_a_machine_of_the_toy(tmp_path):
    require(why_unavailable(as_any_user=True))
    # This user has no capabilities, but still reads the files of the one who runs the tests.
    not_root = ("unshare", "--user", "--map-user=1000", "--map-group=1000")
    done = experiment("kill", tmp_path, TOY, prefix=not_root)
    assert done.returncode == 0, done.stderr
    (toy,) = read_report(tmp_path).outcomes
    assert (toy.runs[0].fault_hits, len(toy.runs[0].series.present)) == (1, 2)
    assert not says_too_little(toy)
    assert (tmp_path / "histories/toy-0.json").exists()


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("halves --system absent", "the adapter absent cannot be read"),
        ("halves --system mine.toml", "is not executable"),
        (f"halves --system ours={TOY}", "the label ours is taken"),
        (f"halves --system {TOY} --on sim", "must be hosts"),
        (f"client-cut --system {TOY}", "leave out --system"),
        ("power-off --on ray", "must be hosts for power-off"),
        ("kill --strategies ttl", "a model has no machine"),
        ("mine.toml", "cannot name an adapter"),
    ],
    ids=range(8),
)
def test_what_cannot_run_is_refused_before_anything_starts(words, error, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("mine.toml").write_text(f'topology = "halves"\nsystem = "{TOY}"')
    done = run_here("experiment", *words.split())
    assert (done.returncode, error in done.stderr) == (2, True), done.stderr
