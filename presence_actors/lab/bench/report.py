"""Turns a comparison into tables and lists, for a terminal or as Markdown."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

import msgspec
from rich.console import Console

from presence_actors.lab.bench.figures import Grid, number
from presence_actors.lab.bench.meters import OTHER_SHARE_MAX
from presence_actors.lab.bench.plan import P99_MS_MAX
from presence_actors.lab.bench.results import (
    Changes,
    Comparison,
    Day,
    DayFigures,
    DayOutcome,
    DayRun,
    Figures,
    HighestRate,
    Limit,
    Outcome,
)

#: Merging skips work, so a larger share of merged deliveries gets a warning.
_MERGED_SHARE_MAX: Final = 0.01
_DECIMALS_BELOW: Final = 10
_LIMITS: Final[dict[Limit, str]] = {
    "system": "too slow at {failed}",
    "cores": "the shared cores were busy at {failed}",
    "load generator": "the load generator fell behind at {failed}",
    "clients": "the clients cannot send more; raise --clients",
    "steps": "the search had no more steps",
    "time": "the search had no more time",
}


class _Bullets(msgspec.Struct, frozen=True):
    """A list of sentences."""

    title: str
    items: list[str]


class _Column(msgspec.Struct, frozen=True):
    head: str
    #: A system's value, and the part of it that is Ray's own.
    value: Callable[[Figures], float]
    of_ray: Callable[[Figures], float] | None = None


def print_comparison(found: Comparison, console: Console) -> None:
    """Print the tables and lists."""
    for part in _parts_of(found):
        console.print(part.title, style="bold")
        console.print(part.as_table() if isinstance(part, Grid) else _list(part), soft_wrap=False)
        console.print()


def _list(bullets: _Bullets) -> str:
    return "\n".join(f"- {item}" for item in bullets.items)


def as_markdown(found: Comparison) -> str:
    """Return the tables and lists as Markdown."""
    return "\n".join(
        f"**{part.title}**\n\n{part.as_markdown() if isinstance(part, Grid) else _list(part)}\n"
        for part in _parts_of(found)
    )


def _parts_of(found: Comparison) -> list[Grid | _Bullets]:
    """Return the parts of the report that have content, in order."""
    plan = found.plan
    rooms = f"{plan.clients:,} clients in rooms of {plan.room_size}"
    grids = [
        *(_day_grids(found.day) if found.day else []),
        _numbers(found, f"CPU per change, in µs; {rooms}", _change_columns(found)),
        _latencies(found),
        _highest_rates(found),
        _numbers(found, "CPU per delivery, heartbeat and client", _cpu_columns(found)),
        _numbers(found, "Memory", _memory_columns(found)),
        _checksums(found),
    ]
    started = [one for one in found.systems if one.status != "left out"]
    days = [one for one in _days(found) if one.status != "left out"]
    warnings = [line for one in days for line in _day_warnings(one)]
    warnings += [line for one in started for line in _warnings(one)]
    setups = [f"{one.title}, the day: {one.setup}" for one in days]
    setups += [f"{one.title}: {one.setup}" for one in started]
    lists = [
        _Bullets("Warnings", warnings),
        _Bullets("Systems", setups),
        _Bullets("Not provided", [f"{one.title}: {one.lacks}" for one in started]),
        _Bullets("Left out", found.left_out),
        _Bullets("This run", list(_circumstances(found))),
    ]
    return [*(grid for grid in grids if grid.rows), *(one for one in lists if one.items)]


def _days(found: Comparison) -> list[DayOutcome]:
    return found.day.systems if found.day else []


def _circumstances(found: Comparison) -> Iterator[str]:
    machine = found.machine
    yield (
        f"Machine: {machine.cpu}, {machine.cores} cores, {machine.memory_bytes / 2**30:.0f} GiB, "
        f"{machine.kernel}. It also ran the load."
    )
    versions = {"presence-actors": found.release}
    for day in _days(found):
        versions |= day.versions
    for one in found.systems:
        versions |= one.versions
    yield f"Versions: {', '.join(f'{name} {version}' for name, version in versions.items())}"
    yield f"Commit: {found.commit or 'none, because the package was not built from a checkout'}"
    for one, _ in _measured(found):
        if one.name == found.baseline:
            yield f"Ratios in brackets are to {one.title}; for latency in rooms, of the p99."
    yield f"It took {found.seconds:.0f} s. Repeat it with: {found.command}"


# --- busy rooms -----------------------------------------------------------------------------------


def _measured(found: Comparison) -> list[tuple[Outcome, Figures]]:
    return [(one, one.figures) for one in found.systems if one.figures is not None]


def _ratio(found: Comparison, figures: Figures, value: Callable[[Figures], float | None]) -> str:
    """Return the ratio to the baseline, to be appended to a value; empty if there is none."""
    for one, baseline in _measured(found):
        if one.name == found.baseline and baseline is not figures:
            own, other = value(figures) or 0, value(baseline) or 0
            if own > 0 and other > 0:
                ratio = own / other
                return f" ({ratio:.2f}×)" if ratio < _DECIMALS_BELOW else f" ({ratio:,.0f}×)"
    return ""


def _numbers(found: Comparison, title: str, columns: Sequence[_Column]) -> Grid:
    rows = []
    for one, figures in _measured(found):
        cells = (
            number(each.value(figures)) + _ratio(found, figures, each.value) for each in columns
        )
        rows.append([one.title, *cells])
        if figures.ray_memory_bytes:
            cells = (number(each.of_ray(figures)) if each.of_ray else "" for each in columns)
            rows.append(["- of which Ray", *cells])
    return Grid(title, ["System", *(column.head for column in columns)], rows)


def _change_columns(found: Comparison) -> list[_Column]:
    def column(at: int, rate: float) -> _Column:
        return _Column(
            f"{rate:,g} changes/s",
            lambda one: one.changes[at].cpu_s * 1e6 / one.changes[at].changes,
            lambda one: one.changes[at].ray_cpu_s * 1e6 / one.changes[at].changes,
        )

    return [column(at, rate) for at, rate in enumerate(found.plan.rates)]


def _cpu_columns(found: Comparison) -> list[_Column]:
    silent = _Column("Silent client, µs/s", lambda one: one.silent_client_us or 0)
    return [
        _Column(
            f"Delivery in a room of {found.plan.large_room_size}, µs",
            lambda one: one.large_rooms.cpu_s * 1e6 / one.large_rooms.deliveries,
            lambda one: one.large_rooms.ray_cpu_s * 1e6 / one.large_rooms.deliveries,
        ),
        _Column("Heartbeat, µs", lambda one: one.heartbeat_us),
        *([silent] if found.plan.silent else []),
        _Column(
            "No clients, % of a core",
            lambda one: one.idle_share * 100,
            lambda one: one.ray_idle_share * 100,
        ),
    ]


def _memory_columns(found: Comparison) -> list[_Column]:
    each = _Column("Per further connection, kB", lambda one: (one.connection_bytes or 0) / 1e3)
    total = _Column(
        f"With {found.plan.clients:,} clients, MB",
        lambda one: one.memory_bytes / 1e6,
        lambda one: one.ray_memory_bytes / 1e6,
    )
    return [total, each] if found.plan.silent else [total]


def _latencies(found: Comparison) -> Grid:
    def p99(at: int, figures: Figures) -> float:
        return figures.changes[at].p99_ms

    def cells(figures: Figures) -> Iterator[str]:
        for at, section in enumerate(figures.changes):
            ratio = _ratio(found, figures, partial(p99, at))
            yield f"{number(section.p50_ms)} / {number(section.p99_ms)}{ratio}"

    return Grid(
        "From a due change to a subscriber, in ms: p50 / p99",
        ["System", *(f"{rate:,g} changes/s" for rate in found.plan.rates)],
        [[one.title, *cells(figures)] for one, figures in _measured(found)],
    )


def _highest_rates(found: Comparison) -> Grid:
    def exact_rate(figures: Figures) -> float | None:
        """Return None for a lower bound, which has no ratio."""
        return figures.highest_rate.rate if figures.highest_rate.limit == "system" else None

    rows = []
    for one, figures in _measured(found):
        rate, limit = _describe(figures.highest_rate)
        rows.append([one.title, rate + _ratio(found, figures, exact_rate), limit])
    title = f"Highest rate with a p99 below {P99_MS_MAX:g} ms"
    return Grid(title, ["System", "Changes/s", "Limit"], rows)


def _describe(highest: HighestRate) -> tuple[str, str]:
    wording = "failed at {failed}" if highest.failure else _LIMITS[highest.limit]
    limit = wording.format(failed=f"{highest.failed_rate or 0:,g}")
    if highest.rate is None:
        return "none" if highest.limit == "system" else "none found", limit
    return f"{'' if highest.limit == 'system' else 'at least '}{highest.rate:,g}", limit


def _checksums(found: Comparison) -> Grid:
    rows = [
        [
            one.title,
            one.checksum,
            one.expected_checksum,
            "equal" if one.checksum == one.expected_checksum else "WRONG",
        ]
        for one in found.systems
        if one.checksum and one.expected_checksum
    ]
    title = "Checksum of all subscribers' state after the load has paused"
    return Grid(title, ["System", "Subscribers", "Schedule", "Result"], rows)


def _warnings(one: Outcome) -> Iterator[str]:
    if one.status in ("wrong state", "failed"):
        yield f"{one.title} has no figures: {one.reason}"
    if one.figures is None:
        return
    sections: list[Changes] = [*one.figures.changes, one.figures.large_rooms]
    for section in sections:
        if (merged := section.merged / section.deliveries) > _MERGED_SHARE_MAX:
            yield (
                f"{one.title}: at {section.rate:,g} changes/s, {merged * 100:.0f} % of the "
                "deliveries came only with a later change, which saves work"
            )
    if failure := one.figures.highest_rate.failure:
        yield f"{one.title}: in the search {failure}"
    other = sum(each.other_cpu_s for each in sections) / sum(each.seconds for each in sections)
    if other > OTHER_SHARE_MAX:
        yield f"{one.title}: the machine was not idle; others took {other * 100:.0f} % of a core"


# --- the day --------------------------------------------------------------------------------------

#: For each field of `DayFigures`: its label, and the factor to the label's unit.
_ROWS: Final = {
    "marks": ("Marks of doubt before the kill", 1),
    "false_offline_unmarked": ("Kill: users falsely offline, no mark", 1),
    "false_offline_marked": ("Kill: users falsely offline, marked", 1),
    "false_leaves": ("Kill: users falsely leaving a room", 1),
    "pong_ms_max": ("Kill: longest wait for a pong, ms", 1),
    "all_back_s": ("Kill: all back with their lists, s", 1),
    "attempts": ("Kill: attempts of a lost client, mean", 1),
    "attempts_max": ("Kill: attempts of a lost client, most", 1),
    "lost_offline_s": ("Kill: a lost user is certainly offline, s", 1),
    "user_bytes": ("Memory per user, kB", 1e-3),
    "cpu_share": ("CPU of the day, % of a core", 100),
    "ray_cpu_share": ("- of which Ray", 100),
    "user_cpu_us": ("CPU per user, µs/s", 1),
    "connect_cpu_ms": ("CPU per connect with its list, ms", 1),
    "list_p50_ms": ("Connect to a complete list, p50 ms", 1),
    "change_p50_ms": ("Change to a friend, p50 ms", 1),
}


def _day_grids(day: Day) -> Iterator[Grid]:
    """Yield the medians, each run if there are several, and the checksums."""
    plan = day.plan
    title = f"A day of {plan.users:,} users, then kill -9 of one of {plan.nodes} servers"
    title += f"; {plan.friends:,} friends each"
    title += ", one of them the same for all" if plan.celebrity else ""
    title += "" if plan.caps else "; clients without caps"
    title += "; with profiles and activities" if plan.profiles else ""
    title += f"; medians of {plan.repeats} runs" if plan.repeats > 1 else ""
    systems = [one for one in day.systems if one.medians]
    head = ["Figure", *(one.title for one in systems)]
    tables = [(title, _median), *([("Each run of the day", _each)] if plan.repeats > 1 else [])]
    for caption, cell in tables if systems else []:
        rows = [[row[0], *(cell(one, name) for one in systems)] for name, row in _ROWS.items()]
        yield Grid(caption, head, rows)
    expected = day.expected_checksum
    yield Grid(
        "Checksum of all clients' friends and rooms, before the kill and at the end",
        ["System", "Clients", "Schedule", "Result"],
        [
            [one.title, checksum, expected, result]
            for one in day.systems
            for checksum, result in {run.checksum: _result(run) for run in one.runs}.items()
        ],
    )


def _result(run: DayRun) -> str:
    return "not back" if run.away_clients else "WRONG" if run.wrong_clients else "equal"


def _value(figures: DayFigures, name: str) -> str:
    value = getattr(figures, name)
    missing = "not in the watch" if name == "lost_offline_s" else "never"
    return missing if value is None else number(value * _ROWS[name][1])


def _median(one: DayOutcome, name: str) -> str:
    assert one.medians is not None
    return _value(one.medians, name) + (f" ({one.ratios[name]:.2f}×)" if name in one.ratios else "")


def _each(one: DayOutcome, name: str) -> str:
    return "; ".join(_value(run.figures, name) for run in one.runs)


def _day_warnings(one: DayOutcome) -> Iterator[str]:
    """Yield the reasons to distrust a system's figures, or why it has none."""
    subject = f"{one.title}, the day"
    if one.status != "measured":
        yield f"{subject}: {one.reason}"
    for run in one.runs:
        if causes := [f"{count:,} × {cause}" for cause, count in run.day_setbacks.items()]:
            yield f"{subject}: before the kill, clients had {', '.join(causes)}"
    if (other := max((run.other_share for run in one.runs), default=0)) > OTHER_SHARE_MAX:
        yield f"{subject}: the machine was not idle; others took {other * 100:.0f} % of a core"
