"""`presence sim` from outside: what it prints, writes, and refuses."""

import gc
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner

from presence_actors.cli.commands import app
from presence_actors.lab.commits import commit_of
from presence_actors.lab.sim import command
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.command import Summary, replay_command
from presence_actors.lab.sim.draw import Options
from presence_actors.lab.sim.plan import PLAN_VERSION
from presence_actors.lab.sim.scenario import Scenario
from presence_actors.lab.sim.verdict import Outcome, Verdict, Violation
from tests.command_line import run_here

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

ROOT = Path(__file__).parents[2]


def sim(*arguments: str, hash_seed: int = 0) -> subprocess.CompletedProcess[str]:
    """Run `presence sim` in a subprocess."""
    return subprocess.run(
        [sys.executable, "-m", "presence_actors.cli", "sim", *arguments],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": str(hash_seed), "COLUMNS": "200"},
        capture_output=True,
        text=True,
        check=False,
    )


def test_a_seed_gives_one_trace_in_every_process() -> None:
    """The time line and the hash of all frames do not depend on `PYTHONHASHSEED`.

    Invariant A17.
    """
    first, second = (
        sim("--seed", "15", "--people", "6", "--trace", hash_seed=number) for number in (1, 2)
    )
    assert first.returncode == 0, first.stdout + first.stderr
    assert first.stdout == second.stdout
    assert "time line" in first.stdout
    assert "took effect; trace " in first.stdout


@pytest.mark.long
def test_the_results_are_written_to_a_json_file(tmp_path: Path) -> None:
    """The file combines the counts from two parallel processes."""
    file = tmp_path / "sim.json"
    options = ["--seeds", "3", "--jobs", "2", "--scenario", "partition", "--for", "120s"]
    done = sim(*options, "--json", str(file))
    assert done.returncode == 0, done.stdout + done.stderr
    written = json.loads(file.read_text(encoding="utf-8"))
    assert written["seeds"] == 3
    assert written["failures"] == []
    assert written["unknown"] == 0
    assert "cut" in written["faults"]
    assert written["checks"]["false offline, native"] > 0
    assert (written["plan_version"], written["commit"]) == (PLAN_VERSION, commit_of(ROOT))
    assert done.stdout.startswith("3 seeds, 0 failures, 0 unknown, ")
    assert "false offline" not in done.stdout
    assert [(run["seed"], run["outcome"]) for run in written["runs"]] == [
        (seed, "valid") for seed in range(3)
    ]


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["--scenario", "earthquake"], "unknown scenario 'earthquake'"),
        (["--scenario", "partition", "--topology", "islands(40)"], "to islands(8)"),
        (["--topology", "islands(\u00b2)"], "islands"),
        (["--scenario", "lossy", "--topology", "bridge"], "'lossy' cuts no links"),
        (["--topology", "star"], "unknown topology 'star'"),
        (["--scenario", "starts", "--people", "3"], "draws its own cluster"),
        (["--for", "soon"], "--for"),
        (["--for", "60s"], "--for = '60s': must be at least 90s"),
        (["--faults", "one"], "--faults"),
        (["--trace"], "--trace without --seed"),
        (["--json", "no-such-folder/sim.json"], "cannot write no-such-folder/sim.json"),
        (["--json", "."], "cannot write .: Is a directory"),
        (["--seeds-from", "no-such-file"], "cannot read no-such-file"),
        (["--no-app"], "CHANGELOG.md#narrow-a-simulated-run-in-its-schedule"),
    ],
)
def test_invalid_options_are_refused_in_one_line(arguments: list[str], words: str) -> None:
    """The line names the option and the reason, and the status is that of a usage error."""
    done = run_here("sim", *arguments)
    assert done.returncode == 2
    assert done.stdout == ""
    (line,) = done.stderr.splitlines()
    assert words in line


def test_the_replay_line_has_the_options_that_were_given() -> None:
    assert replay_command(1, Options()) == "presence sim --seed 1"
    assert replay_command(1, Options("partition", "islands(3)", faults=(), nodes=False)) == (
        "presence sim --seed 1 --scenario partition --topology 'islands(3)' --faults '' --apart"
    )


def test_the_results_are_printed_even_if_the_file_cannot_be_written() -> None:
    """The disk is full at the end. The exit status differs from that of a violation."""
    done = sim("--seeds", "1", "--scenario", "calm", "--people", "1", "--json", "/dev/full")
    assert done.returncode == 2
    assert done.stdout.startswith("1 seeds, 0 failures")
    last = done.stderr.splitlines()[-1]
    assert last.startswith("presence: cannot write /dev/full: No space left on device")
    assert "Traceback" not in done.stderr


@pytest.mark.parametrize("word", ["bad", "1" * 5_000], ids=["a typo", "too long for int"])
def test_a_file_of_seeds_with_a_bad_line_is_refused_by_its_line(tmp_path: Path, word: str) -> None:
    """A typo must not silently exclude a seed."""
    file = tmp_path / "seeds.txt"
    file.write_text(f"# some\n1 good\n{word} 2\n", encoding="utf-8")
    done = run_here("sim", "--seeds-from", str(file))
    assert done.returncode == 2
    (line,) = done.stderr.splitlines()
    assert f"{file}:3: '{word[:18]}' is not a seed" in line


@pytest.mark.long
def test_runs_without_an_effective_fault_fail(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Scenario, "effects", lambda _: [])
    done = run_here("sim", "--scenario", "lossy", "--seeds", "1", "--for", "90s")
    assert done.returncode == 1
    assert done.stdout.startswith("1 seeds, 0 failures, 1 unknown")
    assert "nothing was proved" in done.stderr


def test_a_failing_seed_is_named_before_the_next_one_runs(monkeypatch, capsys) -> None:
    printed, violation = [], Violation(invariant="stale", at_ms=1, what=[])

    def fail(work) -> Verdict:
        printed.append(capsys.readouterr().err)
        empty = {"virtual_ms": 1, "faults": {}, "trace_hash": "", "looked": {}}
        return Verdict(seed=work[0], outcome=Outcome.INVALID, violation=violation, **empty)

    monkeypatch.setattr(command, "_run_one", fail)
    command._run_all([7, 8], Options(), 1, None)
    assert "seed 7 fails: stale" in printed[1]


def test_progress_fits_into_a_narrow_terminal() -> None:
    """The totals of 10,000 seeds fit next to the bar, the count and the speed."""
    summary = Summary(seeds=10_000, virtual_ms=833 * 3_600_000)
    summary.faults["cut"] = 250_000
    words = f"{'━' * 8} 10000/10000 12.5 seeds/s, {summary.brief}"
    assert summary.brief == "0 failed, 833 h, 250000 faults"
    assert len(words) <= 80


@pytest.mark.long
def test_an_interrupted_run_resumes_from_its_journal(tmp_path: Path) -> None:
    """Seeds in the journal do not run again, but count towards the results."""
    journal, file = str(tmp_path / "journal"), tmp_path / "sim.json"
    options = ["--for", "90s", "--journal", journal, "--json", str(file)]
    assert sim("--seeds", "2", *options).returncode == 0
    first = json.loads(file.read_text(encoding="utf-8"))
    lines = Path(journal).read_text(encoding="utf-8").splitlines()
    assert sim("--seeds", "3", "--jobs", "2", *options).returncode == 0
    second = json.loads(file.read_text(encoding="utf-8"))
    assert second["runs"][:2] == first["runs"]
    assert second["seeds"] == 3
    assert Path(journal).read_text(encoding="utf-8").splitlines()[:-1] == lines
    again = sim("--seeds", "3", "--jobs", "2", *options)
    assert again.returncode == 0, again.stderr
    assert json.loads(file.read_text(encoding="utf-8")) == second


@pytest.mark.long
def test_a_run_leaves_nothing_in_memory() -> None:
    """Worlds are reference cycles that automatic collection never frees during 10,000 seeds."""
    gc.collect()
    before = _worlds()
    gc.disable()
    try:
        done = CliRunner().invoke(app, ["sim", "--seeds", "2", "--for", "90s"])
        assert done.exit_code == 0, done.output
        assert _worlds() == before
    finally:
        gc.enable()


def _worlds() -> int:
    return sum(isinstance(thing, World) for thing in gc.get_objects())
