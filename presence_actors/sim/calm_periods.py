"""Records the calm periods of a run, and which processes were disrupted between them."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from presence_actors.core.ids import NodeName, ZoneId

__all__ = ["GIVEN_UP_MS", "NEVER", "PROPAGATION_MS", "SETTLES_MS", "CalmPeriods"]

#: A resumed session is announced within this time.
SETTLES_MS: Final = 1_500
#: In a calm period, a change reaches every process within this time.
PROPAGATION_MS: Final = 3_000
#: How long the leaves for a given-up gateway may keep arriving once the worker reaches all peers.
GIVEN_UP_MS: Final = 10_000
#: A time before every event of a run.
NEVER: Final = -(10**9)


@dataclass(slots=True)
class CalmPeriods:
    """The times of calm periods and of disruptions, as recorded by `Scene`."""

    calm_since_ms: int = 0
    #: Start of the current or last fault period. A short calm period does not end a fault period.
    faults_since_ms: int = 0
    #: (start, end) of each earlier calm period that lasted at least `PROPAGATION_MS`.
    calms: list[tuple[int, int]] = field(default_factory=list)
    #: The last time that some shard had no ready replica.
    blackout_ms: int = -1
    #: {zone: the last time that it had no ready replica of some shard, or None if it has had all
    #: since it first did}.
    zone_blackout_ms: dict[ZoneId, int | None] = field(default_factory=dict)
    #: {gateway: the last time that it lacked a synced replica for some shard}.
    unsynced_ms: dict[NodeName, int] = field(default_factory=dict)
    #: Whether every shard has had a ready replica yet.
    has_begun: bool = False
    #: {(process, worker): since when they are separated in at least one direction}.
    separated_since_ms: dict[tuple[NodeName, NodeName], int] = field(default_factory=dict)
    #: {gateway: workers that may have given it up and cannot reach all peers yet}, and {gateway:
    #: the last time that there was such a worker}.
    given_up_by: dict[NodeName, set[NodeName]] = field(default_factory=dict)
    given_up_ms: dict[NodeName, int] = field(default_factory=dict)
    #: The times of all worker deaths, and of the last death of a worker separated from all
    #: surviving replicas of a shard. The writes of such a worker may be lost.
    deaths_ms: list[int] = field(default_factory=list)
    isolated_death_ms: int = -1
