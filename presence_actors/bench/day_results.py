"""The results of the day. Their fields are the keys under `day` in the JSON output."""

from __future__ import annotations

import math
import statistics
from collections.abc import Sequence
from typing import Literal

import msgspec

from presence_actors.bench.plan import DayPlan

__all__ = ["Day", "DayFigures", "DayOutcome", "DayRun", "Status", "medians", "ratios"]

Status = Literal["measured", "wrong state", "failed", "left out"]


class DayFigures(msgspec.Struct, frozen=True, kw_only=True):
    """The figures of one run, or their medians. CPU includes Ray's own processes."""

    #: After the kill: online users that a client saw as offline, without and with a mark.
    false_offline_unmarked: float
    false_offline_marked: float
    #: After the kill: online users that a client saw leave a room.
    false_leaves: float
    pong_ms_max: float
    #: None if some clients never came back.
    all_back_s: float | None
    user_bytes: float
    #: The share of a core during the day, and Ray's part of it.
    cpu_share: float
    ray_cpu_share: float
    #: CPU microseconds per second.
    user_cpu_us: float
    connect_cpu_ms: float
    #: None without a sample.
    list_p50_ms: float | None
    change_p50_ms: float | None


class DayRun(msgspec.Struct, frozen=True, kw_only=True):
    """One start of one system."""

    figures: DayFigures
    #: The digest of what all clients believed before the kill and at the end.
    checksum: str
    #: At the end: the clients with a wrong belief, and those of them without a list.
    wrong_clients: int
    away_clients: int
    #: From the kill to the end.
    watched_s: float
    #: Lost connections, failed attempts and refused requests, by cause.
    day_setbacks: dict[str, int]
    storm_setbacks: dict[str, int]
    #: Shares of a core during the day: the load generator's, and that of other programs.
    load_share: float
    other_share: float
    #: The load generator's CPU time from the kill until all were back and the changes had ended.
    storm_load_cpu_s: float


class DayOutcome(msgspec.Struct, kw_only=True):
    """The result for one system. It has medians if all its runs reached their end."""

    name: str
    title: str
    setup: str
    status: Status = "measured"
    reason: str = ""
    versions: dict[str, str] = {}
    runs: list[DayRun] = []
    medians: DayFigures | None = None
    #: Each median over the baseline's, where that is positive.
    ratios: dict[str, float] = {}


class Day(msgspec.Struct, frozen=True, kw_only=True):
    """The day of all systems."""

    plan: DayPlan
    expected_checksum: str
    systems: list[DayOutcome]


def medians(runs: Sequence[DayFigures]) -> DayFigures:
    """Return the median of each figure. A missing time counts as the longest."""
    found = {}
    for name in DayFigures.__struct_fields__:
        values = [getattr(run, name) for run in runs]
        median = statistics.median(math.inf if value is None else value for value in values)
        found[name] = None if median == math.inf else median
    return msgspec.convert(found, DayFigures)


def ratios(own: DayFigures, baseline: DayFigures) -> dict[str, float]:
    """Return each figure over the baseline's, where there is such a ratio."""
    return {
        name: value / other
        for name, value in msgspec.structs.asdict(own).items()
        if value is not None and (other := getattr(baseline, name) or 0) > 0
    }
