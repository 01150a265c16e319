"""Plots wrong actions and the wait against the values of a sweep."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import pairwise
from math import log, nan
from typing import Final

from matplotlib.axes import Axes
from matplotlib.patches import Rectangle

from presence_actors.cli.quantities import parse_count, parse_rate, parse_share
from presence_actors.config import parse_duration
from presence_actors.errors import ConfigError
from presence_actors.lab.experiments.report.figures import (
    GRID,
    INK,
    MUTED,
    PANEL_WIDTH,
    Panel,
    Plot,
    Style,
    mixed,
    styles_of,
)
from presence_actors.lab.experiments.report.panels import count_axis, key_of, say
from presence_actors.lab.experiments.report.wording import (
    NO_VALUE,
    format_rounded,
    outcomes_by_label,
    spread_text,
)
from presence_actors.lab.experiments.results import Estimate, Outcome, Sweep

__all__ = ["sweep_plot"]

#: {label: {value: outcome}}.
_Outcomes = Mapping[str, Mapping[str, Outcome]]

_WRONG: Final = "#a8231b"
#: The share of the distance between two values over which the systems' markers are spread.
_SPREAD: Final = 0.72
#: In inches: the room for one marker, for one character, and beside the axes of a line.
_MARKER: Final = 0.085
_CHARACTER: Final = 0.08
_MARGINS: Final = 0.85
#: If the largest value is so many times the smallest, the axis is logarithmic.
_LOGARITHMIC: Final = 100
#: The least distance of two labels, where evenly spaced values have 1.
_LABELS_APART: Final = 0.45
#: The first of these that reads all values counts. A duration comes before `5m` for 5 million.
_READERS: Final = (
    parse_duration,
    parse_count,
    parse_share,
    partial(parse_rate, default_period="min"),
)
#: By the word before the swept value in the line of a fault.
_IN_A_LINE: Final = {
    "for": "Length of the fault",
    "every": "Period of the fault",
    "until": "End of the fault",
    "loss": "Loss",
    "delay": "Delay",
}


def sweep_plot(sweep: Sweep) -> Plot:
    """Return a grid that shows who acts wrongly, and lines for wrong actions and the wait."""
    values, outcomes = list(sweep.reports), outcomes_by_label(sweep.reports)
    styles = styles_of(one for report in sweep.reports.values() for one in report.outcomes)
    axis = _axis_label(sweep.name)
    cell = _CHARACTER * (1 + max(4, *map(len, values)))
    width = max(
        PANEL_WIDTH,
        _MARGINS + len(values) * max(cell, len(styles) * _MARKER / _SPREAD),
        0.4 + _CHARACTER * max(map(len, styles)) + len(values) * cell,
    )
    caption = f"{spread_text(sweep.reports.values())} Markers stand side by side at each value."
    panels = [
        _grid(values, axis, outcomes, styles),
        _lines("wrong_actions", values, axis, outcomes, styles),
        _lines("wait_s", values, axis, outcomes, styles),
    ]
    return Plot("sweep", f"Sweep: {sweep.name}", caption, panels, width)


def _axis_label(name: str) -> str:
    before, is_line, _ = name.lower().partition("…")
    if not is_line:
        return name.capitalize()
    return _IN_A_LINE.get(before.strip().rpartition(" ")[2], "Time of the event")


def _numbers(values: Sequence[str]) -> list[float] | None:
    """Return the size of each value, if they are quantities of one kind and all differ."""
    for read in _READERS:
        with suppress(ConfigError):
            if len(set(numbers := [read("", value) for value in values])) == len(values) > 1:
                return numbers
    return None


def _places(values: Sequence[str]) -> tuple[list[float], bool]:
    """Return the values' places from 0 to their last index, and whether that is logarithmic."""
    if (numbers := _numbers(values)) is None:
        return [*range(len(values))], False
    if is_logarithmic := 0 < _LOGARITHMIC * min(numbers) <= max(numbers):
        numbers = [*map(log, numbers)]
    low, high = min(numbers), max(numbers)
    return [(len(values) - 1) * (one - low) / (high - low) for one in numbers], is_logarithmic


def _value_axis(axes: Axes, values: Sequence[str], places: Sequence[float], name: str) -> None:
    labels: dict[float, str] = {}
    for place, value in sorted(zip(places, values, strict=True)):
        if all(place - other >= _LABELS_APART for other in labels):
            labels[place] = value
    axes.set_xticks(places, [labels.get(place, "") for place in places])
    axes.set(xlim=(-0.5, len(values) - 0.5), xlabel=name)


def _grid(
    values: Sequence[str], axis: str, outcomes: _Outcomes, styles: Mapping[str, Style]
) -> Panel:
    def draw(axes: Axes) -> None:
        _value_axis(axes, values, range(len(values)), axis)
        axes.set(ylim=(len(styles) - 0.5, -0.5), frame_on=False)
        axes.set_yticks(range(len(styles)), styles, color=INK)
        for y, label in enumerate(styles):
            for x, found in enumerate(_estimates("wrong_actions", values, outcomes[label])):
                _cell(axes, x, y, found)

    subtitle = "Wrong actions; a range if most seeds had none"
    length = 1 + max(map(len, styles))
    return Panel("Who acts wrongly", subtitle, draw, (), length, max(1.75, 0.22 * len(styles)))


def _cell(axes: Axes, x: int, y: int, found: Estimate | None) -> None:
    fill, colour, text = "#f1f3f6", MUTED, "0" if found else NO_VALUE
    if found and found.median:
        fill, colour, text = _WRONG, "white", format_rounded("wrong_actions", found.median)
    elif found and found.high:
        fill, colour, text = mixed(_WRONG, "white", 0.7), INK, f"0-{found.high:.0f}"
    axes.add_artist(Rectangle((x - 0.5, y - 0.5), 1, 1, fc=fill, ec="white", linewidth=2))
    axes.text(x, y, text, color=colour, ha="center", va="center_baseline")


def _estimates(
    key: str, values: Sequence[str], outcomes: Mapping[str, Outcome]
) -> list[Estimate | None]:
    return [outcomes[value].estimates.get(key) if value in outcomes else None for value in values]


#: {key: (title, subtitle, label of the axis)}.
_TEXTS: Final = {
    "wrong_actions": (
        "Wrong actions",
        "Present users taken for gone; fewer is better",
        "Wrong actions (count)",
    ),
    "wait_s": ("Wait", "From a leave to the action; shorter is better", "Mean wait (s)"),
}


def _lines(
    key: str, values: Sequence[str], axis: str, outcomes: _Outcomes, styles: Mapping[str, Style]
) -> Panel:
    estimates = {label: _estimates(key, values, outcomes[label]) for label in styles}
    highs = [found.high for some in estimates.values() for found in some if found]
    top = max([1, *highs])
    places, is_logarithmic = _places(values)
    room = min((right - left for left, right in pairwise(sorted(places))), default=1)

    def draw(axes: Axes) -> None:
        _value_axis(axes, values, places, axis + " (logarithmic)" * is_logarithmic)
        axes.set_ylim(-0.06 * top, 1.06 * top)
        count_axis(axes.yaxis)
        for x in places:
            axes.axvline(x, color=GRID, linewidth=0.6, zorder=0)
        for index, (label, style) in enumerate(styles.items()):
            shift = room * _SPREAD * ((index + 0.5) / len(styles) - 0.5)
            shifted = zip((x + shift for x in places), estimates[label], strict=True)
            points = sorted(shifted, key=lambda point: point[0])
            data = [x for x, _ in points], [found.median if found else nan for _, found in points]
            axes.add_line(key_of(label, style)).set(data=data, marker="")
            axes.add_line(key_of(label, style)).set(data=data, linestyle="", zorder=3)
            if spans := [(x, found.low, found.high) for x, found in points if found]:
                at, lows, ends = zip(*spans, strict=True)
                axes.vlines(at, lows, ends, style.colour, linewidth=0.9)
        if not highs:
            say(axes, "Nobody left during the fault.")

    title, subtitle, y_label = _TEXTS[key]
    legend = [key_of(label, style) for label, style in styles.items()]
    return Panel(title, subtitle, draw, legend, len(f"{top:,.0f}") + 1, 2.2, y_label=y_label)
