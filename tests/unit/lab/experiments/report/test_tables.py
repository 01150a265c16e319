"""The tables of a comparison and of a sweep: in files, on the terminal, and in a sweep's plot."""

import csv
import re

import pytest
from matplotlib.figure import Figure
from msgspec.structs import replace
from rich.console import Console

from presence_actors.lab.experiments.command import printing
from presence_actors.lab.experiments.definition import Experiment
from presence_actors.lab.experiments.report.files import read_report
from presence_actors.lab.experiments.report.sweep_page import write_sweep
from presence_actors.lab.experiments.report.sweep_plot import sweep_plot
from presence_actors.lab.experiments.report.tables import markdown_table, runs_csv
from presence_actors.lab.experiments.results import Sweep
from presence_actors.lab.experiments.runner import trials_of
from tests.reports import GOLDEN, GOLDEN_V5, with_measures

V5 = read_report(GOLDEN_V5)


def report(*wrong):
    """Return a report of three seeds, in which only `timeout-30s` has wrong actions."""
    rest = {
        "leaves": [4, 5, 6],
        "wait_s": [3.4, 4.6, 9.2],
        "unreported_share": [10, 20, 100],
        "served_share": [60, 100, 100],
        "unserved_s": [2, 2, 2],
        "right_share": [40, 50, 60],
    }
    outcomes = [
        with_measures(V5.outcomes[0], label, wrong_actions=some, **rest)
        for label, some in (("timeout-30s", wrong), ("ours-goodbye", [0, 0, 0]))
    ]
    return replace(V5, experiment=replace(V5.experiment, repeat=3), outcomes=outcomes)


SWEEP = Sweep("actions", {"9/min": report(7, 8, 12), "1/min": report(0, 0, 2)}, "presence again")


@pytest.fixture
def printed(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setattr(printing, "_out", Console(width=80, soft_wrap=True, color_system=None))
    return lambda: capsys.readouterr().out


def test_the_markdown_names_each_report_once_with_its_leaves():
    lines = markdown_table({"a|b": report(7, 8, 12), "old": read_report(GOLDEN)}).decode()

    _, _, first, second, old, *_ = lines.splitlines()
    rest = "4.6 s (3.4-9.2) | 20 % (10-100) | 100 % (60-100) | 2 s | 50 % (40-60) |"
    assert first == rf"| a\|b (15 leaves in 3 runs) | timeout-30s | 8 (7-12) | {rest}"
    assert second == f"|  | ours-goodbye | 0 | {rest}"
    assert old.startswith("| old | ours | not recorded |")


def test_the_csv_has_a_row_for_each_run_and_leaves_out_what_a_report_lacks():
    data = runs_csv("report", {"new": report(7, 8, 12), "old": read_report(GOLDEN)})

    rows = list(csv.DictReader(data.decode().splitlines()))
    cells = [(row["report"], row["system"], row["seed"], row["wrong_actions"]) for row in rows]
    assert len(cells) == 6 + 10
    assert (cells[2], cells[6]) == (("new", "timeout-30s", "2", "12"), ("old", "ours", "7", ""))


def test_the_page_of_a_sweep_links_the_report_of_each_value(tmp_path):
    page = write_sweep(SWEEP, tmp_path, plots=False)

    assert 'href="9-per-min/report.html"' in page.read_text()
    assert {path.name for path in tmp_path.iterdir()} == {"sweep.html", "sweep.csv"}
    assert (tmp_path / "sweep.csv").read_text().splitlines()[1].startswith("9/min,timeout-30s,0,7,")


def test_the_grid_of_a_sweep_keeps_the_order_and_shows_a_rare_wrong_action():
    grid, wrong, _ = axes = Figure().subplots(3)
    for panel, one in zip(sweep_plot(SWEEP).panels, axes, strict=True):
        panel.draw(one)

    assert [tick.get_text() for tick in grid.get_xticklabels()] == ["9/min", "1/min"]
    assert [text.get_text() for text in grid.texts] == ["8", "0-2", "0", "0"]
    zeros = [line.get_xydata()[0] for line in wrong.lines if line.get_linestyle() == "None"]
    assert [y for _, y in zeros] == [0, 0]
    assert zeros[0][0] < 0 < zeros[1][0]


@pytest.mark.parametrize(
    ("values", "places", "label"),
    [
        (["6s", "14s", "20s", "36s"], [0, 0.8, 1.4, 3], "Value"),
        (["1m", "0", "15s"], [2, 0, 0.5], "Value"),
        (["0.1", "0.2", "0.5"], [0, 0.5, 2], "Value"),
        (["10", "100", "100k"], [0, 0.5, 2], "Value (logarithmic)"),
        (["ray", "sim"], [0, 1], "Value"),
    ],
)
def test_the_lines_of_a_sweep_have_their_values_to_scale(values, places, label):
    axes = Figure().subplots()
    sweep_plot(Sweep("value", dict.fromkeys(values, report(0, 0, 0)), "")).panels[1].draw(axes)

    assert ([*axes.get_xticks()], axes.get_xlabel()) == (pytest.approx(places), label)


def test_a_run_that_is_repeated_adds_to_the_work_that_is_left(capsys, monkeypatch):
    monkeypatch.setattr(printing, "_LINE_SECONDS", 0)
    (trial,) = trials_of(Experiment(topology="halves", strategies=("ours",)))
    progress = printing.TrialProgress([trial])

    progress.finish(trial)
    progress.repeat(trial, "it was late")
    progress.wait_for(trial)
    progress.finish(trial)

    assert re.findall(r"\d+%", capsys.readouterr().err) == ["100%", "50%", "100%"]


def test_a_sweep_is_printed_as_one_table(printed):
    printing.print_sweep(SWEEP)

    output = printed()
    assert output.count("┏") == 1
    assert "8 (7-12)" in output
    assert output.endswith("Repeat with: presence again\n")


def test_the_table_for_an_app_fits_a_terminal_without_breaking_a_word(printed):
    printing.print_report(report(7, 8, 12))

    output = printed()
    apps = output[output.rindex("┏") :]
    assert len(apps.splitlines()[0]) <= 80
    assert all(word in apps for word in ("reported", "(3.4-9.2)", "(10-100)"))
    assert "15 leaves" in " ".join(apps.split())
    assert apps.index("ours-goodbye") < apps.index("timeout-30s")
    assert "three machines in one zone" in output
    assert "  13s restart b\n" in output
