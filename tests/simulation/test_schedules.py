"""Plans as files: what a seed draws, what a failure prints, and what replays it."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from presence_actors.core.gateway.topics import statuses
from presence_actors.lab.experiments.report.files import read_report
from presence_actors.lab.sim.draw import draw_plan
from presence_actors.lab.sim.plan_file import read_plan, text_of
from tests.command_line import run_here
from tests.project_files import ROOT

pytestmark = pytest.mark.simulation

LOSS = 'sites = 2\nzones = 1\nfaults = ["21s delay 5ms a | b for 1s", "25s cut b for 25s"]\n'


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_a_drawn_plan_is_the_same_after_it_has_been_a_file():
    plans = [draw_plan(seed) for seed in range(150)]
    assert [read_plan(text_of(plan)) for plan in plans] == plans
    fewer = replace(plans[0], people=plans[0].people[:3])
    assert read_plan(text_of(fewer)) == fewer


def test_each_kept_schedule_can_be_read():
    paths = [*ROOT.glob("tests/simulation/schedules/*.toml")]
    assert paths
    assert all(read_plan(path.read_text()).schedule for path in paths)


@pytest.mark.slow
def test_a_failure_prints_the_lines_that_matter_and_they_replay_it(monkeypatch):
    monkeypatch.setattr(statuses.marked, "__code__", (lambda status, _since: status).__code__)
    Path("long.toml").write_text(LOSS)
    first = run_here("sim", "--schedule", "long.toml")
    Path("short.toml").write_text(first.stdout.split("replays them.")[1].split("\n1 seed")[0])
    again = run_here("sim", "--schedule", "short.toml")

    assert [one.text for one in read_plan(Path("short.toml").read_text()).schedule] == [
        "25s cut b for 25s"
    ]
    assert (first.returncode, again.returncode) == (1, 1)
    assert again.stdout.split("# These")[0] == first.stdout.split("# These")[0]


@pytest.mark.slow
def test_the_file_of_a_plan_is_also_an_experiment():
    Path("loss.toml").write_text(text_of(read_plan(LOSS)))
    options = ["--strategies", "ours", "--users", "10", "--no-plots", "--out", "out"]
    done = run_here("experiment", "loss.toml", *options)
    assert done.returncode == 0, done.stderr
    assert read_report(Path("out")).outcomes[0].runs[0].fault_hits > 0


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('faults = ["25s cut a"]', "needs a 'for'"),
        ('faults = ["25s cut d for 5s"]', "only 3 sites"),
        ('faults = ["25s heal"]', "ends no fault here"),
        ('faults = ["25s corrupt a for 5s"]', "as in 'corrupt 2% a'"),
        ('faults = ["25s cut-gateway a for 5s"]', "apart = true"),
        ('faults = ["25s clock +5s a for 5s"]\n[promise]\nguests = 2', "rules out guests"),
        ('faults = ["25s drain b for 5s"]', "needs a pool"),
        ('faults = ["25s delay 9ms uniform a for 5s"]', "fixed or rising"),
        ("faults = []\nsites = 3\nzones = 2", "must divide"),
        ("faults = []\nuser = 3", "unknown field `user`"),
        ("faults = [", "bad.toml"),
    ],
)
def test_a_file_that_cannot_be_played_is_refused_with_the_cause(text, words):
    Path("bad.toml").write_text(text)
    done = run_here("sim", "--schedule", "bad.toml")
    assert (done.returncode, words in done.stderr) == (2, True), done.stderr
