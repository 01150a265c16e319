"""The text and the files of the page. `tests/integration/browser` checks its layout."""

import csv
import html
import re

import pytest
from msgspec.structs import replace

from presence_actors.lab.experiments.report.files import encode_report, read_report
from presence_actors.lab.experiments.report.page import write_study
from presence_actors.lab.experiments.report.study import SETS, Kind, Study
from presence_actors.lab.experiments.report.wording import format_median
from presence_actors.lab.experiments.results import MEASURES, REPORT_VERSION
from tests.reports import GOLDEN, GOLDEN_V3, GOLDEN_V4, GOLDEN_V5, GOLDEN_V7, comparison

#: Markup for a browser, and a formula that matplotlib cannot parse.
AWKWARD = '<b title="x">R&D</b> $\\frac$'
V1, V5, V7 = map(read_report, (GOLDEN, GOLDEN_V5, GOLDEN_V7))


@pytest.fixture
def text_of(tmp_path):
    """Return a function that writes a page without plots, and returns the text of a section."""

    def written(study, anchor=None):
        page = write_study(study, tmp_path, plots=False).read_text()
        pattern = f'<section id="{anchor}">.*?</section>' if anchor else "<main>.*"
        part = re.search(pattern, page, re.DOTALL)[0]
        return " ".join(html.unescape(re.sub(r"<[^>]*>", " ", part)).split())

    return written


@pytest.mark.parametrize("version", range(1, REPORT_VERSION + 1))
def test_the_page_shows_all_that_a_report_of_any_version_has(text_of, version):
    report = read_report(GOLDEN.with_name(f"report-v{version}"))

    text = text_of(Study.of(report))

    for key in report.outcomes[0].estimates:
        first = format_median(key, report.outcomes[0])
        assert f"{MEASURES[key].title} {MEASURES[key].meaning} {first}" in text
    for outcome in report.outcomes:
        findings = [*outcome.runs[0].findings, *(outcome.runs[0].marked_findings or ())]
        assert all(found.cause in text and found.example in text for found in findings)
        assert outcome.description in text
    assert all(line in text for line in report.lines)
    assert all(f"SHA-256 of {path}: {sha}" in text for path, sha in report.provenance.files.items())
    assert f"{report.provenance.command} Made by presence-actors" in text
    assert f"{report.provenance.release}, commit {report.provenance.commit}" in text
    assert "Models are not products" in text
    assert not re.findall(r"\bNone\b|\bnan\b|\d\.\d{4}", text)


def test_an_old_report_has_its_intervals_delays_faults_and_runs(text_of):
    text = text_of(Study.of(V1), "details")

    assert "53 ms 1 of 2 runs" in text
    assert "False offlines: 25, in 2 of 2 runs." in text
    assert "During the fault 6.38 to 18.2 s 18 of 51 missed" in text
    assert "Seed 8 valid False offlines: 0 False offlines: 9" in text
    assert "Schedule cut, a ↔ b, from 2 s to 20 s" in text


def test_only_ours_has_a_verdict_and_an_old_report_gets_the_nearest_measures(text_of):
    assert (
        "False offlines Right and certain ours valid 0 50.8 % 45 to 56.6 % gossip – 13.5 9 to 18"
        in (text_of(Study.of(V1), "app"))
    )
    assert "Wrong actions Leave to offline Never" in text_of(
        Study.of(read_report(GOLDEN_V4)), "app"
    )


def test_the_page_has_wrong_actions_in_the_verdict_and_the_wait_by_kind_of_leave(text_of):
    assert "ours acted wrongly" in text_of(Study.of(V7), "app")
    assert re.search(
        r"sign-off .* broken connection .* vanishing ours( [\d.]+ m?s \d+ leaves?){3}$",
        text_of(Study.of(V7), "leaves"),
    )


def test_the_page_shows_a_failure_and_the_trace(text_of):
    text = text_of(Study.of(read_report(GOLDEN_V3)))

    assert "failed phi.py:stop , with seed 7: TypeError" in text
    assert "28 sessions of 20 users, 2 merged" in text
    assert "Crashes" not in text


def test_a_comparison_of_two_versions_invents_no_count(text_of, tmp_path):
    study = comparison(old=V1, new=V5)

    assert "ours old valid 0 not recorded" in text_of(study, "app")
    assert "Parameter old new Topology halves custom" in text_of(study, "differences")
    assert "Details of old What went wrong" in text_of(study)
    rows = list(csv.DictReader((tmp_path / "compare.csv").read_text().splitlines()))
    cells = [(row["report"], row["system"], row["seed"], row["wrong_actions"]) for row in rows]
    assert (len(cells), cells[0]) == (11, ("old", "ours", "7", ""))
    assert cells[-1] == ("new", "ours-quick", "1", "0.0")


def test_a_sweep_links_each_report_and_shows_the_chosen_measures(text_of, tmp_path):
    reports = {("9/min", "slow"): V5, ("9/min", "hasty"): V7}
    study = Study(Kind.SWEEP, ("actions", SETS), reports, ("agree_s",), "presence again")

    assert (
        "System Actions Set of settings Verdict Time to agree ours-quick 9/min slow valid 9.08 s"
        in (text_of(study, "app"))
    )
    assert "Setting lease default 9 s" in text_of(study, "differences")
    assert 'href="./9-per-min/hasty/report.html"' in (tmp_path / "sweep.html").read_text()
    head, first, _ = (tmp_path / "sweep.csv").read_text().splitlines()
    assert head.startswith("value,second_value,system,seed,wrong_actions,")
    assert first.startswith("9/min,slow,ours-quick,1,")


@pytest.mark.slow
def test_a_report_has_its_json_and_two_plots_and_any_text_stays_text(text_of, tmp_path):
    report = replace(V5, description=AWKWARD, outcomes=[replace(V5.outcomes[0], label=AWKWARD)])
    folder = tmp_path / "new"

    page = write_study(Study.of(report), folder)

    plots = {
        f"{name}.{end}" for name in ("beliefs", "time-to-detect") for end in ("png", "svg", "pdf")
    }
    assert {path.name for path in folder.iterdir()} == {"report.html", "report.json", *plots}
    assert (folder / "report.json").read_bytes() == encode_report(report)
    assert "<b title" not in page.read_text()
    assert AWKWARD in text_of(Study.of(report), "app")
