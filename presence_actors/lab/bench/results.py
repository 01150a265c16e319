"""The results of `presence bench`, whose fields are the keys of its JSON, and its failures."""

import math
import statistics
from collections.abc import Sequence
from typing import Literal

import msgspec

from presence_actors.lab.bench.plan import P99_MS_MAX, DayPlan, Plan

Status = Literal["measured", "wrong state", "not back", "failed", "left out"]


class Skipped(Exception):
    """An optional part cannot be built or started. The message is the reason, in one line."""


class InvalidRun(RuntimeError):
    """A delivery, connection or process was lost, so the figures would mislead."""


# --- the day --------------------------------------------------------------------------------------


class DayFigures(msgspec.Struct, frozen=True, kw_only=True):
    """The figures of one run, or their medians. CPU includes Ray's own processes."""

    #: After the kill: online users that a client saw as offline, without and with a mark.
    false_offline_unmarked: float
    false_offline_marked: float
    #: After the kill: online users that a client saw leave a room.
    false_leaves: float
    #: Before the kill: frames with a mark of doubt. Load alone should cause none.
    marks: float = 0
    pong_ms_max: float
    #: None if some clients never came back.
    all_back_s: float | None
    #: The attempts of the clients that lost their connection: their mean, and the most of one.
    attempts: float = 0
    attempts_max: float = 0
    #: Until a user who vanished with the server was certainly offline. None if not in the watch.
    lost_offline_s: float | None = None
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
    #: At the end: the clients with a wrong belief, and those without a list. While any is away,
    #: none counts as wrong, because its friends rightly differ from the schedule.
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


# --- busy rooms -----------------------------------------------------------------------------------

#: What ended the search. With any limit but "system", the system may be able to do more.
Limit = Literal["system", "load generator", "cores", "clients", "steps", "time"]


class Changes(msgspec.Struct, frozen=True, kw_only=True):
    """One section of changes."""

    rate: float
    changes: int
    deliveries: int
    #: The deliveries that arrived only as part of a later change of the same client.
    merged: int
    #: From the first change until the last delivery.
    seconds: float
    #: The CPU time of all the system's processes, and the part of it that Ray's own used.
    cpu_s: float
    ray_cpu_s: float
    p50_ms: float
    p99_ms: float
    #: The load generator's CPU time, and how late it sent.
    load_cpu_s: float
    load_lag_p99_ms: float
    #: The CPU time that the machine gave to other programs, or lost to its host.
    other_cpu_s: float

    @property
    def is_timely(self) -> bool:
        """Whether the system kept up."""
        return self.p99_ms < P99_MS_MAX


class HighestRate(msgspec.Struct, frozen=True, kw_only=True):
    """The result of the search for the highest rate with a timely p99."""

    #: None if the system was too slow at every rate.
    rate: float | None
    #: The next higher rate that was tried, if any.
    failed_rate: float | None
    limit: Limit
    #: The cause, if a step lost a connection or left a wrong state.
    failure: str = ""
    steps: list[Changes] = []


class Figures(msgspec.Struct, frozen=True, kw_only=True):
    """The measurements of one system. CPU and memory include Ray's own processes."""

    #: The share of a core without clients.
    idle_share: float
    ray_idle_share: float
    heartbeat_us: float
    #: CPU microseconds per second above the idle share, and resident memory. None if left out.
    silent_client_us: float | None
    connection_bytes: float | None
    #: The proportional set size once the plan's clients have joined.
    memory_bytes: int
    ray_memory_bytes: int
    changes: list[Changes]
    large_rooms: Changes
    highest_rate: HighestRate


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """The result for one system. Only a system that is "measured" has figures."""

    name: str
    title: str
    setup: str
    lacks: str
    status: Status
    reason: str = ""
    versions: dict[str, str] = {}
    #: The digests of the state that the subscribers had, and of the state in the schedule.
    checksum: str | None = None
    expected_checksum: str | None = None
    figures: Figures | None = None


# --- the whole run --------------------------------------------------------------------------------


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """The machine that ran the systems and the load."""

    cpu: str
    cores: int
    memory_bytes: int
    kernel: str


class Comparison(msgspec.Struct, frozen=True, kw_only=True):
    """One run of `presence bench`."""

    #: The line that repeats the run.
    command: str
    #: The version of this package with a hash of its sources, and its commit if that is known.
    release: str
    commit: str | None
    machine: Machine
    plan: Plan
    seconds: float
    #: The name of the system to which ratios refer.
    baseline: str
    #: None if the day was left out.
    day: Day | None = None
    #: The results in busy rooms, whose work is `plan`.
    systems: list[Outcome]
    #: Each figure or system that is missing, with the reason.
    left_out: list[str]
