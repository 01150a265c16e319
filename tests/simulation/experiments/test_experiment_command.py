"""`presence experiment` from outside: what it prints, writes, and refuses."""

import dataclasses
import json
import os
import re
import shlex
import subprocess
import sys

import pytest
from rich.console import Console

from presence_actors.lab.experiments.command import printing, running
from presence_actors.lab.experiments.report.files import read_report
from presence_actors.lab.experiments.report.study import Study
from presence_actors.lab.experiments.report.wording import CAVEAT
from presence_actors.lab.experiments.topologies import TOPOLOGIES
from tests.command_line import run_here
from tests.project_files import ROOT
from tests.reports import GOLDEN, GOLDEN_V2, GOLDEN_V7, comparison

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

SHORT = ["--users", "20", "--warm-up", "2s", "--for", "15s", "--cool-down", "10s"]


def experiment(*words, cwd, hash_seed=0):
    return subprocess.run(
        [sys.executable, "-m", "presence_actors.cli", "experiment", *words],
        cwd=cwd,
        env={**os.environ, "PYTHONHASHSEED": str(hash_seed), "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )


def row(output, first):
    rows = ([cell.strip() for cell in line.split("│")[1:-1]] for line in output.splitlines())
    return next(cells for cells in rows if cells and cells[0] == first)


@pytest.fixture
def printed(capsys, monkeypatch):
    """Return a function that returns what was printed, in a terminal of 80 columns."""
    monkeypatch.setattr(printing, "_out", Console(width=80, soft_wrap=True, color_system=None))
    return lambda: capsys.readouterr().out


def test_a_verdict_is_printed_with_the_offline_counts_and_the_caveat(printed):
    printing.print_study(Study.of(read_report(GOLDEN_V2)))
    output = printed()
    assert row(output, "ours") == ["ours", "valid", "0", "1.5", "0", "3.5"]
    assert row(output, "gossip-marked")[1:4] == ["–", "0", "2"]
    assert "ours, marked false offline (allowed): a gateway ended the session" in output
    assert output.splitlines().count(CAVEAT) == 1


def test_a_comparison_prints_no_count_that_version_1_lacks(printed):
    study = comparison(old=read_report(GOLDEN), new=read_report(GOLDEN_V2))
    printing.print_study(dataclasses.replace(study, chosen=("marked_false_offlines",)))
    output = printed()
    assert row(output, "ours") == ["ours", "old", "valid", "not recorded"]
    assert CAVEAT in output


@pytest.mark.long
def test_the_line_of_a_report_repeats_it_in_other_processes_and_two_reports_compare(tmp_path):
    (tmp_path / "mine.toml").write_text(
        'topology = "halves"\nrepeat = 2\nstrategies = ["ours", "ttl"]\nttl = "5s"\nusers = 999\n'
    )
    first = experiment("mine.toml", *SHORT, "--jobs", "2", cwd=tmp_path, hash_seed=1)
    assert first.returncode == 0, first.stderr
    assert (row(first.stdout, "ours")[1], row(first.stdout, "ttl 5s")[1]) == ("valid", "–")
    assert "ttl 5s, false offline: the key expired" in first.stdout
    written = (tmp_path / "report-mine/report.json").read_text()
    report = json.loads(written)
    assert report["experiment"]["users"] == 20
    assert [run["seed"] for run in report["outcomes"][0]["runs"]] == [0, 1]

    (tmp_path / "report-halves").mkdir()
    words = shlex.split(report["provenance"]["command"])[2:]
    second = experiment(*words, "--jobs", "1", "--no-plots", cwd=tmp_path, hash_seed=2)
    assert second.returncode == 0, second.stderr
    assert (tmp_path / "report-halves-2/report.json").read_text() == written
    assert {path.parent.name for path in tmp_path.glob("*/*.png")} == {"report-mine"}
    assert f"Made by presence-actors {report['provenance']['release']}" in second.stdout

    both = experiment("compare", "report-mine", "report-halves-2/report.json", cwd=tmp_path)
    assert "The reports have the same parameters." in both.stdout, both.stderr
    assert row(both.stdout, "ttl 5s")[1:3] == ["report-mine", "–"]
    assert (tmp_path / "report-compare/compare.html").exists()


def test_a_sweep_gives_one_table_and_its_histories_can_be_judged_again(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "flap.toml").write_text(
        'faults = ["2s cut a | b for 1s, 9s"]\nstrategies = "ttl"\nttl = "5s"\nusers = 20\n'
    )
    done = run_here("experiment", "flap.toml", "--out", "flap", "--no-plots")
    assert done.returncode == 0, done.stderr
    short, long = (read_report(tmp_path / "flap" / value).outcomes[0] for value in ("1s", "9s"))
    assert short.median("wrong_actions") == 0 < long.median("wrong_actions")
    assert (tmp_path / "flap/sweep.csv").exists()

    for name, rules in (("same", []), ("strict", ["--fresh", "1s"])):
        done = run_here("experiment", "judge", "flap/9s", "--out", name, "--no-plots", *rules)
        assert done.returncode == 0, done.stderr
    same, strict = (read_report(tmp_path / name).outcomes[0] for name in ("same", "strict"))
    assert same == long != strict

    run_here("experiment", "flap.toml", "--out", "flap", "--no-plots", "--no-histories")
    assert "is missing" in run_here("experiment", "judge", "flap/9s").stderr


def test_sets_and_a_list_give_one_table_with_the_measure_of_the_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "grace.toml").write_text(
        'faults = "2s cut a | b for 20s, 30s"\nstrategies = "gossip"\nusers = 30\ncrashes = "80%"\n'
        'measure = "Wait after a broken connection"\n'
        '[sets.usual]\n[sets.short]\ngrace_connection = "5s"\n'
    )
    done = run_here("experiment", "grace.toml", "--out", "grace", "--no-plots", "--jobs", "1")
    assert done.returncode == 0, done.stderr
    usual, short = (read_report(tmp_path / "grace/20s" / name) for name in ("usual", "short"))
    waits = [report.outcomes[0].median("broken_wait_s") for report in (usual, short)]
    assert waits[0] > 15 > waits[1]
    assert row(done.stdout, "gossip") == ["gossip", "20s", "usual", f"{waits[0]:.0f} s"]

    words = shlex.split(re.search("Repeat with: presence (.*)", done.stdout)[1])
    again = run_here(*words, "--out", "again", "--no-plots", "--jobs", "1")
    assert again.stdout.partition("Took")[0] == done.stdout.partition("Took")[0]


def test_wrong_actions_that_break_no_rule_fail_the_command(tmp_path):
    done = run_here("experiment", "judge", str(GOLDEN_V7), "--out", str(tmp_path), "--no-plots")
    assert (done.returncode, row(done.stdout, "ours")[1]) == (1, "acted wrongly")
    assert re.search(r"ours caused \d+ wrong actions without breaking a rule", done.stderr)


def test_a_sweep_says_how_many_runs_it_plans_before_it_prepares_any(monkeypatch):
    monkeypatch.setattr(running, "draw_schedule", lambda *_: sys.exit(3))
    values = ",".join(f"{seconds}s" for seconds in range(1, 2_001))
    done = run_here("experiment", "halves", "--for", values, "--repeat", "1000")
    assert done.stdout == "The sweep has 2,000 values, and plans 14,000,000 runs.\n"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            'faults = """\n10s cut a\n# 20s heal\n20s heal\n\n20s HEAL\n"""',
            "line 6: fault = '20s heal'",
        ),
        (
            'users = 5\nfaults = [\n "5s kill a",\n "9s restart b",\n]',
            "line 4: .*site b is not killed",
        ),
        ('sites = 2\nfault = "5s cut a; 9s cut c"', "line 2: fault = '9s cut c': there are 2"),
        (
            'faults = [\n"5s, 6s cut a for 1s, 2s",\n"9s cut a for 1s, 2s"]',
            "line 3: .*a third list",
        ),
        ('faults = [\n"5s cut a for 1s, 9s every 5s until 1m"]', "line 2: .*shorter than 'every'"),
        ('faults = "5s cut a for 5s"\nfor = "1m"', "--duration has no effect with these faults"),
    ],
)
def test_a_schedule_that_makes_no_sense_names_its_line(tmp_path, text, message):
    (tmp_path / "mine.toml").write_text(text)
    done = run_here("experiment", str(tmp_path / "mine.toml"), "--out", str(tmp_path / "out"))
    assert (done.returncode, bool(re.search(message, done.stderr))) == (2, True), done.stderr
    assert not (tmp_path / "out").exists()


def test_all_names_what_it_leaves_out_and_fails_unless_ours_is_valid(tmp_path, monkeypatch):
    two = {name: TOPOLOGIES[name] for name in ("bridge", "lossy")}
    # First, or the command would import this module with two topologies for all later tests.
    monkeypatch.setattr("presence_actors.lab.experiments.command.printing.TOPOLOGIES", two)
    monkeypatch.setattr("presence_actors.lab.experiments.topologies.TOPOLOGIES", two)
    options = ["--sites", "2", "--loss", "0", "--strategy", "ours", "--jobs", "1", "--no-plots"]
    done = run_here("experiment", "all", *SHORT, *options, "--out", str(tmp_path))
    assert row(done.stdout, "ours")[:3] == ["ours", "lossy", "unknown"]
    assert "Left out: bridge: sites = 2: must be from 3 to 9" in done.stdout
    assert (done.returncode, "nothing was proved" in done.stderr) == (1, True)
    assert ".png" not in (tmp_path / "index.html").read_text()
    assert not [*tmp_path.rglob("*.png")]
    assert (tmp_path / "lossy/report.html").exists()


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("halfs", "did you mean halves?"),
        ("missing.toml", "the experiment file missing.toml cannot be read"),
        ("halves --skew 3s", "drift_ms_max"),
        ("all --skew 3s", "drift_ms_max"),
        ("halves --knob grace", "must be name=duration"),
        ("halves --out taken", "cannot write to taken"),
        ("compare taken", "two or more reports"),
        ("compare taken ./taken", "given twice"),
        ("compare taken missing", "taken"),
        ("halves --strategies ours,missing.py:start", "the strategy missing.py cannot be read"),
        ("halves --strategies lww=missing.py", "the label lww is taken"),
        (f"halves --strategies {'x' * 41}=missing.py", "more than 40 characters"),
        ("halves --trace missing.csv", "the trace missing.csv cannot be read"),
        ("all --trace taken", "found no column for user"),
        ("halves --trace taken --moves 5%", "--moves has no effect with --trace"),
        ("halves --trace-from 5s", "--trace-from has no effect without --trace"),
        ("list --users 5", "takes no arguments"),
        ("custom", "must have a line"),
        ("halves --for 5s,9s --moves 1%,2% --set a", "sweep at most two values at a time"),
        ("halves --set lease=9s", "must be like 'tuned: lease=9s"),
        ("halves --set a --set a", "is given twice"),
        ("halves --set a:lease=9s --knob lease=9s,20s", "lease is a list, and also in the set a"),
        ("halves --measure speed", "is not a measure"),
        ("all --for 5s,9s", "all cannot sweep duration"),
        ("judge taken --users 5", "only --fresh and --ghost-limit"),
    ],
)
def test_bad_input_gets_one_line_and_writes_nothing(tmp_path, monkeypatch, line, message):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "taken").write_text("mine")
    done = run_here("experiment", *line.split())
    assert (done.returncode, done.stderr.count("\n")) == (2, 1), done.stderr
    assert message in done.stderr
    assert [path.read_text() for path in tmp_path.iterdir()] == ["mine"]
