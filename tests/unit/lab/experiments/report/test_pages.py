"""The text and the files of the pages. `tests/integration/browser` checks their layout."""

import html
import re

import pytest
from matplotlib.image import imread
from msgspec.structs import replace

from presence_actors.lab.experiments.report import pages
from presence_actors.lab.experiments.report.files import encode_report, read_report
from presence_actors.lab.experiments.report.pages import (
    write_comparison,
    write_overview,
    write_report,
)
from presence_actors.lab.experiments.report.wording import LIMITS
from presence_actors.lab.experiments.results import MEASURES
from tests.reports import GOLDEN, GOLDEN_V2, GOLDEN_V3, GOLDEN_V4, GOLDEN_V5, PLOTS, quick_report

pytestmark = pytest.mark.slow

#: Markup for a browser, and a formula that matplotlib cannot parse.
AWKWARD = '<b title="x">R&D</b> $\\frac$'
REPORT = replace(read_report(GOLDEN), description=AWKWARD)


def text_of(path, anchor=None):
    """Return the text of a page, or of one of its sections."""
    page = path.read_text()
    part = re.search(f'<section id="{anchor}">.*?</section>' if anchor else "<main>.*", page)[0]
    return " ".join(html.unescape(re.sub(r"<[^>]*>", " ", part)).split())


@pytest.fixture(scope="module")
def page(tmp_path_factory):
    return write_report(REPORT, tmp_path_factory.mktemp("report") / "new", {"playing": 12.345})


@pytest.fixture
def undrawn(monkeypatch):
    """Leave out the plots, which take most of a page's time."""
    monkeypatch.setattr(pages, "publish", lambda *_: "")


def test_the_json_and_a_picture_of_each_plot_are_beside_the_page(page):
    pictures = {f"{name}.{suffix}" for name in PLOTS for suffix in ("png", "svg", "pdf")}

    assert {path.name for path in page.parent.iterdir()} == {page.name, "report.json", *pictures}
    assert page.with_name("report.json").read_bytes() == encode_report(REPORT)
    assert imread(page.with_name("beliefs.png")).shape[1] > 2_000
    assert page.stat().st_size < 1_500_000


def test_the_pages_show_a_failure_the_trace_and_the_hashes(tmp_path, undrawn):
    report = read_report(GOLDEN_V3)

    page = write_report(report, tmp_path, {}, plots=False)
    overview = write_overview([report], {}, tmp_path, plots=False)
    comparison = write_comparison({"old": REPORT, "new": report}, tmp_path)

    assert "phi.py:stop failed With seed 7: TypeError" in text_of(page, "verdicts")
    assert "28 sessions of 20 users, 2 merged" in text_of(page, "schedule")
    for path, sha256 in report.provenance.files.items():
        assert f"SHA-256 of {path}: {sha256}" in text_of(page, "repeat")
        assert sha256[:12] in text_of(comparison, "parameters")
    assert "Crashes" not in text_of(page, "repeat")
    assert text_of(overview, "verdicts").endswith("failed")
    assert text_of(comparison, "verdicts").endswith("phi.py:stop #1 old not run #2 new failed")


def test_only_ours_has_a_verdict(page):
    text = text_of(page, "verdicts")

    assert "ours valid No rule broken in 2 runs" in text
    assert "gossip Wrong actions: not recorded" in text
    assert 'class="badge invalid"' not in page.read_text()


def test_a_verdict_has_the_share_of_doubt_beside_it(page):
    text = text_of(page, "verdicts")

    assert re.search(
        r"ours valid No rule broken in 2 runs In doubt during the fault: [\d.]+ %", text
    )
    assert "not recorded Right and certain during the fault: 75 %" in text


def test_a_report_of_version_1_says_which_counts_it_lacks(page):
    lacking = "Marked not recorded Missed arrivals Unmarked not recorded Marked not recorded"

    assert f"False offlines Unmarked 27 {lacking}" in text_of(page, "verdicts")
    assert "which break no rule ours not recorded gossip not recorded" in text_of(page, "measures")


def test_each_verdict_has_the_present_users_shown_offline_beside_it(tmp_path, undrawn):
    page = write_report(read_report(GOLDEN_V2), tmp_path, {})

    ours, gossip, *_ = text_of(page, "verdicts").split("Ran in virtual time")
    assert "False offlines Unmarked 0 Marked 3 Missed arrivals Unmarked 0 Marked 7" in ours
    assert "False offlines Unmarked 24 Marked 0 Missed arrivals Unmarked 7 Marked 0" in gossip
    assert "ours Marked false offlines (allowed): 3, in 2 of 2 runs. Cause: a gateway" in text_of(
        page, "causes"
    )
    assert "Seed 7 ours valid false offlines: 0 plus marked: 2" in text_of(page, "measures")


def test_a_comparison_of_two_versions_invents_no_count(tmp_path, undrawn):
    page = write_comparison({"old": REPORT, "new": read_report(GOLDEN_V2)}, tmp_path)

    assert (
        "ours #1 old valid false offlines: 0 plus marked: not recorded right and certain: 50.8 % "
        "#2 new valid false offlines: 0 plus marked: 3"
    ) in text_of(page, "verdicts")


def test_every_page_says_that_the_rivals_are_models_and_what_the_judge_misses(
    page, tmp_path, undrawn
):
    overview = write_overview([REPORT], {}, tmp_path)
    comparison = write_comparison({"a": REPORT, "b": REPORT}, tmp_path)

    for one in (page, overview, comparison):
        assert "models, not products" in text_of(one, "verdicts")
        assert all(limit in text_of(one, "limits") for limit in LIMITS.values())


def test_each_finding_has_its_cause_and_an_example(page):
    text = text_of(page, "causes")

    for outcome in REPORT.outcomes:
        assert all(one.cause in text for run in outcome.runs for one in run.findings)
        assert all(f"seed 7: {one.example}" in text for one in outcome.runs[0].findings)


def test_the_measures_have_medians_intervals_and_each_run(page):
    text = text_of(page, "measures")

    assert all(measure.meaning in text for measure in MEASURES.values())
    assert "gossip 13.5 9 to 18" in text
    assert "lww 53 ms 1 of 2 runs" in text
    assert "probability of 50 %" in text
    assert "Seed 8 ours valid" in text


def test_the_page_says_how_to_repeat_the_experiment(page):
    text = text_of(page, "repeat")

    assert REPORT.provenance.command in text
    assert f"commit {REPORT.provenance.commit}" in text
    assert "seeds 7 to 8" in text
    assert "playing 12.3 s" in text


def test_text_is_escaped_and_no_field_is_named(page):
    text = text_of(page)

    assert AWKWARD in text
    assert not re.findall(r"\w+_\w+|\bNone\b|\bnan\b|\d\.\d{4}", text)


def test_the_overview_links_each_topology_and_names_those_left_out(tmp_path):
    page = write_overview([REPORT, quick_report("slow")], {"zone-cut": AWKWARD}, tmp_path)

    verdicts = text_of(page, "verdicts")
    assert "Valid in ours 1 of 1 gossip – ttl 5s –" in verdicts
    assert "gossip false offlines: 27 plus marked: not recorded" in verdicts
    assert "ours not run gossip false offlines: 0 plus marked: 0" in verdicts
    assert re.findall(r'href="([^"]*)/report.html"', page.read_text()) == ["halves", "slow"]
    assert f"zone-cut {AWKWARD}" in text_of(page, "left-out")
    assert page.with_name("overview.png").exists()


def test_an_overview_without_reports_still_gives_the_reasons(tmp_path):
    page = write_overview([], {"halves": "it needs root"}, tmp_path)

    assert "halves it needs root" in text_of(page, "left-out")


def test_a_page_names_its_layout_its_place_and_its_faults(tmp_path):
    page = write_report(read_report(GOLDEN_V5), tmp_path, {}, plots=False)

    text = text_of(page)
    assert "The sites are three machines in one zone. Ran in virtual time. 3s kill b" in text
    assert "Wrong actions per hour Wait Never reported Logins served" in text_of(page, "app")
    assert "Warm-up" not in text


def test_a_report_of_version_4_shows_the_wait_that_it_has(tmp_path):
    page = write_report(read_report(GOLDEN_V4), tmp_path, {}, plots=False)

    assert "System Wrong actions Leave to offline Never reported Right" in text_of(page, "app")
    assert "in network namespaces" in text_of(page)
