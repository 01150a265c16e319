"""Defines the plots that overlay several reports.

Each strategy has a panel and keeps its colour. Markers, dashes and shades tell the reports apart.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from presence_actors.experiments.report.entries import Entry, agreement, latencies, measure, series
from presence_actors.experiments.report.figures import Panel, Plot
from presence_actors.experiments.report.plots import LATENCY_CAPTION, PAIRS
from presence_actors.experiments.report.styles import Style, variant_of
from presence_actors.experiments.report.wording import listed
from presence_actors.experiments.results import Report, Series

__all__ = ["comparison_plots"]

_SCALES: Final = " Each panel has its own scale."
_MEASURES: Final = (
    "agree_s",
    "false_offlines",
    "marked_false_offlines",
    "ghosts",
    "lost_updates",
    "events_per_change",
    "repair_bytes",
)


def comparison_plots(reports: Mapping[str, Report], styles: Mapping[str, Style]) -> list[Plot]:
    """Return the plots for {short name: report}. Each name starts with a number, as in "#1"."""
    groups = {
        label: [
            Entry(name, variant_of(style, index), outcome, report)
            for index, (name, report) in enumerate(reports.items())
            for outcome in report.outcomes
            if outcome.label == label
        ]
        for label, style in styles.items()
    }
    rows = [
        Entry(f"{label} {one.label.split()[0]}", styles[label], one.outcome, one.report)
        for label, group in groups.items()
        for one in group
    ]

    named = [name for name in reports if " " in name]
    key = f" The reports are {listed(named)}." if named else ""

    def curves(pick: Callable[[Series], Sequence[float]]) -> list[Panel]:
        return [series(label, PAIRS, group, pick) for label, group in groups.items()]

    return [
        Plot(
            "compare-measures",
            "Measures side by side",
            "Each strategy has one bar for each report. Less is better." + key,
            [measure(name, rows) for name in _MEASURES],
        ),
        Plot(
            "compare-agreement",
            "Time to agree after the heal",
            "The sites agree on a user once all of them show the true status." + _SCALES,
            [agreement(label, group) for label, group in groups.items()],
        ),
        Plot(
            "compare-false-offlines",
            "False offlines",
            "A site shows a user as offline who has not left, without a mark." + _SCALES,
            curves(lambda one: one.false_offline),
        ),
        Plot(
            "compare-ghosts",
            "Ghosts",
            "A site keeps showing a user who has left." + _SCALES,
            curves(lambda one: one.ghosts),
        ),
        Plot(
            "compare-outdated",
            "Outdated statuses",
            "A site has missed an arrival or a change of status, and does not mark a doubt."
            + _SCALES,
            curves(lambda one: one.stale),
        ),
        Plot("compare-latency", "Latency by phase", LATENCY_CAPTION + key, latencies(rows)),
    ]
