"""Decides what a replica can vouch for: whether it is synced, and which nodes it reaches.

Gateways are told both in a `Reach`. `Readiness` decides the first, and `Reachability` keeps the
second up to date. `Orphans` finds the unreachable nodes, and the entries of lost gateways, old
incarnations and retired zones.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Final

import msgspec

from crdt import Origin, Row
from crdt.hlc import stamp_wall
from presence_actors.core.epochs import given_up_epoch
from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import (
    NodeId,
    NodeName,
    ZoneId,
    is_newer,
    name_of,
    started_wall,
    zone_of,
)
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.limits import DUE_AT_ONCE
from presence_actors.core.messages import DURABLE, PRESENCE, GossipDelta, GossipPromise, Reach
from presence_actors.core.replica.context import Context
from presence_actors.core.replica.departure import Membership
from presence_actors.core.replica.gateways.attachments import AttachedGateway, AttachedGateways
from presence_actors.core.replica.gateways.liveness import GatewayLiveness
from presence_actors.core.replica.peers.gossip import Gossip, Peer
from presence_actors.core.shared.cursors import is_departed
from presence_actors.core.shared.returns import ShardMemory
from presence_actors.core.values import is_punctual


class Readiness:
    """Decides when a replica is synced: by a ready peer, or because no peer can know more."""

    def __init__(
        self,
        context: Context,
        gossip: Gossip,
        attached: AttachedGateways,
        *,
        first: bool,
        has_disk: bool,
    ) -> None:
        self._context = context
        self._gossip = gossip
        self._attached = attached
        self._is_first, self._has_disk = first, has_disk
        self._started = context.now.instant
        #: When the replica became ready.
        self.since: Instant | None = self._started if context.is_ready else None

    def note_delta(self, peer: Peer, delta: GossipDelta) -> bool:
        """Record a merged delta. Return whether both maps have caught up with a ready peer."""
        if delta.map == DURABLE:
            # Its vector may have components without records, which we leave out.
            is_level = peer.has_sent_records = not delta.more
        else:
            is_level = self._context.store.presence.vector.dominates(delta.seen)
        if not (is_level and delta.ready):
            return False
        peer.transfers[delta.map].synchronised = True
        return all(transfer.synchronised for transfer in peer.transfers)

    def is_alone(self, *, awaits_handover: bool) -> bool:
        """Return whether all replicas started together, and we have all that they can know."""
        context = self._context
        if context.is_ready:
            return False
        if self._has_disk and (awaits_handover or not self._gossip.all_sent_records()):
            return False
        if not self._gossip.all_restarted():
            return False
        # The gateways' announcements are authoritative. A new cluster has nothing to announce.
        old_enough = context.now.instant - self._started >= context.knobs.startup_grace_ms
        return self._is_first or (old_enough and self._attached.all_announced)

    @property
    def is_out(self) -> bool:
        """Whether the zone runs without a synced replica of the shard."""
        return not (self._context.is_ready or self._is_first) and self._gossip.all_restarted()

    def note_ready(self) -> None:
        """Record that the replica has synced."""
        self._context.is_ready, self.since = True, self._context.now.instant


class Reachability:
    """Keeps the `Reach` of a replica up to date, and tells its gateways of each change."""

    def __init__(
        self,
        context: Context,
        gossip: Gossip,
        attached: AttachedGateways,
        liveness: GatewayLiveness,
        readiness: Readiness,
        memory: ShardMemory,
        *,
        first: bool,
    ) -> None:
        self._context = context
        self._gossip = gossip
        self._attached = attached
        self._liveness = liveness
        self._readiness = readiness
        self.memory = memory
        self.orphans = Orphans(context, liveness)
        #: Whether a synced peer has said which gateways are silent, or none is expected to.
        self._has_reports = first
        #: {other zone: from when it may count as silent}, and the zones that are retired.
        self.zones: dict[ZoneId, Instant] = {}
        self.retired: list[ZoneId] = []
        #: Set by a sweep that found nothing silent. Cleared when the next round must sweep.
        self._is_whole = False
        #: The attachments that get their first reach from the next sweep.
        self._untold: list[AttachedGateway] = []

    def tell(self, attachment: AttachedGateway, *, is_outdated: bool) -> None:
        """Send a new attachment the reach, unless that would end its doubt with old news."""
        if is_outdated and self._context.reach.ready:
            self._untold.append(attachment)
            self._is_whole = False
        else:
            attachment.gather_reach(self._context.reach)

    def note_cluster(self, event: ClusterChanged, membership: Membership) -> None:
        """Set the workers, gateways and zones that we expect to hear from."""
        context, ready_at = self._context, self._readiness.since
        self.orphans.note_resting(membership.resting, context.now)
        self._liveness.note_cluster(event, context.now)
        self._set_reach(msgspec.structs.replace(context.reach, members=membership.members))
        # A zone that joins has time for its first gossip. Otherwise rooms would turn partial.
        was_ready = ready_at is not None and ready_at < context.now.instant
        wait_ms = context.knobs.unreachable_after_ms if was_ready else 0
        due = Instant(context.now.instant + wait_ms)
        self.zones = {zone: self.zones.get(zone, due) for zone in sorted(event.zones)}
        self.retired, self._is_whole = event.retired, False

    def note_promise(self, sender: NodeId, promise: GossipPromise, late_ms: int) -> None:
        """Merge a peer's reports on gateways."""
        context, origin = self._context, Origin(sender)
        is_level = context.store.presence.vector.covers(origin, promise.seen[PRESENCE][origin])
        reports = (*promise.holders, *promise.relayed)
        self._liveness.note_reports(
            reports,
            context.now,
            is_level=is_level,
            link_ms=late_ms,
            delays=promise.late_ms,
            lapses=promise.lapses,
        )
        if promise.awaited_s:
            self._liveness.note_awaited(promise.awaited_s, context.now)
            self._liveness.take_over_flagged(promise.flagged_s, context.now)
        if promise.found_dead_ms is not None:
            self._liveness.note_found_dead(promise.found_dead_ms, context.now)
        if promise.memory and promise.ready and is_level and not self.memory.is_settled:
            is_local = zone_of(sender) == zone_of(context.node)
            self.memory.note_peer(*promise.memory, context.now, is_local=is_local)
        if not self._has_reports and promise.ready and is_level:
            # The peer may be too new, or just awake, and so not know whether a holder is silent.
            old = {
                g for g, ms in promise.late_ms.items() if ms >= context.knobs.unreachable_after_ms
            }
            heard = (one for one in reports if not one.silent_since)
            unheard = (one.gateway for one in heard if one.beat == 0 or one.gateway in old)
            self._has_reports = not any(map(context.store.has_entries, unheard))

    def note_origin(self, origin: Origin) -> None:
        """Sweep at once if a silent origin's first entries arrive, so they go out with a mark."""
        context, after_ms = self._context, self._context.knobs.unreachable_after_ms
        if context.reach.ready and context.store.is_silent(origin, context.now, after_ms=after_ms):
            self._gossip.want_idle_round(context.now)

    def is_calm(self, gateways_ms: int) -> bool:
        """Return whether a sweep would find nothing, given the longest silence of a gateway."""
        context, knobs = self._context, self._context.knobs
        if not self._is_whole or gateways_ms >= knobs.gateway_lease_ms or self._liveness.has_lapses:
            return False
        silence_ms = context.now.instant - context.store.oldest_activity(self._gossip.known())
        return silence_ms < knobs.peer_silence_ms

    def expire_gateways(self) -> list[NodeId]:
        """Find the silent gateways, and return those of our zone whose clients are overdue."""
        now = self._context.now
        self.orphans.note_holders(now)
        return self._liveness.sweep(now, self._context.store.has_entries)

    def update(self, *, is_alone: bool, may_stamp: bool) -> None:
        """Compute the reach at the end of a sweep. `is_alone` is the answer of `Readiness`."""
        context, now, ready_at = self._context, self._context.now, self._readiness.since
        if ready_at is not None:
            waited_ms = now.instant - ready_at
            # Without a report, it takes this long to find the silent gateways ourselves.
            self._has_reports |= is_alone or waited_ms >= context.knobs.unreachable_after_ms
        reach = self.orphans.reach(
            now,
            ready=context.is_ready and self._has_reports,
            peers=self._gossip.known(),
            unmet=self._gossip.unmet(),
            zones=[zone for zone, due in self.zones.items() if due <= now.instant],
        )
        if is_alone and not context.is_ready:
            reach = msgspec.structs.replace(reach, awaits_records=True)
        if self._readiness.is_out:
            # Sessions wait for the shard. A gateway that has just started has seen no sign of that.
            ours = {name_of(context.node): WallMs(started_wall(context.node))}
            reach = msgspec.structs.replace(reach, hiding=reach.hiding | ours)
        self.memory.note_forgotten(self._liveness.forgot_at)
        self.memory.update(now, self._liveness.news(now), is_ready=context.is_ready)
        reach = msgspec.structs.replace(reach, memory=self.memory.verdict)
        has_trouble = reach.origins or self.zones or reach.holders or self._gossip.unmet()
        self._is_whole = reach.ready and may_stamp and not has_trouble
        self._set_reach(reach)
        while self._untold:
            self._untold.pop().gather_reach(reach)

    def update_memory(self) -> None:
        """Renew the verdict on lost sessions, which can change without a sweep."""
        context, memory = self._context, self.memory
        if memory.may_change(context.now):
            memory.update(context.now, self._liveness.news(context.now), is_ready=context.is_ready)
        if memory.verdict is not context.reach.memory:
            self._set_reach(msgspec.structs.replace(context.reach, memory=memory.verdict))

    def _set_reach(self, reach: Reach) -> None:
        if reach != self._context.reach:
            self._context.reach = reach
            for attachment in self._attached:
                attachment.gather_reach(reach)


class Orphans:
    """Answers a replica's queries about dead or unreachable nodes and their entries."""

    def __init__(self, context: Context, gateways: GatewayLiveness) -> None:
        self._node: Final = context.node
        self._origin: Final = Origin(context.node)
        self._store: Final = context.store
        self._gateways: Final = gateways
        self._knobs: Final = context.knobs
        self._started: Final = context.now.wall
        #: The gateways of which only slow entries are left. No further sweep reads through those.
        self._only_slow: set[NodeId] = set()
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

    def of_punctual_clients(self, now: Now, *, is_leader: bool) -> list[Row]:
        """Return the next entries to end of the gateways whose slow clients are still awaited."""
        self._only_slow.intersection_update(self._gateways.partly_overdue)
        for gateway in self._gateways.partly_overdue:
            if gateway not in self._only_slow:
                if rows := self.of_gateway(gateway, now, is_leader=is_leader, where=is_punctual):
                    return rows
                self._only_slow.add(gateway)
        return []

    def of_gateway(
        self,
        gateway: NodeId,
        now: Now,
        *,
        is_leader: bool,
        where: Callable[[Row], bool] | None = None,
    ) -> list[Row]:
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
        rows = self._store.some_entries(gateway, origins, DUE_AT_ONCE, where)
        return self._given_up(rows, now) if gateway in self._gateways.lapsed else rows

    def _given_up(self, rows: list[Row], now: Now) -> list[Row]:
        """Return a lapsed gateway's entries with their last epoch, except for the newest.

        The news of a lapse takes two hops. Meanwhile the gateway may have clients again.
        """
        as_of = now.wall - 2 * self._knobs.unreachable_after_ms - self._knobs.drift_ms_max
        old = (row for row in rows if stamp_wall(row.stamp) < as_of)
        return [row._replace(epoch=given_up_epoch(row.epoch)) for row in old]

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
        origins: dict[NodeId, WallMs] = {
            one: at or self._started
            for one, at in silent.items()
            if not self._died_with_its_gateways(one, peers, now)
        }
        return Reach(
            ready=ready,
            origins=origins,
            given_up=tuple(
                one for one in silent if one not in origins and gateways.is_given_up(one)
            ),
            holders=gateways.silent,
            lost_at=gateways.lost_at,
            lapsed=tuple(sorted(gateways.lapsed)),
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
        return (is_replaced or self._gateways.is_given_up(origin)) and all(
            map(self._gateways.is_dead, self._store.holders_of(Origin(origin)))
        )
