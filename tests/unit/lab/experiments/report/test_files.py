"""The JSON of a report: its format, and the refusal of other files."""

import json

import pytest
from msgspec.structs import replace

from presence_actors.errors import UsageError
from presence_actors.lab.experiments.definition import Strategy
from presence_actors.lab.experiments.report.files import encode_report, read_report, write_file
from presence_actors.lab.experiments.report.histories import read_recording
from presence_actors.lab.experiments.results import REPORT_VERSION, Rule, Verdict
from presence_actors.lab.experiments.runner import judged_again
from tests.reports import GOLDEN, GOLDEN_V2, GOLDEN_V3, GOLDEN_V4, GOLDEN_V5, GOLDEN_V6, GOLDEN_V7

TEXT = (GOLDEN / "report.json").read_bytes()


def edited(change):
    data = json.loads(TEXT)
    change(data)
    return json.dumps(data).encode()


def keeps(new, old):
    """Return whether `new` is `old`, apart from added fields."""
    if isinstance(old, dict):
        return all(key in new and keeps(new[key], value) for key, value in old.items())
    if isinstance(old, list):
        return len(new) == len(old) and all(map(keeps, new, old, strict=False))
    return new == old


@pytest.mark.parametrize("path", [GOLDEN, GOLDEN / "report.json"])
def test_a_report_of_version_1_opens_for_ever(path):
    report = read_report(path)

    ours, gossip, *_ = report.outcomes
    assert (ours.label, ours.verdict) == ("ours", Verdict.VALID)
    assert gossip.runs[0].findings[0].rule is Rule.FALSE_OFFLINE
    assert keeps(json.loads(encode_report(report)), json.loads(TEXT))


def test_a_report_of_version_1_gets_no_counts_that_it_lacks():
    report = read_report(GOLDEN)

    assert report.version == 1
    for outcome in report.outcomes:
        assert "marked_false_offlines" not in outcome.estimates | outcome.runs[0].measures
        assert outcome.runs[0].marked_findings is None


def test_a_report_of_version_2_opens_for_ever():
    report = read_report(GOLDEN_V2)

    marking = next(one for one in report.outcomes if one.strategy is Strategy.GOSSIP_MARKED)
    run = marking.runs[0]
    assert (report.version, marking.verdict) == (2, Verdict.VALID)
    assert run.measures["marked_false_offlines"] == run.marked_findings[0].count > 0
    stored = json.loads((GOLDEN_V2 / "report.json").read_bytes())
    assert keeps(json.loads(encode_report(report)), stored)


def test_a_report_of_version_3_opens_for_ever():
    report = read_report(GOLDEN_V3)

    assert report.version == 3
    assert [(one.label, one.strategy) for one in report.outcomes] == [
        ("ours", Strategy.OURS),
        ("phi", None),
    ]
    assert [(one.label, one.seed) for one in report.failures] == [("phi.py:stop", 7)]
    assert (report.trace.sessions, report.trace.merged) == (28, 2)
    assert list(report.provenance.files) == ["examples/phi.py", report.experiment.trace]
    stored = json.loads((GOLDEN_V3 / "report.json").read_bytes())
    assert keeps(json.loads(encode_report(report)), stored)


@pytest.mark.parametrize(
    ("folder", "version"), [(GOLDEN_V4, 4), (GOLDEN_V5, 5), (GOLDEN_V6, 6), (GOLDEN_V7, 7)]
)
def test_a_report_with_histories_opens_and_is_judged_alike_for_ever(folder, version):
    report = read_report(folder)
    (outcome,) = report.outcomes
    (run,) = outcome.runs

    saved = read_recording(folder, outcome.label, run.seed)
    again = judged_again(outcome, report.experiment, [saved])

    stored = json.loads((folder / "report.json").read_bytes())
    assert report.version == version
    assert keeps(json.loads(encode_report(report)), stored)
    assert keeps(again.runs[0].measures, run.measures)
    assert again.verdict is outcome.shown_verdict
    assert [one.rule for one in again.runs[0].findings] == [one.rule for one in run.findings]


@pytest.mark.parametrize("path", [GOLDEN, GOLDEN_V2, GOLDEN_V3])
def test_a_stored_report_gets_the_share_that_was_right_and_certain(path):
    for outcome in read_report(path).outcomes:
        rest = [100 - r.measures["wrong_share"] - r.measures["doubt_share"] for r in outcome.runs]
        share = outcome.estimates["right_share"]
        assert (share.low, share.high) == pytest.approx((min(rest), max(rest)))


def test_the_current_version_has_a_stored_report():
    assert read_report(GOLDEN.with_name(f"report-v{REPORT_VERSION}")).version == REPORT_VERSION


def test_the_json_has_a_series_on_one_line_and_leaves_text_alone(tmp_path):
    report = replace(read_report(GOLDEN), description="[\n 1,\n 2 ] and [ 3, 4 ]")

    write_file(tmp_path / "report.json", encode_report(report))

    assert read_report(tmp_path) == report
    lines = (tmp_path / "report.json").read_text().splitlines()
    series = next(line for line in lines if '"truth"' in line)
    assert series.endswith("],")


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (b"", "is not the JSON of a report; name a folder"),
        (b"<!doctype html>", "is not the JSON of a report"),
        (b"\x89PNG\r\n", "is not the JSON of a report"),
        (b'{"version": "1.0.0", "name": "an npm package"}', "is not the JSON of a report"),
        (b'{"version": 2}', "is not the JSON of a report"),
        (TEXT[:5_000], r"is damaged \(.*truncated\); run the experiment again"),
        (TEXT.replace(b"halves", b"\xff"), "is damaged"),
        (edited(lambda data: data.pop("layout")), "is damaged .*layout"),
        (edited(lambda data: data["outcomes"].clear()), "is damaged"),
        (edited(lambda data: data["outcomes"][1]["runs"].clear()), "is damaged"),
        (edited(lambda data: data["outcomes"][1]["runs"][0]["series"]["ghosts"].pop()), "damaged"),
        (
            edited(lambda data: data.update(version=REPORT_VERSION + 1, layout="new")),
            f"has version {REPORT_VERSION + 1}, .*; upgrade presence-actors",
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_bad_file_is_refused_in_one_line(tmp_path, data, words):
    (tmp_path / "report.json").write_bytes(data)

    with pytest.raises(UsageError, match=words) as refusal:
        read_report(tmp_path)

    assert str(tmp_path / "report.json") in str(refusal.value)
    assert "\n" not in str(refusal.value)


def test_a_folder_without_a_report_is_refused(tmp_path):
    with pytest.raises(UsageError, match=r"report\.json: No such file .*; name a folder"):
        read_report(tmp_path)


def test_a_failed_write_names_the_file_and_leaves_nothing(tmp_path):
    (tmp_path / "report.html").mkdir()

    with pytest.raises(UsageError, match=r"cannot write .*report\.html: .*--out"):
        write_file(tmp_path / "report.html", b"page")

    assert [path.name for path in tmp_path.iterdir()] == ["report.html"]


def test_a_file_of_gigabytes_is_refused_without_reading_it(tmp_path):
    with (tmp_path / "report.json").open("wb") as file:
        file.truncate(2 * 10**9)
    with pytest.raises(UsageError, match="more than 500 MB"):
        read_report(tmp_path)
