"""Styles and lays out panels, and renders a plot for a page, for a slide and for a paper.

The colours are those of Okabe and Ito, which readers with colour blindness can tell apart. The
variants of a strategy take shades of its colour. No plot relies on colour alone.

Sizes are in inches. The layout is fixed, since matplotlib's layout engines draw everything twice.
"""

import base64
import io
import math
import re
import textwrap
from collections.abc import Callable, Iterable, Iterator, Sequence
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
from matplotlib.patheffects import Normal
from matplotlib.text import Text

from presence_actors.lab.experiments.definition import Strategy
from presence_actors.lab.experiments.report.files import write_file
from presence_actors.lab.experiments.report.markup import Html, tag
from presence_actors.lab.experiments.results import Outcome

__all__ = [
    "FAULT",
    "GRID",
    "INK",
    "MUTED",
    "PANEL_WIDTH",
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
    Strategy.OURS_QUICK: Style("#56b4e9", "*", (8, 1.2)),
    Strategy.OURS_GOODBYE: Style("#12305f", "p", (6, 1.2, 1.2, 1.2)),
    Strategy.GOSSIP: Style("#009e73", "s", (5, 1.5)),
    Strategy.GOSSIP_MARKED: Style("#00523c", "P", (1.2, 1.2)),
    Strategy.TTL: Style("#d55e00", "^", (3.5, 1.5)),
    Strategy.LWW: Style("#cc79a7", "D", (3, 1.2, 1.2, 1.2)),
}
#: Real systems and strategies from files take those of these that no built-in one has taken.
_COLOURS: Final = (
    "#d55e00", "#e69f00", "#009e73", "#5d3a9b", "#cc79a7", "#3b3b3b",
    "#8a7d00", "#882255", "#8fd3c1", "#8c8c8c", "#a99bf0", "#c9c92e",
)  # fmt: skip
_MARKERS: Final = "^vsDPX<>dh8H*po"
_DASHES: Final = ((3.5, 1.5), (1.2, 1.2), (5, 1.2, 1.2, 1.2), (7, 1.5), (2, 2.5))
#: Colours at a smaller distance in RGB look alike.
_DISTANCE_MIN: Final = 0.15
#: Only `ttl` has variants. They run from this orange, through the strategy's colour, to this brown.
_LIGHTEST: Final = "#e69f00"
_DARKEST: Final = "#7a3b00"
_SHADE_MARKERS: Final = "v^><Xdh8"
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
    return styles | dict(zip(own, _other_styles(list(styles.values())), strict=False))


def _other_styles(taken: Sequence[Style]) -> Iterator[Style]:
    """Yield styles for ever, first those that look like none of the taken ones."""

    def is_taken(colour: str) -> bool:
        return any(math.dist(to_rgb(colour), to_rgb(one.colour)) < _DISTANCE_MIN for one in taken)

    colours = sorted(_COLOURS, key=is_taken)
    markers = sorted(_MARKERS, key=lambda marker: any(marker == one.marker for one in taken))
    return map(Style, cycle(colours), cycle(markers), cycle(_DASHES))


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
PANEL_WIDTH: Final = 3.65
_COLUMNS: Final = 3
_ROW_WIDTH_MAX: Final = 15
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
_POINTS: Final = 72
_FORMATS: Final = ("png", "svg", "pdf")

#: The outline of an SVG path, and its digits beyond a tenth of a point.
_OUTLINE: Final = re.compile(rb' d="[^"]*"')
_FINE_DIGITS: Final = re.compile(rb"(?<=\.\d)\d+")
#: The names that matplotlib gives to groups, which would repeat in a file of several panels.
_GROUP_ID: Final = re.compile(rb'(?<=<g) id="[^"]*"')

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
    #: States what the values are.
    subtitle: str
    draw: Callable[[Axes], None]
    legend: Sequence[Artist] = ()
    #: The characters of the longest label left of the axes.
    label_length: int = 5
    #: The least height of the axes.
    height: float = 1.75
    has_x_axis: bool = True
    #: The quantity and the unit of the vertical axis, unless that names rows.
    y_label: str = ""


@dataclass(frozen=True, slots=True)
class Plot:
    """The panels that answer one question."""

    #: The name of its files, without their suffixes.
    name: str
    title: str
    caption: str
    panels: Sequence[Panel]
    #: The width of each panel.
    width: float = PANEL_WIDTH


def publish(plot: Plot, folder: Path, sources: Sequence[str]) -> Html:
    """Write a plot's files, and return the plot for a page.

    The PNG has the title, the caption and the lines `sources`. The SVG and the PDF are for papers,
    and have only the panels.
    """
    height = max(_top(panel) + panel.height + _foot(panel, plot.width) for panel in plot.panels)
    grid = _Grid(len(plot.panels), plot.width, height)
    with matplotlib.style.context(["default", _SETTINGS]):
        figure = Figure()
        axes = [_draw(figure, panel, plot.width, height) for panel in plot.panels]
        svgs = [_svg(figure, one, plot.width, height) for one in axes]
        boxes = [one.get_position(original=True).bounds for one in axes]
        write_file(folder / f"{plot.name}.svg", _joined(svgs, grid))
        write_file(folder / f"{plot.name}.png", _png(figure, boxes, grid, plot, sources))
        write_file(folder / f"{plot.name}.pdf", _pdf(figure, boxes, grid))
    images = (
        tag(
            "img",
            src=f"data:image/svg+xml;base64,{base64.b64encode(svg).decode()}",
            alt=f"{plot.title}. {panel.title}: {panel.subtitle}" if panel.title else plot.title,
            width=str(round(plot.width * _CSS_DPI)),
            height=str(round(height * _CSS_DPI)),
        )
        for panel, svg in zip(plot.panels, svgs, strict=True)
    )
    links = (tag("a", suffix.upper(), href=f"{plot.name}.{suffix}") for suffix in _FORMATS)
    caption = tag("figcaption", tag("h3", plot.title, tag("span", *links)), tag("p", plot.caption))
    kind = "panels" if plot.width <= PANEL_WIDTH else "wide"
    return tag("figure", caption, tag("div", *images, class_=kind), id=f"plot-{plot.name}")


def _top(panel: Panel) -> float:
    return _TOP if panel.title else 0.04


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
    left += _LINE * bool(panel.y_label)
    across, up = width - left - _RIGHT, height - bottom - _top(panel)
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
    axes.yaxis.set_label_coords((_LINE + 0.02 - left) / across, 0.5)
    axes.set_ylabel(panel.y_label)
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


def _svg(figure: Figure, axes: Axes, width: float, height: float) -> bytes:
    buffer = io.BytesIO()
    figure.set_size_inches(width, height)
    axes.set_visible(True)
    figure.savefig(
        buffer, format="svg", metadata=dict.fromkeys(("Date", "Creator", "Format", "Type"))
    )
    axes.set_visible(False)
    svg = b" ".join(buffer.getvalue().split())
    svg = _GROUP_ID.sub(b"", svg[svg.index(b"<svg") :])
    return _OUTLINE.sub(lambda outline: _FINE_DIGITS.sub(b"", outline[0]), svg)


#: The left, the bottom, the width and the height of axes, as shares of their panel.
_Box = tuple[float, float, float, float]


class _Grid:
    """The places of a plot's panels in its files."""

    def __init__(self, count: int, width: float, height: float) -> None:
        rows = math.ceil(count / max(1, min(_COLUMNS, _ROW_WIDTH_MAX // width)))
        columns = math.ceil(count / rows)
        self.panel = width, height
        self.width, self.height = columns * (width + _GUTTER) - _GUTTER, rows * (height + 0.1)
        #: The distance of each panel from the left and from the top.
        self.corners = [
            (index % columns * (width + _GUTTER), index // columns * (height + 0.1))
            for index in range(count)
        ]

    def arrange(self, figure: Figure, boxes: Sequence[_Box], left: float, top: float) -> None:
        """Move all panels to their places, inside of these margins."""
        (width, height), (whole_width, whole_height) = self.panel, figure.get_size_inches()
        for axes, box, (x, y) in zip(figure.axes, boxes, self.corners, strict=True):
            axes.set_visible(True)
            axes.set_position(
                (
                    (left + x + box[0] * width) / whole_width,
                    1 - (top + y + (1 - box[1]) * height) / whole_height,
                    box[2] * width / whole_width,
                    box[3] * height / whole_height,
                )
            )


def _joined(svgs: Sequence[bytes], grid: _Grid) -> bytes:
    """Join the page's panels, which spares drawing them once more."""
    width, height = (f"{inches * _POINTS:.1f}" for inches in (grid.width, grid.height))
    parts = [
        f'<g transform="translate({x * _POINTS:.1f} {y * _POINTS:.1f})">'
        + svg.decode().partition(">")[2].rpartition("</svg>")[0]
        + "</g>"
        for svg, (x, y) in zip(svgs, grid.corners, strict=True)
    ]
    opening = (
        '<svg xmlns="http://www.w3.org/2000/svg" xmlns:xlink="http://www.w3.org/1999/xlink" '
        f'width="{width}pt" height="{height}pt" viewBox="0 0 {width} {height}">'
        '<rect width="100%" height="100%" fill="white"/>'
    )
    return "\n".join([opening, *parts, "</svg>\n"]).encode()


def _png(
    figure: Figure, boxes: Sequence[_Box], grid: _Grid, plot: Plot, sources: Sequence[str]
) -> bytes:
    width = max(grid.width, 6) + 2 * _GUTTER
    characters = int((width - 2 * _GUTTER) / _CHARACTER)
    caption = textwrap.wrap(plot.caption, characters)
    foot = [line for source in sources for line in textwrap.wrap(source, characters * 9 // 8)]
    head = 0.6 + 0.155 * len(caption)
    height = head + grid.height + 0.14 * len(foot) + 0.15
    figure.set_size_inches(width, height)
    grid.arrange(figure, boxes, _GUTTER, head)
    x = (_GUTTER + 0.06) / width
    figure.text(x, 1 - 0.36 / height, plot.title, size=13, weight="bold")
    figure.text(x, 1 - 0.46 / height, "\n".join(caption), color=MUTED, va="top")
    figure.text(x, 0.12 / height, "\n".join(foot), color=MUTED, size=8, va="bottom")
    buffer = io.BytesIO()
    figure.savefig(buffer, format="png", dpi=_DPI, pil_kwargs={"compress_level": 3})
    return buffer.getvalue()


def _pdf(figure: Figure, boxes: Sequence[_Box], grid: _Grid) -> bytes:
    for text in list(figure.texts):
        text.remove()
    # As outlines. Publishers refuse fonts of Type 3, and embedding TrueType doubles the time.
    for text in figure.findobj(Text):
        text.set_path_effects([Normal()])
    figure.set_size_inches(grid.width, grid.height)
    grid.arrange(figure, boxes, 0, 0)
    buffer = io.BytesIO()
    figure.savefig(buffer, format="pdf", metadata={"CreationDate": None})
    return buffer.getvalue()
