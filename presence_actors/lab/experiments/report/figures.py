"""Styles and lays out panels, and renders a plot as one PNG and as one SVG for each panel.

The colours are those of Okabe and Ito, which readers with colour blindness can tell apart. The
variants of a strategy take shades of its colour. No plot relies on colour alone.

Sizes are in inches. The layout is fixed, since matplotlib's layout engines draw everything twice.
"""

from __future__ import annotations

import base64
import io
import math
import re
import textwrap
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import cycle
from pathlib import Path
from typing import Any, Final

import matplotlib.style
import numpy as np
from matplotlib.artist import Artist
from matplotlib.axes import Axes
from matplotlib.colors import to_hex, to_rgb
from matplotlib.figure import Figure

from presence_actors.lab.experiments.definition import Strategy
from presence_actors.lab.experiments.report.files import write_file
from presence_actors.lab.experiments.report.markup import Html, tag
from presence_actors.lab.experiments.results import Outcome

__all__ = [
    "FAULT",
    "GRID",
    "INK",
    "MUTED",
    "TRUTH",
    "Panel",
    "Plot",
    "Style",
    "mixed",
    "publish",
    "styles_of",
    "variant_of",
]

# Styles.

INK: Final = "#1c2430"
MUTED: Final = "#5a6575"
GRID: Final = "#dde2e8"
TRUTH: Final = "#a9b0ba"
#: Shades the time of a fault. It is grey, because every hue stands for a strategy.
FAULT: Final = "#e9ecf0"


@dataclass(frozen=True, slots=True)
class Style:
    """The look of one line or bar."""

    colour: str
    marker: str
    #: The lengths of dashes and gaps; empty for a solid line.
    dashes: tuple[float, ...] = ()


_STYLES: Final = {
    Strategy.OURS: Style("#0072b2", "o"),
    Strategy.GOSSIP: Style("#009e73", "s", (5, 1.5)),
    Strategy.GOSSIP_MARKED: Style("#00523c", "P", (1.2, 1.2)),
    Strategy.TTL: Style("#d55e00", "^", (3.5, 1.5)),
    Strategy.LWW: Style("#cc79a7", "D", (3, 1.2, 1.2, 1.2)),
}
#: The strategies from files take these in turn.
_OWN_STYLES: Final = (
    Style("#5d3a9b", "X", (7, 1.5)),
    Style("#56b4e9", "*", (2, 2.5)),
    Style("#8a7d00", "h", (5, 1.2, 1.2, 1.2)),
    Style("#3b3b3b", "d", (1.2, 2.5)),
)
#: Only `ttl` has variants. They run from this orange, through the strategy's colour, to this brown.
_LIGHTEST: Final = "#e69f00"
_DARKEST: Final = "#7a3b00"
_SHADE_MARKERS: Final = "v^><pXh*"
#: (marker, dashes, share of black) by report.
_VARIANTS: Final = (
    ("o", (), 0),
    ("s", (3, 2.5), 0.45),
    ("^", (1.2, 1.2), 0.2),
    ("D", (5, 1.2, 1.2, 1.2), 0.45),
    ("v", (8, 2), 0),
    ("P", (2, 2.5), 0.45),
)


def styles_of(outcomes: Iterable[Outcome]) -> dict[str, Style]:
    """Return {label: style}, ordered by strategy. Outcomes with one label share a style."""
    strategies = {outcome.label: outcome.strategy for outcome in outcomes}
    styles: dict[str, Style] = {}
    for strategy, style in _STYLES.items():
        labels = [label for label, its in strategies.items() if its is strategy]
        for index, label in enumerate(labels):
            styles[label] = _shade(style, index, len(labels)) if len(labels) > 1 else style
    own = [label for label, its in strategies.items() if its is None]
    return styles | dict(zip(own, cycle(_OWN_STYLES)))


def _shade(style: Style, index: int, count: int) -> Style:
    darkness = 2 * index / (count - 1) - 1
    colour = mixed(style.colour, _DARKEST if darkness > 0 else _LIGHTEST, abs(darkness))
    return Style(colour, _SHADE_MARKERS[index % len(_SHADE_MARKERS)], (2 + 2 * index, 1.2))


def variant_of(style: Style, index: int) -> Style:
    """Return the style of a strategy in one of several reports. The first keeps its colour."""
    marker, dashes, darkness = _VARIANTS[index % len(_VARIANTS)]
    return Style(mixed(style.colour, "black", darkness), marker, dashes)


def mixed(colour: str, other: str, share: float) -> str:
    """Return a colour with a share of another one in it."""
    parts = zip(to_rgb(colour), to_rgb(other), strict=True)
    red, green, blue = (own + (added - own) * share for own, added in parts)
    return to_hex((red, green, blue))


# Layout and rendering.

#: A phone of 390 pixels shows a panel at its full size, so 9 points of text are 12 pixels.
_WIDTH: Final = 3.65
_COLUMNS: Final = 3
_GUTTER: Final = 0.2
_TOP: Final = 0.5
_RIGHT: Final = 0.18
_X_AXIS: Final = 0.48
_LINE: Final = 0.18
#: The mean width of a character of a label, and that of a legend's key with its spacing.
_CHARACTER: Final = 0.068
_KEY: Final = 0.42
_DPI: Final = 200
_CSS_DPI: Final = 96

#: The outline of an SVG path, and its digits beyond a tenth of a point.
_OUTLINE: Final = re.compile(rb' d="[^"]*"')
_FINE_DIGITS: Final = re.compile(rb"(?<=\.\d)\d+")

_SETTINGS: Final[dict[str, Any]] = {
    "font.size": 9,
    # matplotlib ships the first. A browser may take any, and the others are narrower.
    "font.sans-serif": ["DejaVu Sans", "Helvetica", "Arial"],
    "text.color": INK,
    "text.parse_math": False,
    "axes.edgecolor": TRUTH,
    "axes.labelcolor": MUTED,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.axisbelow": True,
    "grid.color": GRID,
    "grid.linewidth": 0.6,
    "xtick.color": TRUTH,
    "xtick.labelcolor": MUTED,
    "ytick.labelcolor": MUTED,
    "ytick.major.size": 0,
    "legend.frameon": False,
    "legend.fontsize": 8.5,
    "legend.borderpad": 0,
    "legend.borderaxespad": 0,
    "legend.columnspacing": 1,
    "legend.handlelength": 2.1,
    "legend.handletextpad": 0.5,
    "hatch.linewidth": 0.6,
    "svg.fonttype": "none",
    "svg.hashsalt": "presence",
}


@dataclass(frozen=True, slots=True)
class Panel:
    """One pair of axes, with all that a reader needs to understand it."""

    title: str
    #: States what the values are, and their unit.
    subtitle: str
    draw: Callable[[Axes], None]
    legend: Sequence[Artist] = ()
    #: The characters of the longest label left of the axes.
    label_length: int = 5
    #: The least height of the axes.
    height: float = 1.75
    has_x_axis: bool = True


@dataclass(frozen=True, slots=True)
class Plot:
    """The panels that answer one question."""

    #: The name of the PNG, without its suffix.
    name: str
    title: str
    caption: str
    panels: Sequence[Panel]
    #: The width of each panel.
    width: float = _WIDTH


def publish(plot: Plot, folder: Path, sources: Sequence[str]) -> Html:
    """Write a plot's PNG with the lines `sources` at its foot, and return the plot for a page."""
    height = max(_TOP + panel.height + _foot(panel, plot.width) for panel in plot.panels)
    with matplotlib.style.context(["default", _SETTINGS]):
        figure = Figure()
        axes = [_draw(figure, panel, plot.width, height) for panel in plot.panels]
        images = [
            tag(
                "img",
                src=f"data:image/svg+xml;base64,{_svg(figure, one, plot.width, height)}",
                alt=f"{plot.title}. {panel.title}: {panel.subtitle}",
                width=str(round(plot.width * _CSS_DPI)),
                height=str(round(height * _CSS_DPI)),
            )
            for panel, one in zip(plot.panels, axes, strict=True)
        ]
        write_file(folder / f"{plot.name}.png", _png(figure, plot, height, sources))
    title = tag("h3", plot.title, tag("a", "PNG", href=f"{plot.name}.png"))
    caption = tag("figcaption", title, tag("p", plot.caption))
    return tag("figure", caption, tag("div", *images, class_="panels"), id=f"plot-{plot.name}")


def _legend_columns(panel: Panel, width: float) -> int:
    """Return the most columns that fit. matplotlib fills them one after the other."""
    widths = [_KEY + _CHARACTER * len(str(key.get_label())) for key in panel.legend]
    fitting = (
        columns
        for columns in range(1, len(widths) + 1)
        if sum(max(column) for column in np.array_split(widths, columns)) <= width
    )
    return max(fitting, default=1)


def _foot(panel: Panel, width: float) -> float:
    """Return the height of what is under the axes."""
    if not panel.legend:
        return _under_axes(panel)
    rows = math.ceil(len(panel.legend) / _legend_columns(panel, width))
    return _under_axes(panel) + 0.04 + _LINE * rows


def _under_axes(panel: Panel) -> float:
    return _X_AXIS if panel.has_x_axis else 0.08


def _draw(figure: Figure, panel: Panel, width: float, height: float) -> Axes:
    """Draw a panel that fills a figure of this size, and leave it invisible."""
    figure.set_size_inches(width, height)
    left, bottom = 0.14 + _CHARACTER * panel.label_length, _foot(panel, width)
    across, up = width - left - _RIGHT, height - bottom - _TOP
    axes = figure.add_axes((left / width, bottom / height, across / width, up / height))
    # Everything is relative to the axes, so that it moves with them.
    edge = (0.06 - left) / across
    for text, above, font in (
        (panel.title, 0.32, {"size": 10, "weight": "bold"}),
        (panel.subtitle, 0.14, {"size": 8.5, "color": MUTED}),
    ):
        axes.text(edge, 1 + above / up, text, font, transform=axes.transAxes)
    # Fixed places spare matplotlib from measuring the ticks, which takes a third of its time.
    axes.set_title("", y=1)
    axes.xaxis.set_label_coords(0.5, -0.26 / up)
    axes.yaxis.set_label_coords(0, 0)
    panel.draw(axes)
    if panel.legend:
        axes.legend(
            handles=panel.legend,
            ncols=_legend_columns(panel, width),
            loc="upper center",
            bbox_to_anchor=((width / 2 - left) / across, -_under_axes(panel) / up),
        )
    axes.set_visible(False)
    return axes


def _svg(figure: Figure, axes: Axes, width: float, height: float) -> str:
    buffer = io.BytesIO()
    figure.set_size_inches(width, height)
    axes.set_visible(True)
    figure.savefig(
        buffer, format="svg", metadata=dict.fromkeys(("Date", "Creator", "Format", "Type"))
    )
    axes.set_visible(False)
    svg = b" ".join(buffer.getvalue().split())
    svg = _OUTLINE.sub(lambda outline: _FINE_DIGITS.sub(b"", outline[0]), svg)
    return base64.b64encode(svg).decode()


def _png(figure: Figure, plot: Plot, height: float, sources: Sequence[str]) -> bytes:
    """Move the panels into a grid, and add the title, the caption and the source."""
    rows = math.ceil(len(plot.panels) / _COLUMNS)
    columns = math.ceil(len(plot.panels) / rows)
    whole_width = max(columns * (plot.width + _GUTTER), 6) + _GUTTER
    characters = int((whole_width - 2 * _GUTTER) / _CHARACTER)
    caption = textwrap.wrap(plot.caption, characters)
    foot = [line for source in sources for line in textwrap.wrap(source, characters * 9 // 8)]
    head = 0.6 + _LINE * len(caption)
    whole_height = head + rows * (height + 0.1) + _LINE * len(foot) + 0.1
    figure.set_size_inches(whole_width, whole_height)
    for index, axes in enumerate(figure.axes):
        row, column = divmod(index, columns)
        left, bottom, across, up = axes.get_position(original=True).bounds
        x = _GUTTER + column * (plot.width + _GUTTER) + left * plot.width
        y = whole_height - head - row * (height + 0.1) - (1 - bottom) * height
        across, up = across * plot.width, up * height
        axes.set_position(
            (x / whole_width, y / whole_height, across / whole_width, up / whole_height)
        )
        axes.set_visible(True)
    x = (_GUTTER + 0.06) / whole_width
    figure.text(x, 1 - 0.36 / whole_height, plot.title, size=13, weight="bold")
    figure.text(x, 1 - 0.46 / whole_height, "\n".join(caption), color=MUTED, va="top")
    figure.text(x, 0.12 / whole_height, "\n".join(foot), color=MUTED, size=8, va="bottom")
    buffer = io.BytesIO()
    figure.savefig(buffer, format="png", dpi=_DPI, pil_kwargs={"compress_level": 3})
    return buffer.getvalue()
