"""Turns the results of the day into tables and warnings."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from presence_actors.bench.day_results import Day, DayFigures, DayOutcome
from presence_actors.bench.figures import Grid, number
from presence_actors.bench.machine import OTHER_SHARE_MAX

__all__ = ["day_grids", "day_warnings"]

#: For each field of `DayFigures`: its label, and the factor to the label's unit.
_ROWS: Final = {
    "false_offline_unmarked": ("Kill: users falsely offline, no mark", 1),
    "false_offline_marked": ("Kill: users falsely offline, marked", 1),
    "false_leaves": ("Kill: users falsely leaving a room", 1),
    "pong_ms_max": ("Kill: longest wait for a pong, ms", 1),
    "all_back_s": ("Kill: all back with their lists, s", 1),
    "user_bytes": ("Memory per user, kB", 1e-3),
    "cpu_share": ("CPU of the day, % of a core", 100),
    "ray_cpu_share": ("- of which Ray", 100),
    "user_cpu_us": ("CPU per user, µs/s", 1),
    "connect_cpu_ms": ("CPU per connect with its list, ms", 1),
    "list_p50_ms": ("Connect to a complete list, p50 ms", 1),
    "change_p50_ms": ("Change to a friend, p50 ms", 1),
}


def day_grids(day: Day) -> Iterator[Grid]:
    """Yield the medians, each run if there are several, and the checksums."""
    plan = day.plan
    title = f"A day of {plan.users:,} users, then kill -9 of one of two servers"
    title += "" if plan.caps else "; clients without caps"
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
            [one.title, checksum, expected, "equal" if checksum == expected else "WRONG"]
            for one in day.systems
            for checksum in dict.fromkeys(run.checksum for run in one.runs)
        ],
    )


def _value(figures: DayFigures, name: str) -> str:
    value = getattr(figures, name)
    return "never" if value is None else number(value * _ROWS[name][1])


def _median(one: DayOutcome, name: str) -> str:
    assert one.medians is not None
    return _value(one.medians, name) + (f" ({one.ratios[name]:.2f}×)" if name in one.ratios else "")


def _each(one: DayOutcome, name: str) -> str:
    return "; ".join(_value(run.figures, name) for run in one.runs)


def day_warnings(one: DayOutcome) -> Iterator[str]:
    """Yield the reasons to distrust a system's figures, or why it has none."""
    subject = f"{one.title}, the day"
    if one.status in ("wrong state", "failed"):
        yield f"{subject}: {one.reason}"
    for run in one.runs:
        if causes := [f"{count:,} × {cause}" for cause, count in run.day_setbacks.items()]:
            yield f"{subject}: before the kill, clients had {', '.join(causes)}"
    if (other := max((run.other_share for run in one.runs), default=0)) > OTHER_SHARE_MAX:
        yield f"{subject}: the machine was not idle; others took {other * 100:.0f} % of a core"
