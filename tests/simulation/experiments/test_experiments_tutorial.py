"""Runs the commands above the tables of docs/experiments.md, and compares the tables."""

import re
from itertools import pairwise

import pytest

from presence_actors.lab.experiments.report.files import read_report
from tests.command_line import run_here
from tests.long_runs import variants
from tests.project_files import ROOT, text_of

pytestmark = [pytest.mark.simulation, pytest.mark.slow]


def table_in(text, border):
    """Return each row as {heading: cell}, joined over the tables. Only its first line counts."""
    lines = [re.split(border, line)[1:-1] for line in text.splitlines() if re.match(border, line)]
    rows = [[cell.strip() for cell in cells] for cells in lines]
    starts = [index for index, cells in enumerate(rows) if cells[0] in ("Strategy", "For an app")]
    joined = {}
    for start, end in pairwise([*starts, len(rows)]):
        body = [cells for cells in rows[start + 1 : end] if cells[0] not in ("", "---")]
        for index, cells in enumerate(body):
            joined.setdefault(index, {}).update(zip(rows[start], cells, strict=True))
    return list(joined.values())


@pytest.fixture
def play(tmp_path, monkeypatch):
    """Return a function that runs the command of a section, and returns both and its output."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "examples").symlink_to(ROOT / "examples")

    def run(step, *options, status=0):
        page = text_of(ROOT / "docs/experiments.md")
        section = page.partition(f"\n## {step}\n")[2].partition("\n##")[0]
        files = re.findall(r"Save this as `([\w.]+)`.*?```toml\n(.*?)```", section, re.DOTALL)
        for name, text in files:
            (tmp_path / name).write_text(text)
        (command,) = re.findall(r"^\$ presence (.*)$", section, re.MULTILINE)
        done = run_here(*command.split(), "--jobs", "1", *options)
        assert done.returncode == status, done.stderr
        return section, done.stdout

    return run


@pytest.mark.parametrize(
    "step",
    variants("Cut two sites apart", "Your own strategy", "Your own trace"),
)
def test_a_step_prints_what_the_tutorial_shows(step, play):
    # Other tests cover the plots, which would take most of the time.
    section, printed = play(step, "--no-plots")
    measures = printed.partition("False offlines (invented")[0]
    shown, printed = table_in(section, r"\|"), table_in(measures, "[│┃]")
    assert [{key: row[key] for key in shown[0]} for row in printed] == shown


@pytest.mark.long
def test_the_models_survive_a_flapping_link_for_the_grace_period_and_ours_always(play, tmp_path):
    play("Ask your own question")
    wrong = {
        value: {one.label for one in report.outcomes if one.median("wrong_actions")}
        for value in ("5s", "15s", "25s", "45s")
        if (report := read_report(tmp_path / "flap" / value))
    }
    models = {"gossip", "ttl 10s", "ttl 30s", "ttl 90s"}
    assert wrong == {"5s": set(), "15s": {"ttl 10s"}, "25s": models, "45s": models}
    assert (tmp_path / "flap/sweep.png").exists()


@pytest.mark.long
def test_the_sets_of_settings_give_the_table_of_the_tutorial(play):
    section, printed = play("Compare sets of settings", "--no-plots", status=1)
    assert table_in(printed, "[│┃]") == table_in(section, r"\|") != []
