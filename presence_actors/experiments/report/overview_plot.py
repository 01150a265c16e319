"""Draws the verdicts of all topologies as a matrix."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from matplotlib.axes import Axes
from matplotlib.patches import Rectangle

from presence_actors.experiments.report.figures import Panel, Plot
from presence_actors.experiments.report.styles import INK
from presence_actors.experiments.report.wording import verdict_counts
from presence_actors.experiments.results import Outcome, Verdict

__all__ = ["overview_plot"]

#: (fill, text, sign)
_LOOKS: Final = {
    Verdict.VALID: ("#dcf2e6", "#0b5d38", "✓"),
    Verdict.INVALID: ("#f6cfc9", "#7d150f", "✕"),
    Verdict.UNKNOWN: ("#e7ebf0", "#434d5b", "?"),
}
_COLUMN_INCHES: Final = 1.85
_LINE_INCHES: Final = 0.16


def overview_plot(
    topologies: Sequence[str], columns: Mapping[str, Sequence[Outcome | None]], caption: str
) -> Plot:
    """Return the matrix for {strategy: its outcome in each topology}."""
    rows = list(zip(*columns.values(), strict=True))
    heights = [1.8 + max(len(verdict_counts(one.runs)) for one in row if one) for row in rows]
    tops = [sum(heights[:index]) for index in range(len(rows))]

    def draw(axes: Axes) -> None:
        axes.set(xlim=(0, len(columns)), ylim=(sum(heights), -1.6), xticks=[], frame_on=False)
        axes.set_yticks([top + 0.9 for top in tops], topologies, color=INK)
        for x, label in enumerate(columns):
            axes.text(x + 0.05, -0.6, label, weight="bold")
        for top, height, row in zip(tops, heights, rows, strict=True):
            for x, outcome in enumerate(row):
                if outcome:
                    _cell(axes, outcome, x, top, height)

    length = max(map(len, topologies)) + 1
    height = _LINE_INCHES * (sum(heights) + 1.6)
    subtitle = "With the false offlines without a mark and with one, and any other broken rule"
    panel = Panel("Verdicts", subtitle, draw, (), length, height, has_x_axis=False)
    width = 1.3 + _COLUMN_INCHES * len(columns)
    return Plot("overview", "Strategies under partitions", caption, [panel], width)


def _cell(axes: Axes, outcome: Outcome, x: int, top: float, height: float) -> None:
    fill, colour, sign = _LOOKS[outcome.verdict]
    axes.add_patch(Rectangle((x, top), 1, height, facecolor=fill, edgecolor="white", linewidth=2))
    axes.text(x + 0.05, top + 1.2, f"{sign} {outcome.verdict}", color=colour, weight="bold")
    for line, (title, count) in enumerate(verdict_counts(outcome.runs).items()):
        axes.text(x + 0.05, top + 2.2 + line, f"{title}: {count}", color=colour, size=8)
