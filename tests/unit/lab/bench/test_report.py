"""The report gives ratios to the baseline, and withholds the figures of a wrong system."""

import io

from rich.console import Console

from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.plan import DayPlan, Plan
from presence_actors.lab.bench.report import as_markdown, print_comparison
from presence_actors.lab.bench.results import (
    Comparison,
    Day,
    DayFigures,
    DayOutcome,
    Figures,
    HighestRate,
    Machine,
    Outcome,
    medians,
    ratios,
)
from tests.unit.lab.bench.samples import changes


def outcome(name, **fields):
    usual = {"status": "measured", "checksum": "aa", "expected_checksum": "aa"}
    return Outcome(name=name, title=name, setup="", lacks="", **usual | fields)


def measured(name, *, limit="system", ray_bytes=0, scale=1, **section):
    figures = Figures(
        idle_share=0.01,
        ray_idle_share=0.0,
        heartbeat_us=20 * scale,
        silent_client_us=2 * scale,
        connection_bytes=9_000 * scale,
        memory_bytes=200_000_000,
        ray_memory_bytes=ray_bytes,
        changes=[changes(200, **section)],
        large_rooms=changes(100),
        highest_rate=HighestRate(rate=3_000 * scale, failed_rate=7_000, limit=limit),
    )
    return outcome(name, figures=figures)


def comparison(*systems, day=None):
    return Comparison(
        command="presence bench",
        release="1",
        commit=None,
        machine=Machine(cpu="A CPU", cores=2, memory_bytes=2**32, kernel="Linux"),
        plan=Plan(rates=(200.0,)),
        seconds=1,
        baseline="base",
        day=day,
        systems=list(systems),
        left_out=[],
    )


def test_figures_have_their_ratio_to_the_baseline_and_rays_part_has_a_row():
    ours = measured("ours", scale=2, ray_bytes=50_000_000, cpu_s=0.3, ray_cpu_s=0.02, p99_ms=40)
    lines = as_markdown(comparison(ours, measured("base"))).splitlines()
    for line in (
        "| ours | 1,500 (3.00×) |",
        "| - of which Ray | 100 |",
        "| base | 500 |",
        "| ours | 1 / 40 (20×) |",
        "| ours | 6,000 (2.00×) | too slow at 7,000 |",
        "| ours | 50 (1.00×) | 40 (2.00×) | 4 (2.00×) | 1 (1.00×) |",
        "| ours | 200 (1.00×) | 18 (2.00×) |",
        "| - of which Ray | 50 |  |",
    ):
        assert line in lines
    assert "**Warnings**" not in lines


def test_without_the_baseline_there_are_no_ratios():
    assert "×" not in as_markdown(comparison(measured("ours")))


def test_a_rate_that_the_machine_limited_is_a_lower_bound_without_a_ratio():
    text = as_markdown(comparison(measured("ours", limit="cores"), measured("base")))
    assert "| ours | at least 3,000 | the shared cores were busy at 7,000 |" in text


def test_a_wrong_system_is_in_no_table_but_that_of_the_checksums():
    wrong = outcome("bad", status="wrong state", checksum="bb", reason="1 subscriber is wrong")
    lines = as_markdown(comparison(wrong, measured("base"))).splitlines()
    assert [line for line in lines if line.startswith("| bad")] == ["| bad | bb | aa | WRONG |"]
    assert "- bad has no figures: 1 subscriber is wrong" in lines


def test_merged_deliveries_and_a_busy_machine_get_warnings():
    text = as_markdown(comparison(measured("base", merged=400, other_cpu_s=1.0)))
    assert "base: at 200 changes/s, 10 % of the deliveries came only with a later change" in text
    assert "base: the machine was not idle; others took 50 % of a core" in text


def test_a_terminal_of_80_columns_shows_each_figure_whole():
    out = io.StringIO()
    print_comparison(
        comparison(measured("ours", scale=2), measured("base")), Console(file=out, width=80)
    )
    assert "40 (2.00×)" in out.getvalue()
    assert max(map(len, out.getvalue().splitlines())) <= 80


def test_the_day_comes_first_with_medians_and_ratios():
    def figures(value, **fields):
        return DayFigures(**dict.fromkeys(DayFigures.__struct_fields__, value) | fields)

    own = medians([figures(1), figures(90, all_back_s=None), figures(6, all_back_s=None)])
    base = figures(4, false_offline_unmarked=0)
    systems = [
        DayOutcome(name="ours", title="ours", setup="", medians=own, ratios=ratios(own, base)),
        DayOutcome(name="base", title="base", setup="", medians=base),
    ]
    day = Day(plan=DayPlan(), expected_checksum="aa", systems=systems)
    lines = as_markdown(comparison(measured("ours"), day=day)).splitlines()
    assert lines[0].startswith("**A day of 5,000 users")
    assert "| Kill: users falsely offline, no mark | 6 | 0 |" in lines
    assert "| Kill: all back with their lists, s | never | 4 |" in lines
    assert "| CPU of the day, % of a core | 600 (1.50×) | 400 |" in lines


def test_a_target_applies_to_the_ratio_to_a_baseline_or_else_to_the_value():
    assert Figure("x", 1, 12.0, "us", 10.0, aim=1.25).met is True
    assert Figure("x", 1, 13.0, "us", 10.0, aim=1.25).met is False
    assert Figure("x", 1, 13.0, "us", 0.0, aim=1.25).met is None
    assert Figure("x", 1, 13.0, "ms", aim=13.0).met is True
    assert Figure("x", 1, 13.0, "ms").met is None
