"""Gives each strategy its colour, marker and dashes.

The colours are those of Okabe and Ito, which readers with colour blindness can tell apart. The
variants of a strategy take shades of its colour. No plot relies on colour alone.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from matplotlib.colors import to_hex, to_rgb

from presence_actors.experiments.definition import Strategy
from presence_actors.experiments.results import Outcome

__all__ = ["FAULT", "GRID", "INK", "MUTED", "TRUTH", "Style", "mixed", "styles_of", "variant_of"]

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
    return styles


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
