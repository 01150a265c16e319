"""Defines the plots of one experiment's results."""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import accumulate
from typing import Final

from matplotlib.axes import Axes

from presence_actors.experiments.report import panels
from presence_actors.experiments.report.beliefs_plot import beliefs_plot
from presence_actors.experiments.report.entries import (
    NO_HEAL,
    Entry,
    agreement,
    latencies,
    measure,
    series,
    summary,
)
from presence_actors.experiments.report.figures import Panel, Plot
from presence_actors.experiments.report.styles import TRUTH, Style, styles_of
from presence_actors.experiments.report.wording import format_span
from presence_actors.experiments.results import Report, Series

__all__ = ["LATENCY_CAPTION", "PAIRS", "plots_of"]

PAIRS: Final = "Pairs of a site and a user"
LATENCY_CAPTION: Final = (
    "The time from a user's change until another site shows it, by the phase in which the change "
    "was made. A change is missed if the user changed again first, or the run ended."
)

#: Rates are averaged over this time. Otherwise each round of gossip would be a spike.
_WINDOW_MS: Final = 1_000


def plots_of(report: Report) -> list[Plot]:
    """Return the plots of a report, in the order of the page."""
    styles = styles_of(report.outcomes)
    entries = [Entry(one.label, styles[one.label], one, report) for one in report.outcomes]
    plots = (beliefs_plot, _agreement, _false_offlines, _ghosts, _doubt, _events, _repair, _latency)
    return [plot(entries) for plot in plots]


def _agreement(entries: Sequence[Entry]) -> Plot:
    return Plot(
        "agreement",
        "Time to agree after the heal",
        "The sites agree on a user once all of them show the true status. A wrong status long "
        "after the heal, or before the fault, is a lost update.",
        [
            agreement("Agreement", entries),
            measure("agree_s", entries),
            measure("lost_updates", entries),
        ],
    )


def _false_offlines(entries: Sequence[Entry]) -> Plot:
    return Plot(
        "false-offlines",
        "False offlines",
        "A site reports the leave of a user who has not left. Without a mark, that makes a run "
        "invalid.",
        [
            series("Falsely offline, unmarked", PAIRS, entries, lambda one: one.false_offline),
            measure("false_offlines", entries),
            measure("marked_false_offlines", entries),
            summary(
                "Time falsely offline", "Unmarked, over all sites and users", entries, _false_s, "s"
            ),
        ],
    )


def _ghosts(entries: Sequence[Entry]) -> Plot:
    return Plot(
        "ghosts",
        "Ghosts",
        "A site keeps showing a user who has left. A ghost that lasts for more than "
        f"{format_span(entries[0].report.experiment.ghost_limit_ms)} makes a run invalid.",
        [
            series("Shown after leaving", PAIRS, entries, lambda one: one.ghosts),
            measure("ghosts", entries),
            measure("longest_ghost_s", entries),
        ],
    )


def _doubt(entries: Sequence[Entry]) -> Plot:
    return Plot(
        "wrong-or-in-doubt",
        "Wrong or in doubt",
        "No site can see across a cut. It can show an outdated status, or say that it cannot "
        "tell. Doubt breaks no rule, but tells a watcher less than a right status.",
        [
            series("Outdated statuses", PAIRS, entries, lambda one: one.stale),
            measure("wrong_share", entries),
            measure("doubt_share", entries),
        ],
    )


def _events(entries: Sequence[Entry]) -> Plot:
    changes = list(accumulate(entries[0].series.changes))
    truth = panels.Curve("truth", Style(TRUTH, ""), entries[0].times_ms, changes)
    return Plot(
        "events",
        "Events at watchers",
        "Every change that a watcher sees is an event, and so is a mark of doubt. With one event "
        "for each true change, a line would follow the truth.",
        [
            series("Events so far", "Mean of the sites' watchers", entries, _so_far, truth=truth),
            measure("events_per_change", entries),
            summary("Largest burst", "Most events per second at a watcher", entries, _burst),
        ],
    )


def _repair(entries: Sequence[Entry]) -> Plot:
    return Plot(
        "repair",
        "Bytes of repair against the difference",
        "Repair is all traffic between sites from the heal until they agree. The difference is "
        "the number of users who acted during the fault. Ours sends its real protocol, and the "
        "other strategies are models with frames of their own.",
        [
            _by_difference(entries),
            measure("repair_bytes", entries),
            series("Traffic", "Between all sites (log)", entries, _traffic, log_unit="B/s"),
        ],
    )


def _latency(entries: Sequence[Entry]) -> Plot:
    return Plot("latency", "Latency by phase", LATENCY_CAPTION, latencies(entries))


def _so_far(sampled: Series) -> list[float]:
    return list(accumulate(sampled.events))


def _false_s(sampled: Series) -> float:
    return sum(sampled.false_offline) * sampled.step_ms / 1000


def _burst(sampled: Series) -> float:
    return max(_per_second(sampled.events, sampled.step_ms))


def _traffic(sampled: Series) -> list[float]:
    # A logarithmic axis has no zero, so silence is a gap.
    return [rate or math.nan for rate in _per_second(sampled.traffic, sampled.step_ms)]


def _per_second(counts: Sequence[float], step_ms: int) -> list[float]:
    """Return the rate in the window before each time, or 0 until the first window is full."""
    steps = math.ceil(_WINDOW_MS / step_ms)
    return [
        sum(counts[last - steps + 1 : last + 1]) * 1000 / (steps * step_ms) if last >= steps else 0
        for last in range(len(counts))
    ]


def _by_difference(entries: Sequence[Entry]) -> Panel:
    points = [
        [
            (run.changed_users, size)
            for run in entry.outcome.runs
            if (size := run.measures.get("repair_bytes"))
        ]
        for entry in entries
    ]
    keys = [panels.key_of(entry.label, entry.style) for entry in entries]
    for key in keys:
        # Hollow, so that a marker cannot hide another one.
        key.set(ls="", ms=7, markerfacecolor="none", markeredgecolor=key.get_color(), mew=1.3)

    def draw(axes: Axes) -> None:
        axes.set_xlabel("Users who acted during the fault")
        every = [point for some in points for point in some]
        if not every:
            axes.set(xticks=[], yticks=[])
            is_healed = entries[0].report.heal_ms is not None
            panels.say(axes, "No repair was measured." if is_healed else NO_HEAL)
            return
        axes.set_xlim(0, 1.15 * max(1, *(users for users, _ in every)))
        panels.count_axis(axes.xaxis)
        panels.log_axis(axes, "y", [size for _, size in every], "B")
        for key, some in zip(keys, points, strict=True):
            (line,) = axes.plot([users for users, _ in some], [size for _, size in some])
            line.update_from(key)
            line.set(transform=axes.transData, clip_on=False)

    legend = [key for key, some in zip(keys, points, strict=True) if some]
    return Panel("Repair by difference", "Bytes (log), one mark for each run", draw, legend, 7)
