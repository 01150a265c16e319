"""The store's tables report the measured figures, and check them against the targets."""

from benchmarks.store_tables import MILLION, Figure, aims_table, figures_table, medians

RUNS = [
    [
        Figure("apply_delta", MILLION, value, "ns/row", ratio),
        Figure("apply_delta", 10 * MILLION, 250.0, "ns/row", 20.0),
        Figure("loro_apply", MILLION, 1000.0, "ns/row"),
    ]
    for value, ratio in ((124.0, 17.0), (110.0, 19.0), (300.0, 18.0))
]


def test_each_figure_is_the_median_of_the_runs() -> None:
    """One outlier changes nothing, and a figure without a baseline has no ratio."""
    assert figures_table(medians(RUNS)) == [
        "| Operation | Unit | 1,000,000 | 10,000,000 |",
        "| --- | --- | --- | --- |",
        "| `apply_delta` | ns/row | 124 (18x) | 250 (20x) |",
        "| `loro_apply` | ns/row | 1,000 |  |",
    ]


def test_an_aim_is_reached_if_both_its_bounds_are_kept() -> None:
    """Targets without a measurement are omitted."""
    aims = aims_table(medians(RUNS))
    assert [line.split(" | ")[1:] for line in aims[2:]] == [
        ["124 (18x)", "reached |"],
        ["8.06 times", "reached |"],
        ["`apply_delta` 2.02", "**missed** |"],
    ]
    assert "| 124 (18x) | reached |" not in "\n".join(aims_table(medians(RUNS[:1])))
