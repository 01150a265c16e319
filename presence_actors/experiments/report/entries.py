"""Turns the outcomes that a plot sets side by side into panels."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np
from matplotlib.axes import Axes

from presence_actors.errors import InvariantBroken
from presence_actors.experiments.estimates import estimate
from presence_actors.experiments.report.figures import Panel
from presence_actors.experiments.report.panels import (
    Curve,
    Row,
    bars,
    draw_curves,
    key_of,
    log_axis,
    over_time,
    ranges,
    say,
)
from presence_actors.experiments.report.styles import Style
from presence_actors.experiments.report.wording import (
    NEED_AGREEMENT,
    format_amount,
    format_median,
    format_range,
    runs_with,
)
from presence_actors.experiments.results import MEASURES, PHASES, Outcome, Report, Series

__all__ = ["NO_HEAL", "Entry", "agreement", "latencies", "measure", "series", "summary"]

NO_HEAL: Final = "Nothing to measure:\nthe fault never ends."

#: The meaning of each plotted measure, short enough for a panel.
_SUBTITLES: Final = {
    "agree_s": "From the heal until the last user",
    "false_offlines": "Leaves without a mark, in the whole run",
    "marked_false_offlines": "Leaves with a mark, in the whole run",
    "ghosts": "Of any length, in the whole run",
    "longest_ghost_s": "From the leave until the site showed it",
    "lost_updates": "Outdated while the network was whole",
    "wrong_share": "Share of all that sites showed in the fault",
    "doubt_share": "Share of all that sites showed in the fault",
    "events_per_change": "Events at a watcher for each true change",
    "repair_bytes": "Bytes from the heal until agreement",
}
_PHASE_TITLES: Final = {
    "before": "Before the fault",
    "during": "During the fault",
    "after": "After the heal",
}
#: A logarithmic axis draws shorter times at this one.
_LEAST_S: Final = 0.001
_AGREEMENT_POINTS: Final = 300


@dataclass(frozen=True, slots=True)
class Entry:
    """An outcome, with its report and its look in a plot."""

    label: str
    style: Style
    outcome: Outcome
    report: Report

    @property
    def series(self) -> Series:
        """The first run over time."""
        series = self.outcome.runs[0].series
        if series is None:
            raise InvariantBroken(f"the first run of {self.outcome.label} has no series")
        return series

    @property
    def times_ms(self) -> range:
        """The time of each item of the series."""
        return range(0, len(self.series.truth) * self.series.step_ms, self.series.step_ms)


def measure(key: str, entries: Sequence[Entry]) -> Panel:
    """Return a bar for each entry's median of a measure."""
    rows = []
    for entry in entries:
        text = format_median(key, entry.outcome)
        if runs := runs_with(key, entry.outcome):
            text += f", {runs}"
        one = entry.outcome.estimates.get(key)
        values = (one.median, one.low, one.high) if one else ()
        rows.append(Row(entry.label, entry.style, text, *values))
    title = _qualified(MEASURES[key].title, "median, interval", entries)
    never_heals = key in NEED_AGREEMENT and all(entry.report.heal_ms is None for entry in entries)
    return bars(title, _SUBTITLES[key], rows, empty=NO_HEAL if never_heals else "")


def series(
    title: str,
    subtitle: str,
    entries: Sequence[Entry],
    pick: Callable[[Series], Sequence[float]],
    *,
    empty: str = "None at any time.",
    truth: Curve | None = None,
    log_unit: str = "",
) -> Panel:
    """Return a curve for each entry, from the series of its first run."""
    curves = [Curve(one.label, one.style, one.times_ms, pick(one.series)) for one in entries]
    title = _qualified(title, "first run", entries)
    reports = [entry.report for entry in entries]
    return over_time(title, subtitle, curves, reports, empty=empty, truth=truth, log_unit=log_unit)


def summary(
    title: str,
    subtitle: str,
    entries: Sequence[Entry],
    reduce: Callable[[Series], float],
    unit: str = "",
) -> Panel:
    """Return a bar for each entry, with a value from the series of its first run."""
    values = [(entry, reduce(entry.series)) for entry in entries]
    rows = [Row(one.label, one.style, format_amount(value, unit), value) for one, value in values]
    return bars(_qualified(title, "first run", entries), subtitle, rows)


def _qualified(title: str, runs: str, entries: Sequence[Entry]) -> str:
    """Add to a title how the panel treats repeated runs, if there are any."""
    return f"{title} ({runs})" if any(len(one.outcome.runs) > 1 for one in entries) else title


def agreement(title: str, entries: Sequence[Entry]) -> Panel:
    """Return the share of users that the sites agree on after the heal, as the mean of all runs."""
    waits = [
        [max(_LEAST_S, ms / 1000) for run in entry.outcome.runs for ms in run.agreement_ms[1:]]
        for entry in entries
    ]

    def draw(axes: Axes) -> None:
        axes.set(ylim=(-4, 106), yticks=range(0, 101, 25), xlabel="Time since the heal (log)")
        if not any(waits):
            axes.set_xticks([])
            is_healed = any(entry.report.heal_ms is not None for entry in entries)
            say(axes, "The sites never agreed." if is_healed else NO_HEAL)
            return
        axes.yaxis.grid(visible=True)
        later = [wait for some in waits for wait in some if wait > _LEAST_S]
        log_axis(axes, "x", later or [0.5], "s")
        times = np.geomspace(*axes.get_xlim(), _AGREEMENT_POINTS).tolist()
        curves = []
        for entry, some in zip(entries, waits, strict=True):
            if entry.report.heal_ms is not None:
                shares = np.searchsorted(sorted(some), times, "right") / len(entry.outcome.runs)
                curves.append(Curve(entry.label, entry.style, times, shares.tolist()))
        draw_curves(axes, curves)

    legend = [key_of(one.label, one.style) for one in entries if one.report.heal_ms is not None]
    title = _qualified(title, "mean of the runs", entries)
    return Panel(title, "Users on whom the sites have agreed (%)", draw, legend, label_length=4)


def latencies(entries: Sequence[Entry]) -> list[Panel]:
    """Return a panel for each phase, all on one scale."""
    phases = {phase: [_latency_row(entry, phase) for entry in entries] for phase in PHASES}
    scale = [
        at for rows in phases.values() for one in rows if one.value for at in (one.value, one.high)
    ]
    never_heals = all(entry.report.heal_ms is None for entry in entries)
    panels = []
    for phase, rows in phases.items():
        empty = NO_HEAL if phase == "after" and never_heals else "No change reached\nanother site."
        subtitle = "From the median to the 99th percentile"
        title = _qualified(_PHASE_TITLES[phase], "median of the runs", entries)
        panels.append(ranges(title, subtitle, rows, scale, empty=empty))
    return panels


def _latency_row(entry: Entry, phase: str) -> Row:
    runs = [run.latency[phase] for run in entry.outcome.runs if phase in run.latency]
    p50, p99 = estimate(one.p50_ms for one in runs), estimate(one.p99_ms for one in runs)
    missed = sum(one.missed for one in runs)
    if p50 is None or p99 is None:
        return Row(entry.label, entry.style, "all missed" if missed else "no changes")
    low, high = p50.median / 1000, p99.median / 1000
    text = format_range(format_amount(low, "s"), format_amount(high, "s"))
    if missed:
        share = 100 * missed / (missed + sum(one.shown for one in runs))
        text += f", {share:.0f} % missed" if share >= 1 else ", <1 % missed"
    return Row(entry.label, entry.style, text, max(low, _LEAST_S), high=max(high, _LEAST_S))
