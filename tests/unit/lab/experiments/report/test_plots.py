"""What the plots draw."""

import numpy as np
import pytest
from msgspec.structs import replace

from presence_actors.lab.experiments.fault_lines import read_faults
from presence_actors.lab.experiments.report.files import read_report
from presence_actors.lab.experiments.report.plots import plots_of, styles_of, write_plots
from presence_actors.lab.experiments.report.study import SETS, Kind, Study
from presence_actors.lab.experiments.schedule import Form, Layout
from tests.reports import GOLDEN, GOLDEN_V5, comparison, with_measures

V1, V5 = map(read_report, (GOLDEN, GOLDEN_V5))


def report(*labels, **values):
    """Return a report in which these systems have a run for each value of the measures."""
    return replace(
        V5, outcomes=[with_measures(V5.outcomes[0], label, **values) for label in labels]
    )


def axes_of(study, number=0):
    return plots_of(study)[number].figure.axes


def titles(study):
    return [axes.get_title("left") for axes in axes_of(study)]


@pytest.mark.slow
def test_the_areas_of_beliefs_have_the_counts_of_each_site_over_the_fault():
    series = V1.outcomes[0].runs[0].series

    for site, axes in enumerate(axes_of(Study.of(V1))[:2]):
        fault, present, doubt = (area.get_paths()[0] for area in axes.collections)
        assert tuple(1_000 * fault.get_extents().intervalx) == (V1.fault_ms, V1.heal_ms)
        for index in range(1, len(series.truth) - 1):
            column = [(index * series.step_ms / 1_000 + 1e-6, user + 0.5) for user in range(25)]
            assert present.contains_points(column).sum() == series.present[site][index]
            assert doubt.contains_points(column).sum() == series.doubted[site][index]


def test_the_sites_keep_their_letters_when_one_in_the_middle_is_lost():
    lost = {"layout": Layout(sites=3, form=Form.MACHINES), "faults": read_faults(("3s kill b",), 3)}

    assert titles(Study.of(replace(V1, outcomes=V1.outcomes[:1], **lost))) == ["Site a", "Site c"]


def test_the_time_to_detect_ends_below_all_by_what_was_never_reported():
    (ours,) = V5.outcomes
    runs = [replace(ours.runs[0], waits_ms=some) for some in ([1_000, None], [3_000, 9_000])]

    (axes,) = axes_of(Study.of(replace(V5, outcomes=[replace(ours, runs=runs)])), 1)

    assert list(np.interp([0.5, 2, 5, 99], *axes.lines[0].get_data())) == [0, 25, 50, 75]


def test_twenty_systems_all_look_different():
    labels = ["ours", "gossip", "lww", *map(str, range(17))]

    assert len(set(styles_of(report(*labels, leaves=[1]).outcomes).values())) == 20


def test_a_bar_has_the_median_and_its_interval():
    study = comparison(
        cut=report("x", wrong_actions=[1, 2, 3]), lost=report("x", wrong_actions=[4, 8, 12])
    )

    wrong, _ = axes_of(study)

    assert [bar.get_width() for bar in wrong.patches] == [2, 8]
    assert [list(line.get_segments()[0][:, 0]) for line in wrong.collections] == [[1, 3], [4, 12]]
    assert [label.get_text() for label in wrong.get_yticklabels()] == ["cut", "lost"]


def test_the_time_without_service_is_plotted_if_there_is_any_unless_others_are_chosen():
    def sets(unserved_s, *chosen):
        return Study(Kind.SWEEP, (SETS,), {("a",): report("x", unserved_s=[unserved_s])}, chosen)

    assert titles(sets(0.1)) == ["Wrong actions", "Wait"]
    assert titles(sets(2)) == ["Wrong actions", "Wait", "Without service"]
    assert titles(sets(2, "ghosts")) == ["Ghosts"]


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
def test_a_sweep_has_its_values_to_scale(values, places, label):
    (axes,) = axes_of(Study(Kind.SWEEP, ("value",), {(text,): V5 for text in values}, ("wait_s",)))

    assert ([*axes.get_xticks()], axes.get_xlabel()) == (pytest.approx(places), label)


def test_a_second_list_gives_lines_for_one_system_and_rows_for_several():
    def lines(*labels):
        reports = {
            (f"{cut}s", f"{lease}s"): report(*labels, wait_s=[cut * lease])
            for cut in (2, 1)
            for lease in (10, 100)
        }
        study = Study(Kind.SWEEP, ("duration", "lease"), reports, ("wait_s",))
        return [
            {line.get_label(): [*line.get_ydata()] for line in axes.lines}
            for axes in axes_of(study)
        ]

    assert lines("x") == [{"Lease: 10s": [10, 20], "Lease: 100s": [100, 200]}]
    assert lines("x", "y") == [{"x": waits, "y": waits} for waits in ([10, 20], [100, 200])]


@pytest.mark.slow
def test_a_figure_for_a_paper_has_no_title_or_source_and_repeats_exactly(tmp_path):
    for folder in "ab":
        write_plots(comparison(first=V5, second=V5), tmp_path / folder)

    for name in ("compare.svg", "compare.pdf"):
        assert (tmp_path / "a" / name).read_bytes() == (tmp_path / "b" / name).read_bytes()
    svg = (tmp_path / "a/compare.svg").read_text()
    assert [text in svg for text in ("Wrong actions", "Side by", "commit")] == [True, False, False]
