"""From one change to the gateways that care.

Interest is registered per topic and gateway, never per subscriber. Each attachment gathers the rows
that changed in its topics, only the newest version of each, for `flush_ms`; a full window gathers
on. So a gateway that is slow or away costs at most the rows of its topics, and hears the net.

Much goes out in parts, between which both sides have their turn for others: changes first, then
topics that the gateway has just asked for, the small ones before the rest of a large one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

import numpy as np

from crdt import Key, KeyHasher, LWWMap, Row, Rows, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.ids import NodeId, ShardId, Topic
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.limits import ROWS_PER_SEGMENT_MAX, TOPICS_PER_SEGMENT_MAX
from presence_actors.core.messages import (
    DURABLE,
    PRESENCE,
    Changed,
    GatewayReport,
    Operations,
    Reach,
    Said,
    Segment,
)
from presence_actors.core.replica.gateway_liveness import GatewayIncarnations
from presence_actors.core.replica.merge_result import Interest
from presence_actors.core.shared.outbox import Outbox
from presence_actors.core.shared.reliable_stream import ReceiveStream, SendStream
from presence_actors.core.values import FOR_ALL

__all__ = ["AttachedGateway", "AttachedGateways", "TopicWatchers"]

_Gathered = tuple[Outbox, Outbox]
_NO_VECTORS: Final = (VersionVector(), VersionVector())


class AttachedGateway:
    """One gateway attached to one replica: its lease, its set of entries, its stream."""

    __slots__ = (
        "_asked",
        "_defeats",
        "_due",
        "_full_resync",
        "_goes_on",
        "_gone",
        "_loaded",
        "_opening",
        "_pending",
        "_reach",
        "cursors",
        "gateway",
        "incoming",
        "keys",
        "last_message_at",
        "number",
        "outgoing",
        "resumed_topics",
        "silent_at",
        "silent_since",
        "superseded",
        "topics",
        "whole",
    )

    def __init__(self, gateway: NodeId, number: int, last_message_at: Instant) -> None:
        self.gateway = gateway
        self.number = number
        self.last_message_at = last_message_at
        #: When its lease ran out and the wall time it was last heard; None while it beats.
        self.silent_at: Instant | None = None
        self.silent_since: WallMs | None = None
        #: {key}: the live entries that the gateway holds here, and whether these are all of them.
        self.keys: dict[Key, None] = {}
        self.whole = True
        #: What beat entries that the gateway gave up: where we still have one, it has not ended.
        self.superseded: dict[Key, Row] = {}
        self.topics: dict[Topic, None] = {}
        #: Topics that it knew when it came, up to these cursors, and that we have not looked at.
        self.resumed_topics: dict[Topic, None] = {}
        self.cursors = _NO_VECTORS
        self.incoming = ReceiveStream()
        self.outgoing: SendStream[Operations | Changed] = SendStream()
        #: Per map: the newest version of each row that is to be told.
        self._pending: _Gathered = (Outbox(), Outbox())
        #: {topic that the gateway knows nothing of yet: its rows, per map}.
        self._opening: dict[Topic, _Gathered] = {}
        self._defeats: dict[Key, Row] = {}
        self._loaded: dict[Topic, None] = {}
        #: Loaded topics of which all that the gateway had before counts no more.
        self._full_resync: dict[Topic, None] = {}
        #: Live rows that were forgotten without an end.
        self._gone: dict[Key, Row] = {}
        self._reach: Reach | None = None
        self._asked = False
        self._due: Instant | None = None
        #: Whether the last segment had no room for all that was due.
        self._goes_on = False

    # Its lease.

    def renew(self, now: Now) -> None:
        """The gateway was heard."""
        self.last_message_at = now.instant
        self.silent_at = self.silent_since = None

    def note_silence(self, now: Now, *, lease_ms: int) -> None:
        """The lease runs out if the gateway has been silent for too long."""
        silence = now.instant - self.last_message_at
        if self.silent_at is None and silence >= lease_ms:
            self.silent_at = Instant(self.last_message_at + lease_ms)
            self.silent_since = WallMs(now.wall - silence)

    # What is to be told.

    def gather(self, which: int, row: Row, due: Instant) -> None:
        """A row changed in a topic of this gateway."""
        opening = self._opening.get(Topic(row.key[0])) if self._opening else None
        if opening is not None:
            # A choice that is for all gateways may wait there, and no row may come twice.
            self._pending[which].discard(row.key)
        (opening or self._pending)[which].put(row)
        self._want(due)

    def gather_defeat(self, row: Row, due: Instant) -> None:
        """This row beat one that the gateway holds."""
        self._defeats[row.key] = row
        self._want(due)

    def gather_gone(self, row: Row, due: Instant) -> None:
        """A row of a topic of this gateway was forgotten without an end."""
        opening = self._opening.get(Topic(row.key[0]))
        (opening or self._pending)[PRESENCE].discard(row.key)
        self._gone[row.key] = row
        self._want(due)

    def gather_topic(
        self,
        topic: Topic,
        maps: tuple[LWWMap, LWWMap],
        cursors: tuple[VersionVector, VersionVector],
        due: Instant,
        *,
        full_resync: bool = False,
    ) -> None:
        """What the gateway lacks of a topic, and that it is complete then.

        With `anew` all that it had before counts no more: it may have missed ends that nobody
        remembers.
        """
        if full_resync:
            self._full_resync[topic] = None
        if full_resync or any(cursors):
            self._loaded[topic] = None
        else:
            self._opening[topic] = (Outbox(), Outbox())
        for which in (PRESENCE, DURABLE):
            for row in maps[which].topic_rows(topic, beyond=cursors[which]):
                self.gather(which, row, due)
        self._want(due)

    def take_resumed_topics(self) -> list[Topic]:
        """Some of the topics that it knew when it came, to be looked at now."""
        taken = list(islice(self.resumed_topics, TOPICS_PER_SEGMENT_MAX))
        for topic in taken:
            del self.resumed_topics[topic]
        return taken

    def wants_resumed_topics(self, now: Instant) -> bool:
        """Whether there are more of these, and a segment has room for them now."""
        return (
            bool(self.resumed_topics)
            and self._due is not None
            and now >= self._due
            and self._may_send
        )

    def gather_seen(self, due: Instant) -> None:
        """What the replica has seen, which goes with everything."""
        self._asked = True
        self._want(due)

    def gather_reach(self, reach: Reach, due: Instant) -> None:
        """Other origins or holders can be heard than before."""
        self._reach = reach
        self._want(due)

    def _want(self, due: Instant) -> None:
        if self._due is None:
            self._due = due

    # Telling it.

    @property
    def _may_send(self) -> bool:
        return self.outgoing.has_turn if self._goes_on else not self.outgoing.is_full

    def deadline(self) -> Instant | None:
        """When something is due: a flush, or a repetition."""
        due = self._due
        repeat = None if self.silent_at is not None else self.outgoing.deadline()
        if due is None or not (self._may_send or self.incoming.owes_acknowledgement):
            return repeat
        return due if repeat is None or due < repeat else repeat

    def want_acknowledgement(self, due: Instant) -> None:
        """Something came in: answer by `due`, with or without news."""
        self._want(due)

    def take_segments(
        self,
        shard: ShardId,
        sender: NodeId,
        vectors: tuple[VersionVector, VersionVector],
        now: Instant,
        *,
        repeat_ms: int,
    ) -> list[Segment]:
        """What to send now."""
        repeat_at = Instant(now + repeat_ms)
        segments: list[Segment] = []
        if self.silent_at is None:
            segments = [
                self._segment(shard, sender, sequence, body)
                for sequence, body in self.outgoing.take_due(now, repeat_at=repeat_at)
            ]
        if self._due is None or now < self._due:
            return segments
        if not self._may_send or not self._has_news():
            if self.incoming.owes_acknowledgement:
                segments.append(self._segment(shard, sender, self.outgoing.last, None))
            if not self._has_news():
                self._due = None
            return segments
        body = self._take_part(vectors)
        self._goes_on = body.more or bool(self._opening)
        self._due = now if self._goes_on else None
        sequence = self.outgoing.push(body, repeat_at=repeat_at)
        segments.append(self._segment(shard, sender, sequence, body))
        return segments

    def _take_part(self, vectors: tuple[VersionVector, VersionVector]) -> Changed:
        """What goes next. What holds for all that was told goes with the last part."""
        rows = self._pending[PRESENCE].take(ROWS_PER_SEGMENT_MAX)
        durable = self._pending[DURABLE].take(ROWS_PER_SEGMENT_MAX)
        rest = any(self._pending)
        more = rest or bool(self.resumed_topics)
        opened = self._take_opening(rows, durable)
        defeats, self._defeats, self._asked = self._defeats, {}, False
        body = Changed(
            rows=Rows.of(rows),
            durable=Rows.of(durable),
            vectors=vectors,
            loaded=opened if rest else [*self._loaded, *opened],
            superseding=Rows.of(defeats.values()),
            reach=None if more else self._reach,
            gone=Rows.of(() if more else self._gone.values()),
            full_resync=[] if rest else list(self._full_resync),
            more=more,
        )
        if not rest:
            self._loaded, self._full_resync = {}, {}
        if not more:
            self._gone, self._reach = {}, None
        return body

    def _take_opening(self, rows: list[Row], durable: list[Row]) -> list[Topic]:
        """Adds rows of topics that were asked for; those that are complete by that."""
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
            durable += records.take(ROWS_PER_SEGMENT_MAX - len(durable))
        return opened

    def _has_news(self) -> bool:
        return bool(
            any(self._pending)
            or self._opening
            or self.resumed_topics
            or self._defeats
            or self._loaded
            or self._gone
            or self._reach is not None
            or self._asked
        )

    def _segment(
        self, shard: ShardId, sender: NodeId, sequence: int, body: Operations | Changed | None
    ) -> Segment:
        ack = self.incoming.take_acknowledgement()
        return Segment(shard, sender, self.gateway, self.number, sequence, ack, body)


class TopicWatchers:
    """{topic: gateways that watch it}, in the order in which they came."""

    __slots__ = ("_watchers",)

    def __init__(self) -> None:
        self._watchers: dict[Topic, dict[NodeId, None]] = {}

    def __len__(self) -> int:
        return len(self._watchers)

    def add(self, topic: Topic, gateway: NodeId) -> None:
        """The gateway wants to hear of the topic."""
        self._watchers.setdefault(topic, {})[gateway] = None

    def discard(self, topic: Topic, gateway: NodeId) -> None:
        """It no longer does."""
        watchers = self._watchers.get(topic)
        if watchers is not None:
            watchers.pop(gateway, None)
            if not watchers:
                del self._watchers[topic]

    def __iter__(self) -> Iterator[Topic]:
        return iter(self._watchers)

    def of(self, topic: str) -> list[NodeId]:
        """Who wants to hear of it."""
        return list(self._watchers.get(Topic(topic), ()))


class AttachedGateways:
    """All gateways attached to one replica: who beats, who watches what, who has a newer life."""

    def __init__(self, knobs: Knobs) -> None:
        self._knobs = knobs
        self._attachments: dict[NodeId, AttachedGateway] = {}
        self._watchers = TopicWatchers()
        self._lives = GatewayIncarnations()
        #: What `audience` said last, until somebody comes, goes, watches or forgets.
        self._interest: Interest | None = None

    def __iter__(self) -> Iterator[AttachedGateway]:
        return iter(list(self._attachments.values()))

    def get(self, gateway: str) -> AttachedGateway | None:
        """The attachment of this life of a gateway."""
        return self._attachments.get(NodeId(gateway))

    @property
    def are_whole(self) -> bool:
        """Whether all that can be heard have told everything that they hold."""
        return all(
            attachment.whole or attachment.silent_at is not None
            for attachment in self._attachments.values()
        )

    @property
    def topics_watched(self) -> int:
        """How many topics somebody watches."""
        return len(self._watchers)

    def note_incarnation(self, gateway: NodeId, now: Now) -> None:
        """A life of a gateway was heard of."""
        self._lives.note(gateway, now.instant)

    def is_dead(self, gateway: NodeId, now: Now, *, for_ms: int = 0) -> bool:
        """Whether a newer life of the same gateway was heard of so long ago."""
        died = self._lives.died(gateway)
        return died is not None and now.instant - died >= for_ms

    def add(self, gateway: NodeId, number: int, now: Now) -> AttachedGateway:
        """A new attachment, in the place of an older one of the same life."""
        self.remove(gateway)
        attachment = AttachedGateway(gateway, number, now.instant)
        self._interest = None
        self._attachments[gateway] = attachment
        return attachment

    def remove(self, gateway: NodeId) -> None:
        """The attachment is over."""
        attachment = self._attachments.pop(gateway, None)
        if attachment is not None:
            self._interest = None
            for topic in attachment.topics:
                self._watchers.discard(topic, gateway)

    def watch(self, attachment: AttachedGateway, topic: Topic) -> None:
        """The gateway wants to hear of the topic."""
        self._interest = None
        self._watchers.add(topic, attachment.gateway)
        attachment.topics[topic] = None

    def unwatch(self, attachment: AttachedGateway, topic: Topic) -> None:
        """It no longer does."""
        self._interest = None
        attachment.resumed_topics.pop(topic, None)
        self._watchers.discard(topic, attachment.gateway)
        attachment.topics.pop(topic, None)

    def watchers_of(self, topic: str) -> list[AttachedGateway]:
        """Who wants to hear of the topic."""
        return [self._attachments[gateway] for gateway in self._watchers.of(topic)]

    def interest(self, hasher: KeyHasher) -> Interest:
        """For whom rows are picked out of a batch."""
        if self._interest is None:
            topics = np.array([hasher.topic_word(topic) for topic in self._watchers], np.uint64)
            topics.sort()
            self._interest = Interest(topics, frozenset([FOR_ALL, *self._attachments]))
        return self._interest

    def recipients_of(self, said: list[Said], *, besides: NodeId) -> dict[NodeId, list[Said]]:
        """To which gateways what is said in rooms goes, but for those that are silent."""
        heard: dict[NodeId, list[Said]] = {}
        for one in said:
            for watcher in self.watchers_of(one.topic):
                if watcher.gateway != besides and watcher.silent_at is None:
                    heard.setdefault(watcher.gateway, []).append(one)
        return heard

    def reports(self) -> list[GatewayReport]:
        """What we know of our gateways, for the other replicas, sorted."""
        return [
            GatewayReport(gateway, attachment.silent_since)
            for gateway, attachment in sorted(self._attachments.items())
        ]

    def take_given_up(self, now: Now, *, lives: Callable[[NodeId], bool]) -> list[NodeId]:
        """Leases run out here; the gateways whose entries end now are no longer attached.

        A silent gateway has `grace_gateway_ms` if a newer life of it was heard of, else
        `unreachable_ms_max`, from the end of its lease.

        Args:
            now: The time.
            lives: Whether a gateway has gone on at another replica, with entries that are still
                ours here: its time begins anew.
        """
        given_up: list[NodeId] = []
        for gateway, attachment in list(self._attachments.items()):
            attachment.note_silence(now, lease_ms=self._knobs.gateway_lease_ms)
            if attachment.silent_at is None:
                continue
            dead = self.is_dead(gateway, now)
            span = self._knobs.grace_gateway_ms if dead else self._knobs.unreachable_ms_max
            if now.instant - attachment.silent_at < span:
                continue
            if not dead and lives(gateway):
                attachment.silent_at = now.instant
            else:
                self.remove(gateway)
                given_up.append(gateway)
        return given_up
