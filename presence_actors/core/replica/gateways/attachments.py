"""Tracks the gateways attached to a replica, and sends them the changes of their topics.

Interest is registered per topic and gateway, never per subscriber. Each attachment buffers the
newest version of each changed row until the next tick, or longer while its stream is full. A slow
or absent gateway therefore costs at most the rows of its topics, and receives only the net change.

Large updates are sent in parts, so that both sides can do other work in between. Changes go first,
then newly requested topics. Small topics overtake the remainder of a large one.

A worker has one stream to each incarnation of a gateway, for all its shards (`GatewayStreams`).
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

import msgspec
import numpy as np

from crdt import Key, KeyHasher, LWWMap, Row, Stamp, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.effects import Send
from presence_actors.core.ids import NodeId, ShardId, Topic, name_of
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.limits import (
    GOSSIP_ROWS_MAX,
    ROWS_PER_SEGMENT_MAX,
    TOPICS_PER_SEGMENT_MAX,
)
from presence_actors.core.messages import (
    DURABLE,
    PRESENCE,
    Attach,
    Beat,
    Changed,
    ErasureReport,
    Operations,
    Reach,
    Said,
    Verdict,
)
from presence_actors.core.replica.context import Context
from presence_actors.core.replica.gateways.watched_topics import WatchedTopics
from presence_actors.core.replica.store import Interest
from presence_actors.core.shared.pulse import Pulse
from presence_actors.core.shared.reliable_stream import Outbox, Stream
from presence_actors.core.shared.rules import is_trigger
from presence_actors.core.values import FOR_ALL, INTENT_KEY
from presence_actors.core.views import AttachedView

_Outboxes = tuple[Outbox, Outbox]
NO_VECTORS: Final = (VersionVector(), VersionVector())
#: A beat is recent for this many of its intervals.
_RECENT_BEATS: Final = 1.25


class AttachedGateway:
    """One gateway attached to one replica, with its lease, its entries and its unsent rows."""

    def __init__(
        self, gateway: NodeId, number: int, stream: Stream | None, last_message_at: Instant
    ) -> None:
        self.gateway = gateway
        #: What stands for it in `WatchedTopics`, and the number of its topics there.
        self.watcher = self.topics = 0
        self.number = number
        #: Cleared when the first changes enter the stream.
        self.is_new = True
        #: The stream that brought the `Attach`, or None if the replica is driven alone.
        self.stream = stream
        self.last_message_at = last_message_at
        #: `Beat.sent` of the last beat, when that or the announcement arrived, and how late.
        self.beat = self.late_ms = 0
        self.heard_at = last_message_at
        self.lapsed: tuple[NodeId, ...] = ()
        #: The wall time of the last message. None until the lease expires.
        self.silent_since: WallMs | None = None
        #: The keys of the gateway's live entries, and whether its announcement is complete.
        #: The value is False for an unsure entry that found no row to replace.
        self.keys: dict[Key, bool] = {}
        self.whole = True
        #: Rows that superseded entries of the gateway. Such an entry has moved rather than ended.
        self.superseded: dict[Key, Row] = {}
        #: Topics that the gateway resumes from `cursors` and that are still to be looked up.
        self.resumed_topics: dict[Topic, None] = {}
        self.cursors = NO_VECTORS
        #: Older intents wait until `Writer.send_old_intents` has chosen among them.
        self.intents_after = Stamp(0)
        #: For the next `Changed`.
        self.settled_before = WallMs(0)
        #: Per map, the newest version of each row to send.
        self._pending: _Outboxes = (Outbox(), Outbox())
        #: {topic that the gateway loads from scratch: its unsent rows, per map}.
        self._opening: dict[Topic, _Outboxes] = {}
        self._superseding: dict[Key, Row] = {}
        self._loaded: dict[Topic, None] = {}
        #: Loaded topics for which the gateway must discard the rows that it had.
        self._full_resync: dict[Topic, None] = {}
        #: Live rows that were dropped without a tombstone.
        self._gone: dict[Key, Row] = {}
        self._reach: Reach | None = None
        self._erasures: dict[Key, ErasureReport] = {}
        #: The verdicts on orders for triggers, and on other records.
        self._answers: list[Verdict] = []
        self._verdicts: list[Verdict] = []
        #: Set by anything to send, even only the vectors. Cleared when all of it is sent.
        self.is_dirty = False
        #: Whether the last `Changed` had no room for all that was due.
        self._has_more = False

    # Lease.

    def renew(self, now: Now) -> None:
        """Renew the lease after a message from the gateway."""
        self.last_message_at = now.instant
        self.silent_since = None

    # Buffering.

    def gather(self, which: int, row: Row) -> None:
        """Buffer a row that changed in one of the gateway's topics. Gateways need no triggers."""
        if which == DURABLE and is_trigger(row):
            return
        opening = self._opening.get(Topic(row.key[0])) if self._opening else None
        if opening is not None:
            # An intent for all gateways may be pending, and a segment must not repeat a key.
            self._pending[which].discard(row.key)
        (opening or self._pending)[which].put(row)
        self.is_dirty = True

    def gather_for_all(self, row: Row, watchers: int) -> None:
        """Buffer a record that goes to every gateway, unless it is an intent that has to wait."""
        if row.stamp > self.intents_after or row.key[2] != INTENT_KEY or watchers & self.watcher:
            self.gather(DURABLE, row)

    def gather_superseding(self, row: Row) -> None:
        """Buffer a row that superseded one of the gateway's entries."""
        self._superseding[row.key] = row
        self.is_dirty = True

    def gather_gone(self, row: Row) -> None:
        """Buffer a row of a watched topic that was dropped without a tombstone."""
        opening = self._opening.get(Topic(row.key[0]))
        (opening or self._pending)[PRESENCE].discard(row.key)
        self._gone[row.key] = row
        self.is_dirty = True

    def gather_topic(
        self,
        topic: Topic,
        maps: tuple[LWWMap, LWWMap],
        cursors: tuple[VersionVector, VersionVector],
        *,
        full_resync: bool = False,
    ) -> None:
        """Buffer the rows of a topic beyond `cursors`, and mark the topic as loaded after them.

        With `full_resync` the gateway discards the rows that it had, because it may have missed
        tombstones that have since been dropped.
        """
        if full_resync:
            self._full_resync[topic] = None
        entries = maps[PRESENCE].topic_rows(topic, beyond=cursors[PRESENCE])
        records = maps[DURABLE].topic_rows(topic, beyond=cursors[DURABLE])
        if not (entries or records) or full_resync or any(cursors):
            self._loaded[topic] = None
        else:
            self._opening[topic] = (Outbox(), Outbox())
        for row in entries:
            self.gather(PRESENCE, row)
        for row in records:
            self.gather(DURABLE, row)
        self.is_dirty = True

    def gather_empty(self, topic: Topic) -> None:
        """Mark a topic without rows as loaded."""
        self._loaded[topic] = None
        self.is_dirty = True

    def take_resumed_topics(self) -> list[Topic]:
        """Remove and return the next batch of resumed topics to look up."""
        taken = list(islice(self.resumed_topics, TOPICS_PER_SEGMENT_MAX))
        for topic in taken:
            del self.resumed_topics[topic]
        return taken

    def gather_reach(self, reach: Reach) -> None:
        """Buffer a change in which origins and holders are reachable."""
        self._reach = reach
        self._hurry()

    def gather_erasure(self, report: ErasureReport) -> None:
        """Buffer the answer to a marker."""
        self._erasures[report.marker] = report
        self.is_dirty = True

    def gather_answer(self, answer: Verdict) -> None:
        """Buffer the answer to an order."""
        self._answers.append(answer)
        self._hurry()

    def gather_verdict(self, verdict: Verdict) -> None:
        """Buffer the answer to `Operations.asks`."""
        self._verdicts.append(verdict)
        self._hurry()

    def _hurry(self) -> None:
        """Send on the next tick. Neither marks nor callers wait for the slot of a pulse."""
        self.is_dirty = True
        if self.stream is not None:
            self.stream.release()

    # Sending.

    @property
    def may_send(self) -> bool:
        """Whether the stream can take the next `Changed`."""
        stream = self.stream
        return stream is None or (stream.is_open and stream.has_room(for_part=self._has_more))

    def take_changed(self, shard: ShardId, vectors: tuple[VersionVector, VersionVector]) -> Changed:
        """Return the next part. Fields that apply to the whole update go with its last part."""
        presence, records = self._pending
        rows, durable = presence.take(ROWS_PER_SEGMENT_MAX), records.take(ROWS_PER_SEGMENT_MAX)
        rest = (len(rows) == ROWS_PER_SEGMENT_MAX or bool(durable)) and bool(presence or records)
        more = rest or bool(self.resumed_topics)
        opened = self._take_opening(rows, durable) if self._opening else []
        # The gateway must not trust the first parts of an unsynced replica by its previous reach.
        is_unsynced = self._reach is not None and not self._reach.ready
        changed = Changed(
            shard=shard,
            vectors=vectors,
            rows=rows,
            durable=durable,
            loaded=opened if rest else [*self._loaded, *opened],
            superseding=[*self._superseding.values()],
            reach=None if more and not is_unsynced else self._reach,
            gone=[] if more else [*self._gone.values()],
            full_resync=[] if rest else [*self._full_resync],
            more=more,
            erasures=[*self._erasures.values()],
            settled_before=self.settled_before,
            triggers=self._answers,
            verdicts=self._verdicts,
        )
        self._answers, self._verdicts = [], []
        self._superseding, self._erasures, self.settled_before = {}, {}, WallMs(0)
        if not rest:
            self._loaded, self._full_resync = {}, {}
        if not more:
            self._gone, self._reach = {}, None
        self.is_dirty = self._has_more = more or bool(self._opening)
        return changed

    def _take_opening(self, rows: list[Row], durable: list[Row]) -> list[Topic]:
        """Append rows of newly requested topics, and return the topics that this completes."""
        opened: list[Topic] = []
        for topic, (entries, records) in self._opening.items():
            if (
                len(rows) + len(entries) <= ROWS_PER_SEGMENT_MAX
                and len(durable) + len(records) <= ROWS_PER_SEGMENT_MAX
            ):
                rows += entries
                durable += records
                opened.append(topic)
        for topic in opened:
            del self._opening[topic]
        for entries, records in islice(self._opening.values(), 1):
            rows += entries.take(ROWS_PER_SEGMENT_MAX - len(rows))
            # Records cause no frames, so a large group can load in fewer ticks than a large room.
            durable += records.take(2 * ROWS_PER_SEGMENT_MAX - len(durable))
        return opened


class AttachedGateways:
    """Tracks the leases and watched topics of a replica's gateways."""

    def __init__(self, knobs: Knobs) -> None:
        self._knobs = knobs
        self._attachments: dict[NodeId, AttachedGateway] = {}
        self._watched = WatchedTopics()
        self._watchers = self._watched.watchers
        #: The cached result of `interest`. Cleared when attachments or watched topics change.
        self._interest: Interest | None = None

    def __iter__(self) -> Iterator[AttachedGateway]:
        return iter(self._attachments.values())

    def get(self, gateway: str) -> AttachedGateway | None:
        """Return the attachment of this incarnation of a gateway, if any."""
        return self._attachments.get(NodeId(gateway))

    @property
    def all_announced(self) -> bool:
        """Whether every gateway with a valid lease has completed its announcement."""
        return all(
            attachment.whole or attachment.silent_since is not None
            for attachment in self._attachments.values()
        )

    @property
    def topics_watched(self) -> int:
        """The number of topics with at least one watcher."""
        return len(self._watchers)

    def add(self, gateway: NodeId, number: int, stream: Stream | None, now: Now) -> AttachedGateway:
        """Create an attachment, replacing any earlier one of the same incarnation."""
        self.remove(gateway)
        attachment = AttachedGateway(gateway, number, stream, now.instant)
        attachment.watcher = self._watched.new_watcher()
        self._interest = None
        self._attachments[gateway] = attachment
        return attachment

    def attach(self, message: Attach, stream: Stream | None, now: Now) -> AttachedGateway:
        """Create the attachment that an announcement describes."""
        attachment = self.add(message.gateway, message.number, stream, now)
        attachment.whole = not message.more
        attachment.cursors = message.cursors
        if message.is_first:
            attachment.intents_after = self._knobs.horizon.drop_before(now.wall)
        attachment.resumed_topics = dict.fromkeys(message.topics)
        attachment.keys = {row.key: True for row in message.rows if row.live}
        attachment.superseded = {row.key: row for row in message.beaten}
        return attachment

    def remove(self, gateway: NodeId) -> None:
        """Remove a gateway's attachment and its interest in topics."""
        attachment = self._attachments.pop(gateway, None)
        if attachment is not None:
            self._interest = None
            self._watched.release(attachment.watcher)
            self.tidy()

    def tidy(self) -> None:
        """Take removed attachments off the next few topics."""
        self._watched.tidy()

    def watch(self, attachment: AttachedGateway, topic: Topic) -> None:
        """Register a gateway's interest in a topic."""
        self._interest = None
        attachment.topics += self._watched.add(attachment.watcher, topic)

    def unwatch(self, attachment: AttachedGateway, topic: Topic) -> None:
        """Remove a gateway's interest in a topic."""
        self._interest = None
        attachment.resumed_topics.pop(topic, None)
        attachment.topics -= self._watched.discard(attachment.watcher, topic)

    def watchers_of(self, topic: str) -> list[AttachedGateway]:
        """Return the attachments that watch a topic."""
        if watchers := self._watchers.get(topic):
            return [one for one in self._attachments.values() if watchers & one.watcher]
        return []

    def gather_for_all(self, row: Row) -> None:
        """Buffer a record that goes to every gateway."""
        for attachment in self._attachments.values():
            attachment.gather_for_all(row, self._watchers.get(row.key[0], 0))

    def interest(self, hasher: KeyHasher) -> Interest | None:
        """Return the topics and gateways for which rows are extracted from a batch.

        Return None, for all rows, if a batch has fewer rows than there are topics to hash.
        """
        if len(self._watchers) > GOSSIP_ROWS_MAX:
            return None
        if self._interest is None:
            topics = np.array([hasher.topic_word(topic) for topic in self._watchers], np.uint64)
            topics.sort()
            self._interest = Interest(topics, frozenset([FOR_ALL, *self._attachments]))
        return self._interest

    def recipients_of(self, broadcasts: list[Said], *, besides: NodeId) -> dict[NodeId, list[Said]]:
        """Group broadcasts by the gateways that watch their rooms, skipping silent gateways."""
        by_gateway: dict[NodeId, list[Said]] = {}
        for broadcast in broadcasts:
            for watcher in self.watchers_of(broadcast.topic):
                if watcher.gateway != besides and watcher.silent_since is None:
                    by_gateway.setdefault(watcher.gateway, []).append(broadcast)
        return by_gateway

    def views(self) -> list[AttachedView]:
        """Return a view of each attached gateway, sorted, for operators."""
        return [
            AttachedView(gateway, attachment.silent_since)
            for gateway, attachment in sorted(self._attachments.items())
        ]

    def expire(self, now: Now) -> None:
        """Expire leases, and detach the gateways that stay silent. Their entries remain."""
        for gateway, attachment in list(self._attachments.items()):
            silent_ms = now.instant - attachment.last_message_at
            if silent_ms >= self._knobs.gateway_lease_ms + self._knobs.grace_gateway_ms:
                self.remove(gateway)
            elif silent_ms >= self._knobs.gateway_lease_ms:
                attachment.silent_since = attachment.silent_since or WallMs(now.wall - silent_ms)

    # Feeding the gateways from the store.

    def catch_up(self, attachment: AttachedGateway, context: Context) -> None:
        """Buffer what a new attachment lacks: the records for all, and its topics.

        Resumed topics are looked up in batches as segments are sent.
        """
        for row in context.store.durable.holder_rows(FOR_ALL):
            if not attachment.cursors[DURABLE].covers(row.origin, row.stamp):
                attachment.gather_for_all(row, self._watchers.get(row.key[0], 0))
        self._look_up_resumed(attachment, context)

    def follow(self, attachment: AttachedGateway, body: Operations, context: Context) -> None:
        """Change the topics that a gateway watches, and buffer what it asks for."""
        for topic in body.watch:
            self.watch(attachment, topic)
            if context.store.may_have(topic):
                attachment.gather_topic(topic, context.store.maps, NO_VECTORS)
            else:
                attachment.gather_empty(topic)
        for topic in body.unwatch:
            self.unwatch(attachment, topic)
        if body.wants_vectors:
            attachment.is_dirty = True

    def send_changes(self, context: Context) -> bool:
        """Send each gateway the next part of its buffer. Return whether more is due at once."""
        has_more = False
        for attachment in self._attachments.values():
            if attachment.is_dirty and attachment.may_send:
                self._send_changed(attachment, context)
                if attachment.stream is None:  # Otherwise room in the stream sets the pace.
                    has_more |= attachment.is_dirty
        return has_more

    def _send_changed(self, attachment: AttachedGateway, context: Context) -> None:
        if attachment.resumed_topics:
            self._look_up_resumed(attachment, context)
        changed = attachment.take_changed(context.shard, context.store.vectors)
        if attachment.stream is None:
            context.send(name_of(attachment.gateway), changed)
            return
        if attachment.is_new:
            attachment.is_new = False
            changed = msgspec.structs.replace(changed, opens=attachment.number, gives_verdicts=True)
        attachment.stream.queue(changed, is_part=attachment.is_dirty)

    def _look_up_resumed(self, attachment: AttachedGateway, context: Context) -> None:
        """Buffer the rows that the gateway lacks, for the next batch of its resumed topics.

        The gateway watches these topics only from here on. Otherwise newer changes could overtake
        the missing rows.
        """
        seen, durable_seen = attachment.cursors
        stale = context.store.is_stale(seen, context.now)
        cursors = (VersionVector() if stale else seen, durable_seen)
        for topic in attachment.take_resumed_topics():
            self.watch(attachment, topic)
            attachment.gather_topic(topic, context.store.maps, cursors, full_resync=stale)


class GatewayStreams:
    """Keeps the newest stream of each gateway, even if it has ended.

    Otherwise a retransmission could open an ended stream again, with its numbers starting over.

    With a pulse, the answer to a beat waits for its slot. If beats arrive at about that time, one
    may just make its slot and the next just miss it. So a slot answers any recent beat, even for
    the second time, and a later beat is answered at once. Otherwise the worker would seem silent.
    """

    def __init__(self, node: NodeId, knobs: Knobs) -> None:
        self._knobs = knobs
        self._pulse = Pulse(node, knobs)
        #: {gateway: (`sent` of its recent beat, when that arrived)}.
        self._beats: dict[NodeId, tuple[Instant, Instant]] = {}
        #: {gateway: (its newest stream, when its last message arrived)}.
        self._streams: dict[NodeId, tuple[Stream, Instant]] = {}

    def note_message(self, gateway: NodeId, number: int, now: Instant) -> Stream | None:
        """Return the stream that a message names, or None if a newer stream has replaced it."""
        stream, _ = self._streams.get(gateway, (None, now))
        if stream is not None and number < stream.number:
            return None
        if stream is None:
            self._forget_others(gateway, now)
        elif number > stream.number:
            stream.is_open = False
        if stream is None or number > stream.number:
            pulse_ms = self._pulse.ms_with(gateway)
            stream = Stream(gateway, number, resend_ms=self._knobs.resend_ms, pulse_ms=pulse_ms)
        self._streams[gateway] = stream, now
        return stream

    def note_size(self, workers: int, now: Now) -> bool:
        """Set the size of the zone, and return whether that changes the slots."""
        if has_changed := self._pulse.note_size(workers, now):
            for gateway, (stream, _) in self._streams.items():
                stream.set_pulse(self._pulse.ms_with(gateway))
        return has_changed

    def defers_answer(self, gateway: NodeId, beat: Beat, now: Instant) -> bool:
        """Keep a beat for the gateway's next slot, and return whether its answer can wait."""
        if not self._pulse.ms_with(gateway):
            return False
        is_on_time = gateway in self._beats
        # A beat that was overtaken, as by a detour, must not take the place of a newer one.
        self._beats[gateway] = max((beat.sent, now), self._beats.get(gateway, (beat.sent, now)))
        return is_on_time and not beat.relays

    def begin_tick(self, now: Now) -> list[tuple[NodeId, Beat]]:
        """Release the streams whose slot has come, and return the beats to answer in it.

        A beat's time is advanced by its wait, which so does not count as part of the round trip.
        """
        pulse, beats = self._pulse, list[tuple[NodeId, Beat]]()
        if not pulse.advance(now):
            return beats
        for gateway in filter(pulse.serves, self._streams):
            self._streams[gateway][0].release()
        for gateway in [one for one in self._beats if pulse.serves(one, with_beat=True)]:
            sent, arrived = self._beats[gateway]
            waited_ms = now.instant - arrived
            if waited_ms < _RECENT_BEATS * self._knobs.gateway_beat_ms:
                beats.append((gateway, Beat(0, [], Instant(sent + waited_ms))))
            else:
                del self._beats[gateway]
        return beats

    def _forget_others(self, gateway: NodeId, now: Instant) -> None:
        """Drop the streams of a gateway's other incarnations that have long been silent."""
        for other, (stream, contact) in list(self._streams.items()):
            if name_of(other) == name_of(gateway) and now - contact > self._knobs.outlasts_ms:
                stream.is_open = False
                del self._streams[other]

    def deadline(self, now: Instant) -> Instant | None:
        """Return when the next slot, retransmission or acknowledgement is due."""
        due = (
            stream.deadline()
            for stream, contact in self._streams.values()
            if stream.is_open and now - contact < self._knobs.gateway_lease_ms
        )
        return min((at for at in (*due, self._pulse.deadline) if at is not None), default=None)

    def take_segments(self, now: Instant) -> list[Send]:
        """Return the segments that are due. Nothing is retransmitted to a silent gateway."""
        return [
            Send(name_of(stream.peer), list(segments))
            for stream, contact in self._streams.values()
            if stream.is_open
            and (
                segments := stream.take_segments(
                    now, repeats=now - contact < self._knobs.gateway_lease_ms
                )
            )
        ]
