"""Finds unreachable nodes, and the entries of lost gateways, old incarnations and retired zones."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from crdt import Origin, Row
from presence_actors.config import Knobs
from presence_actors.core.ids import NodeId, NodeName, ZoneId, is_newer, name_of, zone_of
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.limits import DUE_AT_ONCE
from presence_actors.core.messages import Reach
from presence_actors.core.replica.gateways.liveness import GatewayLiveness
from presence_actors.core.replica.store import ShardStore
from presence_actors.core.shared.cursors import is_departed

__all__ = ["Orphans"]


class Orphans:
    """Answers a replica's queries about dead or unreachable nodes and their entries.

    Args:
        node: This incarnation of the worker.
        store: The replica's maps.
        gateways: The liveness of all gateways.
        knobs: The timeouts.
        started: When this incarnation started.
    """

    __slots__ = ("_gateways", "_knobs", "_node", "_origin", "_resting", "_started", "_store")

    def __init__(
        self,
        node: NodeId,
        store: ShardStore,
        gateways: GatewayLiveness,
        *,
        knobs: Knobs,
        started: WallMs,
    ) -> None:
        self._node: Final = node
        self._origin: Final = Origin(node)
        self._store: Final = store
        self._gateways: Final = gateways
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

    def of_gateway(self, gateway: NodeId, now: Now, *, is_leader: bool) -> list[Row]:
        """Return the next entries of an overdue gateway that are ours to end.

        Those have the origin of this worker or, for the zone's leader, of one that the shard has
        left. Otherwise a replica that was cut off alone would end the entries of the whole zone.
        Only the entries of a dead gateway are the leader's to end in any case.
        """
        ends_all = is_leader and self._gateways.is_dead(gateway)
        after_ms = self._knobs.grace_gateway_ms

        def is_ours(origin: Origin) -> bool:
            if ends_all or origin == self._origin or is_newer(self._node, origin):
                return True
            # An origin that sorts after ours had a wrong clock, or has replaced us while we run.
            is_left = is_leader and is_departed(origin, self._store.members)
            is_heir = is_left or name_of(origin) == name_of(self._node)
            return is_heir and self._store.is_over(origin, now, after_ms=after_ms)

        origins = [*filter(is_ours, self._store.origins())]
        return self._store.some_entries(gateway, origins, DUE_AT_ONCE)

    def of_zones(self, retired: Collection[ZoneId], now: Now) -> list[Row]:
        """Return the next entries of silent origins in retired zones.

        An origin may still be reachable through a zone that has not retired it yet. Its holders
        would refute every tombstone, and users would leave and join endlessly.
        """
        after_ms = self._knobs.unreachable_after_ms
        return [
            row
            for origin in self._store.origins()
            if zone_of(origin) in retired and self._store.is_silent(origin, now, after_ms=after_ms)
            for holder in self._store.holders_of(origin)
            for row in self._store.some_entries(holder, [origin], DUE_AT_ONCE)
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
        after_ms, gateways = self._knobs.unreachable_after_ms, self._gateways
        expected = [peer for peer in (*peers, *unmet) if not self._is_resting(name_of(peer), now)]
        silent = self._store.silent_origins(expected, now, after_ms=after_ms)
        return Reach(
            ready=ready,
            origins={
                one: at or self._started
                for one, at in silent.items()
                if not self._died_with_its_gateways(one, peers, now)
            },
            holders=gateways.silent,
            zones=self._store.silent_zones(zones, now, after_ms=after_ms, since=self._started),
            members=tuple(self._store.members),
            hiding={name_of(g): at for g, at in gateways.silent.items() if not gateways.is_dead(g)},
        )

    def note_holders(self, now: Now) -> None:
        """Count the holders of a silent origin's entries as silent, if no replica knows of them."""
        store, gateways = self._store, self._gateways
        for origin in store.origins():
            if store.is_silent(origin, now, after_ms=self._knobs.unreachable_after_ms):
                for holder in [one for one in store.holders_of(origin) if one not in gateways]:
                    gateways.note_silent(holder, store.last_activity(origin, now), now)

    def _died_with_its_gateways(self, origin: NodeId, peers: Collection[NodeId], now: Now) -> bool:
        """Return whether an origin and all holders of its entries have ended, as in a node.

        Such an origin hides no session. Its entries wait for their clients.
        """
        after_ms = self._knobs.unreachable_after_ms
        is_replaced = is_departed(origin, self._store.members) or any(
            is_newer(node, origin)
            and not self._store.is_silent(Origin(node), now, after_ms=after_ms)
            for node in (self._node, *peers)
        )
        return is_replaced and all(
            map(self._gateways.is_dead, self._store.holders_of(Origin(origin)))
        )
