"""Numbers and parameters as text."""

import pytest
from msgspec.structs import replace

from presence_actors.lab.experiments.definition import Target
from presence_actors.lab.experiments.report.files import read_report
from presence_actors.lab.experiments.report.wording import (
    differing_parameters,
    format_estimate,
    format_measure,
    format_median,
    format_span,
    parameters_of,
    place_of,
)
from presence_actors.lab.experiments.results import Estimate
from tests.reports import GOLDEN

REPORT = read_report(GOLDEN)


def changed(**parameters):
    return replace(REPORT, experiment=replace(REPORT.experiment, **parameters))


@pytest.mark.parametrize(
    ("key", "value", "text"),
    [
        ("agree_s", None, "–"),
        ("agree_s", 0, "0 s"),
        ("agree_s", 0.053, "53 ms"),
        ("agree_s", 0.9996, "1 s"),
        ("agree_s", 1.221, "1.22 s"),
        ("agree_s", 120.4, "120 s"),
        ("false_offlines", 100, "100"),
        ("false_offlines", 13.5, "13.5"),
        ("false_offlines", 123_456, "123,456"),
        ("wrong_share", 0.001, "0.001 %"),
        ("repair_bytes", 999, "999 B"),
        ("repair_bytes", 999_999, "1 MB"),
        ("steady_bytes_per_s", 17_840.2, "17.8 kB/s"),
    ],
)
def test_a_measure_has_three_digits_and_its_unit(key, value, text):
    assert format_measure(key, value) == text


@pytest.mark.parametrize(
    ("low", "high", "text"),
    [(1.2, 1.2, "1.2 s"), (1.1, 1.4, "1.2 s (1.1 to 1.4 s)"), (0.9, 2, "1.2 s (900 ms to 2 s)")],
)
def test_an_estimate_has_its_interval_if_the_runs_differ(low, high, text):
    estimate = Estimate(median=1.2, low=low, high=high, confidence=0.94, runs=5)
    assert format_estimate("agree_s", estimate) == text


@pytest.mark.parametrize(
    ("span_ms", "text"),
    [(0, "0 s"), (200, "200 ms"), (10_001, "10.001 s"), (100_000, "100 s"), (600_000, "10 min")],
)
def test_a_duration_is_never_rounded(span_ms, text):
    assert format_span(span_ms) == text


def test_sites_that_never_agreed_differ_from_a_fault_that_never_ended():
    lww = REPORT.outcomes[-1]
    (run,) = [run for run in lww.runs if run.measures["agree_s"] is None]
    outcome = replace(lww, runs=[run], estimates=lww.estimates | {"agree_s": None})

    assert format_median("agree_s", outcome) == "never agreed"
    assert format_median("agree_s", replace(outcome, runs=[replace(run, agreement_ms=[])])) == "–"


def test_only_the_parameters_that_differ_are_listed():
    other = changed(skew_ms=0, settings={"lease_ms": 20_000})
    other = replace(other, provenance=replace(other.provenance, commit=""))

    assert differing_parameters({"a": REPORT, "b": other}) == {
        "Clock skew": ["1 s", "0 s"],
        "Commit": [REPORT.provenance.commit, "unknown"],
        "Setting lease_ms": ["default", "20 s"],
    }


def test_a_parameter_without_an_effect_is_no_difference():
    assert not differing_parameters({"a": REPORT, "b": changed(loss=0.5, sites=2)})
    lossy = changed(topology="lossy", loss=0.5)
    assert differing_parameters({"a": REPORT, "b": lossy})["Loss"] == ["–", "50 %"]


def test_no_title_of_a_parameter_is_the_name_of_a_field():
    assert not [title for title in parameters_of(REPORT) if "_" in title or title.islower()]


def test_a_report_says_that_only_ours_ran_on_ray():
    ours, *others = REPORT.outcomes
    report = replace(changed(on=Target.RAY), outcomes=[replace(ours, on=Target.RAY), *others])

    assert place_of(report) == "ours on Ray, the others in virtual time"
    assert place_of(replace(report, outcomes=others)) == "in virtual time"
