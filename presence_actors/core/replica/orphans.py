"""What outlived who it belongs to: entries of old lives and given-up zones, and who is silent.

Found out from what a replica knows; nothing is changed here.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from crdt import Origin, Row
from presence_actors.config import Knobs
from presence_actors.core.ids import NodeId, NodeName, ZoneId, is_newer, name_of, zone_of
from presence_actors.core.instants import Now, WallMs
from presence_actors.core.messages import Reach
from presence_actors.core.replica.attached_gateways import AttachedGateways
from presence_actors.core.replica.gateway_liveness import GatewayReports
from presence_actors.core.replica.store import ShardStore

__all__ = ["Orphans"]


class Orphans:
    """What one replica sees of others that are gone or cannot be heard.

    Args:
        node: This life.
        store: What it knows.
        attached: Its gateways.
        holders: What all replicas of the shard say of their gateways.
        knobs: How long silence is.
        started: When this life began.
    """

    __slots__ = ("_attached", "_holders", "_knobs", "_node", "_origin", "_started", "_store")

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
        self._holders: Final = reports
        self._knobs: Final = knobs
        self._started: Final = started

    def of_gateway(self, gateway: NodeId) -> list[Row]:
        """Entries of a gateway that we have given up and that are ours to end."""
        rows = self._store.presence.holder_rows(gateway)
        return [row for row in rows if row.origin == self._origin]

    def has_gone_on(self, gateway: NodeId) -> bool:
        """Whether another replica hears a gateway whose entries are ours here.

        What that replica wrote of them has not come, as while our clock is so far behind that all
        its stamps are too far ahead. It is not for us to end them.
        """
        return self._holders.is_beating(gateway) and bool(self.of_gateway(gateway))

    def of_old_incarnations(self, now: Now, *, ready_for_ms: int) -> list[Row]:
        """Entries stamped by an old life of this worker that no gateway announced again."""
        grace_ms, most_ms = self._knobs.grace_gateway_ms, self._knobs.unreachable_ms_max
        if ready_for_ms < grace_ms:
            return []
        ended: list[Row] = []
        for origin in self._store.origins():
            if not self._is_old_life_of_ours(origin, now, over_for_ms=grace_ms):
                continue
            long = ready_for_ms >= most_ms and self._is_old_life_of_ours(
                origin, now, over_for_ms=most_ms
            )
            ended += [
                row
                for row in self._store.presence.origin_rows(origin)
                if self._attached.is_dead(NodeId(row.holder), now, for_ms=grace_ms)
                or (long and not self._holders.is_beating(NodeId(row.holder)))
            ]
        return ended

    def of_zones(self, retired: Collection[ZoneId], now: Now) -> list[Row]:
        """Entries of zones that will not come back.

        Not while they are heard, be it by way of a zone that has yet to retire them: they would
        refute each end, and people come and go without end.
        """
        after_ms = self._knobs.unreachable_after_ms
        return [
            row
            for origin in self._store.origins()
            if zone_of(origin) in retired and self._store.is_silent(origin, now, after_ms=after_ms)
            for row in self._store.presence.origin_rows(origin)
        ]

    def living(self, peers: Collection[NodeId], now: Now) -> list[NodeName]:
        """The replicas of our zone that are heard, be it by way of others."""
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
        """Whom this replica cannot hear.

        Also peers that it never met: one that was cut off before we started may have taken people
        in, and nobody else can tell us.
        """
        knobs, after_ms = self._knobs, self._knobs.unreachable_after_ms
        holders = {
            gateway: since
            for gateway, since in self._holders.silent().items()
            if now.wall - since >= knobs.gateway_lease_ms + knobs.grace_gateway_ms
        }
        silent = self._store.silent_origins([*peers, *unmet], now, after_ms=after_ms)
        return Reach(
            ready=ready,
            origins={one: self._started if one in unmet else at for one, at in silent.items()},
            holders=holders,
            zones=self._store.silent_zones(zones, now, after_ms=after_ms, since=self._started),
        )

    def _is_old_life_of_ours(self, origin: Origin, now: Now, *, over_for_ms: int) -> bool:
        """Whether a life of this worker wrote it that is over.

        One that is no older by its name had a wrong clock, or came after us, and we run on beside
        the lives that follow ours: then it may have ended a moment ago, however long we have been
        ready.
        """
        if origin == self._origin or name_of(origin) != name_of(self._node):
            return False
        return is_newer(self._node, origin) or self._store.is_over(
            origin, now, after_ms=over_for_ms
        )
