"""What the panels of plots draw."""

from itertools import combinations
from math import dist
from xml.etree import ElementTree as ET

import numpy as np
import pytest
from matplotlib.figure import Figure
from matplotlib.patches import FancyArrowPatch, Polygon, Rectangle
from msgspec.structs import replace

from presence_actors.lab.experiments.definition import Strategy
from presence_actors.lab.experiments.fault_lines import read_faults
from presence_actors.lab.experiments.report.figures import Plot, publish, styles_of
from presence_actors.lab.experiments.report.files import read_report
from presence_actors.lab.experiments.report.panels import NO_HEAL
from presence_actors.lab.experiments.report.plots import comparison_plots, plots_of, schedule_plot
from presence_actors.lab.experiments.report.trade_off import trade_off_plot
from presence_actors.lab.experiments.schedule import Form, Layout
from tests.reports import GOLDEN, GOLDEN_V2, GOLDEN_V5, quick_report, with_measures

REPORT = read_report(GOLDEN)
V5 = read_report(GOLDEN_V5)
PLOTS = {plot.name: plot for plot in plots_of(REPORT)}


def drawn(panel):
    axes = Figure().add_subplot()
    panel.draw(axes)
    return axes


def texts(axes):
    return [text.get_text().strip() for text in axes.texts]


def test_the_areas_of_beliefs_have_the_counts_of_each_site():
    series = REPORT.outcomes[0].runs[0].series
    axes = drawn(PLOTS["beliefs"].panels[0])

    areas = [patch.get_path() for patch in axes.patches if isinstance(patch, Polygon)]
    assert len(areas) == 4
    for site, (present, doubt) in enumerate((areas[:2], areas[2:])):
        floor = present.vertices[:, 1].min()
        for index in range(1, len(series.truth) - 1):
            column = [(index * series.step_ms + 0.01, floor + user + 0.5) for user in range(25)]
            assert present.contains_points(column).sum() == series.present[site][index]
            assert doubt.contains_points(column).sum() == series.doubted[site][index]


def test_a_curve_has_its_series_and_the_fault_is_shaded():
    axes = drawn(PLOTS["false-offlines"].panels[0])

    curves = {line.get_label(): list(line.get_ydata()) for line in axes.lines}
    assert curves == {one.label: one.runs[0].series.false_offline for one in REPORT.outcomes}
    (shade,) = axes.collections[0].get_paths()
    assert tuple(shade.get_extents().intervalx) == (REPORT.fault_ms, REPORT.heal_ms)


def test_no_two_curves_have_their_markers_at_the_same_time():
    axes = drawn(PLOTS["ghosts"].panels[0])

    marked = [line for line in axes.lines if line.get_marker()]
    places = [index for line in marked for index in line.get_markevery()]
    assert len({line.get_marker() for line in marked}) == len(REPORT.outcomes)
    assert len(set(places)) == len(places)


def test_a_bar_has_the_median_and_the_colour_of_its_strategy():
    estimates = [outcome.estimates["agree_s"] for outcome in REPORT.outcomes]
    axes = drawn(PLOTS["agreement"].panels[1])

    assert [bar.get_width() for bar in axes.patches] == [one.median for one in estimates]
    assert texts(axes) == ["1.22 s", "603 ms", "154 ms", "149 ms", "53 ms, 1 of 2 runs"]
    assert [list(line.get_xdata()) for line in axes.lines] == [
        [one.low, one.high] for one in estimates if one.low < one.high
    ]
    colours = [bar.get_facecolor() for bar in axes.patches]
    assert len(set(colours)) == len(colours)
    assert colours == [bar.get_facecolor() for bar in drawn(PLOTS["repair"].panels[1]).patches]


def test_the_plots_have_the_marked_false_offlines_or_say_that_a_report_lacks_them():
    plots = {plot.name: plot for plot in plots_of(read_report(GOLDEN_V2))}

    assert plots["beliefs"].panels[0].subtitle == "False offlines: 0, plus marked: 2"
    assert texts(drawn(plots["false-offlines"].panels[2]))[:3] == ["1.5", "0", "2"]
    assert PLOTS["beliefs"].panels[0].subtitle.endswith("plus marked: not recorded")
    assert set(texts(drawn(PLOTS["false-offlines"].panels[2]))) == {"not recorded"}


def test_many_variants_of_a_strategy_all_look_different():
    ttl = REPORT.outcomes[2]

    styles = styles_of(replace(ttl, label=f"ttl {seconds}s") for seconds in range(8)).values()

    assert len({one.colour for one in styles}) == len({one.marker for one in styles}) == 8


def test_agreement_reaches_all_users_when_the_slowest_run_does():
    curve = drawn(PLOTS["agreement"].panels[0]).lines[0]

    slowest_s = max(run.measures["agree_s"] for run in REPORT.outcomes[0].runs)
    times, shares = np.array(curve.get_data())
    assert list(shares == 100) == list(times >= slowest_s)


def test_repair_has_a_mark_for_each_run():
    axes = drawn(PLOTS["repair"].panels[0])

    runs = REPORT.outcomes[0].runs
    expected = [[run.changed_users, run.measures["repair_bytes"]] for run in runs]
    assert np.allclose(axes.lines[0].get_xydata(), expected)


def test_equal_repairs_do_not_hide_each_other():
    twins = [replace(REPORT.outcomes[0], label=label, strategy=None) for label in "abc"]
    plot = next(one for one in plots_of(replace(REPORT, outcomes=twins)) if one.name == "repair")

    axes = drawn(plot.panels[0])

    pixels = [axes.transData.transform(line.get_xydata()[0]) for line in axes.lines]
    assert min(dist(*pair) for pair in combinations(pixels, 2)) > 9


@pytest.mark.slow
def test_a_panel_with_nothing_to_show_says_why():
    plots = plots_of(quick_report("never-heal", users=1, actions=0))

    said = {panel.title: texts(drawn(panel)) for plot in plots for panel in plot.panels}
    for title in ("Agreement", "Time to agree", "Repair by difference", "Repair", "After the heal"):
        assert said[title] == [NO_HEAL]
    assert said["Shown after leaving"] == ["None at any time."]
    assert said["During the fault"] == ["No change reached\nanother site."]


@pytest.mark.parametrize(
    ("topology", "sites", "lanes", "impaired"),
    [
        ("halves", 4, ["a,b ↔ c,d"], 4),
        ("majority", 9, ["a–e ↔ f–i"], 20),
        ("islands", 3, ["all links"], 3),
        ("bridge", 3, ["a ↔ c"], 1),
        ("one-way", 3, ["c → a,b"], 2),
        ("flapping", 2, ["a ↔ b"], 1),
        ("lossy", 3, ["all links"], 3),
        ("gateway-cut", 2, ["site b"], 1),
        ("client-cut", 2, ["site b"], 0),
        ("staged-heal", 3, ["a ↔ b", "a ↔ c", "b ↔ c"], 3),
    ],
)
def test_the_schedule_shows_the_links_that_a_fault_affects(topology, sites, lanes, impaired):
    diagram, faults, _ = schedule_plot(quick_report(topology, sites=sites, users=1)).panels

    links = [patch for patch in drawn(diagram).patches if isinstance(patch, FancyArrowPatch)]
    assert sum(link.get_linestyle() != "-" for link in links) == impaired
    assert [label.get_text() for label in drawn(faults).get_yticklabels()] == lanes


def test_a_comparison_of_different_faults_draws_each_fault():
    reports = {"#1": REPORT, "#2": quick_report("slow")}

    plots = comparison_plots(reports, styles_of(REPORT.outcomes))

    ours, gossip, *_ = next(one for one in plots if one.name == "compare-ghosts").panels
    assert [key.get_label() for key in ours.legend] == ["#1", "cut"]
    assert texts(drawn(gossip))[:2] == ["#1 cut", "#2 200 ms delay"]


@pytest.mark.parametrize("built_in", [0, 3, len(Strategy)])
def test_twelve_systems_all_look_different(built_in):
    strategies = [*list(Strategy)[:built_in], *[None] * (12 - built_in)]
    outcomes = [replace(V5.outcomes[0], label=str(n), strategy=s) for n, s in enumerate(strategies)]

    styles = styles_of(outcomes).values()

    assert len({one.colour for one in styles}) == len({one.marker for one in styles}) == 12


def test_each_panel_of_curves_labels_its_vertical_axis():
    panels = [one for plot in plots_of(V5) for one in plot.panels if one.legend]

    assert panels
    assert all("(" in one.y_label for one in panels)


def test_the_sites_keep_their_letters_when_one_in_the_middle_is_lost():
    faults = read_faults(("3s kill b",), 3)
    report = replace(REPORT, layout=Layout(sites=3, form=Form.MACHINES), faults=faults)

    beliefs = next(one for one in plots_of(report) if one.name == "beliefs")

    assert texts(drawn(beliefs.panels[0])) == ["site a", "site c"]


def test_each_of_several_faults_has_its_name_and_its_shading():
    ghosts = next(one for one in plots_of(V5) if one.name == "ghosts").panels[0]

    shades = {one.get_hatch(): one.get_paths()[0] for one in drawn(ghosts).collections}
    keys = {key.get_label(): shades[key.get_hatch()] for key in ghosts.legend[1:]}
    assert {name: tuple(path.get_extents().intervalx) for name, path in keys.items()} == {
        "kill": (3_000, 13_000),
        "cut": (16_000, 20_000),
    }
    lanes = drawn(schedule_plot(V5).panels[1]).get_yticklabels()
    assert [lane.get_text() for lane in lanes] == ["kill, site b", "cut, a ↔ c"]


def test_the_time_to_detect_ends_below_all_by_what_was_never_reported():
    (ours,) = V5.outcomes
    runs = [replace(ours.runs[0], waits_ms=some) for some in ([1_000, None], [3_000, 9_000])]
    plot = plots_of(replace(V5, outcomes=[replace(ours, runs=runs)]))[0]

    times, shares = drawn(plot.panels[0]).lines[0].get_data()

    assert list(np.interp([500, 2_000, 5_000, times[-1]], times, shares)) == [0, 25, 50, 75]


def test_a_column_of_the_comparison_has_one_scale_through_all_faults():
    def report(*wrong):
        none = [None] * 3
        one = with_measures(
            V5.outcomes[0],
            "x",
            wrong_actions=wrong,
            wait_s=none,
            unreported_share=none,
            served_share=none,
        )
        return replace(V5, outcomes=[one])

    (panel,) = trade_off_plot({"cut": report(1, 2, 3), "lost": report(4, 8, 12)}).panels

    axes = drawn(panel)
    _, short, _, long = (one.get_width() for one in axes.patches if isinstance(one, Rectangle))
    assert long == pytest.approx(4 * short)
    assert np.diff(axes.lines[-1].get_xdata()) == pytest.approx(long)
    assert {"cut", "lost", "2", "8"} <= set(texts(axes))
    assert not trade_off_plot({"old": REPORT}).panels


def test_a_figure_for_a_paper_has_no_title_or_source_and_repeats_exactly(tmp_path):
    plot = Plot("one", "The title", "The caption", schedule_plot(REPORT).panels[2:] * 2)

    for folder in "ab":
        publish(plot, tmp_path / folder, ["The source"])

    for name in ("one.svg", "one.pdf"):
        assert (tmp_path / "a" / name).read_bytes() == (tmp_path / "b" / name).read_bytes()
    text = "".join(ET.parse(tmp_path / "a/one.svg").getroot().itertext())  # noqa: S314
    assert (text.count("Workload"), text.count("The ")) == (2, 0)
