"""Decides when a leaving or resting replica can go without a loss. It passes three states.

* *Serving*, until every staying replica is synced, the gateways have changed over, another replica
  is the bridge to other zones, and only silent gateways have entries with this replica's origin.
* *Closed*: the replica takes no more gateways, and promises a *final stamp* in both maps.
* *Released*: every staying replica covers that stamp, in memory and in its file. A vector advances
  only with the end of the sender's log, so the stamp stands for all rows that this replica had.

If a staying replica fails, this one serves again. If it writes again, it needs a new final stamp.

`membership_of` derives from the zones' layouts which replicas leave, rest and stay.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from crdt import Origin, Stamp
from presence_actors.config import Knobs
from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import NodeId, NodeName, ShardId
from presence_actors.core.instants import Now
from presence_actors.core.replica.gateways.attachments import AttachedGateways
from presence_actors.core.replica.peers.gossip import Gossip
from presence_actors.core.replica.store import ShardStore
from presence_actors.core.shared.placement import (
    layout_of,
    members_of,
    retiring_from,
    serving_replicas,
)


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
    #: The serving replica of each zone that has one.
    serving: tuple[NodeName, ...] = ()


def membership_of(
    shard: ShardId, event: ClusterChanged, *, replicas: int, shards: int
) -> Membership:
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
    serving = (serving_replicas(layout, shards=shards)[shard] for layout in (ours, *others))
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
        serving=tuple(filter(None, serving)),
    )


class Departure:
    """Tracks how far one replica is from being released."""

    def __init__(
        self,
        node: NodeId,
        store: ShardStore,
        gossip: Gossip,
        attached: AttachedGateways,
        knobs: Knobs,
    ) -> None:
        self._origin = Origin(node)
        self._store = store
        self._gossip = gossip
        self._attached = attached
        self._silence_ms = knobs.peer_silence_ms
        #: The staying replicas if this one is to go. Otherwise empty.
        self._successors: Sequence[NodeName] = ()
        #: None while the replica serves.
        self._final: Stamp | None = None

    @property
    def is_closed(self) -> bool:
        """Whether the replica takes no gateways."""
        return self._final is not None

    def note_successors(self, names: Sequence[NodeName]) -> None:
        """Set the replicas that take over. Without any, this replica stays."""
        if names != self._successors:
            self._successors, self._final = names, None

    def advance(self, silent: Collection[NodeId], now: Now) -> None:
        """Close or reopen the replica. Call this in each idle round, with the silent gateways."""
        if not self._successors:
            return
        if self._kept(now) is None or self._is_in_use(silent, now) or self._gossip.bridges(now):
            self._final = None
        elif self._final is None or self._store.last_write > self._final:
            self._final = self._store.promise(now, both_maps=True)
            for attachment in list(self._attached):
                self._attached.remove(attachment.gateway)

    def is_released(self, now: Now) -> bool:
        """Return whether the staying replicas have saved all that this one has."""
        if self._final is None or self._store.last_write > self._final:
            return False
        return (self._kept(now) or 0) >= self._final

    def _kept(self, now: Now) -> Stamp | None:
        """Return the stamp of ours that all successors have saved; None if one is not synced."""
        peers = self._gossip.synced(self._successors, now)
        return min(peer.kept for peer in peers) if len(peers) == len(self._successors) else None

    def _is_in_use(self, silent: Collection[NodeId], now: Now) -> bool:
        return any(
            now.instant - attachment.last_message_at < self._silence_ms
            for attachment in self._attached
        ) or any(holder not in silent for holder in self._store.holders_of(self._origin))
