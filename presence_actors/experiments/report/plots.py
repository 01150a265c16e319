"""Defines the plots of one experiment's results."""

from __future__ import annotations

import math
from collections.abc import Sequence
from functools import partial
from itertools import accumulate
from typing import Final

import numpy as np
from matplotlib.artist import Artist
from matplotlib.axes import Axes
from matplotlib.colors import to_rgba
from matplotlib.lines import Line2D
from matplotlib.patches import Patch

from presence_actors.experiments.report import panels
from presence_actors.experiments.report.entries import (
    NO_HEAL,
    Entry,
    agreement,
    latencies,
    measure,
    series,
)
from presence_actors.experiments.report.figures import Panel, Plot
from presence_actors.experiments.report.styles import TRUTH, Style, styles_of
from presence_actors.experiments.report.wording import format_amount, format_span
from presence_actors.experiments.results import Report, Series
from presence_actors.experiments.schedule import site_name

__all__ = ["LATENCY_CAPTION", "PAIRS", "plots_of"]

PAIRS: Final = "Pairs of a site and a user"
LATENCY_CAPTION: Final = (
    "The time from a user's change until another site shows it, by the phase in which the change "
    "was made. A change is missed if the user changed again first, or the run ended."
)

#: Traffic is averaged over this time. Otherwise each round of gossip would be a spike.
_TRAFFIC_WINDOW_MS: Final = 1_000
#: The letters of all sites on one panel.
_LETTERS: Final = 8


def plots_of(report: Report) -> list[Plot]:
    """Return the plots of a report, in the order of the page."""
    styles = styles_of(report.outcomes)
    entries = [Entry(one.label, styles[one.label], one, report) for one in report.outcomes]
    return [
        *_beliefs(entries),
        Plot(
            "agreement",
            "Time to agree after the heal",
            "The sites agree on a user once all of them show the true status. A strategy can also "
            "stay outdated later on, which counts as a lost update.",
            [
                agreement("Agreement", entries),
                measure("agree_s", "From the heal until the last user", entries),
                measure("lost_updates", "Outdated while the network was whole", entries),
            ],
        ),
        Plot(
            "false-offlines",
            "False offlines",
            "A site reports the leave of a user who has not left. That makes a run invalid.",
            [
                series("Falsely offline", PAIRS, entries, lambda one: one.false_offline),
                measure("false_offlines", "Leaves reported in the whole run", entries),
            ],
        ),
        Plot(
            "ghosts",
            "Ghosts",
            "A site keeps showing a user who has left. A ghost that lasts for more than "
            f"{format_span(report.experiment.ghost_limit_ms)} makes a run invalid.",
            [
                series("Shown after leaving", PAIRS, entries, lambda one: one.ghosts),
                measure("ghosts", "Of any length, in the whole run", entries),
                measure("longest_ghost_s", "From the leave until the site showed it", entries),
            ],
        ),
        Plot(
            "wrong-or-in-doubt",
            "Wrong or in doubt",
            "No site can see across a cut. It can show an outdated status, or say that it cannot "
            "tell. Doubt is never wrong, but tells a watcher less than a right status.",
            [
                series("Outdated statuses", PAIRS, entries, lambda one: one.stale),
                measure("wrong_share", "Share of all that sites showed in the fault", entries),
                measure("doubt_share", "Share of all that sites showed in the fault", entries),
            ],
        ),
        _events(entries),
        Plot(
            "repair",
            "Bytes of repair against the difference",
            "Repair is all traffic between sites from the heal until they agree. The difference is "
            "the number of users who acted during the fault.",
            [
                _repair(entries),
                measure("repair_bytes", "Bytes from the heal until agreement", entries),
                series(
                    "Traffic",
                    "Bytes per second between sites (log)",
                    entries,
                    _rate,
                    log_unit="B/s",
                ),
            ],
        ),
        Plot("latency", "Latency by phase", LATENCY_CAPTION, latencies(entries)),
    ]


def _beliefs(entries: Sequence[Entry]) -> list[Plot]:
    shown = [(entry, one) for entry in entries if (one := entry.outcome.runs[0].series)]
    if not shown:
        return []
    top = max(max(1, *one.truth, int(np.add(one.present, one.doubted).max())) for _, one in shown)
    caption = (
        "Each line counts the users that one site shows as present, and carries the site's letter. "
        "The band on a line adds the users that the site marks as uncertain."
    )
    first = entries[0].outcome.runs
    return [
        Plot(
            "beliefs",
            "What each site believes",
            caption + (f" This is the run with seed {first[0].seed}." if len(first) > 1 else ""),
            [_belief(entry, one, top) for entry, one in shown],
        )
    ]


def _belief(entry: Entry, sampled: Series, top: int) -> Panel:
    colour, sites = entry.style.colour, len(sampled.present)
    times = np.arange(len(sampled.truth)) * sampled.step_ms
    doubting = sum(any(counts) for counts in sampled.doubted)
    # The bands of all sites together are as dark as the legend's key.
    band = to_rgba(colour, 1 - 0.72 ** (1 / max(1, doubting)))

    def draw(axes: Axes) -> None:
        panels.time_axis(axes, entry.report.end_ms)
        panels.shade_faults(axes, entry.report)
        panels.count_axis(axes.yaxis)
        axes.set_ylim(-0.05 * top, 1.08 * top)
        axes.add_line(panels.truth_key("truth")).set_data(times, sampled.truth)
        rounds = math.ceil(_LETTERS / sites)
        for site, (present, doubted) in enumerate(
            zip(sampled.present, sampled.doubted, strict=True)
        ):
            if any(doubted):
                axes.fill_between(times, present, np.add(present, doubted), color=band, linewidth=0)
            axes.plot(times, present, color=colour, linewidth=1.2)
            for at in _letter_places(entry.report, site, sites, rounds):
                index = min(round(at / sampled.step_ms), len(times) - 1)
                _letter(axes, times[index], present[index], site, colour)

    legend: list[Artist] = [
        panels.truth_key("truth"),
        Line2D([], [], color=colour, linewidth=1.2, label="a site"),
        *([Patch(facecolor=to_rgba(colour, 0.28), label="doubt")] if doubting else []),
        panels.fault_key(entry.report),
    ]
    title = f"{entry.label}: {entry.outcome.runs[0].verdict}"
    return Panel(title, "Users shown as present", draw, legend, len(format_amount(top)) + 1)


def _letter_places(report: Report, site: int, sites: int, rounds: int) -> list[float]:
    """Return the times of a site's letters. Sites take turns, since lines may coincide."""
    return [
        report.end_ms * (turn * sites + site + 0.5) / (rounds * sites) for turn in range(rounds)
    ]


def _letter(axes: Axes, x: float, y: float, site: int, colour: str) -> None:
    axes.plot(x, y, "o", markersize=10.5, color=colour, markerfacecolor="white", zorder=3)
    axes.text(x, y, site_name(site), size=8, ha="center", va="center_baseline", zorder=4)


def _events(entries: Sequence[Entry]) -> Plot:
    truth = None
    if first := entries[0].outcome.runs[0].series:
        times = range(0, len(first.changes) * first.step_ms, first.step_ms)
        truth = panels.Curve("truth", Style(TRUTH, ""), times, list(accumulate(first.changes)))
    so_far = partial(series, "Events so far", "Mean of the watchers of all sites", entries)
    return Plot(
        "events",
        "Events at watchers",
        "Every change that a watcher sees is an event, and so is a mark of doubt. With one event "
        "for each true change, a line would follow the truth.",
        [
            so_far(lambda one: list(accumulate(one.events)), truth=truth),
            measure("events_per_change", "Events at a watcher for each true change", entries),
        ],
    )


def _rate(sampled: Series) -> list[float]:
    """Return the bytes per second in the window before each time, with gaps for silence."""
    steps = math.ceil(_TRAFFIC_WINDOW_MS / sampled.step_ms)
    totals = list(accumulate(sampled.traffic))
    per_s = 1000 / (steps * sampled.step_ms)
    rates = [(now - then) * per_s for now, then in zip(totals[steps:], totals, strict=False)]
    return [rate or math.nan for rate in [0] * min(steps, len(totals)) + rates]


def _repair(entries: Sequence[Entry]) -> Panel:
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
