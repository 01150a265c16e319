"""Draws what each site believes over time: a panel for each strategy, and a strip for each site."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import numpy as np
from matplotlib.axes import Axes
from matplotlib.colors import to_rgba
from matplotlib.lines import Line2D
from matplotlib.patches import Patch, Polygon
from matplotlib.ticker import MaxNLocator

from presence_actors.experiments.report import panels
from presence_actors.experiments.report.entries import Entry
from presence_actors.experiments.report.figures import Panel, Plot
from presence_actors.experiments.report.styles import INK, TRUTH, mixed
from presence_actors.experiments.report.wording import format_amount, format_total
from presence_actors.experiments.results import OFFLINE_COUNTS
from presence_actors.experiments.schedule import FaultKind, site_name

__all__ = ["beliefs_plot"]

#: The distance between two strips, as a multiple of the largest count.
_PITCH: Final = 1.3
_STRIP_INCHES_MIN: Final = 0.44
_PANEL_INCHES_MIN: Final = 2.0
_ZEROS_MAX: Final = 3


def beliefs_plot(entries: Sequence[Entry]) -> Plot:
    """Return the plot for the first run of each entry, with one scale for all."""
    sampled = [entry.series for entry in entries]
    top = max(max(1, *one.truth, int(np.add(one.present, one.doubted).max())) for one in sampled)
    caption = (
        "The line counts the users who are present in truth, and the filled area those that a "
        "site shows as present. A gap under the line means that the site shows present users as "
        "offline. Hatching marks the users whom the site doubts, or shows as offline with a mark. "
        "The counts are for all sites."
    )
    report, runs = entries[0].report, entries[0].outcome.runs
    if report.faults[0].kind is FaultKind.CLIENT_CUT:
        caption += " A device that has lost its network may rightly be shown as offline."
    if report.experiment.users > report.experiment.live_users:
        caption += " The users loaded in bulk are not counted."
    if len(runs) > 1:
        caption += f" This is the first run, with seed {runs[0].seed}."
    sites = range(report.layout.sites)
    # A single strategy has the room for a panel per site.
    groups = [sites] if len(entries) > 1 else [range(site, site + 1) for site in sites]
    drawn = [_panel(entry, group, top) for entry in entries for group in groups]
    return Plot("beliefs", "What each site believes", caption, drawn)


def _panel(entry: Entry, sites: range, top: int) -> Panel:
    colour, sampled, times = entry.style.colour, entry.series, np.array(entry.times_ms)
    present: dict[str, Any] = {"facecolor": to_rgba(colour, 0.55), "linewidth": 0}
    # Opaque, since an SVG would fade the hatching with the fill.
    doubt: dict[str, Any] = present | {
        "facecolor": mixed(colour, "white", 0.88),
        "edgecolor": colour,
        "hatch": "/////",
    }
    truth: dict[str, Any] = {"color": INK, "linewidth": 1.1}
    floors = [_PITCH * top * above for above in reversed(range(len(sites)))]
    ticks = MaxNLocator(4, steps=[1, 2, 5, 10], integer=True).tick_values(0, top)
    mark = max(tick for tick in ticks if tick <= top)

    def draw(axes: Axes) -> None:
        panels.time_axis(axes, entry.report.end_ms)
        panels.shade_faults(axes, entry.report)
        axes.set_ylim(0, floors[0] + 1.15 * top)
        # Narrow strips have no room for two labels each.
        zeros = floors if len(sites) <= _ZEROS_MAX else [0]
        labels = dict.fromkeys(zeros, "0") | {floor + mark: format_amount(mark) for floor in floors}
        axes.set_yticks(list(labels), labels.values(), size=8.5)
        axes.hlines(floors, 0, entry.report.end_ms, TRUTH, linewidth=0.8)
        for site, floor in zip(sites, floors, strict=True):
            sure = np.add(sampled.present[site], floor)
            _fill(axes, times, np.full_like(sure, floor), sure, present)
            if any(sampled.doubted[site]):
                _fill(axes, times, sure, sure + sampled.doubted[site], doubt)
            axes.plot(times, np.add(sampled.truth, floor), **truth)
            axes.annotate(
                f"site {site_name(site)}",
                (entry.report.end_ms, floor),
                (-4, 4.5),
                textcoords="offset points",
                ha="right",
                size=8.5,
                bbox={"facecolor": "white", "linewidth": 0, "boxstyle": "round,pad=0.15"},
            )

    legend = [
        Line2D([], [], label="truth", **truth),
        Patch(label="present", **present),
        Patch(label="doubt", **doubt),
        panels.fault_key(entry.report),
    ]
    run = entry.outcome.runs[0]
    unmarked, marked = (format_total(key, [run]) for key in OFFLINE_COUNTS[0])
    title = f"{entry.label}: {run.verdict}"
    subtitle = f"False offlines: {unmarked}, plus marked: {marked}"
    height = max(_PANEL_INCHES_MIN, _STRIP_INCHES_MIN * len(sites))
    return Panel(title, subtitle, draw, legend, len(f"{top:,}") + 1, height)


def _fill(
    axes: Axes, times: np.ndarray, lower: np.ndarray, upper: np.ndarray, look: dict[str, Any]
) -> None:
    """Fill the area between two lines. Samples on a level stretch would only enlarge the page."""
    outline = np.column_stack(([*times, *times[::-1]], [*upper, *lower[::-1]]))
    is_corner = np.diff(outline[:, 1], 2, prepend=np.nan, append=np.nan) != 0
    is_corner[len(times) - 1 : len(times) + 1] = True
    axes.add_artist(Polygon(outline[is_corner], **look))
