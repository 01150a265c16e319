"""Measures idle clients and changes, alternating between our cluster and the baseline."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Mapping
from typing import Final

import msgspec
import numpy as np

from benchmarks.cluster_plan import Plan
from presence_actors.lab.bench.commands import ChangeLoad, Idle
from presence_actors.lab.bench.meters import Usage
from presence_actors.lab.bench.rooms_load import account, random_senders
from presence_actors.lab.bench.service import Group, Service

__all__ = ["Changes", "Run", "measure_runs"]

_WARM_UP_RATE: Final = 1_000.0
#: Lets a service finish its acknowledgements, so that they do not disturb the next section.
_PAUSE_S: Final = 0.2


class Changes(msgspec.Struct, frozen=True, kw_only=True):
    """The measurements of one service at one rate."""

    sent: int
    deliveries: int
    #: The deliveries that arrived only as part of a later change.
    merged: int
    #: From the first change until the last delivery.
    seconds: float
    usage: dict[Group, Usage]
    p50_ms: float
    p99_ms: float
    p999_ms: float
    #: The load generator's share of a core, and how late it sent.
    load_share: float
    lag_p99_ms: float

    def cpu_us(self, group: Group = "all") -> float:
        """Return all CPU time of the section, per change."""
        return self.usage[group].per(self.sent)


class Run(msgspec.Struct, frozen=True, kw_only=True):
    """One pass through all sections."""

    #: By the service's name.
    idle: dict[str, dict[Group, Usage]] = {}
    #: By the service's name and the rate.
    changes: dict[tuple[str, float], Changes] = {}


def measure_runs(
    plan: Plan, services: Mapping[str, Service], step: Callable[[str], None]
) -> list[Run]:
    """Measure the services, whose clients are connected. All services get the same changes."""
    runs = []
    for number in range(1, plan.runs + 1):
        run, label = Run(), f"run {number} of {plan.runs}"
        rng = random.Random(f"{plan.seed}/{number}")
        step(f"{label}: warming up")
        # Every client changes, which also renews its lease for the idle section. Node.js compiles
        # its hot code during the first run's warm-up, so that one is twice as long.
        everyone = rng.sample(range(plan.clients), plan.clients) * (2 if number == 1 else 1)
        for service in services.values():
            service.section(ChangeLoad(min(_WARM_UP_RATE, plan.clients), everyone))
        if plan.idle:
            step(f"{label}: idle")
            for name, service in services.items():
                time.sleep(_PAUSE_S)
                run.idle[name] = service.section(Idle(plan.idle_s)).usage
        for rate in plan.rates:
            step(f"{label}: {rate:,g} changes/s")
            senders = random_senders(plan.clients, max(1, round(rate * plan.seconds)), rng)
            for name, service in services.items():
                time.sleep(_PAUSE_S)
                run.changes[name, rate] = _measure(service, ChangeLoad(rate, senders))
        runs.append(run)
    return runs


def _measure(service: Service, load: ChangeLoad) -> Changes:
    section = service.section(load)
    result = section.result
    deliveries = account(load.senders, load.rate, result.latencies)
    p50, p99, p999 = map(float, np.percentile(deliveries.latencies_ms, [50, 99, 99.9]))
    return Changes(
        sent=result.sent,
        deliveries=len(deliveries.latencies_ms),
        merged=deliveries.merged,
        seconds=result.seconds,
        usage=section.usage,
        p50_ms=p50,
        p99_ms=p99,
        p999_ms=p999,
        load_share=result.cpu_s / result.seconds,
        lag_p99_ms=float(np.percentile(np.frombuffer(result.lags, dtype=np.int64), 99)) / 1e6,
    )
