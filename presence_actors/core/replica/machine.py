"""One replica of one shard: the map, its gossip, and the gateways attached to it.

The way of a change: a gateway's `Operations` are stamped here, go through `LWWMap.apply` like any
delta, and what really changed feeds the change log (gossip) and the attachments (fan-out). A delta
from a peer takes the same road behind its stamp.

Who may say what (numbers as in ARCHITECTURE.md, invariants):

* Only its holder ends an entry. What this replica ends in somebody's place (a gateway long silent,
  an entry that an attached gateway does not know, an old life of this worker) carries the epoch of
  the row it ends and no holder, so a holder that lives refutes it with a greater move.
* A gateway that falls silent is `silent_at` + `grace_gateway_ms` long nobody's business. Then its
  entries end if a newer life of it was seen, else they are unreachable until `unreachable_ms_max`.
* A replica that has not synchronised since its start is not `ready` and vouches for nothing.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdt import (
    NO_CHANGES,
    REMOVED,
    Changes,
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
from presence_actors.core.ids import NodeId, NodeName, ShardId, ZoneId, name_of, zone_of
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import (
    DURABLE,
    PRESENCE,
    Attach,
    Attached,
    Beat,
    Broadcasts,
    Detached,
    GatewayReport,
    GossipAck,
    GossipDelta,
    GossipPromise,
    Operations,
    PeerMessage,
    Reach,
    Segment,
)
from presence_actors.core.replica.attached_gateways import AttachedGateway, AttachedGateways
from presence_actors.core.replica.gateway_liveness import GatewayReports
from presence_actors.core.replica.gossip import Gossip, Peer
from presence_actors.core.replica.merge_result import MergedBatch, all_rows, merge_result_of
from presence_actors.core.replica.notifications import Notifications
from presence_actors.core.replica.orphans import Orphans
from presence_actors.core.replica.store import ShardStore
from presence_actors.core.replica.transfer import Transfer
from presence_actors.core.replica.unsure_rows import resolve_unsure
from presence_actors.core.replica.user_records import intent_records, records_of_last_seen
from presence_actors.core.shared.end_requests import end_request_of
from presence_actors.core.shared.placement import replicas_of
from presence_actors.core.shared.stall_guard import StallGuard
from presence_actors.core.values import (
    FOR_ALL,
    EndValue,
    LeaveReason,
    decode_entry,
    encode_value,
)
from presence_actors.core.views import PeerLag, ReplicaView
from presence_actors.errors import InvariantBroken

__all__ = ["ReplicaMachine"]

_GATEWAY_LOST = encode_value(EndValue(LeaveReason.GATEWAY_LOST))
_RETIRED = encode_value(EndValue(LeaveReason.RETIRED))
_LEFT = encode_value(EndValue(LeaveReason.LEFT))


class ReplicaMachine:
    """Decides for one replica of one shard; never acts."""

    def __init__(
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
    ) -> None:
        self._node = node
        self._shard = shard
        self._replicas = replicas
        self._knobs = knobs
        self._hasher = hasher
        self._store = ShardStore(node, horizon=knobs.horizon, hasher=hasher)
        #: What app servers are told; None if they are told nothing.
        self._notifications = Notifications(shard, self._store, knobs) if speaks else None
        self._gossip = Gossip(node, shard, knobs, now)
        self._attached = AttachedGateways(knobs)
        self._reports = GatewayReports()
        self._orphans = Orphans(
            node,
            self._store,
            attached=self._attached,
            reports=self._reports,
            knobs=knobs,
            started=now.wall,
        )
        self._reach = Reach(ready=first, origins={}, holders={}, zones={})
        #: The other zones, and those that an operator has given up.
        self._zones: list[ZoneId] = []
        self._retired: list[ZoneId] = []
        self._stall_guard = StallGuard(
            now.instant, stall_ms=knobs.stall_ms, span_ms=knobs.gateway_beat_ms
        )
        self._started = now.instant
        #: {key: value of its end}: entries that no gateway knows, while our clock may not stamp.
        self._owed: dict[Key, bytes] = {}
        self._ready_at: Instant | None = now.instant if first else None
        #: When to look for what may be forgotten.
        self._next_forgetting = self._due = now.instant
        self._now = now
        self._out: list[ReplicaEffect] = []

    # The contract.

    def handle(self, event: ReplicaEvent, now: Now) -> list[ReplicaEffect]:
        """Takes in one event; what is to be done about it."""
        self._now = now
        self._stall_guard.note(due=self._gossip.next_round, now=now.instant)
        match event:
            case MessagesReceived(sender=sender, messages=messages):
                for message in messages:
                    self._on_message(sender, message)
            case ClusterChanged():
                self._on_cluster(event)
            case NoticeAnswered():
                if self._notifications is not None:
                    self._notifications.note_answer(event, self._now)
            case DeadlineReached():
                pass
        self._due = self._run_due()
        out, self._out = self._out, []
        return out

    def deadline(self) -> Instant:
        """The next gossip round or flush, or when to forget."""
        return self._due

    def check(self) -> None:
        """Raises `InvariantBroken` if the parts contradict each other."""
        self._store.check()
        known = self._store.presence.keys()
        for attachment in self._attached:
            for key in attachment.keys:
                if key not in known:
                    raise InvariantBroken(f"shard {self._shard}: announced {key} is not in the map")

    def inspect(self) -> ReplicaView:
        """A picture for people and metrics."""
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
            digest=presence.digest_of_live().hex(),
            origins=len(presence.vector),
            deltas_refused=self._store.deltas_refused,
            notices=None if self._notifications is None else self._notifications.inspect(),
        )

    def peers(self, now: Now) -> list[PeerLag]:
        """What is known of the other replicas of the shard."""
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
    def shard(self) -> ShardId:
        """The shard that this is a replica of."""
        return self._shard

    @property
    def node(self) -> NodeId:
        """The process that it lives in."""
        return self._node

    @property
    def is_ready(self) -> bool:
        """Whether this replica may vouch for absence."""
        return self._ready_at is not None

    def may_serve(self, now: Now) -> bool:
        """Whether gateways should prefer this replica: it may vouch for absence, and may stamp."""
        return self.is_ready and self._store.is_clock_usable(now)

    def maps(self) -> tuple[LWWMap, LWWMap]:
        """The two maps, to be read by checkers and tests."""
        return self._store.maps

    def latest_stamp(self) -> Stamp:
        """The latest stamp that it has given or taken in; peers refuse what is too far ahead."""
        return self._store.clock.last

    def believed(self, which: int, now: Now) -> VersionVector:
        """What it tells its peers that it has seen of a map."""
        return self._store.believed(which, now)

    def reports_to(self, zone: ZoneId, now: Now) -> tuple[list[GatewayReport], tuple[ZoneId, ...]]:
        """What it tells its peers in a zone of gateways, and to which other zones it speaks."""
        bridges = self._gossip.bridges(now)
        if zone != zone_of(self._node):
            return self._gossip.abroad(self._reports), bridges
        return [*self._attached.reports(), *self._reports.passed_on(bridges)], bridges

    # Events.

    def _on_cluster(self, event: ClusterChanged) -> None:
        mine = name_of(self._node)
        zones = (event.workers, *event.zones.values())
        come = {worker.name for workers in zones for worker in workers if worker.has_come}
        names = [
            name
            for workers in zones
            for name in replicas_of(self._shard, workers, replicas=self._replicas)
            if name in come
        ]
        self._gossip.note_peers((name for name in names if name != mine), self._now)
        self._zones = sorted(event.zones)
        self._retired = event.retired
        self._reports.keep_only(names)

    def _on_message(self, sender: NodeId, message: PeerMessage) -> None:
        match message:
            case GossipDelta() | GossipPromise():
                self._on_gossip(message)
            case GossipAck():
                self._gossip.note_ack(message, self._now)
            case Beat():
                self._on_beat(message)
            case Attach():
                self._on_attach(message)
            case Segment():
                self._on_segment(sender, message)
            case Broadcasts():
                self._on_broadcasts(sender, message)
            case _:
                pass  # For a gateway; a peer of another mind does no harm.

    # Gossip.

    def _on_gossip(self, message: GossipDelta | GossipPromise) -> None:
        peer = self._gossip.heed(
            message.sender,
            self._now,
            ready=message.ready,
            greets=message.receiver is None,
            bridges=message.bridges,
        )
        if peer is None or message.receiver not in (None, self._node):
            return
        if self._reports.note(name_of(message.sender), message.holders):
            for report in message.holders:
                self._attached.note_incarnation(report.gateway, self._now)
        if isinstance(message, GossipDelta):
            self._take_delta(peer, message)
        else:
            for which in (PRESENCE, DURABLE):
                self._take_delta(peer, message.of(which))

    def _take_delta(self, peer: Peer, message: GossipDelta) -> None:
        flow = peer.transfers[message.map]
        flow.note_seen(message.seen, Origin(message.sender))
        refused_before = self._store.deltas_refused
        changes = self._store.merge(
            message.map,
            message.delta,
            self._now,
            told=message.seen,
            stretch=message.stretch,
            renewal=flow.resync if message.receiver is not None else None,
        )
        if self._store.deltas_refused > refused_before:
            self._report_refusal(flow, message.sender)
        elif changes is not None:
            flow.refused = None
        if changes is not None:
            self._tell(message.map, changes)
        accepted = changes is not None
        if message.transfer or not accepted:
            answer = GossipAck(
                shard=self._shard,
                sender=self._node,
                receiver=message.sender,
                map=message.map,
                transfer=message.transfer,
                accepted=accepted,
                seen=self._store.believed(message.map, self._now),
            )
            self._send(name_of(message.sender), answer)
        if message.ready and accepted and message.receiver is not None:
            self._note_synchronised(peer, message)

    def _report_refusal(self, flow: Transfer, sender: NodeId) -> None:
        """Tell of it when it begins; the peer repeats what we refuse."""
        error = self._store.refusal
        if error is None or flow.refused is type(error):
            return
        flow.refused = type(error)
        self._out.append(Report("DeltaRefused", sender, str(error)))

    def _note_synchronised(self, peer: Peer, message: GossipDelta) -> None:
        """Ready is who has all that a ready peer has had, in both maps."""
        if self.is_ready:
            return
        if not self._store.maps[message.map].vector.dominates(message.seen):
            return
        peer.transfers[message.map].synchronised = True
        if all(flow.synchronised for flow in peer.transfers):
            self._become_ready()

    def _become_ready(self) -> None:
        self._ready_at = self._now.instant
        if self._notifications is not None:
            self._notifications.note_all(self._now)
        self._gossip.want_round(self._now)

    # Gateways.

    def _on_beat(self, message: Beat) -> None:
        self._attached.note_incarnation(message.gateway, self._now)
        number = message.attachments.get(self._shard)
        attachment = self._attached.get(message.gateway)
        if number is None or self._is_stale(attachment, number):
            return
        if attachment is None or attachment.number != number or message.worker != self._node:
            self._send(
                name_of(message.gateway), Detached(self._shard, self._node, message.gateway, number)
            )
        else:
            attachment.renew(self._now)

    def _is_stale(self, attachment: AttachedGateway | None, number: int) -> bool:
        """Whether a message speaks of an attachment that a later one has replaced."""
        return attachment is not None and attachment.number > number

    def _on_attach(self, message: Attach) -> None:
        gateway = message.gateway
        self._attached.note_incarnation(gateway, self._now)
        held = self._attached.get(gateway)
        if self._is_stale(held, message.number) or not self._store.is_clock_usable(self._now):
            return
        if held is None or held.number < message.number:
            if self._has_moved_on(message):
                self._send(
                    name_of(gateway), Detached(self._shard, self._node, gateway, message.number)
                )
                return
            self._take_announcement(message)
        else:
            held.renew(self._now)
        self._send(name_of(gateway), Attached(self._shard, self._node, gateway, message.number))

    def _has_moved_on(self, message: Attach) -> bool:
        """Whether the announcement is so late that the gateway has attached elsewhere since.

        Its set is old then, and what is missing from it must not end.
        """
        rows = self._store.presence.holder_rows(message.gateway)
        return any(attachment_of(row.epoch) > message.number for row in rows)

    def _take_announcement(self, message: Attach) -> None:
        """The gateway's complete set: what it holds is written, what it does not know ends.

        Of a large one, the beginning: the rest comes in `Operations`, and topics that the gateway
        knows have their turn with what is told to it.
        """
        attachment = self._attached.add(message.gateway, message.number, self._now)
        attachment.whole = not message.more
        attachment.cursors, attachment.resumed_topics = (
            message.cursors,
            dict.fromkeys(message.topics),
        )
        for row in message.rows:
            if row.live:
                attachment.keys[row.key] = None
        attachment.superseded = {row.key: row for row in message.superseded}
        self._write_entries(attachment, message.rows)
        if attachment.whole:
            self._end_unknown(attachment)
        due = self._flush_due()
        for row in self._store.durable.holder_rows(FOR_ALL):
            if not message.cursors[DURABLE].covers(row.origin, row.stamp):
                attachment.gather(DURABLE, row, due)
        self._look_up_known(attachment)
        attachment.gather_reach(self._reach, due)

    def _end_unknown(self, attachment: AttachedGateway) -> None:
        """The gateway has told all that it holds: what is said to be its own besides has ended."""
        held = self._store.presence.holder_rows(attachment.gateway)
        self._end_unheld([(row, attachment) for row in held if row.key not in attachment.keys])

    def _end_unheld(self, rows: Sequence[tuple[Row, AttachedGateway]]) -> None:
        """Ends entries that their gateways do not know, but for those that went on elsewhere.

        Where nothing is known of an entry, what beat it does not count: it may be long over, and
        nobody be left who knows that.
        """
        later = [holder.superseded[row.key] for row, holder in rows if row.key in holder.superseded]
        if later:
            self._take_forwarded(PRESENCE, Rows.of(later))
        # It may have been refused, or be older.
        held = self._store.presence.get
        ended = [row for row, _ in rows if not later or held(row.key) == row]
        self._end(ended, _LEFT)

    def _look_up_known(self, attachment: AttachedGateway) -> None:
        """What the gateway lacks of topics that it knew when it came, of some at a time.

        It hears of their changes from here on, and not before: they could be later than what it
        lacks.
        """
        seen, choices_seen = attachment.cursors
        stale = self._store.is_stale(seen, self._now)
        cursors = (VersionVector() if stale else seen, choices_seen)
        due = self._flush_due()
        for topic in attachment.take_resumed_topics():
            self._attached.watch(attachment, topic)
            attachment.gather_topic(topic, self._store.maps, cursors, due, full_resync=stale)

    def _on_segment(self, sender: NodeId, message: Segment) -> None:
        attachment = self._attached.get(sender)
        if self._is_stale(attachment, message.number):
            return
        if attachment is None or attachment.number != message.number:
            self._send(name_of(sender), Detached(self._shard, self._node, sender, message.number))
            return
        attachment.renew(self._now)
        attachment.outgoing.acknowledge(
            message.ack, repeat_at=Instant(self._now.instant + self._knobs.resend_ms)
        )
        body = message.body
        if not isinstance(body, Operations) or not self._store.is_clock_usable(self._now):
            return
        if len(body.durable) and self._is_learning:
            # An intent needs the turn of its predecessor, which may still be on its way here. The
            # gateway repeats the segment.
            return
        if attachment.incoming.accept(message.sequence):
            self._operate(attachment, body)
        attachment.want_acknowledgement(self._flush_due())

    @property
    def _is_learning(self) -> bool:
        """Whether others may be about to tell what this replica has missed."""
        age_ms = self._now.instant - self._started
        return not self.is_ready and age_ms < self._knobs.startup_grace_ms

    def _operate(self, attachment: AttachedGateway, body: Operations) -> None:
        if len(body.forwarded):
            self._take_forwarded(PRESENCE, body.forwarded)
        if len(body.forwarded_durable):
            self._take_forwarded(DURABLE, body.forwarded_durable)
        # Before the entries: nobody has seen a device that comes with the choice to hide it.
        chosen = intent_records(
            self._store.maps,
            body.durable,
            wall=self._now.wall,
            drift_ms_max=self._knobs.drift_ms_max,
        )
        self._write_entries(attachment, body.rows)
        self._write(DURABLE, chosen)
        self._write(PRESENCE, list(body.end_requests))
        due = self._flush_due()
        nothing = (VersionVector(), VersionVector())
        for topic in body.watch:
            self._attached.watch(attachment, topic)
            attachment.gather_topic(topic, self._store.maps, nothing, due)
        for topic in body.unwatch:
            self._attached.unwatch(attachment, topic)
        if body.wants_vectors:
            attachment.gather_seen(due)
        if body.whole:
            attachment.whole = True
            self._end_unknown(attachment)

    def _take_forwarded(self, which: int, rows: Rows) -> None:
        """Rows alone: what else their home wrote, the gateway cannot know."""
        if which == PRESENCE:
            recent = [row for row in rows if not self._store.is_too_old_to_forward(row, self._now)]
            rows = Rows.of(recent)
        changes = self._store.merge_forwarded(which, rows, self._now)
        if changes is not None:
            self._tell(which, changes)

    def _on_broadcasts(self, sender: NodeId, message: Broadcasts) -> None:
        """What clients say goes on to all gateways that watch the room, and leaves no trace.

        A gateway is attached to one replica, so it hears each once: from us if it is ours, or from
        the replica that we tell. Whatever its zone, since between workers each has its link.
        """
        names = [name for name, _ in self._gossip]
        if self._attached.get(sender) is not None:
            for name in names:
                self._send(name, message)
        elif name_of(sender) not in names:
            return
        for gateway, said in self._attached.recipients_of(message.said, besides=sender).items():
            self._send(name_of(gateway), Broadcasts(self._shard, said))

    # Writing.

    def _write_entries(self, attachment: AttachedGateway, rows: Rows) -> None:
        """Stamps what the holder wrote; refuses what came too late, and says what beat it."""
        presence = self._store.presence
        accepted: list[Row] = []
        for row in rows:
            held = presence.get(row.key)
            if row.live:
                attachment.keys[row.key] = None
            else:
                attachment.keys.pop(row.key, None)
            if held is not None and (
                row.epoch < held.epoch or (row.epoch == held.epoch and not held.live)
            ):
                attachment.keys.pop(row.key, None)
                if row.live:
                    attachment.gather_defeat(held, self._flush_due())
                continue
            written = resolve_unsure(row, held)
            if written is None:
                attachment.keys.pop(row.key, None)
            elif held is not None and not held.live and not row.live:
                accepted.append(_ended_again(written, held))
            else:
                accepted.append(written)
        self._write(PRESENCE, accepted)
        self._note_last_seen([row for row in accepted if not row.live])

    def _note_last_seen(self, ended: Sequence[Row]) -> None:
        """Devices of users went: remember when."""
        wall = self._now.wall
        went = [(row, wall) for row in ended]
        self._write(DURABLE, records_of_last_seen(self._store.durable, went, wall))

    def _end(self, rows: Sequence[Row], value: bytes) -> None:
        """Ends entries in their holders' place: same epoch, no holder. All of a gateway at once."""
        if not rows:
            return
        if not self._store.is_clock_usable(self._now):
            self._owed.update((row.key, value) for row in rows)
            return
        ends = [
            row._replace(
                status=REMOVED,
                holder="",
                value=self._kicked(row) or value,
            )
            for row in rows
        ]
        self._write(PRESENCE, ends)
        went = zip(ends, map(self._last_sign, rows), strict=True)
        self._write(DURABLE, records_of_last_seen(self._store.durable, went, self._now.wall))

    def _last_sign(self, row: Row) -> WallMs:
        reach = self._reach
        signs = (
            reach.origins.get(NodeId(row.origin)),
            reach.holders.get(NodeId(row.holder)),
            reach.zones.get(zone_of(row.origin)),
        )
        return min((at for at in signs if at is not None), default=self._now.wall)

    def _kicked(self, row: Row) -> bytes | None:
        """The end of an entry whose holder cannot carry out the kick that means it."""
        since = decode_entry(row.value).since
        kick = end_request_of(self._store.presence.get, row, since=since)
        if kick is None or kick.reason != LeaveReason.KICKED:
            return None
        return encode_value(EndValue(LeaveReason.KICKED))

    def _pay_owed(self) -> None:
        """Ends what had to wait until our clock could stamp, unless its holder knows it by now."""
        owed, self._owed = self._owed, {}
        for key, value in owed.items():
            row = self._store.presence.get(key)
            holder = None if row is None else self._attached.get(row.holder)
            if row is None or not row.live or holder is None or not holder.whole:
                continue
            if key not in holder.keys:
                self._end([row], value)

    def _write(self, which: int, rows: Sequence[Row]) -> None:
        changes = self._store.write(which, rows, self._now) if rows else None
        if changes is not None:
            self._tell(which, changes)

    def _tell(self, which: int, changes: Changes | MergedBatch) -> None:
        """What really changed feeds fan-out, the notices of defeat, and the next round."""
        if changes is NO_CHANGES:
            return  # A promise, as most deltas are.
        batched = isinstance(changes, MergedBatch)
        news = merge_result_of(changes, self._attached.interest(self._hasher) if batched else None)
        if news.gone:
            self._tell_gone(news.gone)
        if news.count == 0:
            return
        if self._notifications is not None:
            self._notifications.note(which, all_rows(changes), self._now)
        due = self._flush_due()
        orphans: list[tuple[Row, AttachedGateway]] = []
        for row, previous_holder in zip(news.rows, news.losers, strict=True):
            for_all = which == DURABLE and row.holder == FOR_ALL
            for watcher in self._attached if for_all else self._attached.watchers_of(row.key[0]):
                watcher.gather(which, row, due)
            if which == DURABLE:
                continue
            if previous_holder and previous_holder != row.holder:
                self._note_defeat(row, previous_holder)
            holder = self._attached.get(row.holder) if row.live else None
            if holder is None or row.key in holder.keys:
                continue
            if attachment_of(row.epoch) > holder.number:
                # The gateway has attached elsewhere since: what it holds we no longer know.
                self._attached.remove(holder.gateway)
            elif holder.whole:
                orphans.append((row, holder))
        self._end_unheld(orphans)
        self._gossip.want_round(self._now)

    def _note_defeat(self, row: Row, previous_holder: str) -> None:
        loser = self._attached.get(previous_holder)
        if loser is not None and row.key in loser.keys:
            del loser.keys[row.key]
            loser.gather_defeat(row, self._flush_due())

    def _tell_gone(self, rows: Sequence[Row]) -> None:
        """Live rows that are no longer here, without an end that could be told."""
        due = self._flush_due()
        for row in rows:
            for watcher in self._attached.watchers_of(row.key[0]):
                watcher.gather_gone(row, due)

    # What falls due.

    def _run_due(self) -> Instant:
        """Does what is due; when something is due next."""
        now = self._now
        if now.instant >= self._next_forgetting:
            self._forget()
        if now.instant >= self._gossip.next_round:
            self._round()
        looks: Instant | None = None
        if self._notifications is not None:
            self._out += self._notifications.run_due(
                now,
                reach=self._reach,
                is_synced=self.is_ready,
                speaks=self._gossip.is_bridge(now),
            )
            if self._store.is_clock_usable(now):
                self._write(DURABLE, self._notifications.take_records())
            looks = self._notifications.deadline()
        earliest = min(self._gossip.next_round, self._next_forgetting)
        if looks is not None and looks < earliest:
            earliest = looks
        for attachment in self._attached:
            instant = attachment.deadline()
            if instant is None:
                continue
            if now.instant < instant:
                earliest = min(earliest, instant)
                continue
            if attachment.wants_resumed_topics(now.instant):
                self._look_up_known(attachment)
            segments = attachment.take_segments(
                self._shard,
                self._node,
                self._store.vectors,
                now.instant,
                repeat_ms=self._knobs.resend_ms,
            )
            if segments:
                self._out.append(Send(name_of(attachment.gateway), list(segments)))
            instant = attachment.deadline()
            if instant is not None and instant < earliest:
                earliest = instant
        return earliest

    def _forget(self) -> None:
        """A step of what the horizon allows to forget; at once the next if there is more."""
        peers = [*self._gossip.known(), *self._gossip.unmet()]
        gone, more = self._store.forget(self._now, peers=peers, retired=self._retired)
        self._tell_gone(list(gone))
        span = self._knobs.gossip_interval_ms if more else self._knobs.forget_interval_ms
        self._next_forgetting = Instant(self._now.instant + span)

    def _round(self) -> None:
        idle = self._gossip.is_idle_round(self._now)
        if idle:
            self._store.promise(self._now)
            if not self._stall_guard.is_active(self._now.instant):
                self._sweep()
        messages = self._gossip.round(
            self._store.maps,
            (self._store.withheld(PRESENCE, self._now), self._store.withheld(DURABLE, self._now)),
            self._store.clock.last,
            self._attached.reports(),
            self._reports,
            self._now,
            idle=idle,
            ready=self.is_ready,
        )
        for name, message in messages:
            self._send(name, message)

    def _sweep(self) -> None:
        """Leases of gateways, leftovers of our old lives, and who can be heard."""
        for name in self._gossip.silent_peers(self._now):
            self._reports.forget(name)
        may_stamp = self._store.is_clock_usable(self._now)
        if may_stamp:
            lives = self._orphans.has_gone_on
            for gateway in self._attached.take_given_up(self._now, lives=lives):
                self._end(self._orphans.of_gateway(gateway), _GATEWAY_LOST)
            self._pay_owed()
            self._end_leftovers()
        old_enough = self._now.instant - self._started >= self._knobs.startup_grace_ms
        told = old_enough and self._attached.are_whole
        if not self.is_ready and told and self._gossip.all_restarted():
            # All replicas have started together: the gateways' announcements are the truth.
            self._become_ready()
        self._reports.note(name_of(self._node), self._attached.reports())
        peers = self._gossip.known()
        bridges = self._gossip.bridges(self._now)
        far = [zone for zone in self._zones if zone not in bridges]
        relays = self._gossip.relays(far, self._now)
        self._reports.expect(
            self._orphans.living(peers, self._now),
            strange=[zone for zone in far if zone not in relays],
            relays=relays,
        )
        reach = self._orphans.reach(
            self._now,
            ready=self.is_ready,
            peers=peers,
            unmet=self._gossip.unmet(),
            zones=self._zones,
        )
        if reach != self._reach:
            self._reach = reach
            due = self._flush_due()
            for attachment in self._attached:
                attachment.gather_reach(reach, due)

    def _end_leftovers(self) -> None:
        """Entries of old lives of this worker; those of retired zones one replica sees to."""
        if self._ready_at is not None:
            ready_for_ms = self._now.instant - self._ready_at
            old = self._orphans.of_old_incarnations(self._now, ready_for_ms=ready_for_ms)
            self._end(old, _GATEWAY_LOST)
        if self._retired and self._gossip.is_bridge(self._now):
            self._end(self._orphans.of_zones(self._retired, self._now), _RETIRED)

    # Small things.

    def _send(self, to: NodeName, message: PeerMessage) -> None:
        self._out.append(Send(to, [message]))

    def _flush_due(self) -> Instant:
        return Instant(self._now.instant + self._knobs.flush_ms)


def _ended_again(row: Row, held: Row) -> Row:
    """The end of what has ended before.

    The client may have come back in between: of that others may know, though we do not. But if it
    was for the same attempt, subscribers hear one reason.
    """
    if not is_same_resume(row.epoch, held.epoch):
        return row
    return row._replace(value=held.value)
