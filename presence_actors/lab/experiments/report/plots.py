"""Draws the plots of a study. Each answers one question.

One experiment gets two: what did each site believe, and how soon was a leave reported? Several get
one: how do the measures change from report to report?

The colours follow Okabe and Ito, so that readers with colour blindness can tell them apart, and no
plot relies on colour alone. Sizes are in inches.
"""

import base64
import io
import math
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import cycle, pairwise
from pathlib import Path
from typing import Any, Final, NamedTuple

import matplotlib.style
import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.patches import Patch
from matplotlib.ticker import MaxNLocator

from presence_actors.cli.quantities import parse_count, parse_rate, parse_share
from presence_actors.config import parse_duration
from presence_actors.errors import ConfigError, InvariantBroken
from presence_actors.lab.experiments.report import wording
from presence_actors.lab.experiments.report.files import write_file
from presence_actors.lab.experiments.report.study import SETS, Kind, Study
from presence_actors.lab.experiments.results import MEASURES, Estimate, Outcome, Report
from presence_actors.lab.experiments.schedule import site_name

FORMATS: Final = ("png", "svg", "pdf")

_INK, _MUTED, _LINE, _FAULT = "#1c2430", "#5a6575", "#a9b0ba", "#e9ecf0"
_SETTINGS: Final[dict[str, Any]] = {
    "figure.constrained_layout.use": True,
    "font.size": 9,
    # matplotlib ships the first. A browser may take any, and the others are narrower.
    "font.sans-serif": ["DejaVu Sans", "Helvetica", "Arial"],
    "text.color": _INK,
    "text.parse_math": False,
    "figure.labelsize": 9,
    "axes.titlesize": 10,
    "axes.titleweight": "bold",
    "axes.titlelocation": "left",
    "axes.edgecolor": _LINE,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.axisbelow": True,
    "grid.color": _FAULT,
    "xtick.color": _MUTED,
    "ytick.color": _MUTED,
    "legend.frameon": False,
    "lines.linewidth": 1.3,
    "hatch.linewidth": 0.6,
    "svg.fonttype": "none",
    "svg.hashsalt": "presence",
    # Publishers refuse the default, which is Type 3.
    "pdf.fonttype": 42,
}
_styled: Final = matplotlib.style.context(["default", _SETTINGS])
_CHARACTER: Final = 0.075


class Style(NamedTuple):
    """The look of one system, or of one line."""

    colour: str
    marker: str


class Plot(NamedTuple):
    """A figure without its title, as for a paper."""

    #: The name of its files, without their suffixes.
    name: str
    title: str
    caption: str
    figure: Figure


_FIXED: Final = {
    "ours": Style("#0072b2", "o"),
    "ours-quick": Style("#56b4e9", "*"),
    "ours-goodbye": Style("#12305f", "p"),
    "gossip": Style("#009e73", "s"),
    "gossip-marked": Style("#00523c", "P"),
    "lww": Style("#cc79a7", "D"),
}
_COLOURS: Final = ("#e69f00", "#d55e00", "#7a3b00", "#5d3a9b", "#3b3b3b", "#8a7d00", "#882255")
_MARKERS: Final = "v^><Xdh8"


def styles_of(outcomes: Iterable[Outcome]) -> dict[str, Style]:
    """Return {label: style}. A built-in strategy without variants looks the same in all plots."""
    others = map(Style, cycle(_COLOURS), cycle(_MARKERS))
    labels = dict.fromkeys(outcome.label for outcome in outcomes)
    return {label: _FIXED.get(label) or next(others) for label in labels}


@_styled
def plots_of(study: Study) -> list[Plot]:
    """Return the plots of a study, in the order of the page."""
    if study.kind is Kind.EXPERIMENT:
        has_waits = any(run.waits_ms for outcome in study.outcomes for run in outcome.runs)
        return [plot(study.first) for plot in (_beliefs, *[_time_to_detect] * has_waits)]
    has_scale = study.kind is Kind.SWEEP and study.names != (SETS,)
    title = f"By {wording.listed(study.heads).lower()}" if has_scale else "Side by side"
    caption = wording.spread_text(study.reports.values())
    return [Plot(study.kind, title, caption, _lines(study) if has_scale else _bars(study))]


@_styled
def write_plots(study: Study, folder: Path) -> list[tuple[Plot, str]]:
    """Write each plot in all `FORMATS`, and return it with its SVG in Base64.

    Only the PNG has the title, the caption and the source, since a paper has its own.
    """
    written = []
    for plot in plots_of(study):
        figure, path = plot.figure, folder / plot.name
        svg = _save(figure, path, "svg", metadata={"Date": None, "Creator": None})
        figure.set_layout_engine("none")  # It has done its work, and takes most of the time.
        _save(figure, path, "pdf", metadata={"CreationDate": None})
        _add_texts(plot, wording.source_of(study))
        _save(figure, path, "png", dpi=150, bbox_inches="tight", pad_inches=0.15)
        written.append((plot, base64.b64encode(svg).decode()))
    return written


def _add_texts(plot: Plot, source: str) -> None:
    """Write above and below a figure, which then needs a larger canvas."""
    figure, (width, height) = plot.figure, plot.figure.get_size_inches()
    for legend in figure.legends:  # Otherwise it would move to the corner of that canvas.
        legend.set_bbox_to_anchor((0, 0, 1, 1), figure.transFigure)
    caption, source = (
        textwrap.fill(text, int(1.1 * width / _CHARACTER), break_on_hyphens=False)
        for text in (plot.caption, source)
    )
    above = 0.3 + 0.15 * caption.count("\n")
    figure.text(0, 1 + above / height, plot.title, va="bottom", size=13, weight="bold")
    figure.text(0, 1 + 0.08 / height, caption, va="bottom", color=_MUTED)
    figure.text(0, -0.08 / height, source, va="top", color=_MUTED, size=8)


def _save(figure: Figure, path: Path, suffix: str, **options: Any) -> bytes:  # noqa: ANN401
    buffer = io.BytesIO()
    figure.savefig(buffer, format=suffix, **options)
    write_file(path.with_suffix(f".{suffix}"), buffer.getvalue())
    return buffer.getvalue()


def _time_unit(end_ms: int) -> tuple[int, str]:
    units = ((3_600_000, "h"), (60_000, "min"))
    return next((unit for unit in units if end_ms >= 10 * unit[0]), (1_000, "s"))


# One experiment.


def _beliefs(report: Report) -> Plot:
    """Draw a row for each system and a column for each site, all on one scale."""
    outcomes, sites, styles = report.outcomes, report.watched_sites, styles_of(report.outcomes)
    figure = Figure(figsize=(10.5, 0.9 + max(1.8, 0.95 * len(outcomes))))
    grid = figure.subplots(len(outcomes), len(sites), sharex=True, sharey=True, squeeze=False)
    size_ms, unit = _time_unit(report.end_ms)
    faults = {
        (fault.start_ms / size_ms, ((fault.end_ms or report.end_ms) - fault.start_ms) / size_ms)
        for fault in report.faults
    }
    for outcome, row in zip(outcomes, grid, strict=True):
        first, colour = outcome.runs[0], styles[outcome.label].colour
        if (series := first.series) is None:
            raise InvariantBroken(f"the first run of {outcome.label} has no series")
        times = np.arange(len(series.truth)) * series.step_ms / size_ms
        for axes, present, doubted in zip(row, series.present, series.doubted, strict=True):
            axes.broken_barh(
                sorted(faults), (0, 1), transform=axes.get_xaxis_transform(), fc=_FAULT
            )
            axes.fill_between(times, present, color=colour, alpha=0.55, linewidth=0)
            doubt = np.add(present, doubted)
            axes.fill_between(times, present, doubt, fc="white", ec=colour, hatch="/////", lw=0)
            axes.plot(times, series.truth, color=_INK, linewidth=1.1)
        false_offlines = wording.format_total("false_offlines", [first])
        label = f"{outcome.label}\nfalse offlines: {false_offlines}"
        row[0].set_ylabel(label, rotation=0, ha="right", va="center", labelpad=12)
    for axes, site in zip(grid[0], sites, strict=True):
        axes.set_title(f"Site {site_name(site)}")
    grid[0, 0].set(xlim=(0, report.end_ms / size_ms), ylim=(0, None))
    figure.supxlabel(f"Time ({unit})")
    keys = [
        Line2D([], [], color=_INK, label="users who are present"),
        Patch(color=_MUTED, alpha=0.55, linewidth=0, label="shown as present"),
        Patch(fc="white", ec=_MUTED, hatch="/////", linewidth=0, label="shown with a mark"),
        Patch(color=_FAULT, label="fault"),
    ]
    figure.legend(handles=keys, loc="outside upper right", ncols=len(keys))
    caption = (
        "A gap under the line means that the site shows present users as offline. Hatching marks "
        "the users whom the site doubts, or shows as offline with a mark."
    )
    if report.experiment.users > report.experiment.live_users:
        caption += " The users loaded in bulk are not counted."
    if report.experiment.repeat > 1:
        caption += f" This is the first run, with seed {report.experiment.seed}."
    return Plot("beliefs", "What each site believes", caption, figure)


def _time_to_detect(report: Report) -> Plot:
    """Draw the distribution of the time from a leave until an app acted, over all runs."""
    waits = {
        outcome.label: [wait_ms for run in outcome.runs for wait_ms in run.waits_ms or ()]
        for outcome in report.outcomes
    }
    end_ms = round(1.1 * max(1_000, *(wait_ms or 0 for some in waits.values() for wait_ms in some)))
    size_ms, unit = _time_unit(end_ms)
    times_ms = np.linspace(0, end_ms, 400)
    figure = Figure(figsize=(7.5, 3.2))
    axes = figure.subplots()
    for index, (label, style) in enumerate(styles_of(report.outcomes).items()):
        reported = sorted(wait_ms for wait_ms in waits[label] if wait_ms is not None)
        shares = 100 * np.searchsorted(reported, times_ms, "right") / max(1, len(waits[label]))
        # The markers take turns, so that lines which coincide can be told apart.
        turn = slice(100 * index // len(waits), None, 100)
        axes.plot(times_ms / size_ms, shares, c=style.colour, marker=style.marker, markevery=turn)
    axes.set(xlabel=f"Time since the leave ({unit})", ylabel="Leaves reported (%)", ylim=(-3, 103))
    axes.grid()
    figure.legend(axes.lines, waits, loc="outside right upper")
    caption = (
        f"The time until the app at each site acted, for {wording.leaves_text(report)}. Higher and "
        "further left is better. A line ends below 100 % by the share that was never reported. It "
        "starts above 0 where an app had acted wrongly before the leave."
    )
    return Plot("time-to-detect", "Time to detect a leave", caption, figure)


# Several reports.

#: If the largest value is so many times the smallest, the axis is logarithmic.
_LOGARITHMIC: Final = 100
#: The least distance of two labels, where evenly spaced values have 1.
_LABELS_APART: Final = 0.45
#: The distance between the markers of two lines, as a share of that between two values.
_SPREAD: Final = 0.1
#: The first of these that reads all values counts. A duration comes before `5m` for 5 million.
_READERS: Final = (
    parse_duration,
    parse_count,
    parse_share,
    partial(parse_rate, default_period="min"),
)


def _bars(study: Study) -> Figure:
    """Draw a column for each measure, with a bar for each row of the table."""
    styles, keys = styles_of(study.outcomes), study.plotted
    rows = [row for section in study.sections for row in section]
    # Half a row is left free between two sections.
    gaps = [number / 2 for number, section in enumerate(study.sections) for _ in section]
    places = np.arange(len(rows)) + gaps
    labels = [
        " · ".join([*map(wording.shortened, key), *[outcome.label] * (len(styles) > 1)])
        for key, outcome in rows
    ]
    width = _CHARACTER * max(map(len, labels)) + 2.4 * max(2, len(keys))
    figure = Figure(figsize=(width, 0.9 + 0.24 * places[-1]))
    (columns,) = figure.subplots(1, len(keys), sharey=True, squeeze=False)
    for axes, key in zip(columns, keys, strict=True):
        top = 0.0
        for place, (_, outcome) in zip(places, rows, strict=True):
            if found := outcome.estimates.get(key):
                axes.barh(place, found.median, 0.7, color=styles[outcome.label].colour)
                axes.hlines(place, found.low, found.high, _INK, linewidth=0.9)
                top = max(top, found.high)
            text, end = wording.format_median(key, outcome), (found.high if found else 0, place)
            axes.annotate(text, end, (4, 0), textcoords="offset points", va="center_baseline")
        axes.set(title=MEASURES[key].title, xlim=(0, 1.4 * top or 1), xticks=[])
        axes.spines["bottom"].set_visible(False)
        axes.tick_params(left=False, labelcolor=_INK)
    columns[0].set_yticks(places, labels)
    columns[0].set_ylim(places[-1] + 0.7, -0.7)
    return figure


def _lines(study: Study) -> Figure:
    """Draw each measure against the first list, with a line for each system.

    Each value of a second list gets a row of panels, or a line if there is only one system.
    """
    styles, keys = styles_of(study.outcomes), study.plotted
    has_rows = len(styles) > 1 or len(study.names) == 1
    #: {title of a row: {label of a line: {value of the first list: outcome}}}.
    panels: dict[str, dict[str, dict[str, Outcome]]] = {}
    for (value, *second), report in study.reports.items():
        name = f"{study.heads[1]}: {second[0]}" if second else ""
        for outcome in report.outcomes:
            row, line = (name, outcome.label) if has_rows else ("", name)
            panels.setdefault(row, {}).setdefault(line, {})[value] = outcome
    if not has_rows:
        looks = cycle([_FIXED["ours"], *map(Style, _COLOURS[1:], cycle(_MARKERS))])
        styles = dict(zip(panels[""], looks, strict=False))
    values = [*dict.fromkeys(key[0] for key in study.reports)]
    places, is_logarithmic = _places(values)
    width = _CHARACTER * max(map(len, styles)) + 1 + 3.3 * max(1.4, len(keys))
    figure = Figure(figsize=(width, 0.6 + 2.5 * len(panels)))
    grid = figure.subplots(len(panels), len(keys), sharex=True, sharey="col", squeeze=False)
    for row_axes, (name, lines) in zip(grid, panels.items(), strict=True):
        for axes, key in zip(row_axes, keys, strict=True):
            _draw_lines(axes, key, lines, places, styles)
            unit = MEASURES[key].unit + "/s" * key.endswith("_per_s")
            axes.set_title(f"{MEASURES[key].title}{f' ({unit})' * bool(unit)}\n{name}".strip())
    for axes, key in zip(grid[-1], keys, strict=True):
        estimates = (outcome.estimates.get(key) for outcome in study.outcomes)
        top = max((found.high for found in estimates if found), default=0) or 1
        axes.set(xlabel=study.heads[0] + " (logarithmic)" * is_logarithmic)
        axes.set(xlim=(-0.4, len(values) - 0.6), ylim=(-0.05 * top, 1.08 * top))
        axes.yaxis.set_major_locator(MaxNLocator(5, steps=[1, 2, 5, 10], integer=top >= 1))
        axes.set_xticks([*places.values()], _spaced_labels(places))
    handles = [Line2D([], [], color=colour, marker=marker) for colour, marker in styles.values()]
    figure.legend(handles, styles, loc="outside right upper")
    return figure


def _draw_lines(
    axes: Axes,
    key: str,
    lines: Mapping[str, Mapping[str, Outcome]],
    places: Mapping[str, float],
    styles: Mapping[str, Style],
) -> None:
    """Draw medians with their intervals. The markers stand side by side, so none is hidden."""
    room = min((right - left for left, right in pairwise(sorted(places.values()))), default=1)
    for index, (label, outcomes) in enumerate(lines.items()):
        shift = room * min(_SPREAD, 0.6 / len(lines)) * (index - (len(lines) - 1) / 2)
        points: dict[float, Estimate] = {
            places[value] + shift: found
            for value in sorted(outcomes, key=places.__getitem__)
            if (found := outcomes[value].estimates.get(key))
        }
        colour, marker = styles[label]
        medians = [found.median for found in points.values()]
        axes.plot([*points], medians, color=colour, marker=marker, label=label)
        for place, found in points.items():
            axes.vlines(place, found.low, found.high, colour, linewidth=0.9)
    if not axes.collections:
        axes.text(0.5, 0.5, "Nothing to measure", ha="center", transform=axes.transAxes)
    axes.grid()


def _places(values: Sequence[str]) -> tuple[dict[str, float], bool]:
    """Return each value's place from 0 to the last index, and whether the scale is logarithmic.

    The places are to scale if the values are quantities of one kind, and all differ.
    """
    for read in _READERS:
        with suppress(ConfigError):
            numbers = np.array([read("", value) for value in values], dtype=float)
            if len(set(numbers)) == len(values) > 1:
                if is_logarithmic := bool(0 < _LOGARITHMIC * min(numbers) <= max(numbers)):
                    numbers = np.log(numbers)
                places = (len(values) - 1) * (numbers - min(numbers)) / np.ptp(numbers)
                return dict(zip(values, places.tolist(), strict=True)), is_logarithmic
    return {value: index for index, value in enumerate(values)}, False


def _spaced_labels(places: Mapping[str, float]) -> list[str]:
    """Return the values, with "" for each that would overlap the one before it."""
    labels, last = dict.fromkeys(places, ""), -math.inf
    for value in sorted(places, key=places.__getitem__):
        if places[value] - last >= _LABELS_APART * max(1, len(places) / 3):
            labels[value], last = value, places[value]
    return [*labels.values()]
