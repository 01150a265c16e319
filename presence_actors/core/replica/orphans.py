"""Finds unreachable nodes, and the entries of lost gateways, old incarnations and retired zones.

This module only reads the replica's state.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from crdt import Origin, Row
from presence_actors.config import Knobs
from presence_actors.core.ids import NodeId, NodeName, ZoneId, is_newer, name_of, zone_of
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import Reach
from presence_actors.core.replica.attached_gateways import AttachedGateways
from presence_actors.core.replica.gateway_liveness import GatewayReports
from presence_actors.core.replica.store import ShardStore
from presence_actors.core.shared.cursors import is_departed

__all__ = ["Orphans"]


class Orphans:
    """Answers a replica's queries about dead or unreachable nodes and their entries.

    Args:
        node: This incarnation of the worker.
        store: The replica's maps.
        attached: The replica's gateways.
        reports: The gateway reports of all replicas of the shard.
        knobs: The timeouts.
        started: When this incarnation started.
    """

    __slots__ = (
        "_attached",
        "_knobs",
        "_node",
        "_origin",
        "_reports",
        "_resting",
        "_started",
        "_store",
    )

    def __init__(
        self,
        node: NodeId,
        store: ShardStore,
        *,
        attached: AttachedGateways,
        reports: GatewayReports,
        knobs: Knobs,
        started: WallMs,
    ) -> None:
        self._node: Final = node
        self._origin: Final = Origin(node)
        self._store: Final = store
        self._attached: Final = attached
        self._reports: Final = reports
        self._knobs: Final = knobs
        self._started: Final = started
        #: {worker that rests or has rested: when its rest ended, or None}.
        self._resting: dict[NodeName, Instant | None] = {}

    def note_resting(self, names: Collection[NodeName], now: Now) -> None:
        """Set the resting workers. After a rest, a worker gets the usual time to be heard."""
        ended = {name: at or now.instant for name, at in self._resting.items()}
        self._resting = {**ended, **dict.fromkeys(names)}

    def _is_resting(self, name: NodeName, now: Now) -> bool:
        if name not in self._resting:
            return False
        ended = self._resting[name]
        return ended is None or now.instant - ended < self._knobs.unreachable_after_ms

    def of_gateway(self, gateway: NodeId) -> list[Row]:
        """Return the gateway's entries that have our origin. Only those are ours to end."""
        rows = self._store.presence.holder_rows(gateway)
        return [row for row in rows if row.origin == self._origin]

    def has_moved(self, gateway: NodeId) -> bool:
        """Return whether a gateway beats at another replica while its entries have our origin.

        That replica's versions of the entries have not arrived, for example because our clock is so
        far behind that we refuse its stamps. We must not end these entries.
        """
        return self._reports.is_beating(gateway) and bool(self.of_gateway(gateway))

    def of_old_incarnations(
        self, now: Now, *, ready_for_ms: int, is_leader: bool = False
    ) -> list[Row]:
        """Return the entries of this worker's old incarnations that were not announced in time.

        The zone leader also succeeds the workers that the shard has moved away from.
        """
        grace_ms, max_ms = self._knobs.grace_gateway_ms, self._knobs.unreachable_ms_max
        if ready_for_ms < grace_ms:
            return []

        def has_ended(origin: Origin, for_ms: int) -> bool:
            if is_leader and zone_of(origin) == zone_of(self._node) and self._is_departed(origin):
                return self._store.is_over(origin, now, after_ms=for_ms)
            return self._is_ended_incarnation(origin, now, over_for_ms=for_ms)

        ended: list[Row] = []
        for origin in self._store.origins():
            if not has_ended(origin, grace_ms):
                continue
            timed_out = ready_for_ms >= max_ms and has_ended(origin, max_ms)
            ended += [
                row
                for row in self._store.presence.origin_rows(origin)
                if self._attached.is_dead(NodeId(row.holder), now, for_ms=grace_ms)
                or (timed_out and not self._reports.is_beating(NodeId(row.holder)))
            ]
        return ended

    def of_zones(self, retired: Collection[ZoneId], now: Now) -> list[Row]:
        """Return the entries of silent origins in retired zones.

        An origin may still be reachable through a zone that has not retired it yet. Its holders
        would refute every tombstone, and users would leave and join endlessly.
        """
        after_ms = self._knobs.unreachable_after_ms
        return [
            row
            for origin in self._store.origins()
            if zone_of(origin) in retired and self._store.is_silent(origin, now, after_ms=after_ms)
            for row in self._store.presence.origin_rows(origin)
        ]

    def living(self, peers: Collection[NodeId], now: Now) -> list[NodeName]:
        """Return the replicas of our zone that are reachable, directly or through others."""
        after_ms, zone = self._knobs.unreachable_after_ms, zone_of(self._node)
        return [
            name_of(peer)
            for peer in peers
            if zone_of(peer) == zone
            and not self._store.is_silent(Origin(peer), now, after_ms=after_ms)
        ]

    def reach(
        self,
        now: Now,
        *,
        ready: bool,
        peers: Collection[NodeId],
        zones: Sequence[ZoneId],
        unmet: Collection[NodeId] = (),
    ) -> Reach:
        """Return the origins, holders and zones that this replica cannot reach.

        Peers that it has never seen are included. A peer that was partitioned before we started may
        have accepted sessions that no other replica has. A resting peer accepts none.
        """
        knobs, after_ms = self._knobs, self._knobs.unreachable_after_ms
        holders = {
            gateway: since
            for gateway, since in self._reports.silent().items()
            if now.wall - since >= knobs.gateway_lease_ms + knobs.grace_gateway_ms
        }
        expected = [peer for peer in (*peers, *unmet) if not self._is_resting(name_of(peer), now)]
        silent = self._store.silent_origins(expected, now, after_ms=after_ms)
        return Reach(
            ready=ready,
            origins={
                one: self._started if one in unmet else at
                for one, at in silent.items()
                if not self._died_with_its_gateways(one, peers, now)
            },
            holders=holders,
            zones=self._store.silent_zones(zones, now, after_ms=after_ms, since=self._started),
            members=tuple(self._store.members),
        )

    def oldest_contact(self, gateways: dict[NodeId, WallMs], now: Now) -> WallMs | None:
        """Return the oldest last contact among the silent gateways that may still be running."""
        contacts = [at for one, at in gateways.items() if not self._attached.is_dead(one, now)]
        return min(contacts, default=None)

    def _is_departed(self, origin: str) -> bool:
        return is_departed(origin, self._store.members)

    def _died_with_its_gateways(self, origin: NodeId, peers: Collection[NodeId], now: Now) -> bool:
        """Return whether an origin and all holders of its entries have restarted, as in a node.

        No partition hides these entries. They wait for their clients, like those of any dead
        gateway, until the origin's successor ends them.
        """
        after_ms = self._knobs.unreachable_after_ms
        is_replaced = self._is_departed(origin) or any(
            is_newer(node, origin)
            and not self._store.is_silent(Origin(node), now, after_ms=after_ms)
            for node in (self._node, *peers)
        )
        return is_replaced and all(
            self._attached.is_dead(one, now) for one in self._store.holders_of(Origin(origin))
        )

    def _is_ended_incarnation(self, origin: Origin, now: Now, *, over_for_ms: int) -> bool:
        """Return whether `origin` is an incarnation of this worker that has ended.

        An origin that does not sort before ours either had a wrong clock, or is a successor that
        started while we kept running. It may have ended just now, however long we have been ready,
        so it must have been silent for `over_for_ms`.
        """
        if origin == self._origin or name_of(origin) != name_of(self._node):
            return False
        return is_newer(self._node, origin) or self._store.is_over(
            origin, now, after_ms=over_for_ms
        )
