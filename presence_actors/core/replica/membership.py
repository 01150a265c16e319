"""Derives the replicas of one shard, in all zones, from the zones' layouts."""

from __future__ import annotations

from typing import NamedTuple

from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import NodeName, ShardId
from presence_actors.core.shared.placement import layout_of, members_of, retiring_from

__all__ = ["Membership", "membership_of"]


class Membership(NamedTuple):
    """The workers with a replica of one shard."""

    #: All of them, in all zones that are not retired.
    members: tuple[NodeName, ...]
    #: Those that have ever run.
    started: tuple[NodeName, ...]
    #: Those that restart on purpose.
    resting: tuple[NodeName, ...]
    #: Those of our zone that pass their work on, and those that take it.
    retiring: tuple[NodeName, ...]
    staying: tuple[NodeName, ...]


def membership_of(shard: ShardId, event: ClusterChanged, *, replicas: int) -> Membership:
    """Return a shard's membership. `replicas` applies to zones without a layout."""
    ours = event.layout or layout_of(event.workers, replicas=replicas)
    others = [
        event.layouts.get(zone) or layout_of(workers, replicas=replicas)
        for zone, workers in event.zones.items()
    ]
    zones = (event.workers, *event.zones.values())
    started = {worker.name for workers in zones for worker in workers if worker.has_started}
    members = [name for layout in (ours, *others) for name in members_of(shard, layout)]
    retiring = retiring_from(shard, ours)
    return Membership(
        members=tuple(members),
        started=tuple(name for name in members if name in started),
        resting=tuple(
            name
            for layout in (ours, *others)
            for name in retiring_from(shard, layout)
            if name in layout.resting
        ),
        retiring=tuple(retiring),
        staying=tuple(name for name in members_of(shard, ours) if name not in retiring),
    )
