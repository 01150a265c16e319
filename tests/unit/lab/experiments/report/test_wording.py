"""Numbers and parameters as text."""

import pytest
from msgspec.structs import replace

from presence_actors.lab.experiments.definition import Target
from presence_actors.lab.experiments.report.files import read_report
from presence_actors.lab.experiments.report.wording import (
    differing_parameters,
    format_brief,
    format_estimate,
    format_measure,
    format_median,
    format_span,
    layout_text,
    parameters_of,
    place_of,
)
from presence_actors.lab.experiments.results import Estimate
from presence_actors.lab.experiments.schedule import Form, Layout
from tests.reports import GOLDEN, GOLDEN_V5, with_measures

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

    assert differing_parameters([REPORT, other]) == {
        "Clock skew": ["1 s", "0 s"],
        "Commit": [REPORT.provenance.commit, "unknown"],
        "Setting lease": ["default", "20 s"],
    }


def test_a_parameter_without_an_effect_is_no_difference():
    assert not differing_parameters([REPORT, changed(loss=0.5, sites=2)])
    lossy = changed(topology="lossy", loss=0.5)
    assert differing_parameters([REPORT, lossy])["Loss"] == ["–", "50 %"]


def test_no_title_of_a_parameter_is_the_name_of_a_field():
    assert not [title for title in parameters_of(REPORT) if "_" in title or title.islower()]


def test_a_report_says_that_only_ours_ran_on_ray():
    ours, *others = REPORT.outcomes
    report = replace(changed(on=Target.RAY), outcomes=[replace(ours, on=Target.RAY), *others])

    assert place_of(report) == "ours on Ray, the others in virtual time"
    assert place_of(replace(report, outcomes=others)) == "in virtual time"


def test_real_systems_beside_a_simulated_ours_ran_in_namespaces():
    ours, *others = REPORT.outcomes
    report = replace(REPORT, outcomes=[ours, *(replace(one, on=Target.HOSTS) for one in others)])

    assert place_of(report) == (
        "ours in virtual time, the others in network namespaces of one computer"
    )


@pytest.mark.parametrize(
    ("layout", "text"),
    [
        (Layout(sites=6, form=Form.MACHINES, zones=2), "six machines in two zones of three"),
        (Layout(sites=3, form=Form.MACHINES), "three machines in one zone"),
        (Layout(sites=2, form=Form.ZONES, nodes=2), "two zones of two nodes"),
        (Layout(sites=3, form=Form.NODES), "three nodes of one zone"),
    ],
)
def test_a_layout_has_a_name(layout, text):
    assert layout_text(layout) == text


@pytest.mark.parametrize(
    ("key", "values", "text"),
    [
        ("wait_s", [9.54, 12.4, 15.2], "12 s (9.5-15)"),
        ("wait_s", [12.1, 12.2, 12.3], "12 s"),
        ("wrong_actions", [0, 1], "0.5 (0-1)"),
        ("served_share", [0.02, 99.97, 100], "99.9 % (0.1-100)"),
        ("served_share", [None], "–"),
    ],
)
def test_a_brief_value_is_rounded_but_never_to_none_or_all(key, values, text):
    assert format_brief(key, with_measures(REPORT.outcomes[0], "x", **{key: values})) == text


def test_own_faults_differ_by_their_lines_and_not_by_times_that_they_ignore():
    report = read_report(GOLDEN_V5)
    changes = {"warm_up_ms": 1, "duration_ms": 1, "notice_ms": (20_000, 45_000), "pinned": True}
    experiment = replace(report.experiment, faults=("3s kill a",), second_devices=0, **changes)

    assert differing_parameters([report, replace(report, experiment=experiment)]) == {
        "Faults": ["3s kill b; 13s restart b; 16s cut a | c for 4s", "3s kill a"],
        "Users with a second device": ["50 %", "0 %"],
        "Time to notice a stopped site": ["1 to 5 s", "20 to 45 s"],
        "Devices are pinned": ["no", "yes"],
    }
