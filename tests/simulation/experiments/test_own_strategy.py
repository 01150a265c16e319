"""`presence experiment` with a user's own files: a strategy, and a trace."""

import hashlib
import re
import shlex
import shutil
from pathlib import Path

import pytest

from presence_actors.lab.experiments.report.files import read_report
from presence_actors.lab.experiments.results import Rule, Verdict
from presence_actors.lab.experiments.strategies import lww
from tests.command_line import run_here
from tests.long_runs import variants
from tests.project_files import ROOT

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

SHORT = "--users 20 --warm-up 2s --for 15s --cool-down 10s"
TEMPLATE = """\
from presence_actors.sim.strategy import Site, Status

class Mine(Site):
    def on_session(self, session):
        {on_session}

    def belief(self, user):
        return {belief}

def start(world):
    return {sites}
"""


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    shutil.copy(ROOT / "examples/phi.py", "phi.py")


def write_mine(**parts):
    defaults = {
        "on_session": "self.publish([session.user])",
        "belief": 'Status.OFFLINE, "it always says so"',
        "sites": "[Mine(world, site) for site in world.sites]",
    }
    Path("Mine.py").write_text(TEMPLATE.format(**defaults | parts))


def run(line, out="out", jobs=1):
    return run_here(
        "experiment", *shlex.split(line), "--no-plots", f"--out={out}", f"--jobs={jobs}"
    )


def test_a_copy_of_lww_that_imports_only_the_public_names_gives_the_same_figures():
    source = Path(lww.__file__).read_text()
    copy = re.sub(r"presence_actors\.lab\.[\w.]+", "presence_actors.sim.strategy", source)
    Path("lww.py").write_text(copy)

    done = run(f"majority --strategies lww,./lww.py:start {SHORT} --actions 10 --skew 2s")

    built_in, own = read_report(Path("out")).outcomes
    assert (done.returncode, own.label, own.verdict) == (0, "lww.py", None)
    assert own.runs[0].findings
    assert own.runs == built_in.runs


@pytest.mark.parametrize("actions", variants(6, 0))
def test_a_strategy_that_always_says_offline_breaks_a_rule_and_has_no_verdict(actions):
    write_mine()

    run(f"halves --strategies Mine.py {SHORT} --actions {actions}")

    (outcome,) = read_report(Path("out")).outcomes
    finding = outcome.runs[0].findings[0]
    assert (outcome.verdict, outcome.runs[0].verdict) == (None, None)
    assert (finding.rule, finding.cause) == (Rule.LOST_UPDATE, "it always says so")
    assert not any(outcome.runs[0].series.present[0])


@pytest.mark.long
@pytest.mark.parametrize(
    ("parts", "error", "call"),
    [
        ({"on_session": "1 / 0"}, "ZeroDivisionError", "line 5, in on_session"),
        ({"on_session": "raise SystemExit(0)"}, "SystemExit: 0", "line 5"),
        ({"on_session": "self.world.at(1, print)"}, "is in the past", "line 5"),
        ({"on_session": "self.world.send((0, 1), [session], print)"}, "bytes-like", "line 5"),
        ({"on_session": "if"}, "SyntaxError: invalid syntax (Mine.py, line 5)", ""),
        ({"belief": '0, "why"'}, "belief must return a Status and a str", ""),
        ({"sites": "[Mine(world, 0)]"}, "a Site for each of world.sites", ""),
    ],
)
def test_an_exception_fails_only_its_strategy(parts, error, call):
    write_mine(**parts)

    done = run(f"halves --strategies Mine.py,lww,phi.py {SHORT}")

    report = read_report(Path("out"))
    assert [one.label for one in report.outcomes] == ["lww", "phi.py"]
    assert [one.label for one in report.failures] == ["Mine.py"]
    assert (done.returncode, error in done.stderr, call in done.stderr) == (1, True, True)


@pytest.mark.long
@pytest.mark.parametrize("what", ["halves", "all"])
def test_no_report_is_written_if_every_strategy_fails(what):
    done = run(f"{what} --strategies phi.py:stop {SHORT} --users 3")

    assert (done.returncode, done.stderr.count("phi.py has no function stop")) == (1, 1)
    assert not Path("out").exists()


@pytest.mark.long
def test_a_strategy_that_fails_in_one_topology_keeps_its_other_results():
    write_mine(sites="[Mine(world, site) for site in (0, 1)]")

    done = run(f"all --strategies Mine.py,gossip {SHORT} --users 3")

    rows = re.findall(r"│ Mine.py +│ (halves|bridge) ", done.stdout)
    assert (done.returncode, rows, "Mine.py failed in " in done.stderr) == (1, ["halves"], True)


@pytest.mark.long
def test_the_line_of_a_report_repeats_a_strategy_and_a_trace_in_other_processes():
    shutil.copy(ROOT / "examples/experiments/sessions.csv", "My sessions.csv")
    with Path("phi.py").open("a") as file:
        file.write("import random\nROUND_MS = random.randrange(500, 900)\n")

    first = run(f"halves --strategies 'ours,φ 8=./phi.py' --trace 'My sessions.csv' {SHORT}")
    report = read_report(Path("out"))
    second = run(report.provenance.command.removeprefix("presence experiment"), "again", jobs=2)

    assert (first.returncode, second.returncode) == (0, 0)
    assert read_report(Path("again")) == report
    assert [(one.label, one.verdict) for one in report.outcomes] == [
        ("ours", Verdict.VALID),
        ("φ 8", None),
    ]
    assert report.outcomes[1].runs[0].findings == []
    assert report.provenance.files == {
        name: hashlib.sha256(Path(name).read_bytes()).hexdigest()
        for name in ("./phi.py", "My sessions.csv")
    }


def test_a_strategy_gets_its_arguments_and_each_value_of_a_list():
    write_mine()
    with Path("Mine.py").open("a") as file:
        file.write("def told(world, **given):\n    raise ValueError(given)\n")

    arguments = "--arguments 'bound=1.5s, 2m' --arguments 'loss=1%; kind=Fast; phi=8'"
    done = run(f"halves --strategies Mine.py:told {arguments} {SHORT}")

    assert "plans 2 runs" in done.stdout
    assert "{'bound': 1500, 'loss': 0.01, 'kind': 'Fast', 'phi': 8}" in done.stderr


def test_a_site_that_restarts_needs_a_method_for_that():
    done = run("custom --fault '2s kill b for 5s' --strategies phi.py --users 5")

    assert (done.returncode, "PhiSite needs on_restart()" in done.stderr) == (1, True)
