"""Manages a gateway's attachment to one shard, at one replica at a time.

Rows, intents and topic requests are queued here, only the newest of each, and go out in numbered
segments. When the attachment breaks, unacknowledged writes return to the queue, and the gateway
announces all its entries to the next replica. Nothing is lost, and nothing depends on the old
replica. A large announcement continues in segments, so both sides can do other work in between.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from crdt import Key, Origin, Row, Rows, epoch_resume
from presence_actors.core.epochs import entry_epoch
from presence_actors.core.gateway.shard_progress import ShardProgress
from presence_actors.core.ids import (
    NodeId,
    NodeName,
    RequestId,
    ShardId,
    Topic,
    name_of,
    started_wall,
    zone_of,
)
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.limits import ROWS_PER_SEGMENT_MAX, TOPICS_PER_SEGMENT_MAX
from presence_actors.core.messages import (
    DURABLE,
    PRESENCE,
    Attach,
    Changed,
    Operations,
    Reach,
    Segment,
)
from presence_actors.core.shared.cursors import replaced_origins
from presence_actors.core.shared.outbox import Outbox
from presence_actors.core.shared.reliable_stream import ReceiveStream, SendStream

__all__ = ["Alarm", "Upstream"]

#: How many superseding rows are kept per shard. Without such a row, a replica that lacks it may end
#: an entry that has moved to another gateway. The entry returns once the replica receives the row.
_SUPERSEDED_MAX: Final = 4_096
_NOT_READY = Reach(ready=False, origins={}, holders={}, zones={})


class Alarm:
    """Caches the earliest deadline of several upstreams, so that events need not poll each one.

    It may fire early, if the work was done in the meantime, but never late.
    """

    __slots__ = ("at",)

    def __init__(self) -> None:
        self.at: Instant | None = None

    def set(self, due: Instant) -> None:
        """Make the alarm fire no later than `due`."""
        if self.at is None or due < self.at:
            self.at = due


class Upstream:
    """The state of one attachment, and its queued operations."""

    __slots__ = (
        "_alarm",
        "_announcement",
        "_awaits_vectors",
        "_due",
        "_durable",
        "_end_requests",
        "_forwarded",
        "_has_more",
        "_incoming",
        "_outgoing",
        "_repeat_attach_at",
        "_rows",
        "_sent",
        "_superseded",
        "_unannounced",
        "_unwatch",
        "_wants_vectors",
        "_watch",
        "attached",
        "began",
        "candidates",
        "cut_off",
        "in_restart_grace",
        "last_contact_wall",
        "lost_at",
        "node",
        "number",
        "progress",
        "reach",
        "reach_received_at",
        "shard",
        "waiting_requests",
        "worker",
    )

    def __init__(self, shard: ShardId, now: Now, alarm: Alarm | None = None) -> None:
        self.shard = shard
        #: Shared with other upstreams. Fires at or before each of their deadlines.
        self._alarm = alarm or Alarm()
        #: Workers with a replica of the shard, in order of preference.
        self.candidates: list[NodeName] = []
        self.worker: NodeName | None = None
        self.node: NodeId | None = None
        #: Counts the attempts to attach. Part of the epoch of each entry written under it.
        self.number = 0
        self.attached = False
        #: When the current replica first sent its `Reach`. Until then, the previous one applies.
        self.reach_received_at: Instant | None = None
        self.progress = ShardProgress()
        self.reach = _NOT_READY
        #: Since when there is no replica with a current `Reach`, and the time of the last contact.
        self.lost_at: Instant | None = now.instant
        self.last_contact_wall: WallMs = now.wall
        #: Whether the upstream has been lost for so long that its rows count as unreachable.
        self.cut_off = False
        #: How far back the shard's state reaches, and whether older clients may still reconnect.
        self.began = WallMs(0)
        self.in_restart_grace = False
        self._rows = Outbox()
        #: The rest of the announcement, or None once all of it is sent.
        self._unannounced: Iterator[Row] | None = None
        #: Whether the last segment had no room for all that was due.
        self._has_more = False
        self._durable: dict[Key, Row] = {}
        self._end_requests: dict[Key, Row] = {}
        #: Rows that superseded entries that we gave up. The next replica may lack them.
        self._superseded: dict[Key, Row] = {}
        #: Stamped rows that the current replica lacks, and whether they are yet to be collected.
        self._forwarded = (Outbox(), Outbox())
        self._awaits_vectors = False
        self._wants_vectors = False
        self._watch: dict[Topic, None] = {}
        self._unwatch: dict[Topic, None] = {}
        self._due: Instant | None = None
        self._incoming = ReceiveStream()
        self._outgoing: SendStream[Operations | Changed] = SendStream()
        #: The unacknowledged operations, each with its sequence number.
        self._sent: list[tuple[int, Operations]] = []
        self._announcement: Attach | None = None
        self._repeat_attach_at: Instant | None = None
        #: Requests that wait for an acknowledgement, each with its sequence number, or 0 if unsent.
        self.waiting_requests: list[tuple[int, RequestId]] = []

    @property
    def is_synced(self) -> bool:
        """Whether a missing entry proves that a user is absent."""
        return self.reach.ready and not self.in_restart_grace

    @property
    def silent_since(self) -> WallMs | None:
        """The oldest last contact with an unreachable zone or replica, or None if there is none."""
        if self.cut_off:
            return self.last_contact_wall
        return min((*self.reach.zones.values(), *self.reach.origins.values()), default=None)

    def silent(self) -> list[str]:
        """Return the unreachable zones, and the unreachable replicas outside those zones."""
        zones = self.reach.zones
        silent = [*zones, *(name_of(o) for o in self.reach.origins if zone_of(o) not in zones)]
        if self.cut_off:
            return sorted(dict.fromkeys([*silent, *self.candidates]))
        return list(dict.fromkeys(silent))

    def given_up(self, before: WallMs) -> list[Origin]:
        """Return the origins to stop waiting for, because they have been silent since `before`.

        These are replicas of our zone, and replaced incarnations of any zone, which lost their
        unreplicated rows. Other remote replicas do not count: silence between zones ends no entry.
        """
        if self.worker is None:
            return []
        zone = zone_of(self.worker)
        return replaced_origins(self.progress.vectors[PRESENCE], before) + [
            Origin(origin)
            for origin, since in self.reach.origins.items()
            if since <= before and zone_of(origin) == zone
        ]

    @property
    def has_unreachable(self) -> bool:
        """Whether any origin or holder is unreachable."""
        return self.cut_off or bool(self.reach.origins or self.reach.holders)

    def unreachable_since(self, row: Row) -> WallMs | None:
        """Return the last contact with a row's origin or holder, if either is unreachable."""
        if self.cut_off:
            return self.last_contact_wall
        reach = self.reach
        return reach.origins.get(NodeId(row.origin)) or reach.holders.get(NodeId(row.holder))

    # Queueing.

    def write(self, row: Row, due: Instant) -> None:
        """Queue a changed entry."""
        self._rows.put(row)
        self._superseded.pop(row.key, None)
        self._schedule_flush(due)

    def write_durable(self, row: Row, due: Instant) -> None:
        """Queue an intent, in place of an unsent one of the same user."""
        self._durable[row.key] = row
        self._schedule_flush(due)

    def request_end(self, row: Row, request: RequestId, due: Instant) -> None:
        """Queue an end request, and answer `request` once it is acknowledged."""
        self._end_requests[row.key] = row
        self.confirm(request, due)

    def confirm(self, request: RequestId, due: Instant) -> None:
        """Answer `request` once a replica has acknowledged all writes so far."""
        self.waiting_requests.append((0, request))
        self._schedule_flush(due)

    def forward(self, which: int, rows: Iterable[Row], due: Instant) -> None:
        """Queue stamped rows from another replica that the current replica lacks."""
        for row in rows:
            self._forwarded[which].put(row)
        if self._forwarded[which]:
            self._schedule_flush(due)

    def note_superseded(self, row: Row) -> None:
        """Keep a stamped row that superseded one of ours, for the next announcement."""
        self._superseded.pop(row.key, None)
        self._superseded[row.key] = row
        if len(self._superseded) > _SUPERSEDED_MAX:
            del self._superseded[next(iter(self._superseded))]

    def take_first_vectors(self) -> bool:
        """Return True once per attachment, when the replica's first vectors have arrived."""
        first, self._awaits_vectors = self._awaits_vectors, False
        return first

    def unacknowledged(self, key: Key) -> Row | None:
        """Return the newest unacknowledged version of a durable record, if any."""
        if key in self._durable:
            return self._durable[key]
        for _, operations in reversed(self._sent):
            for row in operations.durable:
                if row.key == key:
                    return row
        return None

    def watch(self, topic: Topic, due: Instant) -> None:
        """Queue a request to watch a topic."""
        self._unwatch.pop(topic, None)
        self._watch[topic] = None
        self._schedule_flush(due)

    def unwatch(self, topic: Topic, due: Instant) -> None:
        """Queue a request to stop watching a topic."""
        self._watch.pop(topic, None)
        self._unwatch[topic] = None
        self._schedule_flush(due)

    def request_vectors(self, due: Instant) -> None:
        """Request the replica's vectors, even if no watched topic has changed."""
        self._wants_vectors = True
        self._schedule_flush(due)

    def want_acknowledgement(self, due: Instant) -> None:
        """Schedule an acknowledgement of the received segments by `due`."""
        self._schedule_flush(due)

    def _schedule_flush(self, due: Instant) -> None:
        if self._due is None:
            self._due = due
        self._alarm.set(self._due)

    # Attaching.

    def detach(self, now: Now) -> None:
        """Leave the replica, and requeue what it has not acknowledged."""
        if self.lost_at is None:
            self.lost_at = now.instant
        self.worker = self.node = self._repeat_attach_at = self.reach_received_at = None
        self.attached = False
        for _, operations in reversed(self._sent):
            for row in operations.rows:
                self._rows.put_back(row)
            for row in operations.durable:
                self._durable.setdefault(row.key, row)
            for row in operations.end_requests:
                self._end_requests.setdefault(row.key, row)
        self._sent = []
        if self._announcement is not None:
            # The announcement was not answered, so its tombstones may not have arrived.
            for row in self._announcement.rows:
                if not row.live:
                    self._rows.put_back(row)
            self._announcement = None
        self._unannounced = None
        self.waiting_requests = [(0, request) for _, request in self.waiting_requests]
        self._schedule_flush(now.instant)

    def choose(self, worker: NodeName, node: NodeId) -> None:
        """Start an attempt to attach to this replica, under a new number."""
        self.worker, self.node = worker, node
        self.number += 1
        self.attached = False
        self._incoming, self._outgoing = ReceiveStream(), SendStream()
        self._forwarded = (Outbox(), Outbox())
        self.progress.begin(self.number)
        self._has_more = False
        self._awaits_vectors = True

    def attach(
        self,
        gateway: NodeId,
        entries: Iterable[Row],
        topics: list[Topic],
        unloaded: list[Topic],
        repeat_at: Instant,
    ) -> Attach:
        """Return the announcement: all live entries, and the unacknowledged tombstones.

        Tombstones get the new attachment number, like live entries. Otherwise an entry that the
        lost replica stamped with a fast clock would supersede them when that replica returns.

        The rows that superseded our entries are included. Otherwise a replica that lacks them would
        treat those entries as left.

        For a large announcement, this is only the first part. The remaining entries are read when
        their segment is sent, and the tombstones go last.
        """
        remaining = iter(entries)
        rows = {row.key: row for row in islice(remaining, ROWS_PER_SEGMENT_MAX)}
        more = len(rows) == ROWS_PER_SEGMENT_MAX
        queued, self._rows = self._rows, Outbox()
        for row in queued:
            if not row.live and row.key not in rows:
                resume = epoch_resume(row.epoch)
                moved = entry_epoch(resume=resume, attachment=self.number)
                self._rows.put(row._replace(epoch=max(row.epoch, moved)))
        self._unannounced = remaining if more else None
        if not more:
            rows.update((row.key, row) for row in self._rows.take(len(self._rows)))
        self._watch = dict.fromkeys(unloaded)
        self._unwatch = {}
        self._repeat_attach_at = repeat_at
        self._alarm.set(repeat_at)
        self._announcement = Attach(
            shard=self.shard,
            gateway=gateway,
            number=self.number,
            rows=Rows.of(rows.values()),
            topics=topics,
            cursors=self.progress.vectors,
            beaten=Rows.of(row for key, row in self._superseded.items() if key not in rows),
            more=more,
        )
        return self._announcement

    def take_repeated_attach(self, now: Instant, *, repeat_at: Instant) -> Attach | None:
        """Return the announcement again, if it was not answered in time.

        It must be identical, because a replica that received the first copy ignores the second.
        Later changes follow in segments.
        """
        due = self._repeat_attach_at
        if self.attached or due is None or now < due:
            return None
        self._repeat_attach_at = repeat_at
        return self._announcement

    def note_attached(self, now: Now) -> None:
        """Record that the replica has accepted the announcement."""
        self.attached = True
        self._announcement = self._repeat_attach_at = None
        self._schedule_flush(now.instant)

    def note_reach(self, reach: Reach) -> None:
        """Record which nodes the replica cannot reach, and whether it is synced.

        Only this clears `lost_at`. The previous replica's report does not apply to this replica,
        which may have restarted with no state.
        """
        self.reach = reach
        self.lost_at = None
        incarnations = (self.node or "", *self.progress.vectors[PRESENCE].origins())
        self.began = WallMs(min(map(started_wall, incarnations)))

    # The stream.

    @property
    def _may_send(self) -> bool:
        return self._outgoing.may_send_part if self._has_more else not self._outgoing.is_full

    def deadline(self) -> Instant | None:
        """Return when the next message is due."""
        if not self.attached:
            return self._repeat_attach_at
        due, repeat = self._due, self._outgoing.deadline()
        if due is None or not (self._may_send or self._incoming.owes_acknowledgement):
            return repeat
        return due if repeat is None or due < repeat else repeat

    def receive(
        self, segment: Segment, repeat_at: Instant
    ) -> tuple[Changed | None, list[RequestId]]:
        """Return a segment's changes, in order and only once, and the requests it acknowledges."""
        done: list[RequestId] = []
        if self._outgoing.acknowledge(segment.ack, repeat_at=repeat_at):
            if self._due is not None:
                self._alarm.set(self._due)  # A flush may have waited for space in the window.
            self._sent = [(number, body) for number, body in self._sent if number > segment.ack]
            done = [
                request for number, request in self.waiting_requests if 0 < number <= segment.ack
            ]
            self.waiting_requests = [
                (number, request)
                for number, request in self.waiting_requests
                if not 0 < number <= segment.ack
            ]
        body = segment.body
        if not isinstance(body, Changed) or not self._incoming.accept(segment.sequence):
            return None, done
        self.progress.take(body)
        return body, done

    def take_segments(self, sender: NodeId, now: Instant, *, repeat_ms: int) -> list[Segment]:
        """Return the segments that are due."""
        if not self.attached:
            return []
        repeat_at = Instant(now + repeat_ms)
        segments = [
            self._segment(sender, sequence, body)
            for sequence, body in self._outgoing.take_due(now, repeat_at=repeat_at)
        ]
        if self._due is None or now < self._due:
            return segments
        queued = (self._rows, self._durable, self._watch, self._unwatch, *self._forwarded)
        # A request's rows may be in the announcement. It still needs a segment to be acknowledged.
        needs_ack = any(number == 0 for number, _ in self.waiting_requests)
        announcing = self._unannounced is not None
        has_work = (
            any(queued)
            or bool(self._end_requests)
            or self._wants_vectors
            or needs_ack
            or announcing
        )
        if not self._may_send or not has_work:
            if self._incoming.owes_acknowledgement:
                segments.append(self._segment(sender, self._outgoing.last, None))
            if not has_work:
                self._due = None
            return segments
        body = self._take_part()
        self._has_more = (
            bool(self._rows or self._watch) or any(self._forwarded) or self._unannounced is not None
        )
        self._due = now if self._has_more else None
        sequence = self._outgoing.push(body, repeat_at=repeat_at)
        self._sent.append((sequence, body))
        if not self._rows:
            self.waiting_requests = [
                (number or sequence, request) for number, request in self.waiting_requests
            ]
        segments.append(self._segment(sender, sequence, body))
        return segments

    def _take_part(self) -> Operations:
        """Return the next segment's operations, within the limits on rows and topics."""
        announcing = self._unannounced is not None
        rows = self._take_rows()
        watch = list(islice(self._watch, TOPICS_PER_SEGMENT_MAX))
        body = Operations(
            rows=Rows.of(rows),
            durable=Rows.of(self._durable.values()),
            watch=watch,
            unwatch=list(self._unwatch),
            forwarded=Rows.of(self._forwarded[PRESENCE].take(ROWS_PER_SEGMENT_MAX)),
            forwarded_durable=Rows.of(self._forwarded[DURABLE].take(ROWS_PER_SEGMENT_MAX)),
            end_requests=Rows.of(self._end_requests.values()),
            wants_vectors=self._wants_vectors,
            whole=announcing and self._unannounced is None,
        )
        for topic in watch:
            del self._watch[topic]
        self._durable, self._unwatch, self._end_requests = {}, {}, {}
        self._wants_vectors = False
        return body

    def _take_rows(self) -> list[Row]:
        """Return the next rows: live changes, then unannounced entries, then tombstones."""
        if self._unannounced is None:
            return self._rows.take(ROWS_PER_SEGMENT_MAX)
        rows = self._rows.take_live(ROWS_PER_SEGMENT_MAX)
        for row in islice(self._unannounced, ROWS_PER_SEGMENT_MAX - len(rows)):
            self._rows.discard(row.key)
            rows.append(row)
        if len(rows) < ROWS_PER_SEGMENT_MAX:
            rows += self._rows.take(ROWS_PER_SEGMENT_MAX - len(rows))
            if not self._rows:
                self._unannounced = None
        return rows

    def _segment(self, sender: NodeId, sequence: int, body: Operations | Changed | None) -> Segment:
        ack = self._incoming.take_acknowledgement()
        receiver = self.node or NodeId("")
        return Segment(self.shard, sender, receiver, self.number, sequence, ack, body)
