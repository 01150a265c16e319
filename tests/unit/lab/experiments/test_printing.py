"""The tables and the progress on a terminal of 80 columns."""

import re

import pytest
from msgspec.structs import replace
from rich.console import Console

from presence_actors.lab.experiments.command import printing
from presence_actors.lab.experiments.definition import Experiment
from presence_actors.lab.experiments.report.files import read_report
from presence_actors.lab.experiments.report.study import Kind, Study
from presence_actors.lab.experiments.runner import trials_of
from tests.reports import GOLDEN_V7, with_measures

V7 = read_report(GOLDEN_V7)
_ALIKE = {"leaves": [4, 5, 6], "wait_s": [3.4, 4.6, 9.2], "unreported_share": [10, 20, 100]}
REPORT = replace(
    V7,
    experiment=replace(V7.experiment, repeat=3),
    outcomes=[
        with_measures(V7.outcomes[0], label, wrong_actions=wrong, **_ALIKE)
        for label, wrong in (("timeout-30s", [7, 8, 12]), ("ours-goodbye", [0, 0, 0]))
    ],
)


@pytest.fixture
def printed(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setattr(printing, "_out", Console(width=80, soft_wrap=True, color_system=None))
    return lambda: capsys.readouterr().out


def test_the_tables_for_an_app_fit_without_breaking_a_word(printed):
    printing.print_study(Study.of(REPORT))

    *_, apps, leaves = printed().split("┏")
    assert max(map(len, apps.splitlines())) <= 80
    assert all(word in apps for word in ("actions", "reported", "(3.4-9.2)", "(10-100)"))
    assert apps.index("ours-goodbye") < apps.index("timeout-30s")
    assert all(word in leaves for word in ("sign-off", "connection", "vanishing"))
    assert "15 leaves in 3 runs" in " ".join(leaves.split())


def test_a_sweep_has_a_verdict_in_each_row_and_only_the_chosen_measures(printed):
    reports = {("1m", "9s"): V7, ("1m", "20s"): REPORT}
    printing.print_study(
        Study(Kind.SWEEP, ("for", "lease"), reports, ("wait_s",), "presence again")
    )

    output = printed()
    assert output.count("┏") == 1
    assert re.search(r"│ours +│1m *│9s *│acted *│[\d.]+ s *│\n", output)
    assert output.endswith("Repeat with: presence again\n")


def test_a_run_that_is_repeated_adds_to_the_work_that_is_left(capsys, monkeypatch):
    monkeypatch.setattr(printing, "_LINE_SECONDS", 0)
    (trial,) = trials_of(Experiment(topology="halves", strategies=("ours",)))
    progress = printing.TrialProgress([trial])

    progress.finish(trial)
    progress.repeat(trial, "it was late")
    progress.wait_for(trial)
    progress.finish(trial)

    assert re.findall(r"\d+%", capsys.readouterr().err) == ["100%", "50%", "100%"]
