"""Reduces the runs of the cluster benchmark to figures. README.md explains each of them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from statistics import median
from typing import Final

import msgspec

from benchmarks.cluster_changes import Changes, Run
from benchmarks.cluster_heartbeats import Heartbeats
from benchmarks.cluster_plan import MAIN_RATE, ROOM_SIZE, Plan
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.node_redis import NAME as BASELINE

__all__ = [
    "IDLE",
    "IDLE_RAY",
    "NOISY_P99_MS",
    "OURS",
    "Measured",
    "at_rate",
    "comparison_figures",
    "detail_figures",
    "is_noisy",
]

OURS: Final = "ours"
IDLE: Final = "idle, CPU"
IDLE_RAY: Final = "idle, Ray's CPU"
#: The baseline does not batch, so a p99 this long shows that it had to wait for a core.
NOISY_P99_MS: Final = 20.0


class Measured(msgspec.Struct, frozen=True, kw_only=True):
    """All measurements."""

    plan: Plan
    #: The number of our processes, with the supervisor.
    processes: int
    connect_s: float
    connection_bytes: float
    runs: list[Run]
    heartbeats: Heartbeats | None = None


def at_rate(rate: float, what: str) -> str:
    """Return the name of a figure that each rate has."""
    return f"{rate:,g} changes/s, {what}"


def is_noisy(run: Run) -> bool | None:
    """Return whether the machine was too busy for times, or None if the run cannot show that."""
    baseline = run.changes.get((BASELINE, MAIN_RATE))
    return None if baseline is None else baseline.p99_ms >= NOISY_P99_MS


class _Medians(msgspec.Struct, frozen=True):
    """Makes figures from the medians of some runs at one rate."""

    runs: list[Run]
    rate: float

    def ours(self, name: str, unit: str, value: Callable[[Changes], float]) -> Figure:
        """Return a figure whose observations are changes."""
        sections = [run.changes[OURS, self.rate] for run in self.runs]
        return Figure(name, sum(one.sent for one in sections), median(map(value, sections)), unit)

    def both(self, name: str, unit: str, value: Callable[[Changes], float]) -> Figure:
        """Return the same, with the baseline's value if that was measured."""
        key = (BASELINE, self.rate)
        values = [value(run.changes[key]) for run in self.runs if key in run.changes]
        baseline = median(values) if values else None
        return msgspec.structs.replace(self.ours(name, unit, value), baseline=baseline)

    def for_times(self) -> _Medians:
        """Leave out the noisy runs, unless all are noisy."""
        return _Medians([run for run in self.runs if not is_noisy(run)] or self.runs, self.rate)


def _of_deliveries(figure: Figure) -> Figure:
    return msgspec.structs.replace(figure, n=figure.n * ROOM_SIZE)


def comparison_figures(found: Measured) -> list[Figure]:
    """Return the figures of the idle section and of each rate, with Node + Redis as baseline."""
    figures = list(_idle_figures(found.runs)) if found.plan.idle else []
    for rate in found.plan.rates:
        cost = _Medians(found.runs, rate)
        times = cost.for_times()
        figures += [
            msgspec.structs.replace(figure, name=at_rate(rate, figure.name))
            for figure in (
                cost.both("CPU per change", "us", Changes.cpu_us),
                cost.ours("Ray's CPU per change", "us", lambda one: one.cpu_us("ray")),
                _of_deliveries(times.both("p50", "ms", lambda one: one.p50_ms)),
                _of_deliveries(times.both("p99", "ms", lambda one: one.p99_ms)),
                _of_deliveries(
                    cost.both("merged", "%", lambda one: 100 * one.merged / one.deliveries)
                ),
                times.both("the load, late by, p99", "ms", lambda one: one.lag_p99_ms),
                cost.both("the load, busy", "cores", lambda one: one.load_share),
            )
        ]
    verdicts = [verdict for run in found.runs if (verdict := is_noisy(run)) is not None]
    if verdicts:
        figures.append(Figure("runs too noisy for times", len(verdicts), sum(verdicts), "runs"))
    return figures


def _idle_figures(runs: list[Run]) -> Iterator[Figure]:
    ours = [run.idle[OURS] for run in runs]
    theirs = [100 * run.idle[BASELINE]["all"].share for run in runs if BASELINE in run.idle]
    baseline = median(theirs) if theirs else None
    yield Figure(IDLE, len(runs), 100 * median(one["all"].share for one in ours), "%", baseline)
    yield Figure(IDLE_RAY, len(runs), 100 * median(one["ray"].share for one in ours), "%")


def detail_figures(found: Measured) -> list[Figure]:
    """Return the figures of the main rate, of heartbeats and of connections."""
    plan, heartbeats = found.plan, found.heartbeats
    figures: list[Figure] = []
    if plan.main_rate is not None:
        figures += _change_figures(_Medians(found.runs, plan.main_rate))
    if heartbeats is not None:
        figures += _heartbeat_figures(heartbeats)
    counting_kb = None if heartbeats is None else heartbeats.counting_bytes / 1_000
    gateway_kb = found.connection_bytes / 1_000
    return [
        *figures,
        Figure("gateway memory per connection", plan.clients, gateway_kb, "kB", counting_kb),
        Figure("clients connect and join", plan.clients, plan.clients / found.connect_s, "1/s"),
    ]


def _change_figures(cost: _Medians) -> Iterator[Figure]:
    times = cost.for_times()
    yield _of_deliveries(times.both("change to subscriber, p50", "ms", lambda one: one.p50_ms))
    yield _of_deliveries(times.both("change to subscriber, p99", "ms", lambda one: one.p99_ms))
    yield _of_deliveries(times.both("change to subscriber, p99.9", "ms", lambda one: one.p999_ms))
    yield cost.ours("changes", "1/s", lambda one: one.sent / one.seconds)
    yield _of_deliveries(cost.ours("deliveries", "1/s", lambda one: one.deliveries / one.seconds))
    if "workers" in cost.runs[0].changes[OURS, cost.rate].usage:
        yield _of_deliveries(
            cost.ours(
                "gateway CPU per delivery", "us", lambda one: one.cpu_us("gateways") / ROOM_SIZE
            )
        )
        yield cost.ours("gateway CPU per change", "us", lambda one: one.cpu_us("gateways"))
        yield cost.ours("worker CPU per change", "us", lambda one: one.cpu_us("workers"))
        yield cost.ours(
            "gateways, busy each", "cores", lambda one: one.usage["gateways"].share_each
        )
        yield cost.ours("workers, busy each", "cores", lambda one: one.usage["workers"].share_each)
    yield cost.ours("the load, busy", "cores", lambda one: one.load_share)
    yield times.ours("the load, late by, p99", "ms", lambda one: one.lag_p99_ms)


def _heartbeat_figures(found: Heartbeats) -> list[Figure]:
    beats, counting, echo = found.gateway, found.counting, found.echo
    return [
        Figure("gateway CPU per heartbeat", beats.sent, beats.cpu_us, "us", counting.cpu_us),
        Figure(
            "heartbeats of one gateway",
            beats.answered,
            beats.per_second,
            "1/s",
            counting.per_second,
        ),
        Figure("that gateway, busy", 1, beats.server_share, "cores"),
        Figure("heartbeats, CPU of the load", 1, beats.load_share, "cores"),
        Figure("TCP echo, CPU per heartbeat", echo.sent, echo.cpu_us, "us", counting.cpu_us),
        Figure("TCP echo, heartbeats", echo.answered, echo.per_second, "1/s", counting.per_second),
    ]
