"""Plots what an app lives through: a band for each fault, and a column for each measure.

All is drawn on one pair of axes, whose unit is an inch and whose y points down.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from matplotlib.axes import Axes
from matplotlib.lines import Line2D
from matplotlib.patches import Rectangle

from presence_actors.lab.experiments.report.figures import (
    FAULT,
    INK,
    MUTED,
    TRUTH,
    Panel,
    Plot,
    Style,
    styles_of,
)
from presence_actors.lab.experiments.report.wording import (
    MAIN_COLUMNS,
    format_brief,
    leaves_text,
    spread_text,
)
from presence_actors.lab.experiments.results import MEASURES, Outcome, Report

__all__ = ["trade_off_plot"]

#: What a column counts, and its good direction.
_SUBTITLES: Final = {
    "wrong_actions": "present users taken for gone\nfewer is better",
    "wait_s": "from a leave to the action\nshorter is better",
    "unreported_share": "share of the leaves\nless is better",
    "served_share": "share of the sign-ins\nmore is better",
}
_HEAD: Final = 0.55
_BAND_HEAD: Final = 0.24
_BAND_GAP: Final = 0.1
_ROW: Final = 0.175
_COLUMN: Final = 1.85
#: The longest bar, which leaves room for its number.
_BAR: Final = 1.25
_CHARACTER: Final = 0.078
_NAME_MAX: Final = 60
#: What `figures` leaves free at both sides of the axes.
_MARGINS: Final = 0.32


class _Column(NamedTuple):
    key: str
    left: float
    inches_per_unit: float


def trade_off_plot(reports: Mapping[str, Report]) -> Plot:
    """Return the plot for {name: report}. It has no panel if all are older than version 4."""
    outcomes = [one for report in reports.values() for one in report.outcomes]
    styles = styles_of(outcomes)
    indent = 0.2 + _CHARACTER * max(map(len, styles))
    columns = [
        _Column(key, indent + index * _COLUMN, _BAR / _largest(key, outcomes))
        for index, key in enumerate(MAIN_COLUMNS)
    ]
    width = indent + len(columns) * _COLUMN
    height = _HEAD + len(reports) * (_BAND_HEAD + _BAND_GAP) + len(outcomes) * _ROW

    def draw(axes: Axes) -> None:
        axes.set(xlim=(0, width), ylim=(height, 0))
        axes.set_axis_off()
        for key, left, _ in columns:
            axes.text(left, 0.14, MEASURES[key].title, size=10.5, weight="bold")
            axes.text(left, 0.2, _SUBTITLES[key], size=8.5, color=MUTED, va="top")
        top = _HEAD
        for name, report in reports.items():
            _band_head(axes, name, leaves_text(report), top, width)
            _band(axes, report.outcomes, styles, columns, top + _BAND_HEAD)
            top += _BAND_HEAD + len(report.outcomes) * _ROW + _BAND_GAP

    caption = "An app acts when a system says that a user has certainly left. "
    caption += spread_text(reports.values())
    panel = Panel("", "", draw, (), 0, height, has_x_axis=False)
    is_recorded = any("wrong_actions" in one.estimates for one in outcomes)
    title = "What an app lives through during a fault"
    return Plot("trade-off", title, caption, [panel] * is_recorded, width + _MARGINS)


def _largest(key: str, outcomes: Sequence[Outcome]) -> float:
    if MEASURES[key].unit == "%":
        return 100
    return max([1, *(found.high for one in outcomes if (found := one.estimates.get(key)))])


def _band_head(axes: Axes, name: str, leaves: str, top: float, width: float) -> None:
    axes.add_artist(Rectangle((0, top), width, _BAND_HEAD - 0.03, facecolor=FAULT))
    title = name if len(name) <= _NAME_MAX else f"…{name[1 - _NAME_MAX :]}"
    axes.text(0.06, top + 0.15, title, size=10, weight="bold")
    axes.text(width - 0.06, top + 0.15, leaves, size=8.5, color=MUTED, ha="right")


def _band(
    axes: Axes,
    outcomes: Sequence[Outcome],
    styles: Mapping[str, Style],
    columns: Sequence[_Column],
    top: float,
) -> None:
    lefts = [column.left for column in columns]
    axes.vlines(lefts, top, top + len(outcomes) * _ROW, TRUTH, linewidth=0.7)
    order = list(styles)
    for index, one in enumerate(sorted(outcomes, key=lambda one: order.index(one.label))):
        y = top + (index + 0.5) * _ROW
        axes.text(lefts[0] - 0.1, y, one.label, ha="right", va="center_baseline")
        for column in columns:
            _bar(axes, one, styles[one.label], column, y)


def _bar(axes: Axes, outcome: Outcome, style: Style, column: _Column, y: float) -> None:
    key, left, scale = column
    found, end = outcome.estimates.get(key), left
    if found and found.high:
        corner = left, y - 0.36 * _ROW
        axes.add_artist(Rectangle(corner, found.median * scale, 0.72 * _ROW, fc=style.colour))
        start, end = left + found.low * scale, left + found.high * scale
        if start < end:
            _whisker(axes, (start, end), (y, y))
    text = format_brief(key, outcome).partition(" (")[0]
    axes.text(end + 0.06, y, text, size=8.5, color=INK if found else MUTED, va="center_baseline")


def _whisker(axes: Axes, x: tuple[float, float], y: tuple[float, float]) -> None:
    """Draw an interval with a white rim, which keeps it visible on a dark bar."""
    axes.add_artist(Line2D(x, y, color="white", linewidth=1.9, solid_capstyle="butt"))
    axes.add_artist(Line2D(x, y, color=INK, linewidth=0.8, marker="|", markersize=4.5, mew=0.8))
