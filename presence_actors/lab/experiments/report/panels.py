"""Draws the kinds of panel that plots are made of: curves, bars and ranges."""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from typing import Any, Final

import numpy as np
from matplotlib.artist import Artist
from matplotlib.axes import Axes
from matplotlib.axis import Axis
from matplotlib.lines import Line2D
from matplotlib.patches import Patch
from matplotlib.ticker import FixedLocator, FuncFormatter, MaxNLocator, NullLocator

from presence_actors.errors import InvariantBroken
from presence_actors.lab.experiments.report.figures import (
    FAULT,
    GRID,
    INK,
    MUTED,
    TRUTH,
    Panel,
    Style,
    mixed,
)
from presence_actors.lab.experiments.report.wording import (
    NEED_AGREEMENT,
    fault_name,
    fault_names,
    format_amount,
    format_median,
    format_range,
    listed,
    runs_with,
)
from presence_actors.lab.experiments.results import (
    MEASURES,
    PHASES,
    Outcome,
    Report,
    Series,
    estimate,
)

__all__ = [
    "NO_HEAL",
    "Curve",
    "Entry",
    "Row",
    "agreement",
    "bars",
    "count_axis",
    "detection",
    "fault_keys",
    "key_of",
    "latencies",
    "log_axis",
    "measure",
    "say",
    "series",
    "shade_faults",
    "summary",
    "time_axis",
]

# Axes and drawing.

_MARKERS_PER_CURVE_MAX: Final = 4
_MARKERS_PER_PANEL: Final = 18
#: The width of a character in the text of a bar.
_DIGIT_INCHES: Final = 0.08
#: The share of the axes' height for the faults of one report.
_LANE: Final = 0.09
_ROW_HEIGHT: Final = 0.22
_LOG_LABEL_INCHES: Final = 0.46
#: The ticks within a power of ten, by the number of powers on a short axis.
_LOG_STEPS: Final = {1: (1, 2, 5), 2: (1, 3)}
#: The patterns of the second and all further faults of a run.
_HATCHES: Final = ("||||", "....", "\\\\\\\\", "----", "xxx")
_TIME_UNITS: Final = ((3_600_000, "h"), (60_000, "min"), (1_000, "s"))


@dataclass(frozen=True, slots=True)
class Curve:
    """One line."""

    label: str
    style: Style
    x: Sequence[float]
    y: Sequence[float]


@dataclass(frozen=True, slots=True)
class Row:
    """One bar or range. A row without a value shows only its text."""

    label: str
    style: Style
    text: str
    value: float | None = None
    low: float = 0
    high: float = 0


def say(axes: Axes, text: str) -> None:
    """State in the middle of the axes why they are empty."""
    box = {"facecolor": "white", "edgecolor": "none", "pad": 4}
    axes.text(
        0.5, 0.5, text, color=MUTED, ha="center", va="center", bbox=box, transform=axes.transAxes
    )


def key_of(label: str, style: Style) -> Line2D:
    """Return an empty line in a style, as for a legend."""
    return Line2D(
        [],
        [],
        label=label,
        color=style.colour,
        linestyle=(0, style.dashes) if style.dashes else "-",
        linewidth=1.4,
        marker=style.marker,
        # A star has little ink for its size.
        markersize=9 if style.marker == "*" else 6,
        markeredgecolor="white",
        markeredgewidth=0.5,
    )


def truth_key(label: str) -> Line2D:
    """Return an empty line in the style of the truth. It is broad, to show under other lines."""
    return Line2D([], [], label=label, color=TRUTH, linewidth=4, solid_capstyle="butt", zorder=1.8)


def _fault_looks(report: Report) -> dict[str, dict[str, Any]]:
    """Return {name of a fault: its shading}. Only the first is filled, since they may overlap."""
    first, *others = fault_names(report)
    pattern = {"facecolor": "none", "edgecolor": mixed(TRUTH, "white", 0.3)}
    return {first: {"facecolor": FAULT}} | {
        name: pattern | {"hatch": hatch} for name, hatch in zip(others, cycle(_HATCHES))
    }


def fault_keys(report: Report) -> list[Patch]:
    """Return the legend's keys for the shaded times."""
    looks = _fault_looks(report).items()
    usual: dict[str, Any] = {"linewidth": 0.4, "edgecolor": TRUTH}
    return [Patch(label=name, **usual | look) for name, look in looks]


def count_axis(axis: Axis) -> None:
    """Put a few whole numbers on an axis."""
    axis.set_major_locator(MaxNLocator(4, steps=[1, 2, 5, 10], integer=True))
    axis.set_major_formatter(FuncFormatter(lambda value, _: format_amount(value)))
    axis.grid(visible=True)


def log_axis(axes: Axes, name: str, values: Sequence[float], unit: str) -> None:
    """Make the axis "x" or "y" logarithmic, over the powers of ten around some positive values."""
    first = math.floor(math.log10(min(values)))
    last = max(first + 1, math.ceil(math.log10(max(values))))
    margin = 0.04 * (last - first)
    limits = 10 ** (first - margin), 10 ** (last + margin)
    axes.set(**{f"{name}scale": "log", f"{name}lim": limits})
    inches = axes.bbox.width / axes.figure.dpi
    stride = math.ceil((last - first + 1) / max(2, inches // _LOG_LABEL_INCHES))
    axis = axes.xaxis if name == "x" else axes.yaxis
    steps = _LOG_STEPS.get(last - first, (1,))
    ticks = [step * 10.0**power for power in range(first, last + 1, stride) for step in steps]
    axis.set_major_locator(FixedLocator(ticks))
    axis.set_minor_locator(NullLocator())
    axis.set_major_formatter(FuncFormatter(lambda value, _: format_amount(value, unit)))
    axis.grid(visible=True)


def time_axis(axes: Axes, end_ms: int, name: str = "Time") -> None:
    """Label an x axis of milliseconds in a unit that suits its length."""
    size, unit = next((pair for pair in _TIME_UNITS if end_ms >= 10 * pair[0]), _TIME_UNITS[-1])
    ticks = MaxNLocator(6, steps=[1, 2, 3, 5, 10], integer=True).tick_values(0, end_ms / size)
    axes.set_xticks([tick * size for tick in ticks], [format_amount(tick) for tick in ticks])
    axes.set(xlim=(0, end_ms), xlabel=f"{name} ({unit})")


def shade_faults(axes: Axes, report: Report) -> None:
    """Shade the time of the faults. A white line marks each link that heals early."""
    up = axes.get_xaxis_transform()
    for name, look in _fault_looks(report).items():
        ends: dict[int, set[int]] = {}
        for fault in report.faults:
            if fault_name(fault) == name:
                ends.setdefault(fault.start_ms, set()).add(fault.end_ms or report.end_ms)
        spans = [(start_ms, max(ends_ms) - start_ms) for start_ms, ends_ms in ends.items()]
        axes.broken_barh(spans, (0, 1), transform=up, linewidth=0, zorder=0, **look)
        if early := [end_ms for ends_ms in ends.values() for end_ms in sorted(ends_ms)[:-1]]:
            axes.vlines(early, 0, 1, "white", transform=up, linewidth=1.2, zorder=0.1)


def draw_curves(axes: Axes, curves: Sequence[Curve]) -> None:
    """Draw lines whose markers take turns, so that coinciding lines stay distinguishable."""
    for index, curve in enumerate(curves):
        each = min(_MARKERS_PER_CURVE_MAX, math.ceil(_MARKERS_PER_PANEL / len(curves)))
        gap, turn = len(curve.x) / each, (index + 0.5) / len(curves)
        marked = [int((mark + turn) * gap) for mark in range(each)]
        line, markers = key_of(curve.label, curve.style), key_of(curve.label, curve.style)
        line.set(data=(curve.x, curve.y), marker="")
        markers.set(data=(curve.x, curve.y), linestyle="", markevery=marked, zorder=3)
        axes.add_line(line)
        axes.add_line(markers)


def _mark_faults(axes: Axes, curves: Sequence[Curve], reports: Sequence[Report]) -> None:
    """Draw the faults of each curve's report in a lane at the top."""
    up = axes.get_xaxis_transform()
    for index, (curve, report) in enumerate(zip(curves, reports, strict=True)):
        y = 1 - _LANE * (index + 1)
        spans = {
            (one.start_ms, (one.end_ms or report.end_ms) - one.start_ms) for one in report.faults
        }
        axes.broken_barh(sorted(spans), (y, 0.9 * _LANE), transform=up, facecolor=GRID, zorder=0)
        text = f" {curve.label.split()[0]} {listed(fault_names(report))}"
        axes.text(report.fault_ms, y + 0.2 * _LANE, text, size=8, transform=up)


def over_time(
    title: str,
    subtitle: str,
    curves: Sequence[Curve],
    reports: Sequence[Report],
    *,
    y_label: str,
    empty: str,
    truth: Curve | None = None,
    log_unit: str = "",
) -> Panel:
    """Return a panel of curves over milliseconds. It says `empty` if all of them are zero.

    With `log_unit`, the axis is logarithmic. `reports` has the report of each curve.
    """
    spans = {
        tuple((fault_name(one), one.start_ms, one.end_ms) for one in each.faults)
        for each in reports
    }
    longest = max(reports, key=lambda report: report.end_ms)
    values = [
        value for curve in (*curves, *filter(None, [truth])) for value in curve.y if value > 0
    ]

    def draw(axes: Axes) -> None:
        time_axis(axes, longest.end_ms)
        if len(spans) == 1:
            shade_faults(axes, longest)
        else:
            _mark_faults(axes, curves, reports)
        if log_unit and values:
            log_axis(axes, "y", values, log_unit)
        else:
            top = max([1, *values])
            lanes = _LANE * len(reports) if len(spans) > 1 else 0
            axes.set_ylim(-0.04 * top, 1.06 * top / max(0.3, 1 - lanes))
            count_axis(axes.yaxis)
        draw_curves(axes, curves)
        if truth:
            axes.add_line(truth_key(truth.label)).set_data(truth.x, truth.y)
        if not values:
            say(axes, empty)

    legend: list[Artist] = [key_of(curve.label, curve.style) for curve in curves]
    if truth:
        legend.append(truth_key(truth.label))
    if len(spans) == 1:
        legend += fault_keys(longest)
    digits = len(format_amount(max([100, *values])))
    return Panel(title, subtitle, draw, legend, 8 if log_unit else digits + 1, y_label=y_label)


def bars(title: str, subtitle: str, rows: Sequence[Row], *, empty: str = "") -> Panel:
    """Return a panel of bars, each with its value as text and its interval as a whisker.

    It says `empty` if no row has a value. A single value has nothing to be compared with, and is
    written out instead.
    """
    if len(rows) == 1 and rows[0].value is not None and rows[0].low == rows[0].high:
        return Panel(title, subtitle, partial(_write_out, rows[0]), (), 0, 1, has_x_axis=False)

    def draw(axes: Axes) -> None:
        ends = [max(row.value or 0, row.high) for row in rows]
        # Each bar leaves room for its text.
        digit = _DIGIT_INCHES * axes.figure.dpi / axes.bbox.width
        rooms = (max(0.2, 1 - digit * (len(row.text) + 2)) for row in rows)
        limit = max((end / room for end, room in zip(ends, rooms, strict=True)), default=0) or 1
        axes.set(xlim=(0, limit), xticks=[])
        axes.spines["bottom"].set_visible(False)
        if empty and all(row.value is None for row in rows):
            say(axes, empty)
            return
        if all(row.value == row.high == 0 for row in rows):
            say(axes, "None at all.")
        for place, row in enumerate(rows):
            if row.value:
                axes.barh(place, row.value, 0.62, color=row.style.colour)
            if row.low < row.high:
                axes.plot([row.low, row.high], [place, place], "|-", color=INK, linewidth=0.9)
            x = ends[place] + 0.8 * digit * limit
            axes.text(x, place, row.text, va="center_baseline", color=INK if row.value else MUTED)

    return _with_rows(title, subtitle, rows, draw, has_x_axis=False)


def _write_out(row: Row, axes: Axes) -> None:
    axes.set_axis_off()
    axes.text(0, 0.55, row.text, color=row.style.colour, size=28, weight="bold")
    axes.text(0, 0.5, row.label, color=MUTED, va="top")


def ranges(
    title: str, subtitle: str, rows: Sequence[Row], scale: Sequence[float], *, empty: str
) -> Panel:
    """Return a panel with a line from each row's value to its high, in seconds.

    The logarithmic axis covers the values in `scale`. The text of a row stands above its line.
    """

    def draw(axes: Axes) -> None:
        if all(row.value is None for row in rows):
            axes.set_xticks([])
            say(axes, empty)
            return
        log_axis(axes, "x", scale, "s")
        axes.set_xlabel("Time (log)")
        for place, row in enumerate(rows):
            colour, across = row.style.colour, axes.get_yaxis_transform()
            axes.text(0.02, place - 0.12, row.text, size=8.5, color=MUTED, transform=across)
            if row.value is not None:
                y = place + 0.2
                axes.plot([row.value, row.high], [y, y], "|-", color=colour, markevery=[1], mew=1.5)
                axes.plot(row.value, y, row.style.marker, color=colour, markersize=5.5)

    return _with_rows(title, subtitle, rows, draw, has_x_axis=True)


def _with_rows(
    title: str,
    subtitle: str,
    rows: Sequence[Row],
    draw_rows: Callable[[Axes], None],
    *,
    has_x_axis: bool,
) -> Panel:
    def draw(axes: Axes) -> None:
        # A single row would otherwise fill the panel.
        margin = 0.6 + max(0, 4 - len(rows)) / 2
        axes.set_ylim(len(rows) - 1 + margin, -margin)
        axes.set_yticks(range(len(rows)), [row.label for row in rows], color=INK)
        draw_rows(axes)

    length = max((len(row.label) for row in rows), default=0)
    # A range has its text above it.
    height = _ROW_HEIGHT * (1.6 if has_x_axis else 1) * max(len(rows), 4)
    return Panel(title, subtitle, draw, (), length, height, has_x_axis)


# Panels that set outcomes side by side.

NO_HEAL: Final = "Nothing to measure:\nthe fault never ends."

#: The meaning of each plotted measure, short enough for a panel.
_SUBTITLES: Final = {
    "agree_s": "From the heal until the last user",
    "false_offlines": "Leaves without a mark, in the whole run",
    "marked_false_offlines": "Leaves with a mark, in the whole run",
    "ghosts": "Of any length, in the whole run",
    "longest_ghost_s": "The time for which it was shown",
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
_CURVE_POINTS: Final = 300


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
    y_label: str = "Pairs (count)",
    truth: Curve | None = None,
    log_unit: str = "",
) -> Panel:
    """Return a curve for each entry, from the series of its first run."""
    curves = [Curve(one.label, one.style, one.times_ms, pick(one.series)) for one in entries]
    title = _qualified(title, "first run", entries)
    reports = [entry.report for entry in entries]
    return over_time(
        title,
        subtitle,
        curves,
        reports,
        y_label=y_label,
        empty="None at any time.",
        truth=truth,
        log_unit=log_unit,
    )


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
        times = np.geomspace(*axes.get_xlim(), _CURVE_POINTS).tolist()
        curves = []
        for entry, some in zip(entries, waits, strict=True):
            if entry.report.heal_ms is not None:
                shares = np.searchsorted(sorted(some), times, "right") / len(entry.outcome.runs)
                curves.append(Curve(entry.label, entry.style, times, shares.tolist()))
        draw_curves(axes, curves)

    legend = [key_of(one.label, one.style) for one in entries if one.report.heal_ms is not None]
    title = _qualified(title, "mean of the runs", entries)
    return Panel(title, "Users on whom the sites have agreed", draw, legend, 4, y_label="Users (%)")


def detection(entries: Sequence[Entry]) -> Panel:
    """Return the distribution of the time from a leave until an app acted, over all runs."""
    waits = [[ms for run in one.outcome.runs for ms in run.waits_ms or ()] for one in entries]
    reported = [sorted(ms for ms in some if ms is not None) for some in waits]
    end_ms = round(1.1 * max([1_000, *(some[-1] for some in reported if some)]))
    times = np.linspace(0, end_ms, _CURVE_POINTS)
    curves = [
        Curve(
            entry.label,
            entry.style,
            times.tolist(),
            (100 * np.searchsorted(some, times, "right") / len(every)).tolist(),
        )
        for entry, some, every in zip(entries, reported, waits, strict=True)
        if every
    ]

    def draw(axes: Axes) -> None:
        time_axis(axes, end_ms, "Time since the leave")
        axes.set(ylim=(-4, 106), yticks=range(0, 101, 25))
        axes.yaxis.grid(visible=True)
        draw_curves(axes, curves)

    legend = [key_of(curve.label, curve.style) for curve in curves]
    title, subtitle = "Leaves reported so far", "Higher and further left is better"
    return Panel(title, subtitle, draw, legend, 4, 2.4, y_label="Leaves (%)")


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
