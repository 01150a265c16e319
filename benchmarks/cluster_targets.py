"""The targets of the cluster benchmark. A missed target is reported, and is not an error."""

from __future__ import annotations

from typing import Final

import msgspec

from benchmarks.cluster_figures import IDLE, Measured, at_rate, comparison_figures, is_noisy
from benchmarks.cluster_plan import CLIENTS

__all__ = ["TARGETS", "Target", "Verdict", "judge"]

#: A service that merges a larger share of the deliveries has skipped work, which lowers its cost.
_MERGED_PERCENT_MAX: Final = 1.0


class Target(msgspec.Struct, frozen=True):
    """An upper bound on a figure."""

    #: None for the idle section.
    rate: float | None
    what: str
    most: float
    #: Whether the bound applies to the ratio to the baseline instead of the value.
    is_ratio: bool = False

    @property
    def name(self) -> str:
        """The name of the figure."""
        return self.what if self.rate is None else at_rate(self.rate, self.what)


TARGETS: Final = (
    Target(200, "CPU per change", 1.0, is_ratio=True),
    Target(500, "CPU per change", 0.75, is_ratio=True),
    Target(2_000, "CPU per change", 0.65, is_ratio=True),
    Target(50, "p50", 10),
    Target(500, "p50", 30),
    Target(500, "p99", 80),
    Target(2_000, "p50", 30),
    Target(2_000, "p99", 80),
    Target(None, IDLE, 4),
)


class Verdict(msgspec.Struct, frozen=True):
    """The outcome of one target."""

    target: Target
    value: float | None
    unit: str
    text: str


def judge(found: Measured) -> list[Verdict]:
    """Judge the targets whose section was measured. They apply only to the default clients."""
    if found.plan.clients != CLIENTS:
        return []
    figures = {figure.name: figure for figure in comparison_figures(found)}
    verdicts = []
    for target in TARGETS:
        figure = figures.get(target.name)
        if figure is None:
            continue
        value, unit = (figure.ratio, "x") if target.is_ratio else (figure.value, figure.unit)
        merged = 0.0 if target.rate is None else figures[at_rate(target.rate, "merged")].value
        if value is None:
            text = "no baseline"
        elif unit == "ms" and all(map(is_noisy, found.runs)):
            text = "too noisy"
        elif target.is_ratio and merged > _MERGED_PERCENT_MAX:
            text = "MISSED: falls behind"
        else:
            text = "met" if value <= target.most else "MISSED"
        verdicts.append(Verdict(target, value, unit, text))
    return verdicts
