"""Plots wrong actions against the wait for a certain offline, as the fault grows."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from matplotlib.axes import Axes
from matplotlib.lines import Line2D

from presence_actors.lab.experiments.report.figures import Panel, Plot, Style, styles_of
from presence_actors.lab.experiments.report.panels import count_axis, key_of
from presence_actors.lab.experiments.report.wording import fault_name, format_span, listed
from presence_actors.lab.experiments.results import Report

__all__ = ["trade_off_plot"]

#: The sizes of the markers for the shortest and the longest fault.
_SMALLEST, _LARGEST = 5, 12
_MARGIN: Final = 0.07


class _Point(NamedTuple):
    duration_ms: int
    leave_s: float
    wrong_actions: float


def trade_off_plot(reports: Sequence[Report]) -> Plot:
    """Return a panel for each topology in which some strategy has reported a leave."""
    styles = styles_of(one for report in reports for one in report.outcomes)
    lines: dict[str, dict[str, list[_Point]]] = {}
    top = max([4, *(one.median("wrong_actions") or 0 for each in reports for one in each.outcomes)])
    for report in reports:
        experiment = report.experiment
        fault, sites = report.faults[0], report.layout.sites
        title = f"{fault_name(fault).capitalize()}: " + (
            f"one of {sites} machines"
            if fault.kind.is_loss_of_site
            else f"{sites} sites, {experiment.topology}"
        )
        for one in report.outcomes:
            leave_s, wrong = one.median("leave_s"), one.median("wrong_actions")
            if leave_s is not None and wrong is not None:
                point = _Point(experiment.duration_ms, leave_s, wrong)
                lines.setdefault(title, {}).setdefault(one.label, []).append(point)
    return Plot(
        "trade-off",
        "Wrong actions against the wait",
        "An app acts on each certain offline. Low is safe, and left is quick. A larger marker is a "
        "longer fault. Leaves that were never reported are not in the wait, and a system that "
        "reported none has no marker.",
        [_panel(title, points, styles, top) for title, points in lines.items()],
    )


def _key(label: str, style: Style) -> Line2D:
    """Return a line with hollow markers, so that none hides another."""
    key = key_of(label, style)
    key.set(markerfacecolor="none", markeredgecolor=style.colour, markeredgewidth=1.2)
    return key


def _panel(
    title: str, lines: Mapping[str, list[_Point]], styles: Mapping[str, Style], top: float
) -> Panel:
    every = [point for points in lines.values() for point in points]
    durations = sorted({point.duration_ms for point in every})
    step = (_LARGEST - _SMALLEST) / max(1, len(durations) - 1)
    sizes = {ms: _LARGEST - step * rank for rank, ms in enumerate(reversed(durations))}
    right = max(1, *(point.leave_s for point in every))

    def draw(axes: Axes) -> None:
        axes.set(xlim=(0, (1 + _MARGIN) * right), ylim=(-_MARGIN * top, (1 + _MARGIN) * top))
        axes.set_xlabel("Mean time from a leave to a certain offline (s)")
        count_axis(axes.xaxis)
        count_axis(axes.yaxis)
        for label, points in reversed(list(lines.items())):
            _, *path = zip(*sorted(points), strict=True)
            axes.add_line(key_of(label, styles[label])).set(data=path, marker="")
            for duration_ms, x, y in points:
                marker = axes.add_line(_key(label, styles[label]))
                marker.set(data=([x], [y]), markersize=sizes[duration_ms], zorder=3, clip_on=False)

    subtitle = f"Wrong actions in {listed(map(format_span, durations))}"
    legend = [_key(label, styles[label]) for label in lines]
    return Panel(title, subtitle, draw, legend, height=2.4)
