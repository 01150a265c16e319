"""The sizes of the gateway benchmark: a full run, and a quick one of about 90 seconds."""

from __future__ import annotations

import msgspec

__all__ = ["FULL", "QUICK", "Plan"]


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The sizes and durations of a run."""

    subscribers: int
    rounds: int
    few: int
    many: int
    fleet: int
    storm: int
    idle_s: float
    slow_s: float
    people: int
    churn_s: float
    cluster_clients: int
    cluster_rate: float
    cluster_s: float


FULL = Plan(
    subscribers=5_000,
    rounds=20,
    few=1_000,
    many=19_000,
    fleet=50_001,
    storm=10_000,
    idle_s=20,
    slow_s=20,
    people=100_000,
    churn_s=10,
    cluster_clients=5_000,
    cluster_rate=2_000,
    cluster_s=20,
)
QUICK = Plan(
    subscribers=500,
    rounds=5,
    few=200,
    many=1_000,
    fleet=1_500,
    storm=500,
    idle_s=2,
    slow_s=2,
    people=2_000,
    churn_s=2,
    cluster_clients=0,
    cluster_rate=0,
    cluster_s=0,
)
