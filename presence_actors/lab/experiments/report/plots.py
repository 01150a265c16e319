"""Defines the plots of an experiment, of a comparison and of the overview."""

import math
from collections.abc import Callable, Mapping, Sequence
from itertools import accumulate, combinations
from typing import Any, Final

import numpy as np
from matplotlib.artist import Artist
from matplotlib.axes import Axes
from matplotlib.colors import to_rgba
from matplotlib.lines import Line2D
from matplotlib.patches import FancyArrowPatch, Patch, Polygon, Rectangle
from matplotlib.ticker import MaxNLocator

from presence_actors.lab.experiments.report import panels
from presence_actors.lab.experiments.report.figures import (
    INK,
    MUTED,
    TRUTH,
    Panel,
    Plot,
    Style,
    mixed,
    styles_of,
    variant_of,
)
from presence_actors.lab.experiments.report.panels import (
    NO_HEAL,
    Entry,
    agreement,
    latencies,
    measure,
    series,
    summary,
)
from presence_actors.lab.experiments.report.wording import (
    fault_name,
    fault_names,
    fault_target,
    format_amount,
    format_median,
    format_span,
    format_total,
    leaves_text,
    listed,
    site_group,
    verdict_counts,
)
from presence_actors.lab.experiments.results import OFFLINE_COUNTS, Outcome, Report, Series, Verdict
from presence_actors.lab.experiments.schedule import SiteFaultKind, Verb, site_name

__all__ = ["comparison_plots", "overview_plot", "plots_of", "schedule_plot"]

# The schedule: the sites and their links, the faults over time, and the workload.

_IMPAIRED: Final = "#a8231b"
_DASHES: Final = (0, (3, 2))
_LANE_LABELS_MAX: Final = 9
_KEY_LENGTH_MAX: Final = 36


def schedule_plot(report: Report) -> Plot:
    """Return the plot of a report's schedule."""
    rows = [
        panels.Row(
            "set status" if verb == Verb.SET else verb.replace("-", " "),
            Style(TRUTH, ""),
            format_amount(count),
            count,
        )
        for verb, count in report.actions.items()
    ]
    subtitle = f"Actions of all users, with seed {report.experiment.seed}"
    workload = panels.bars("Workload", subtitle, rows, empty="No user acts.")
    return Plot(
        "schedule",
        "Sites, faults and workload",
        report.description,
        [_sites(report), _faults(report), workload],
    )


def _sites(report: Report) -> Panel:
    count = report.layout.sites
    # Clockwise from the left, so that the first half of the sites is on the left for two and four.
    angles = [-math.pi / 2 - 2 * math.pi * (site + 0.5) / count for site in range(count)]
    places = [(1.5 * math.cos(angle), math.sin(angle)) for angle in angles]
    impaired = {link for fault in report.faults for link in fault.links}
    hit = {fault.site for fault in report.faults}

    def draw(axes: Axes) -> None:
        heights = [y for _, y in places]
        middle = (min(heights) + max(heights)) / 2
        axes.set(xlim=(-2.7, 2.7), ylim=(middle - 1.3, middle + 1.3))
        axes.set_axis_off()
        for one, other in combinations(range(count), 2):
            is_even = ((one, other) in impaired) == ((other, one) in impaired)
            for link in [(one, other)] if is_even else [(one, other), (other, one)]:
                ends = places[link[0]], places[link[1]]
                axes.add_patch(_link(*ends, is_impaired=link in impaired, is_directed=not is_even))
        for site, (x, y) in enumerate(places):
            colour = _IMPAIRED if site in hit else INK
            axes.plot(x, y, "o", markersize=20, color=colour, zorder=3, clip_on=False)
            axes.text(
                x,
                y,
                site_name(site),
                color="white",
                weight="bold",
                ha="center",
                va="center_baseline",
            )
            if any(report.clocks_ms):
                ms = report.clocks_ms[site]
                text = f"{'−' if ms < 0 else '+' if ms else ''}{format_span(abs(ms))}"
                side = math.copysign(0.3, x)
                axes.text(
                    x + side,
                    y,
                    text,
                    size=8.5,
                    color=MUTED,
                    ha="right" if side < 0 else "left",
                    va="center_baseline",
                )

    legend = _site_keys(report)
    if len(impaired) < count * (count - 1):
        legend.insert(0, Line2D([], [], color=TRUTH, label="intact"))
    return Panel(
        "Sites and links", _sites_subtitle(report), draw, legend, 0, height=1.7, has_x_axis=False
    )


def _site_keys(report: Report) -> list[Artist]:
    keys: list[Artist] = []
    if names := dict.fromkeys(fault_name(fault) for fault in report.faults if fault.links):
        label = listed(names) if len(listed(names)) <= _KEY_LENGTH_MAX else "impaired"
        keys.append(Line2D([], [], color=_IMPAIRED, linestyle=_DASHES, label=label))
    sites: dict[str, list[int]] = {}
    for fault in report.faults:
        if fault.site is not None:
            sites.setdefault(fault_name(fault), []).append(fault.site)
    return keys + [
        Line2D([], [], color=_IMPAIRED, marker="o", ls="", label=f"{name} of {site_group(some)}")
        for name, some in sites.items()
    ]


def _sites_subtitle(report: Report) -> str:
    if any(report.clocks_ms):
        return "With the error of each clock"
    sites, size = report.layout.sites, report.layout.zone_size
    if 1 < size < sites:
        zones = (site_group(range(first, first + size)) for first in range(0, sites, size))
        return f"Zones: {listed(zones)}"
    return "During the fault" if len(report.faults) == 1 else "All faults of the run"


def _link(
    start: tuple[float, float], end: tuple[float, float], *, is_impaired: bool, is_directed: bool
) -> FancyArrowPatch:
    return FancyArrowPatch(
        start,
        end,
        arrowstyle="-|>" if is_directed else "-",
        connectionstyle=f"arc3,rad={0.14 if is_directed else 0}",
        mutation_scale=12,
        shrinkA=12,
        shrinkB=12,
        color=_IMPAIRED if is_impaired else TRUTH,
        linestyle=_DASHES if is_impaired else "-",
        linewidth=1.1,
    )


def _faults(report: Report) -> Panel:
    names = fault_names(report)
    lanes: dict[str, list[tuple[int, int]]] = {}
    for fault in report.faults:
        span = (fault.start_ms, (fault.end_ms or report.end_ms) - fault.start_ms)
        name = f"{fault_name(fault)}, " if len(names) > 1 else ""
        lanes.setdefault(name + fault_target(fault, report.layout.sites), []).append(span)
    stride = math.ceil(len(lanes) / _LANE_LABELS_MAX)

    def draw(axes: Axes) -> None:
        panels.time_axis(axes, report.end_ms)
        axes.xaxis.grid(visible=True)
        margin = max(0.6, (4 - len(lanes)) / 2 + 0.5)
        axes.set_ylim(len(lanes) - 1 + margin, -margin)
        axes.set_yticks(range(0, len(lanes), stride), list(lanes)[::stride], color=INK)
        for place, spans in enumerate(lanes.values()):
            axes.broken_barh(spans, (place - 0.3, 0.6), facecolor=_IMPAIRED)

    subtitle = f"{names[0].capitalize() if len(names) == 1 else 'Each fault'} over time"
    subtitle += ", without a heal" * (report.heal_ms is None)
    return Panel("Faults", subtitle, draw, label_length=max(map(len, lanes)) + 1)


# What each site believes over time: a panel for each strategy, and a strip for each site.

#: The distance between two strips, as a multiple of the largest count.
_PITCH: Final = 1.3
_STRIP_INCHES_MIN: Final = 0.44
_PANEL_INCHES_MIN: Final = 2.0
_ZEROS_MAX: Final = 3


def beliefs_plot(entries: Sequence[Entry]) -> Plot:
    """Return the plot for the first run of each entry, with one scale for all."""
    sampled = [entry.series for entry in entries]
    top = max(max(1, *one.truth, int(np.add(one.present, one.doubted).max())) for one in sampled)
    caption = (
        "The line counts the users who are present in truth, and the filled area those that a "
        "site shows as present. A gap under the line means that the site shows present users as "
        "offline. Hatching marks the users whom the site doubts, or shows as offline with a mark. "
        "The counts are for all sites."
    )
    report, runs = entries[0].report, entries[0].outcome.runs
    if any(fault.kind is SiteFaultKind.CLIENT_CUT for fault in report.faults):
        caption += " A device that has lost its network may rightly be shown as offline."
    if report.experiment.users > report.experiment.live_users:
        caption += " The users loaded in bulk are not counted."
    if len(runs) > 1:
        caption += f" This is the first run, with seed {runs[0].seed}."
    sites = report.watched_sites
    # A single strategy has the room for a panel per site.
    groups = [sites] if len(entries) > 1 else [[site] for site in sites]
    drawn = [_beliefs_panel(entry, group, top) for entry in entries for group in groups]
    return Plot("beliefs", "What each site believes", caption, drawn)


def _beliefs_panel(entry: Entry, sites: Sequence[int], top: int) -> Panel:
    colour, sampled, times = entry.style.colour, entry.series, np.array(entry.times_ms)
    present: dict[str, Any] = {"facecolor": to_rgba(colour, 0.55), "linewidth": 0}
    # Opaque, since an SVG would fade the hatching with the fill.
    doubt: dict[str, Any] = present | {
        "facecolor": mixed(colour, "white", 0.88),
        "edgecolor": colour,
        "hatch": "/////",
    }
    truth: dict[str, Any] = {"color": INK, "linewidth": 1.1}
    floors = [_PITCH * top * above for above in reversed(range(len(sites)))]
    ticks = MaxNLocator(4, steps=[1, 2, 5, 10], integer=True).tick_values(0, top)
    mark = max(tick for tick in ticks if tick <= top)

    def draw(axes: Axes) -> None:
        panels.time_axis(axes, entry.report.end_ms)
        panels.shade_faults(axes, entry.report)
        axes.set_ylim(0, floors[0] + 1.15 * top)
        # Narrow strips have no room for two labels each.
        zeros = floors if len(sites) <= _ZEROS_MAX else [0]
        labels = dict.fromkeys(zeros, "0") | {floor + mark: format_amount(mark) for floor in floors}
        axes.set_yticks(list(labels), labels.values(), size=8.5)
        axes.hlines(floors, 0, entry.report.end_ms, TRUTH, linewidth=0.8)
        for site, floor in zip(sites, floors, strict=True):
            index = entry.report.watched_sites.index(site)
            sure = np.add(sampled.present[index], floor)
            _fill(axes, times, np.full_like(sure, floor), sure, present)
            if any(sampled.doubted[index]):
                _fill(axes, times, sure, sure + sampled.doubted[index], doubt)
            axes.plot(times, np.add(sampled.truth, floor), **truth)
            axes.annotate(
                f"site {site_name(site)}",
                (entry.report.end_ms, floor),
                (-4, 4.5),
                textcoords="offset points",
                ha="right",
                size=8.5,
                bbox={"facecolor": "white", "linewidth": 0, "boxstyle": "round,pad=0.15"},
            )

    legend = [
        Line2D([], [], label="truth", **truth),
        Patch(label="present", **present),
        Patch(label="doubt", **doubt),
        *panels.fault_keys(entry.report),
    ]
    run = entry.outcome.runs[0]
    unmarked, marked = (format_total(key, [run]) for key in OFFLINE_COUNTS[0])
    title = f"{entry.label}: {run.verdict}" if entry.outcome.shown_verdict else entry.label
    subtitle = f"False offlines: {unmarked}, plus marked: {marked}"
    height = max(_PANEL_INCHES_MIN, _STRIP_INCHES_MIN * len(sites))
    return Panel(
        title, subtitle, draw, legend, len(f"{top:,}") + 1, height, y_label="Users (count)"
    )


def _fill(
    axes: Axes, times: np.ndarray, lower: np.ndarray, upper: np.ndarray, look: dict[str, Any]
) -> None:
    """Fill the area between two lines. Samples on a level stretch would only enlarge the page."""
    outline = np.column_stack(([*times, *times[::-1]], [*upper, *lower[::-1]]))
    is_corner = np.diff(outline[:, 1], 2, prepend=np.nan, append=np.nan) != 0
    is_corner[len(times) - 1 : len(times) + 1] = True
    axes.add_artist(Polygon(outline[is_corner], **look))


# The results of one experiment.

_PAIRS: Final = "Pairs of a site and a user"
_LATENCY_CAPTION: Final = (
    "The time from a user's change until another site shows it, by the phase in which the change "
    "was made. A change is missed if the user changed again first, or the run ended."
)

#: Rates are averaged over this time. Otherwise each round of gossip would be a spike.
_WINDOW_MS: Final = 1_000
_MARKER_INCHES: Final = 0.1


def plots_of(report: Report) -> list[Plot]:
    """Return the plots of a report, in the order of the page."""
    styles = styles_of(report.outcomes)
    entries = [Entry(one.label, styles[one.label], one, report) for one in report.outcomes]
    plots = (beliefs_plot, _agreement, _false_offlines, _ghosts, _doubt, _events, _repair, _latency)
    has_waits = any(run.waits_ms for run in report.outcomes[0].runs)
    return [plot(entries) for plot in ((_detection, *plots) if has_waits else plots)]


def _detection(entries: Sequence[Entry]) -> Plot:
    return Plot(
        "time-to-detect",
        "Time to detect a leave",
        f"The time until the app at each site acted, for {leaves_text(entries[0].report)}. A line "
        "ends below 100 % by the share that was never reported. It starts above 0 where an app "
        "had acted wrongly before the leave.",
        [panels.detection(entries)],
    )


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
        "A site reports the leave of a user who has not left. Without a mark, that makes ours "
        "invalid.",
        [
            series("Falsely offline, unmarked", _PAIRS, entries, lambda one: one.false_offline),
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
        f"{format_span(entries[0].report.experiment.ghost_limit_ms)} makes ours invalid.",
        [
            series("Shown after leaving", _PAIRS, entries, lambda one: one.ghosts),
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
            series("Outdated statuses", _PAIRS, entries, lambda one: one.stale),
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
            series(
                "Events so far",
                "Mean of the sites' watchers",
                entries,
                _so_far,
                y_label="Events (count)",
                truth=truth,
            ),
            measure("events_per_change", entries),
            summary("Largest burst", "Most events per second at a watcher", entries, _burst),
        ],
    )


def _repair(entries: Sequence[Entry]) -> Plot:
    return Plot(
        "repair",
        "Bytes of repair against the difference",
        "Repair is all traffic between sites from the heal until they agree. The difference is "
        "the number of users who acted during the fault. Models have frames of their own, "
        "and in namespaces the headers of packets count.",
        [
            _by_difference(entries),
            measure("repair_bytes", entries),
            series(
                "Traffic",
                "Between all sites",
                entries,
                _traffic,
                y_label="Bytes per second (log)",
                log_unit="B/s",
            ),
        ],
    )


def _latency(entries: Sequence[Entry]) -> Plot:
    return Plot("latency", "Latency by phase", _LATENCY_CAPTION, latencies(entries))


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
        key.set(ls="", ms=6, markerfacecolor="none", markeredgecolor=key.get_color(), mew=1.3)

    def draw(axes: Axes) -> None:
        axes.set_xlabel("Users who acted during the fault (count)")
        every = [point for some in points for point in some]
        if not every:
            axes.set(xticks=[], yticks=[])
            is_healed = entries[0].report.heal_ms is not None
            panels.say(axes, "No repair was measured." if is_healed else NO_HEAL)
            return
        axes.set_xlim(0, 1.3 * max(1, *(users for users, _ in every)))
        panels.count_axis(axes.xaxis)
        panels.log_axis(axes, "y", [size for _, size in every], "B")
        for key, some in zip(keys, _moved_apart(axes, points), strict=True):
            (line,) = axes.plot([users for users, _ in some], [size for _, size in some])
            line.update_from(key)
            line.set(transform=axes.transData, clip_on=False)

    legend = [key for key, some in zip(keys, points, strict=True) if some]
    return Panel(
        "Repair by difference",
        "A mark for each run, moved aside if hidden",
        draw,
        legend,
        7,
        y_label="Repair (bytes, log)",
    )


def _moved_apart(
    axes: Axes, groups: Sequence[Sequence[tuple[float, float]]]
) -> list[list[tuple[float, float]]]:
    """Move each point sideways until no point of an earlier group is under it."""
    step = _MARKER_INCHES * axes.figure.dpi
    shifts = sorted(range(-len(groups), len(groups) + 1), key=abs)
    taken, moved = np.empty((0, 2)), []
    for group in groups:
        own = axes.transData.transform(np.reshape(group, (-1, 2)))
        for point in own:
            free = (
                shift
                for shift in shifts
                if np.all(np.hypot(*(taken - point - (shift * step, 0)).T) >= 0.99 * step)
            )
            point[0] += step * next(free, 0)
        taken = np.vstack([taken, own])
        moved.append([(x, y) for x, y in axes.transData.inverted().transform(own)])
    return moved


# Several reports, overlaid.

_SCALES: Final = " Each panel has its own scale."
_MEASURES: Final = (
    "agree_s",
    "false_offlines",
    "marked_false_offlines",
    "ghosts",
    "lost_updates",
    "events_per_change",
    "repair_bytes",
)


def comparison_plots(reports: Mapping[str, Report], styles: Mapping[str, Style]) -> list[Plot]:
    """Return the plots for {short name: report}. Each name starts with a number, as in "#1".

    Each strategy has a panel and keeps its colour. Markers, dashes and shades tell the reports
    apart.
    """
    groups = {
        label: [
            Entry(name, variant_of(style, index), outcome, report)
            for index, (name, report) in enumerate(reports.items())
            for outcome in report.outcomes
            if outcome.label == label
        ]
        for label, style in styles.items()
    }
    rows = [
        Entry(f"{label} {one.label.split()[0]}", styles[label], one.outcome, one.report)
        for label, group in groups.items()
        for one in group
    ]

    named = [name for name in reports if " " in name]
    key = f" The reports are {listed(named)}." if named else ""

    def curves(pick: Callable[[Series], Sequence[float]]) -> list[Panel]:
        return [series(label, _PAIRS, group, pick) for label, group in groups.items()]

    return [
        Plot(
            "compare-measures",
            "Measures side by side",
            "Each strategy has one bar for each report. Less is better." + key,
            [measure(name, rows) for name in _MEASURES],
        ),
        Plot(
            "compare-agreement",
            "Time to agree after the heal",
            "The sites agree on a user once all of them show the true status." + _SCALES,
            [agreement(label, group) for label, group in groups.items()],
        ),
        Plot(
            "compare-false-offlines",
            "False offlines",
            "A site shows a user as offline who has not left, without a mark." + _SCALES,
            curves(lambda one: one.false_offline),
        ),
        Plot(
            "compare-ghosts",
            "Ghosts",
            "A site keeps showing a user who has left." + _SCALES,
            curves(lambda one: one.ghosts),
        ),
        Plot(
            "compare-outdated",
            "Outdated statuses",
            "A site has missed an arrival or a change of status, and does not mark a doubt."
            + _SCALES,
            curves(lambda one: one.stale),
        ),
        Plot("compare-latency", "Latency by phase", _LATENCY_CAPTION + key, latencies(rows)),
    ]


# The verdicts of all topologies.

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
    fill, colour, sign = _LOOKS[outcome.shown_verdict or Verdict.UNKNOWN]
    axes.add_patch(Rectangle((x, top), 1, height, facecolor=fill, edgecolor="white", linewidth=2))
    right = f"{format_median('right_share', outcome)} right"
    head = f"{sign} {outcome.verdict}" if outcome.shown_verdict else right
    axes.text(x + 0.05, top + 1.2, head, color=colour, weight="bold")
    for line, (title, count) in enumerate(verdict_counts(outcome.runs).items()):
        axes.text(x + 0.05, top + 2.2 + line, f"{title}: {count}", color=colour, size=8)
