"""The machine of one replica of one shard: its maps, its gossip and its attached gateways.

A gateway's `Operations` are stamped here and merged like any delta. The rows that changed feed the
change log (gossip) and the attachments (fan-out), and go out on the next tick. A peer's delta takes
the same path, already stamped.

The main rules (see the invariants in ARCHITECTURE.md):

* Only its holder ends an entry for good. The replica writes a tombstone on the holder's behalf if
  the gateway is overdue, or omits the entry from its announcement. That tombstone has the row's
  epoch and no holder, so a live holder can refute it with a greater epoch.
* A silent gateway's entries are unreachable. It is overdue `lost_grace_ms` after the evidence of
  its death, and otherwise after `unreachable_ms_max`. Clients that are turned away postpone it.
* A replica is not `ready` until it has synced. Until then a missing entry does not mean offline.
* With a disk, a replica that no synced peer can fill is not `ready` before it has the records of
  its local peers and of every handover, and one of them had the shard in a file. Otherwise it could
  reveal an invisible user.
* A replica that the layout removes serves until the others have all its data (`departure`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

import msgspec

from crdt import (
    REMOVED,
    Key,
    KeyHasher,
    LWWMap,
    Origin,
    Row,
    Rows,
    Stamp,
    VersionVector,
)
from presence_actors.config import Knobs
from presence_actors.core.effects import ReplicaEffect, Report, Send
from presence_actors.core.epochs import attachment_of, is_same_resume
from presence_actors.core.events import (
    ClusterChanged,
    DeadlineReached,
    MessagesReceived,
    NoticeAnswered,
    ReplicaEvent,
)
from presence_actors.core.ids import NodeId, NodeName, ShardId, ZoneId, is_newer, name_of, zone_of
from presence_actors.core.instants import Instant, Now, WallClock, WallMs
from presence_actors.core.messages import (
    DURABLE,
    PRESENCE,
    Attach,
    Beat,
    Broadcasts,
    ErasureReport,
    GossipAck,
    GossipDelta,
    GossipPromise,
    Operations,
    PeerMessage,
    Reach,
)
from presence_actors.core.replica.departure import Departure, membership_of
from presence_actors.core.replica.gateways.attachments import (
    NO_VECTORS,
    AttachedGateway,
    AttachedGateways,
)
from presence_actors.core.replica.gateways.liveness import GatewayLiveness
from presence_actors.core.replica.peers.gossip import Gossip, Peer
from presence_actors.core.replica.peers.repair import Transfer
from presence_actors.core.replica.reachability import Orphans
from presence_actors.core.replica.records.adoption import (
    newer_records,
    records_to_compact,
    restored_records,
    sessions_since,
)
from presence_actors.core.replica.records.erasure import Erasure
from presence_actors.core.replica.records.notifications import Notifications
from presence_actors.core.replica.records.retention import Retention
from presence_actors.core.replica.records.user_records import (
    InvisibleIntents,
    intent_records,
    intents_to_repeat,
    records_of_last_seen,
    rule_records,
)
from presence_actors.core.replica.row_history import RowHistory
from presence_actors.core.replica.store import Interest, MergeResult, ShardStore
from presence_actors.core.replica.writer import resolve_unsure
from presence_actors.core.shared.end_requests import end_request_of
from presence_actors.core.shared.lease import AwaitedClients, StallGuard
from presence_actors.core.shared.reliable_stream import Stream
from presence_actors.core.shared.rules import is_marker, is_rule
from presence_actors.core.stored import Restored, Sessions
from presence_actors.core.values import (
    FOR_ALL,
    EndValue,
    LeaveReason,
    decode_entry,
    encode_value,
    overdue_since,
)
from presence_actors.core.views import PeerLag, ReplicaView
from presence_actors.errors import InvariantBroken

__all__ = ["ReplicaMachine"]


class ReplicaMachine:
    """Handles the events of one replica of one shard, without I/O."""

    def __init__(  # noqa: PLR0913  # once per process, from configuration
        self,
        node: NodeId,
        shard: ShardId,
        *,
        replicas: int,
        knobs: Knobs,
        hasher: KeyHasher,
        first: bool,
        now: Now,
        speaks: bool = False,
        has_disk: bool = False,
        history: RowHistory | None = None,
        awaited: AwaitedClients | None = None,
    ) -> None:
        self._node, self._shard = node, shard
        self._replicas = replicas
        self._knobs = knobs
        self._hasher = hasher
        self._history = history
        self._store = ShardStore(node, horizon=knobs.horizon, hasher=hasher)
        self.erasure = Erasure(
            name_of(node), self._store, knobs, has_disk=has_disk, on_dropped=self._on_dropped
        )
        markers = self.erasure.markers
        #: None if webhooks are disabled.
        self._notifications = (
            Notifications(zone_of(node), shard, self._store, knobs, markers) if speaks else None
        )
        self._retention = Retention(self._store.durable, knobs, zone_of(node) if speaks else None)
        self._gossip = Gossip(node, shard, self._store, knobs, now)
        self._attached = AttachedGateways(knobs)
        if has_disk:
            self._gossip.saved, self._gossip.lacks_records = VersionVector(), not first
        self.departure = Departure(node, self._store, self._gossip, self._attached, knobs)
        self._gateways = GatewayLiveness(zone_of(node), knobs, awaited)
        #: Whether a synced peer has said which gateways are silent, or none is expected to.
        self._has_reports = first
        self._invisible = InvisibleIntents(markers)
        self._orphans = Orphans(node, self._store, self._gateways, knobs=knobs, started=now.wall)
        self._is_first, self._has_disk = first, has_disk
        #: Set with a disk. Cleared when every worker has handed its records over, or by the sync.
        self.awaits_handover = has_disk
        #: The position in the durable log up to which records must be saved without delay.
        self.urgent_position = 0
        #: How often live entries were dropped without a tombstone.
        self.drops = 0
        is_ready = first and not has_disk
        self._reach = Reach(ready=is_ready, origins={}, holders={}, zones={})
        #: `GatewayLiveness.lag_ms` at the last idle round.
        self.lag_ms = 0
        #: {other zone: from when it may count as silent}, and the zones that are retired.
        self._zones: dict[ZoneId, Instant] = {}
        self._retired: list[ZoneId] = []
        self._stall_guard = StallGuard(
            now.instant, stall_ms=knobs.stall_ms, span_ms=knobs.gateway_beat_ms
        )
        self._started = now.instant
        #: {key: reason} for unannounced entries, to be ended once our clock is usable.
        self._deferred_ends: dict[Key, LeaveReason] = {}
        #: The records written for intents before the sync, without the history of their users.
        self._early_records: dict[Key, Row] = {}
        self._ready_at: Instant | None = now.instant if is_ready else None
        #: When to look next for rows that the horizon allows to drop.
        self._next_cleanup = self._due = now.instant
        self._wall_clock = WallClock()
        #: Set by a sweep that found nothing silent. Until then, active origins need no sweep.
        self._calm_until = 0
        self._now = now
        self._out: list[ReplicaEffect] = []

    # The machine contract.

    def handle(self, event: ReplicaEvent, now: Now) -> list[ReplicaEffect]:
        """Handle one event. Its effects are returned on the next tick, by `DeadlineReached`."""
        self._now, self._due = now, now.instant
        match event:
            case MessagesReceived(sender=sender, messages=messages):
                for message in messages:
                    self.receive(sender, message, now)
            case ClusterChanged():
                self._on_cluster(event)
            case NoticeAnswered():
                if self._notifications is not None:
                    self._notifications.note_answer(event, now)
            case DeadlineReached():
                return self.tick(now)
        return []

    def deadline(self) -> Instant:
        """Return when the next tick is due: at once after input, or for the next periodic work."""
        return self._due

    def check(self) -> None:
        """Raise `InvariantBroken` if the state is inconsistent."""
        self._store.check()
        stored = self._store.presence.keys()
        for attachment in self._attached:
            for key in attachment.keys:
                if key not in stored:
                    raise InvariantBroken(f"shard {self._shard}: announced {key} is not in the map")

    def inspect(self, *, digest: bool = True) -> ReplicaView:
        """Return a view of the state for operators and metrics. The digest reads every entry."""
        presence = self._store.presence
        return ReplicaView(
            shard=self._shard,
            ready=self.is_ready,
            entries=len(presence),
            rows=presence.rows_total,
            durable=len(self._store.durable),
            topics_watched=self._attached.topics_watched,
            gateways=self._attached.reports(),
            peers=self.peers(self._now),
            digest=presence.digest_of_live().hex() if digest else "",
            origins=len(presence.vector),
            deltas_refused=self._store.deltas_refused,
            notices=None if self._notifications is None else self._notifications.inspect(),
            may_stamp=self.may_stamp(self._now),
            awaits_records=self.awaits_records,
        )

    def peers(self, now: Now) -> list[PeerLag]:
        """Return the state and lag of the shard's other replicas."""
        return [
            PeerLag(
                name=name,
                node=peer.node,
                ready=peer.ready,
                lag_ms=self._store.last_message_age_ms(name, now),
            )
            for name, peer in self._gossip
        ]

    @property
    def deltas_refused(self) -> int:
        """The number of deltas that this replica has refused."""
        return self._store.deltas_refused

    @property
    def shard(self) -> ShardId:
        """The shard that this is a replica of."""
        return self._shard

    @property
    def node(self) -> NodeId:
        """The origin of this replica's stamps, and its id among its peers."""
        return self._node

    @property
    def is_ready(self) -> bool:
        """Whether this replica is synced, so that a missing entry means an absent user."""
        return self._ready_at is not None

    @property
    def is_synced(self) -> bool:
        """Whether the replica is ready, and has since found out which nodes it reaches."""
        return self._reach.ready

    @property
    def lacks_records(self) -> bool:
        """Whether the shard may have records that are in no file which this replica has seen."""
        return self._gossip.lacks_records

    @property
    def awaits_records(self) -> bool:
        """Whether all replicas of the zone lack the records, and only that keeps them unready."""
        return self._reach.awaits_records

    @property
    def is_sending(self) -> bool:
        """Whether a gateway has changes left that wait for room in its stream."""
        for one in self._attached:  # runs for each message, and `any` is slower
            if one.is_dirty and (one.stream is None or one.stream.is_open):
                return True
        return False

    def may_stamp(self, now: Now) -> bool:
        """Return whether the clock allows this replica to take a gateway's writes."""
        return self._store.is_clock_usable(now)

    def may_serve(self, now: Now) -> bool:
        """Return whether gateways should prefer this replica: it is synced and can stamp."""
        return self.is_synced and self.may_stamp(now) and not self.departure.is_closed

    def maps(self) -> tuple[LWWMap, LWWMap]:
        """Return the two maps, for checkers and tests to read."""
        return self._store.maps

    def latest_stamp(self) -> Stamp:
        """Return the latest stamp issued or observed. Peers refuse stamps too far ahead."""
        return self._store.clock.last

    def believed(self, which: int, now: Now) -> VersionVector:
        """Return the version vector of a map as reported to peers."""
        return self._store.trusted(which, now)

    # The disk.

    def load(self, records: Rows, vector: VersionVector, now: Now) -> bool:
        """Fill a new replica from its file. Return False if the stamps are ahead of our clock."""
        is_loaded = self._store.load(records, vector, now)
        if self._notifications is not None:
            self._notifications.note_file(records)
        if is_loaded and vector:
            self.note_records_complete()
        self._invisible.note(self._store.durable.holder_rows(FOR_ALL))
        self.erasure.note_loaded(now)
        if self._history is not None:
            self._history.note_markers(self._store.durable.holder_rows(FOR_ALL))
        return is_loaded

    def note_records_complete(self) -> None:
        """Record that the shard's file has been found, or that an operator has given it up."""
        self._gossip.lacks_records = False

    def note_saved(self, vector: VersionVector) -> None:
        """Record the durable vector that the file covers, together with the session notes."""
        self._gossip.saved = vector

    def adopt(self, records: Sequence[Row], now: Now) -> None:
        """Write those records of another file that supersede the stored ones."""
        self._now = now
        if self._notifications is not None:
            self._notifications.note_file(records)
        admitted = self._retention.admit(self.erasure.admit(records, now), now)
        self.erasure.delete_refused(records, admitted, now)
        if newer := newer_records(self._store.durable, admitted):
            self._publish(DURABLE, self._store.write_records(newer, now, self._interest()))
        self.urgent_position = self._store.durable.log_position

    def restore(self, records: Sequence[Row], now: Now, *, replace: bool) -> Counter[Restored]:
        """Write the records of a backup, and return how many had each outcome."""
        self._now = now
        admitted = self._retention.admit(self.erasure.admit(records, now), now)
        written, counts = restored_records(self._store.durable, admitted, replace=replace)
        self._write_urgent(written)
        return counts + Counter({Restored.VOID: len(records) - len(admitted)})

    def sessions_since(self, position: int) -> Sessions:
        """Return how the visible sessions have changed since a position in the presence log."""
        silent, markers = self._gateways.silent, self.erasure.markers
        return sessions_since(self._store.presence, position, silent=silent, markers=markers)

    # Events.

    def _on_cluster(self, event: ClusterChanged) -> None:
        mine = name_of(self._node)
        membership = membership_of(self._shard, event, replicas=self._replicas)
        names = list(membership.started)
        self._gossip.note_peers((name for name in names if name != mine), self._now)
        self._gossip.retiring, self._store.members = membership.retiring, membership.members
        self._store.track_only([*self._gossip.known(), *self._gossip.unmet()])
        self.departure.note_successors(membership.staying if mine in membership.retiring else ())
        self._orphans.note_resting(membership.resting, self._now)
        self._gateways.note_cluster(event, self._now)
        self._set_reach(msgspec.structs.replace(self._reach, members=membership.members))
        # A zone that joins has time for its first gossip. Otherwise rooms would turn partial.
        was_ready = self._ready_at is not None and self._ready_at < self._now.instant
        due = Instant(self._now.instant + (self._knobs.unreachable_after_ms if was_ready else 0))
        self._zones = {zone: self._zones.get(zone, due) for zone in sorted(event.zones)}
        self._retired, self._calm_until = event.retired, 0
        if self._notifications is not None:
            self._notifications.note_cluster(event, self._now)

    def receive(
        self, sender: NodeId, message: PeerMessage, now: Now, stream: Stream | None = None
    ) -> bool:
        """Handle one message. Return False if it needs an attachment that this replica lacks.

        Args:
            sender: The incarnation that sent the message.
            message: The message.
            now: The current time.
            stream: The stream of the gateway that sent the message. Changes go back in it.
        """
        self._now = now
        match message:
            case GossipDelta() | GossipPromise():
                self._on_gossip(sender, message)
            case Operations() | Beat():
                attachment = self._attached.get(sender)
                if attachment is None or attachment.stream is not stream:
                    return False
                attachment.renew(now)
                if isinstance(message, Operations):
                    self._apply_operations(attachment, message)
                else:
                    attachment.beat = message.sent
            case Attach():
                if self.departure.is_closed or not self._on_attach(message, stream):
                    return False
            case GossipAck():
                self._gossip.note_ack(sender, message, now)
            case Broadcasts():
                self._on_broadcasts(sender, message)
            case _:
                pass  # Meant for a gateway, and safe to ignore.
        has_output = self._out or self._notifications is not None or self.is_sending
        self._due = min(self._due, now.instant if has_output else self._gossip.next_round)
        return True

    # Gossip.

    def _on_gossip(self, sender: NodeId, message: GossipDelta | GossipPromise) -> None:
        peer = self._gossip.note_message(sender, message, self._now)
        if peer is None or message.receiver not in (None, self._node):
            return
        if isinstance(message, GossipDelta):
            self._take_report(peer.transfers[message.map], sender, message.seen, message.accepted)
            self._take_delta(peer, sender, message)
            return
        for which, position in enumerate(message.shards[self._shard]):
            transfer, seen = peer.transfers[which], message.seen[which]
            self._take_report(transfer, sender, seen, position.accepted)
            if position.stretch is not None:
                empty = GossipDelta(
                    shard=self._shard,
                    receiver=self._node,
                    map=which,
                    base=message.bases[which],
                    seen=seen,
                    clock=message.clock,
                    stretch=position.stretch,
                    ready=message.ready,
                    follows=position.follows,
                )
                self._take_delta(peer, sender, empty)
            elif which == PRESENCE and not self._store.observe(message.clock, self._now):
                self._report_refusal(transfer, sender)
        origin = Origin(sender)
        is_level = self._store.presence.vector.covers(origin, message.seen[PRESENCE][origin])
        reports = (*message.holders, *message.relayed)
        self._gateways.note_reports(reports, self._now, is_level=is_level)
        self._has_reports |= message.ready and is_level

    def _take_report(
        self, transfer: Transfer, sender: NodeId, seen: VersionVector, accepted: int
    ) -> None:
        """Record what a peer has of one map."""
        transfer.note_seen(seen, Origin(sender))
        if transfer.note_accepted(accepted, self._now.instant):
            self._gossip.want_round(self._now)

    def _take_delta(self, peer: Peer, sender: NodeId, delta: GossipDelta) -> None:
        transfer = peer.transfers[delta.map]
        if delta.follows and delta.follows != transfer.accepted:
            if delta.follows > transfer.accepted:
                self._answer(sender, delta.map, delta.follows, accepted=False, lost=True)
            return
        if transfer.refused:
            # If our clock was far behind, its tombstones have expired. Otherwise they would
            # supersede the peer's rows only here.
            self._forget()
        refused_before = self._store.deltas_refused
        result = self._store.merge(
            delta, self._now, resync=transfer.resync, interest=self._interest
        )
        if result is None:
            if self._store.deltas_refused > refused_before:
                self._report_refusal(transfer, sender)
            self._answer(sender, delta.map, delta.transfer, accepted=False)
            return
        transfer.refused, transfer.accepted = None, max(transfer.accepted, delta.transfer)
        # The only peer needs no round for its own rows.
        self._publish(delta.map, result, gossips=len(self._gossip) > 1)
        if delta.urgent:
            self._answer(sender, delta.map, delta.transfer, accepted=True)
        if not self.is_ready:
            self._note_synchronised(peer, delta)

    def _answer(
        self, peer: NodeId, which: int, number: int, *, accepted: bool, lost: bool = False
    ) -> None:
        seen = self._store.trusted(which, self._now)
        self._send(name_of(peer), GossipAck(self._shard, peer, which, number, accepted, seen, lost))

    def _interest(self) -> Interest | None:
        """Return which changes of a large delta concern gateways. Webhooks need all of them."""
        notifies = self._notifications is not None and self.is_ready
        return None if notifies else self._attached.interest(self._hasher)

    def _report_refusal(self, transfer: Transfer, sender: NodeId) -> None:
        """Report only the first of a series of equal refusals, since the peer keeps retrying."""
        error = self._store.refusal
        if error is None or transfer.refused is type(error):
            return
        transfer.refused = type(error)
        self._out.append(Report("DeltaRefused", sender, str(error)))

    def _note_synchronised(self, peer: Peer, delta: GossipDelta) -> None:
        """Become ready once both maps have caught up with a ready peer."""
        if delta.map == DURABLE:
            # Its vector may have components without records, which we leave out.
            is_level = peer.has_sent_records = not delta.more
        else:
            is_level = self._store.presence.vector.dominates(delta.seen)
        if is_level and delta.ready:
            peer.transfers[delta.map].synchronised = True
            if all(transfer.synchronised for transfer in peer.transfers):
                self._become_ready()
                self._gossip.want_idle_round(self._now)  # Gateways wait for its sweep.

    def _become_ready(self) -> None:
        self._ready_at, self.awaits_handover = self._now.instant, False
        self.note_records_complete()
        # An intent from before the sync may have lost to an older one with a greater turn.
        early = intents_to_repeat(self._store.durable, self._early_records.values(), self._now.wall)
        self._early_records = {}
        if self._store.is_clock_usable(self._now):
            self._write_urgent(self._intent_records(early))
        if self._notifications is not None:
            self._notifications.note_all(self._now)
        self._gossip.want_round(self._now)

    # Gateways.

    def _on_attach(self, message: Attach, stream: Stream | None) -> bool:
        current = self._attached.get(message.gateway)
        is_outdated = current is not None and current.number >= message.number
        if is_outdated or self._has_moved_on(message) or not self.may_stamp(self._now):
            return False
        self._take_announcement(message, stream)
        return True

    def _has_moved_on(self, message: Attach) -> bool:
        """Return whether the gateway has attached elsewhere since it sent this announcement.

        Such an announcement is outdated, so the entries missing from it must not be ended.
        """
        rows = self._store.presence.holder_rows(message.gateway)
        return any(attachment_of(row.epoch) > message.number for row in rows)

    def _take_announcement(self, message: Attach, stream: Stream | None) -> None:
        """Write the entries that a gateway announces, and end its other entries.

        For a large announcement this is only the first part, and the rest arrives in `Operations`.
        Resumed topics are looked up in batches as segments are sent.
        """
        attachment = self._attached.add(message.gateway, message.number, stream, self._now)
        attachment.whole = not message.more
        attachment.cursors, attachment.resumed_topics = (
            message.cursors,
            dict.fromkeys(message.topics),
        )
        attachment.keys = {row.key: None for row in message.rows if row.live}
        attachment.superseded = {row.key: row for row in message.beaten}
        self._write_entries(attachment, message.rows)
        if attachment.whole:
            self._end_unannounced(attachment)
        for row in self._store.durable.holder_rows(FOR_ALL):
            if not message.cursors[DURABLE].covers(row.origin, row.stamp):
                attachment.gather(DURABLE, row)
        self._look_up_resumed(attachment)
        attachment.gather_reach(self._reach)

    def _end_unannounced(self, attachment: AttachedGateway) -> None:
        """End the gateway's stored entries that are missing from its complete announcement."""
        stored = self._store.presence.holder_rows(attachment.gateway)
        self._end_unheld([(row, attachment) for row in stored if row.key not in attachment.keys])

    def _end_unheld(self, rows: Sequence[tuple[Row, AttachedGateway]]) -> None:
        """End entries that their gateways do not hold, except those that moved elsewhere.

        A superseding row is merged only if the entry is stored here. Otherwise it could revive a
        session that ended long ago and has no tombstone left.
        """
        later = [holder.superseded[row.key] for row, holder in rows if row.key in holder.superseded]
        if later:
            self._take_forwarded(PRESENCE, later)
        # The superseding row may have been refused, or be older than the stored one.
        get_stored = self._store.presence.get
        ended = [row for row, _ in rows if not later or get_stored(row.key) == row]
        self._end(ended, LeaveReason.LEFT)

    def _look_up_resumed(self, attachment: AttachedGateway) -> None:
        """Buffer the rows that the gateway lacks, for the next batch of its resumed topics.

        The gateway watches these topics only from here on. Otherwise newer changes could overtake
        the missing rows.
        """
        seen, durable_seen = attachment.cursors
        stale = self._store.is_stale(seen, self._now)
        cursors = (VersionVector() if stale else seen, durable_seen)
        for topic in attachment.take_resumed_topics():
            self._attached.watch(attachment, topic)
            attachment.gather_topic(topic, self._store.maps, cursors, full_resync=stale)

    def _apply_operations(self, attachment: AttachedGateway, body: Operations) -> None:
        if body.forwarded:
            self._take_forwarded(PRESENCE, body.forwarded)
        if body.forwarded_durable:
            self._take_forwarded(DURABLE, body.forwarded_durable)
        # Computed before the entries are written: a device that arrives with `invisible` was never
        # visible.
        intents = body.durable and self._intent_records(body.durable)
        if not self.is_ready:
            self._early_records.update((row.key, row) for row in intents)
        self._write_entries(attachment, body.rows)
        if body.durable:
            self._write_urgent(intents)
            self._write_rules(attachment, body.durable)
        self._write(PRESENCE, body.end_requests)
        for topic in body.watch:
            self._attached.watch(attachment, topic)
            attachment.gather_topic(topic, self._store.maps, NO_VECTORS)
        for topic in body.unwatch:
            self._attached.unwatch(attachment, topic)
        if body.wants_vectors:
            attachment.is_dirty = True
        if body.whole:
            attachment.whole = True
            self._end_unannounced(attachment)

    def _intent_records(self, intents: Iterable[Row]) -> list[Row]:
        records = intent_records(
            self._store.maps,
            self.erasure.admit(intents, self._now),
            wall=self._now.wall,
            drift_ms_max=self._knobs.drift_ms_max,
        )
        return self.erasure.with_generations(records)

    def _write_rules(self, attachment: AttachedGateway, received: list[Row]) -> None:
        """Write the rules among a gateway's records, and report how far each marker has come."""
        rules = self.erasure.admit(filter(is_rule, received), self._now)
        self._write_urgent(rule_records(self._store.durable, rules))
        for marker in filter(is_marker, rules):
            peers = [name for name, _ in self._gossip if zone_of(name) not in self._retired]
            awaited = [*self.erasure.awaited(marker.key, peers), *self._reach.hiding]
            attachment.gather_erasure(ErasureReport(marker.key, WallMs(marker.epoch), awaited))

    def _take_forwarded(self, which: int, rows: Sequence[Row]) -> None:
        """Merge rows without a vector, since the gateway may lack other rows of their origin."""
        if which == PRESENCE:
            rows = [row for row in rows if not self._store.is_too_old_to_forward(row, self._now)]
        else:
            rows = self._retention.admit(rows, self._now)
        self._publish(which, self._store.merge_forwarded(which, rows, self._now))

    def _on_broadcasts(self, sender: NodeId, message: Broadcasts) -> None:
        """Forward broadcasts to all gateways that watch the room, without storing them.

        A gateway is attached to one replica, so it receives each broadcast once: from us, or from a
        peer that we forward to. This includes other zones, since every pair of workers has a link.
        """
        names = [name for name, _ in self._gossip]
        if self._attached.get(sender) is not None:
            for name in names:
                self._send(name, message)
        elif name_of(sender) not in names:
            return
        for gateway, broadcasts in self._attached.recipients_of(
            message.said, besides=sender
        ).items():
            self._send(name_of(gateway), Broadcasts(self._shard, broadcasts))

    # Writing.

    def _write_entries(self, attachment: AttachedGateway, rows: Iterable[Row]) -> None:
        """Write a holder's rows. Refuse outdated ones, and send back what superseded them."""
        presence = self._store.presence
        accepted: list[Row] = []
        departures: list[tuple[Row, WallMs]] = []
        for row in rows:
            stored = presence.get(row.key)
            if row.status:
                attachment.keys[row.key] = None
            else:
                attachment.keys.pop(row.key, None)
            if stored is not None and (
                row.epoch < stored.epoch or (row.epoch == stored.epoch and not stored.live)
            ):
                attachment.keys.pop(row.key, None)
                if row.live:
                    attachment.gather_superseding(stored)
                continue
            written = resolve_unsure(row, stored, is_synced=self.is_ready)
            if written is None:
                attachment.keys.pop(row.key, None)
                continue
            if not row.status and stored is not None and not stored.status:
                written = _ended_again(written, stored)
            accepted.append(written)
            if not written.status and self.erasure.leaves_last_seen(written, stored):
                departures.append((written, _lost_at(written, stored) or self._now.wall))
        self._write(PRESENCE, accepted)
        if departures:
            self._write_last_seen(departures)

    def _write_last_seen(self, departures: list[tuple[Row, WallMs]]) -> None:
        self.erasure.make_room((row for row, _ in departures), self._now)
        records = records_of_last_seen(self._store.durable, departures, self._now.wall)
        self._write(DURABLE, self.erasure.with_generations(records))

    def _end(self, rows: Sequence[Row], reason: LeaveReason) -> None:
        """End entries on their holders' behalf, in one batch: same epoch, no holder."""
        if not rows:
            return
        if not self._store.is_clock_usable(self._now):
            self._deferred_ends.update((row.key, reason) for row in rows)
            return
        tombstones = [
            row._replace(status=REMOVED, holder="", value=self._end_value(row, reason))
            for row in rows
        ]
        self._write(PRESENCE, tombstones)
        self._write_last_seen(
            [
                (tombstone, self._last_contact(row))
                for tombstone, row in zip(tombstones, rows, strict=True)
                if self.erasure.leaves_last_seen(tombstone, row)
            ]
        )

    def _last_contact(self, row: Row) -> WallMs:
        reach = self._reach
        is_predecessor = is_newer(self._node, row.origin)
        contacts = (
            self._store.last_activity(row.origin, self._now) if is_predecessor else None,
            reach.origins.get(NodeId(row.origin)),
            self._gateways.silent.get(NodeId(row.holder)),
            reach.zones.get(zone_of(row.origin)),
            overdue_since(row.value),
        )
        return min((at for at in contacts if at is not None), default=self._now.wall)

    def _end_value(self, row: Row, reason: LeaveReason) -> bytes:
        """Return a tombstone's value. A kick that the holder could not carry out is its reason."""
        entry = decode_entry(row.value)
        kick = end_request_of(self._store.presence.get, row, since=entry.since)
        if kick is not None and kick.reason == LeaveReason.KICKED:
            reason = kick.shown_reason
        since = None if reason == LeaveReason.ERASED else entry.since
        return encode_value(EndValue(reason, since=since, ephemeral=entry.ephemeral))

    def _end_deferred(self) -> None:
        """Write the deferred tombstones, except for entries that have been announced since."""
        deferred, self._deferred_ends = self._deferred_ends, {}
        for key, reason in deferred.items():
            row = self._store.presence.get(key)
            holder = None if row is None else self._attached.get(row.holder)
            if row is None or not row.live or holder is None or not holder.whole:
                continue
            if key not in holder.keys:
                self._end([row], reason)

    def _write(self, which: int, rows: Sequence[Row]) -> None:
        if rows:
            self._publish(which, self._store.write(which, rows, self._now))

    def _write_urgent(self, records: Sequence[Row]) -> None:
        """Write records that a crash must not lose."""
        if records:
            self._write(DURABLE, records)
            self.urgent_position = self._store.durable.log_position

    def _publish(self, which: int, result: MergeResult | None, *, gossips: bool = True) -> None:
        """Pass changes to watchers and superseded holders, and schedule a gossip round."""
        if result is None:
            return
        if result.gone:
            self._publish_gone(result.gone)
        if not result.has_changed:
            return
        if self._history is not None:
            self._history.note(which, result, self._now, is_synced=self.is_ready)
        rows = [row for row, _ in result.rows]
        if which == DURABLE and (void := self.erasure.drop_arrived(rows, self._now)):
            rows = [row for row in rows if row.key not in void]
        if self._notifications is not None and self.is_ready:
            self._notifications.note(which, rows, self._now)
        for row in rows:
            for_all = which == DURABLE and row.holder == FOR_ALL
            for watcher in self._attached if for_all else self._attached.watchers_of(row.key[0]):
                watcher.gather(which, row)
        if which == PRESENCE:
            self._check_holders(result.rows)
        else:
            self._write_urgent(self._invisible.note(rows))
        if gossips:
            self._gossip.want_round(self._now)

    def _on_dropped(self, records: list[Row]) -> None:
        self._invisible.drop(records)
        if self._notifications is not None:
            self._notifications.note_dropped(records, self._now, is_synced=self.is_ready)

    def _check_holders(self, changed: Sequence[tuple[Row, str]]) -> None:
        """Tell gateways of rows that superseded theirs, and end rows that they do not hold."""
        orphans: list[tuple[Row, AttachedGateway]] = []
        for row, previous_holder in changed:
            if previous_holder and previous_holder != row.holder:
                self._note_superseded(row, previous_holder)
            holder = self._attached.get(row.holder) if row.status else None
            if holder is None or row.key in holder.keys:
                continue
            if attachment_of(row.epoch) > holder.number:
                # The gateway has attached elsewhere, so our set of its keys is outdated.
                self._attached.remove(holder.gateway)
            elif holder.whole:
                orphans.append((row, holder))
        if orphans:
            self._end_unheld(orphans)

    def _note_superseded(self, row: Row, previous_holder: str) -> None:
        loser = self._attached.get(previous_holder)
        if loser is not None and row.key in loser.keys:
            del loser.keys[row.key]
            loser.gather_superseding(row)

    def _publish_gone(self, rows: Sequence[Row]) -> None:
        """Send watchers the live rows that were dropped without a tombstone."""
        self.drops += bool(rows)
        for row in rows:
            for watcher in self._attached.watchers_of(row.key[0]):
                watcher.gather_gone(row)

    # Ticks.

    def tick(self, now: Now) -> list[ReplicaEffect]:
        """Run the work that is due, and return all effects since the last tick."""
        self._now = now
        self._stall_guard.note(due=self._gossip.next_round, now=now.instant)
        # Tombstones may expire when a slow clock is corrected. Otherwise they would supersede rows
        # only at the peers that receive them before the next cleanup.
        if self._wall_clock.was_set(now) or now.instant >= self._next_cleanup:
            self._forget()
        if not self.erasure.is_idle:
            self._end(self.erasure.sweep(now), LeaveReason.ERASED)
            self._write_urgent(self.erasure.take_receipts(now))
        if now.instant >= self._gossip.next_round:
            self._round()
        notify_at: Instant | None = None
        if self._notifications is not None:
            self._out += self._notifications.run_due(
                now,
                reach=self._reach,
                is_synced=self.is_ready,
                is_sender=self._gossip.is_zone_leader(now),
            )
            if self._store.is_clock_usable(now):
                self._write_urgent(self._notifications.take_records())
            notify_at = self._notifications.deadline()
        self._due = min(
            self._gossip.next_round,
            self._next_cleanup,
            notify_at or self._next_cleanup,
            self.erasure.deadline() or self._next_cleanup,
        )
        for attachment in self._attached:
            if attachment.is_dirty and attachment.may_send:
                self._send_changed(attachment)
        out, self._out = self._out, []
        return out

    def _send_changed(self, attachment: AttachedGateway) -> None:
        if attachment.resumed_topics:
            self._look_up_resumed(attachment)
        changed = attachment.take_changed(self._shard, self._store.vectors)
        if attachment.stream is not None:
            if attachment.is_new:
                attachment.is_new = False
                changed = msgspec.structs.replace(changed, opens=attachment.number)
            attachment.stream.queue(changed, is_part=attachment.is_dirty)
            return
        self._send(name_of(attachment.gateway), changed)
        if attachment.is_dirty:
            self._due = self._now.instant

    def _forget(self) -> None:
        """Drop one batch of expired rows, and schedule the next one soon if more remain."""
        peers = [*self._gossip.known(), *self._gossip.unmet()]
        gone, more = self._store.forget(self._now, peers=peers, retired=self._retired)
        self._publish_gone(gone)
        if self.is_ready and self._gossip.is_zone_leader(self._now):
            running = self._store.presence.vector
            self._write(DURABLE, records_to_compact(self._store.durable, running=running))
        span = self._knobs.gossip_interval_ms if more else self._knobs.forget_interval_ms
        self._next_cleanup = Instant(self._now.instant + span)

    def _round(self) -> None:
        gossip, now = self._gossip, self._now
        if not gossip.is_idle_round(now):
            for name, delta in gossip.deltas(now, ready=self.is_ready):
                self._send(name, delta)
            return
        self._store.promise(now)
        self._attached.tidy()
        self.departure.advance(self._gateways.silent, now)
        for attachment in self._attached:
            self._gateways.note_attached(attachment, is_synced=self.is_ready)
        self.lag_ms = self._gateways.lag_ms(now, self._store.has_entries)
        if not self._stall_guard.is_active(now.instant) and not self._is_calm:
            self._sweep()
        # Without limits only webhook records of ephemeral users expire. Any zone may have some.
        if self._retention.has_limits or self._notifications is not None or self._zones:
            self._drop_expired()
        for name, message in gossip.promises(self._gateways.reports(), now, ready=self.is_ready):
            self._send(name, message)

    def _drop_expired(self) -> None:
        retention, now = self._retention, self._now
        is_whole = self.is_synced and not self._reach.silences()
        is_whole = is_whole and not self._stall_guard.is_active(now.instant)
        retention.note_contact(now, is_whole=is_whole and self._gossip.all_have_records(now))
        if records := retention.take_step(now):
            is_void = self.erasure.is_void
            self.erasure.drop([r for r in records if is_void(r, now) or retention.may_drop(r)])
            if self._gossip.is_zone_leader(now):
                self._write(DURABLE, retention.emptied(records))

    @property
    def _is_calm(self) -> bool:
        """Whether a sweep would find nothing that cannot wait until `_calm_until`."""
        if self._now.instant >= self._calm_until or self._deferred_ends:
            return False
        silence_ms = self._now.instant - self._store.oldest_activity(self._gossip.known())
        return (
            silence_ms < self._knobs.peer_silence_ms and self.lag_ms < self._knobs.gateway_lease_ms
        )

    def _sweep(self) -> None:
        """Expire gateway leases, end orphaned entries, and update readiness and reachability."""
        now = self._now
        self._attached.expire(now)
        self._orphans.note_holders(now)
        overdue = self._gateways.sweep(now, self._store.has_entries)
        if may_stamp := self._store.is_clock_usable(now):
            self._end_orphans(overdue)
        is_alone = not self.is_ready and self._needs_no_synced_peer()
        if is_alone and not self._gossip.all_lack_records():
            self._become_ready()
        if self._ready_at is not None:
            waited_ms = now.instant - self._ready_at
            self._has_reports |= is_alone or waited_ms >= self._knobs.peer_silence_ms
        reach = self._orphans.reach(
            now,
            ready=self.is_ready and self._has_reports,
            peers=self._gossip.known(),
            unmet=self._gossip.unmet(),
            zones=[zone for zone, due in self._zones.items() if due <= now.instant],
        )
        if is_alone and not self.is_ready:
            reach = msgspec.structs.replace(reach, awaits_records=True)
        has_trouble = reach.origins or self._zones or reach.holders
        is_whole = reach.ready and may_stamp and not has_trouble
        self._calm_until = now.instant + (self._knobs.peer_silence_ms if is_whole else 0)
        self._set_reach(reach)

    def _set_reach(self, reach: Reach) -> None:
        if reach != self._reach:
            self._reach = reach
            for attachment in self._attached:
                attachment.gather_reach(reach)

    def _needs_no_synced_peer(self) -> bool:
        """Return whether all replicas started together, and we have all that they can know."""
        if self._has_disk and (self.awaits_handover or not self._gossip.all_sent_records()):
            return False
        if not self._gossip.all_restarted():
            return False
        # The gateways' announcements are authoritative. A new cluster has nothing to announce.
        old_enough = self._now.instant - self._started >= self._knobs.startup_grace_ms
        return self._is_first or (old_enough and self._attached.all_announced)

    def _end_orphans(self, overdue: list[NodeId]) -> None:
        """End the entries of overdue gateways and of retired zones, and the deferred ones."""
        is_leader = self._gossip.is_zone_leader(self._now)
        for gateway in overdue if self.is_ready else ():
            rows = self._orphans.of_gateway(gateway, self._now, is_leader=is_leader)
            self._end_slice(rows, LeaveReason.GATEWAY_LOST)
        self._end_deferred()
        if self._retired and is_leader:
            self._end_slice(self._orphans.of_zones(self._retired, self._now), LeaveReason.RETIRED)

    def _end_slice(self, rows: Sequence[Row], reason: LeaveReason) -> None:
        """End some orphans. Another sweep finds the rest, unless their gateway has returned."""
        self._end(rows, reason)
        if rows:
            self._gossip.want_idle_round(self._now, within_ms=self._knobs.gossip_interval_ms)

    # Helpers.

    def _send(self, to: NodeName, message: PeerMessage) -> None:
        self._out.append(Send(to, [message]))


def _lost_at(tombstone: Row, stored: Row | None) -> WallMs | None:
    """Return when the connection was lost, if the tombstone ends a session past its grace."""
    if stored is None or not is_same_resume(tombstone.epoch, stored.epoch):
        return None
    return overdue_since(stored.value) if stored.live else None


def _ended_again(row: Row, stored: Row) -> Row:
    """Return the tombstone to write over a stored tombstone.

    It is written because the client may have returned in between, which only other replicas may
    have seen. Within the same resume it keeps the stored reason, so that subscribers see only one.
    """
    if not is_same_resume(row.epoch, stored.epoch):
        return row
    return row._replace(value=stored.value)
