"""Systems under `presence experiment --system`: a toy, mute ones, and broken adapters."""

import json
import os
import shlex
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path

import psutil
import pytest
from msgspec.structs import replace

from presence_actors.lab.experiments import real
from presence_actors.lab.experiments.definition import Experiment, Target
from presence_actors.lab.experiments.own_system import own_systems
from presence_actors.lab.experiments.real import adapter
from presence_actors.lab.experiments.real.network import why_unavailable
from presence_actors.lab.experiments.report.files import read_report
from presence_actors.lab.experiments.results import ranked, says_too_little
from presence_actors.lab.experiments.runner import run_trial, trials_of
from presence_actors.lab.experiments.schedule import (
    Action,
    FellBehind,
    Status,
    Stranded,
    StrategyFailed,
    Verb,
)
from presence_actors.lab.experiments.service import measure_service
from presence_actors.lab.experiments.workload import draw_schedule
from tests.command_line import run_here
from tests.integration.machines.conftest import require
from tests.project_files import ROOT

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

TOY = ROOT / "examples/rivals/toy.py"
READY = """echo '{"ready":true}'"""
SERVE = f"{READY}; sleep 600"


def driver(on_action=":", can=()):
    ready = f"echo '{json.dumps({'ready': True, 'can': can})}'" if can else READY
    return f"while read -r line; do case $line in *ping*) {ready};; *) {on_action};; esac; done"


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
    "`serve 0` did not print .* if it needs longer": ("sleep 600", driver()),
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


def short(*faults, **more):
    times = {"duration_ms": 1_000, "fresh_ms": 1_000, "cool_down_ms": 2_000}
    return Experiment(
        topology="custom", faults=faults, users=1, strategies=("ours",), **times | more
    )


def play(path, experiment, *actions):
    """Play only these actions of one user, who starts at the first site."""
    schedule = replace(draw_schedule(experiment, 0), initial=(0,), actions=actions, stranded=())
    return schedule, real.play_system(path, experiment, schedule, lambda *_: None)


def last_words(path, arguments="", **more):
    """Return the standard error of an adapter that exits at once."""
    experiment = replace(
        short("1s cut a", **more), strategies=(), systems=(f"x={path} {arguments}",)
    )
    (trial,) = trials_of(experiment, systems=own_systems(experiment, []))
    return run_trial(trial).run.calls


def test_an_adapter_can_ask_for_more_time_to_start(script, monkeypatch):
    monkeypatch.setattr(adapter, "_START_SECONDS", 2)
    wait = """echo '{"start_s":60}'; sleep 4"""
    path = script("slow", f"{wait}; {SERVE}", f"{wait}; {driver(showing('online'))}")
    _, history = play(path, short("1s cut a"))
    assert history.beliefs == []


def test_a_run_in_which_a_server_is_starved_of_cpu_has_no_result(script):
    busy = f"taskset -c {min(os.sched_getaffinity(0))} sh -c 'while :; do :; done' &"
    serve = f"if [ $2 = 1 ]; then {busy * 4} fi; {SERVE}"
    with pytest.raises(FellBehind, match=r"no result: .* the machine b waited for a CPU"):
        play(script("starved", serve, driver(showing("online"))), short("1s cut a for 30s"))


def test_an_adapter_gets_its_arguments_before_the_verb(script):
    path = script("telling", ":", 'printf "%s\\n" "$1" "$2" "$3" >&2; exit 3')
    assert last_words(path, "--name 'two words'") == ["--name", "two words", "serve"]


def test_an_adapter_is_told_the_deployment(script):
    path = script("telling", 'echo "$PRESENCE_EXPERIMENT" >&2; exit 3', ":")
    (facts,) = last_words(path, sites=4, zones=2, pinned=True)
    assert json.loads(facts) == {"zones": [0, 0, 1, 1], "pinned": True, "grace_s": 15}


def test_an_adapter_gets_our_variables_except_those_of_proxies(script, monkeypatch):
    for name in ("HTTP_PROXY", "https_proxy", "ALL_PROXY", "RIVAL_NOTE"):
        monkeypatch.setenv(name, "http://127.0.0.1:9")
    path = script("telling", "env | grep '127.0.0.1:9$' >&2; exit 3", ":")
    assert last_words(path) == ["RIVAL_NOTE=http://127.0.0.1:9"]


SECOND_DEVICE = Action(500, 0, Verb.SIGN_IN, 1, Status.ONLINE, device=1)


@pytest.mark.parametrize(
    ("fault", "actions", "error"),
    [
        ("1s cut a", [SECOND_DEVICE], r'has second devices, .* "can":\["devices"\]'),
        ("1s kill b for 1s", [], r'has a restart, .* "can":\["restart"\]'),
    ],
    ids=["devices", "restart"],
)
def test_an_adapter_is_not_asked_for_more_than_it_can(script, fault, actions, error):
    with pytest.raises(StrategyFailed, match=error):
        play(script("old", SERVE, driver()), short(fault), *actions)


def test_an_old_adapter_gets_the_orders_of_its_time_and_no_measure_of_service(script, tmp_path):
    noting = driver(f'echo "$line" >> {tmp_path}/orders; {showing("online")}')
    _, history = play(script("old", SERVE, noting), short("1s cut a"))
    order = json.loads((tmp_path / "orders").read_text())
    assert order == {"do": "sign-in", "user": 0, "site": 0, "status": "online"}
    assert history.service is None


def test_a_paused_server_stands_still_and_goes_on(script, tmp_path):
    ticking = f"{READY}; while sleep 0.1; do date +%s.%N >> {tmp_path}/ticks-$2; done"
    play(script("ticking", ticking, driver(showing("online"))), short("1s pause b for 2s"))
    ticks = ((tmp_path / f"ticks-{site}").read_text().split() for site in (0, 1))
    running, paused = (max(b - a for a, b in pairwise(map(float, one))) for one in ticks)
    assert running < 1.5 < paused


@pytest.mark.parametrize("verb", ["kill", "power-off"])
def test_a_restarted_server_has_its_disk_and_gets_a_new_watcher(script, tmp_path, verb):
    counting = f"echo start >> starts; cp starts {tmp_path}/starts-$2; {SERVE}"
    watching = (
        f"""case $line in *'"watch","site":1'*) {showing("away")};; *) {showing("online")};; esac"""
    )
    path = script("counting", counting, driver(watching, can=["restart"]))
    _, history = play(path, short(f"1s {verb} b for 1s"))
    assert [(tmp_path / f"starts-{site}").read_text().count("start") for site in (0, 1)] == [1, 2]
    assert [one.shown for one in history.beliefs if one.site == 1] == [Status.DOUBT, Status.AWAY]


def test_service_is_measured_for_each_device(script):
    serving = """echo '{"user":0,"device":0,"served":true}'"""
    on_action = f"""{showing("online")}; case $line in *'"device":0'*) {serving};; esac"""
    path = script("choosy", SERVE, driver(on_action, can=["devices", "service"]))
    experiment = short("1s cut a for 2s")
    schedule, history = play(path, experiment, replace(SECOND_DEVICE, at_ms=2_000))
    # The first device lacks nothing, and the second the fault's last second.
    expected = {"logins": 1, "served_share": 0, "unserved_s": 0.5}
    assert measure_service(experiment, schedule, history) == expected


def test_a_device_notices_the_loss_of_the_site_that_it_was_sent_to(script, tmp_path):
    elsewhere = """echo '{"user":0,"site":2,"served":true}'"""
    noting = f'echo "$line" >> {tmp_path}/orders; {showing("online")}; {elsewhere}'
    experiment = short("1s power-off c", notice_ms=(1_000, 1_000))
    _, history = play(script("fencing", SERVE, driver(noting, can=["service"])), experiment)
    orders = map(json.loads, (tmp_path / "orders").read_text().splitlines())
    assert [(one["do"], one["site"]) for one in orders] == [("sign-in", 0), ("move", 0)]
    assert history.stranded == (Stranded(1_000, 2_000, 0, 0),)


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


def oracle(can=(), ignored="nothing"):
    """Return a driver that shows each order at both sites at once, and so is never wrong."""
    shown = r"\n".join(rf'{{"site":{site},"user":\1,"shown":"\2"}}' for site in (0, 1))
    rules = (
        f"/ping/c{json.dumps({'ready': True, 'can': can})}",
        f"/{ignored}/d",
        f's/.*"user":([0-9]+).*"status":"([a-z]+)".*/{shown}/',
    )
    return f"{showing('offline', range(20))}; sed -uE " + " ".join(f"-e '{one}'" for one in rules)


@pytest.mark.long
def test_refusing_all_logins_or_reporting_no_leave_does_not_come_first(script, tmp_path):
    refusing = script("refusing", SERVE, oracle(can=["service"]))
    keeping = script("keeping", SERVE, oracle(ignored="sign-off"))
    done = experiment("halves", tmp_path / "out", refusing, keeping, TOY)
    assert done.returncode == 0, done.stderr
    first, *others = ranked(read_report(tmp_path / "out").outcomes)
    assert (first.label, first.median("wrong_actions") > 0) == ("toy", True)
    assert [one.median("wrong_actions") for one in others] == [0, 0]
    by_label = {one.label: one for one in others}
    assert by_label["refusing"].median("served_share") == 0
    assert by_label["keeping"].median("unreported_share") == 100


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
        (f"halves --system {TOY} --on ray", "must be hosts or sim"),
        (f"client-cut --system {TOY}", "leave out --system"),
        ("power-off --on ray", "use --on hosts or --on sim"),
        ("custom --fault '5s pause a' --strategies ttl", "a model has no machine"),
        ("custom --fault '5s delay 9ms uniform' --on ray", "have only fixed ones"),
        ("mine.toml", "cannot name an adapter"),
    ],
    ids=range(9),
)
def test_what_cannot_run_is_refused_before_anything_starts(words, error, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("mine.toml").write_text(f'topology = "halves"\nsystem = "{TOY}"')
    done = run_here("experiment", *shlex.split(words))
    assert (done.returncode, error in done.stderr) == (2, True), done.stderr
