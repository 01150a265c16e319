"""Draws the schedule: the sites and their links, the faults over time, and the workload."""

from __future__ import annotations

import math
from itertools import combinations
from typing import Final

from matplotlib.artist import Artist
from matplotlib.axes import Axes
from matplotlib.lines import Line2D
from matplotlib.patches import FancyArrowPatch

from presence_actors.experiments.report import panels
from presence_actors.experiments.report.figures import Panel, Plot
from presence_actors.experiments.report.styles import INK, MUTED, TRUTH, Style
from presence_actors.experiments.report.wording import fault_name, format_amount, format_span
from presence_actors.experiments.results import Report
from presence_actors.experiments.schedule import Fault, FaultKind, Link, Verb, site_name

__all__ = ["schedule_plot"]

_IMPAIRED: Final = "#a8231b"
_DASHES: Final = (0, (3, 2))
_LANE_LABELS_MAX: Final = 9
_NAMED_SITES_MAX: Final = 3


def schedule_plot(report: Report) -> Plot:
    """Return the plot of a report's schedule."""
    rows = [
        panels.Row(
            "set status" if verb == Verb.SET else verb.replace("-", " "),
            Style(TRUTH, ""),
            format_amount(count),
            count,
        )
        for verb, count in report.actions.items()
    ]
    subtitle = f"Actions of all users, with seed {report.experiment.seed}"
    workload = panels.bars("Workload", subtitle, rows, empty="No user acts.")
    return Plot(
        "schedule",
        "Sites, faults and workload",
        report.description,
        [_sites(report), _faults(report), workload],
    )


def _sites(report: Report) -> Panel:
    count = report.layout.sites
    # Clockwise from the left, so that the first half of the sites is on the left for two and four.
    angles = [-math.pi / 2 - 2 * math.pi * (site + 0.5) / count for site in range(count)]
    places = [(1.5 * math.cos(angle), math.sin(angle)) for angle in angles]
    impaired = {link for fault in report.faults for link in fault.links}
    first = report.faults[0]

    def draw(axes: Axes) -> None:
        heights = [y for _, y in places]
        middle = (min(heights) + max(heights)) / 2
        axes.set(xlim=(-2.7, 2.7), ylim=(middle - 1.3, middle + 1.3))
        axes.set_axis_off()
        for one, other in combinations(range(count), 2):
            is_even = ((one, other) in impaired) == ((other, one) in impaired)
            for link in [(one, other)] if is_even else [(one, other), (other, one)]:
                ends = places[link[0]], places[link[1]]
                axes.add_patch(_link(*ends, is_impaired=link in impaired, is_directed=not is_even))
        for site, (x, y) in enumerate(places):
            colour = _IMPAIRED if site == first.site else INK
            axes.plot(x, y, "o", markersize=20, color=colour, zorder=3, clip_on=False)
            axes.text(
                x,
                y,
                site_name(site),
                color="white",
                weight="bold",
                ha="center",
                va="center_baseline",
            )
            if any(report.clocks_ms):
                ms = report.clocks_ms[site]
                text = f"{'−' if ms < 0 else '+' if ms else ''}{format_span(abs(ms))}"
                side = math.copysign(0.3, x)
                axes.text(
                    x + side,
                    y,
                    text,
                    size=8.5,
                    color=MUTED,
                    ha="right" if side < 0 else "left",
                    va="center_baseline",
                )

    legend: list[Artist] = []
    if len(impaired) < count * (count - 1):
        legend.append(Line2D([], [], color=TRUTH, label="intact"))
    if impaired:
        legend.append(Line2D([], [], color=_IMPAIRED, linestyle=_DASHES, label=fault_name(first)))
    if first.site is not None:
        what = "its devices are cut off" if first.kind is FaultKind.CLIENT_CUT else "has no replica"
        legend.append(Line2D([], [], color=_IMPAIRED, marker="o", linestyle="", label=what))
    subtitle = "With the error of each clock" if any(report.clocks_ms) else "During the fault"
    return Panel(
        "Sites and links", subtitle, draw, legend, label_length=0, height=1.7, has_x_axis=False
    )


def _link(
    start: tuple[float, float], end: tuple[float, float], *, is_impaired: bool, is_directed: bool
) -> FancyArrowPatch:
    return FancyArrowPatch(
        start,
        end,
        arrowstyle="-|>" if is_directed else "-",
        connectionstyle=f"arc3,rad={0.14 if is_directed else 0}",
        mutation_scale=12,
        shrinkA=12,
        shrinkB=12,
        color=_IMPAIRED if is_impaired else TRUTH,
        linestyle=_DASHES if is_impaired else "-",
        linewidth=1.1,
    )


def _faults(report: Report) -> Panel:
    lanes: dict[str, list[tuple[int, int]]] = {}
    for fault in report.faults:
        span = (fault.start_ms, (fault.end_ms or report.end_ms) - fault.start_ms)
        lanes.setdefault(_lane(fault, report.layout.sites), []).append(span)
    stride = math.ceil(len(lanes) / _LANE_LABELS_MAX)

    def draw(axes: Axes) -> None:
        panels.time_axis(axes, report.end_ms)
        axes.xaxis.grid(visible=True)
        margin = max(0.6, (4 - len(lanes)) / 2 + 0.5)
        axes.set_ylim(len(lanes) - 1 + margin, -margin)
        axes.set_yticks(range(0, len(lanes), stride), list(lanes)[::stride], color=INK)
        for place, spans in enumerate(lanes.values()):
            axes.broken_barh(spans, (place - 0.3, 0.6), facecolor=_IMPAIRED)

    name = fault_name(report.faults[0]).capitalize()
    subtitle = f"{name} that never ends" if report.heal_ms is None else f"{name} over time"
    return Panel("Faults", subtitle, draw, label_length=max(map(len, lanes)) + 1)


def _lane(fault: Fault, sites: int) -> str:
    """Name what a fault affects, as in "ab ↔ cd" or "b → a"."""
    if fault.site is not None:
        return f"site {site_name(fault.site)}"
    if sites > 2 and len(fault.links) == sites * (sites - 1):  # noqa: PLR2004 - one link has a name
        return "all links"
    onward: list[Link] = [
        link for link in fault.links if link < link[::-1] or link[::-1] not in fault.links
    ]
    senders, receivers = (sorted(set(side)) for side in zip(*onward, strict=True))
    return (
        f"{_group(senders)} {'→' if len(onward) == len(fault.links) else '↔'} {_group(receivers)}"
    )


def _group(sites: list[int]) -> str:
    names = [site_name(site) for site in sites]
    is_range = len(sites) >= _NAMED_SITES_MAX and sites[-1] - sites[0] == len(sites) - 1
    return f"{names[0]}–{names[-1]}" if is_range else ",".join(names)
