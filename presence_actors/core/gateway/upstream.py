"""A gateway's side of its attachment to one shard.

One replica at a time. What the gateway asks (rows, intents, topics) gathers here, the newest of
each, and goes out in numbered segments. When the attachment breaks, what was not acknowledged comes
back into the gathering, and the next replica is told everything the gateway holds, so nothing is
lost and nothing depends on the old one. What is too much for one message follows it in segments,
between which both sides have their turn for others.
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
from presence_actors.core.shared.cursors import outlived
from presence_actors.core.shared.outbox import Outbox
from presence_actors.core.shared.reliable_stream import ReceiveStream, SendStream

__all__ = ["Alarm", "Upstream"]

#: Entries given up that are remembered, for each shard. Who forgets one may end, at a replica that
#: has not heard of it, what goes on elsewhere; it comes back when that replica is told.
_BEATEN_MAX: Final = 4_096
_NOT_READY = Reach(ready=False, origins={}, holders={}, zones={})


class Alarm:
    """When to look next at any of several links, instead of asking each of them at each event.

    It may ring early, when what was due has been done meanwhile, and never late.
    """

    __slots__ = ("at",)

    def __init__(self) -> None:
        self.at: Instant | None = None

    def set(self, due: Instant) -> None:
        """Something is due then."""
        if self.at is None or due < self.at:
            self.at = due


class Upstream:
    """The state of one attachment, and what waits for it."""

    __slots__ = (
        "_alarm",
        "_announcement",
        "_ask_seen",
        "_due",
        "_durable",
        "_end_requests",
        "_forwarded",
        "_goes_on",
        "_incoming",
        "_is_new",
        "_outgoing",
        "_repeat_attach_at",
        "_rows",
        "_sent",
        "_superseded",
        "_unannounced",
        "_unwatch",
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
        #: Rings at or before each deadline of this link, and of others.
        self._alarm = alarm or Alarm()
        #: Workers with a replica, in the order of our liking.
        self.candidates: list[NodeName] = []
        self.worker: NodeName | None = None
        self.node: NodeId | None = None
        #: Grows with every attempt to attach; part of the epoch of what is written under it.
        self.number = 0
        self.attached = False
        #: When the present replica first said what it can hear: before, the last one's word holds.
        self.reach_received_at: Instant | None = None
        self.progress = ShardProgress()
        self.reach = _NOT_READY
        #: Since when no replica has told what it can hear of others, and when one was last heard.
        self.lost_at: Instant | None = now.instant
        self.last_contact_wall: WallMs = now.wall
        #: Whether it has been lost for so long that its rows are in doubt.
        self.cut_off = False
        #: When the memory of the shard began, and whether clients may be on their way back that
        #: were here before that.
        self.began = WallMs(0)
        self.in_restart_grace = False
        self._rows = Outbox()
        #: What is held here and still to be announced; None once the replica was told all of it.
        self._unannounced: Iterator[Row] | None = None
        #: Whether the last segment had no room for all that was due.
        self._goes_on = False
        self._durable: dict[Key, Row] = {}
        self._end_requests: dict[Key, Row] = {}
        #: What beat entries that we gave up: the next replica may not have heard of it.
        self._superseded: dict[Key, Row] = {}
        #: Rows stamped elsewhere that the present replica lacks, and whether we have looked yet.
        self._forwarded = (Outbox(), Outbox())
        self._is_new = False
        self._ask_seen = False
        self._watch: dict[Topic, None] = {}
        self._unwatch: dict[Topic, None] = {}
        self._due: Instant | None = None
        self._incoming = ReceiveStream()
        self._outgoing: SendStream[Operations | Changed] = SendStream()
        #: What the unacknowledged segments carry: [(sequence, operations)].
        self._sent: list[tuple[int, Operations]] = []
        self._announcement: Attach | None = None
        self._repeat_attach_at: Instant | None = None
        #: Answers that wait for what was written to be acknowledged: [(sequence or 0, request)].
        self.waiting_requests: list[tuple[int, RequestId]] = []

    @property
    def is_synced(self) -> bool:
        """Whether a user without an entry is away."""
        return self.reach.ready and not self.in_restart_grace

    @property
    def silent_since(self) -> WallMs | None:
        """Since when the first of those cannot be heard who may know better; None if all can."""
        if self.cut_off:
            return self.last_contact_wall
        return min((*self.reach.zones.values(), *self.reach.origins.values()), default=None)

    def silent(self) -> list[str]:
        """Zones, and replicas of other ones, that cannot be heard."""
        zones = self.reach.zones
        silent = [*zones, *(name_of(o) for o in self.reach.origins if zone_of(o) not in zones)]
        if self.cut_off:
            return sorted(dict.fromkeys([*silent, *self.candidates]))
        return list(dict.fromkeys(silent))

    def given_up(self, before: WallMs) -> list[Origin]:
        """Replicas of our zone of which there has been no sign since then: nobody waits for them.

        Another zone ends nothing because ours is silent, so of it there is nothing to give up but
        lives that newer ones have followed: what only they had seen has died with them.
        """
        if self.worker is None:
            return []
        zone = zone_of(self.worker)
        return outlived(self.progress.vectors[PRESENCE], before) + [
            Origin(origin)
            for origin, since in self.reach.origins.items()
            if since <= before and zone_of(origin) == zone
        ]

    @property
    def has_doubts(self) -> bool:
        """Whether any row's home or holder cannot be heard."""
        return self.cut_off or bool(self.reach.origins or self.reach.holders)

    def doubt(self, row: Row) -> WallMs | None:
        """The time of the last sign of a row whose home or holder cannot be heard."""
        if self.cut_off:
            return self.last_contact_wall
        reach = self.reach
        return reach.origins.get(NodeId(row.origin)) or reach.holders.get(NodeId(row.holder))

    # Gathering.

    def write(self, row: Row, due: Instant) -> None:
        """An entry changed."""
        self._rows.put(row)
        self._superseded.pop(row.key, None)
        self._want(due)

    def write_durable(self, row: Row, due: Instant) -> None:
        """Queue an intent, in place of an unsent one of the same user."""
        self._durable[row.key] = row
        self._want(due)

    def request_end(self, row: Row, request: RequestId, due: Instant) -> None:
        """Sessions are to end, wherever they are held."""
        self._end_requests[row.key] = row
        self.confirm(request, due)

    def confirm(self, request: RequestId, due: Instant) -> None:
        """`request` is answered when a replica has all that was written so far."""
        self.waiting_requests.append((0, request))
        self._want(due)

    def forward(self, which: int, rows: Iterable[Row], due: Instant) -> None:
        """The replica has not seen these stamped rows, which we have from another one."""
        for row in rows:
            self._forwarded[which].put(row)
        if self._forwarded[which]:
            self._want(due)

    def note_superseded(self, row: Row) -> None:
        """A row that beat one of ours, as its home stamped it."""
        self._superseded.pop(row.key, None)
        self._superseded[row.key] = row
        if len(self._superseded) > _BEATEN_MAX:
            del self._superseded[next(iter(self._superseded))]

    def take_news_of_vector(self) -> bool:
        """Whether this is the first that we hear of what the present replica has seen."""
        first, self._is_new = self._is_new, False
        return first

    def unacknowledged(self, key: Key) -> Row | None:
        """The newest version of a durable record that no replica has confirmed, if there is one."""
        if key in self._durable:
            return self._durable[key]
        for _, operations in reversed(self._sent):
            for row in operations.durable:
                if row.key == key:
                    return row
        return None

    def watch(self, topic: Topic, due: Instant) -> None:
        """A topic is wanted."""
        self._unwatch.pop(topic, None)
        self._watch[topic] = None
        self._want(due)

    def unwatch(self, topic: Topic, due: Instant) -> None:
        """A topic is no longer wanted."""
        self._watch.pop(topic, None)
        self._unwatch[topic] = None
        self._want(due)

    def request_vectors(self, due: Instant) -> None:
        """The replica shall say what it has seen, even if nothing that is watched has changed."""
        self._ask_seen = True
        self._want(due)

    def want_acknowledgement(self, due: Instant) -> None:
        """Something came in: answer by `due`."""
        self._want(due)

    def _want(self, due: Instant) -> None:
        if self._due is None:
            self._due = due
        self._alarm.set(self._due)

    # Attaching.

    def detach(self, now: Now) -> None:
        """The replica is lost: gather again what it has not acknowledged."""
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
            # It was not answered: the ends in it may not have been heard of.
            for row in self._announcement.rows:
                if not row.live:
                    self._rows.put_back(row)
            self._announcement = None
        self._unannounced = None
        self.waiting_requests = [(0, request) for _, request in self.waiting_requests]
        self._want(now.instant)

    def choose(self, worker: NodeName, node: NodeId) -> None:
        """Begins an attempt at this replica, under a new number."""
        self.worker, self.node = worker, node
        self.number += 1
        self.attached = False
        self._incoming, self._outgoing = ReceiveStream(), SendStream()
        self._forwarded = (Outbox(), Outbox())
        self.progress.begin(self.number)
        self._goes_on = False
        self._is_new = True

    def attach(
        self,
        gateway: NodeId,
        held: Iterable[Row],
        topics: list[Topic],
        unloaded: list[Topic],
        repeat_at: Instant,
    ) -> Attach:
        """The announcement: all that is held, and ends that may not have been heard of.

        Ends move on with what is held. The replica that was lost may have stamped the entry with a
        clock that is ahead of this one's, and would beat an end of the same epoch when it is heard
        again.

        With what beat entries that we gave up: to a replica that has not heard of it, they would
        look like left.

        Of much, the first part: the rest of what is held is looked up when its turn comes, and the
        ends go last.
        """
        remaining = iter(held)
        rows = {row.key: row for row in islice(remaining, ROWS_PER_SEGMENT_MAX)}
        more = len(rows) == ROWS_PER_SEGMENT_MAX
        gathered, self._rows = self._rows, Outbox()
        for row in gathered:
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
            superseded=Rows.of(row for key, row in self._superseded.items() if key not in rows),
            more=more,
        )
        return self._announcement

    def take_repeated_attach(self, now: Instant, *, repeat_at: Instant) -> Attach | None:
        """The same announcement again, if it was not answered in time.

        The same one: the replica may have taken the first, and then ignores the second. What came
        up since goes its own way behind it.
        """
        due = self._repeat_attach_at
        if self.attached or due is None or now < due:
            return None
        self._repeat_attach_at = repeat_at
        return self._announcement

    def note_attached(self, now: Now) -> None:
        """The replica answered the announcement."""
        self.attached = True
        self._announcement = self._repeat_attach_at = None
        self._want(now.instant)

    def note_reach(self, reach: Reach) -> None:
        """The replica says what it can hear of others, and whether it may vouch for absence.

        Only this ends the time without a replica. What another one said before it does not hold
        for this one, which may have started anew and know nothing.
        """
        self.reach = reach
        self.lost_at = None
        lives = (self.node or "", *self.progress.vectors[PRESENCE].origins())
        self.began = WallMs(min(map(started_wall, lives)))

    # The stream.

    @property
    def _may_send(self) -> bool:
        return self._outgoing.has_turn if self._goes_on else not self._outgoing.is_full

    def deadline(self) -> Instant | None:
        """When something is due."""
        if not self.attached:
            return self._repeat_attach_at
        due, repeat = self._due, self._outgoing.deadline()
        if due is None or not (self._may_send or self._incoming.owes_acknowledgement):
            return repeat
        return due if repeat is None or due < repeat else repeat

    def receive(
        self, segment: Segment, repeat_at: Instant
    ) -> tuple[Changed | None, list[RequestId]]:
        """What a segment brings: changes in their order and once, and requests that are done."""
        done: list[RequestId] = []
        if self._outgoing.acknowledge(segment.ack, repeat_at=repeat_at):
            if self._due is not None:
                self._alarm.set(self._due)  # Which may have waited for room in the stream.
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
        """What to send now."""
        if not self.attached:
            return []
        repeat_at = Instant(now + repeat_ms)
        segments = [
            self._segment(sender, sequence, body)
            for sequence, body in self._outgoing.take_due(now, repeat_at=repeat_at)
        ]
        if self._due is None or now < self._due:
            return segments
        gathered = (self._rows, self._durable, self._watch, self._unwatch, *self._forwarded)
        # What waits for an answer may be in the announcement, and that is acknowledged by this.
        asked = any(number == 0 for number, _ in self.waiting_requests)
        announcing = self._unannounced is not None
        news = any(gathered) or bool(self._end_requests) or self._ask_seen or asked or announcing
        if not self._may_send or not news:
            if self._incoming.owes_acknowledgement:
                segments.append(self._segment(sender, self._outgoing.last, None))
            if not news:
                self._due = None
            return segments
        body = self._take_part()
        self._goes_on = (
            bool(self._rows or self._watch) or any(self._forwarded) or self._unannounced is not None
        )
        self._due = now if self._goes_on else None
        sequence = self._outgoing.push(body, repeat_at=repeat_at)
        self._sent.append((sequence, body))
        if not self._rows:
            self.waiting_requests = [
                (number or sequence, request) for number, request in self.waiting_requests
            ]
        segments.append(self._segment(sender, sequence, body))
        return segments

    def _take_part(self) -> Operations:
        """What goes next; of rows and topics no more than a replica takes in at once."""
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
            wants_vectors=self._ask_seen,
            whole=announcing and self._unannounced is None,
        )
        for topic in watch:
            del self._watch[topic]
        self._durable, self._unwatch, self._end_requests = {}, {}, {}
        self._ask_seen = False
        return body

    def _take_rows(self) -> list[Row]:
        """Changes go first, then what is still to be announced, and ends when all that lives is."""
        if self._unannounced is None:
            return self._rows.take(ROWS_PER_SEGMENT_MAX)
        rows = self._rows.take_lives(ROWS_PER_SEGMENT_MAX)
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
