"""The machine of a worker, which runs the replicas of several shards in one process.

The worker itself decides only which shards it hosts. It routes each message to its replica, answers
the beats of gateways, and combines the messages that one event produces into one frame per node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from crdt import KeyHasher
from presence_actors.config import Knobs
from presence_actors.core.effects import (
    Dial,
    Notify,
    ReplicaEffect,
    Report,
    Send,
    WorkerEffect,
)
from presence_actors.core.events import (
    ClusterChanged,
    DeadlineReached,
    MessagesReceived,
    NoticeAnswered,
    PeerLinked,
    ReplicaEvent,
    WorkerEvent,
)
from presence_actors.core.ids import NodeId, NodeName, ShardId, ZoneId, name_of, zone_of
from presence_actors.core.instants import Instant, Now
from presence_actors.core.limits import RELAYED_BYTES_PER_SECOND_MAX
from presence_actors.core.messages import (
    Attach,
    Beat,
    BeatAck,
    Broadcasts,
    Detached,
    GossipAck,
    GossipDelta,
    GossipPromise,
    PeerMessage,
    Segment,
    ZoneReport,
)
from presence_actors.core.replica.machine import ReplicaMachine
from presence_actors.core.replica.zones import ZoneDirectory
from presence_actors.core.shared.placement import replicas_of
from presence_actors.core.shared.token_bucket import TokenBucket, size_of
from presence_actors.core.views import WorkerView, zone_lags

__all__ = ["WorkerMachine"]


class WorkerMachine:
    """Routes events to the replicas of one worker."""

    def __init__(
        self,
        node: NodeId,
        *,
        shards: int,
        replicas: int,
        knobs: Knobs,
        hasher: KeyHasher,
        first: bool,
        now: Now,
        speaks: bool = False,
    ) -> None:
        self._node = node
        #: The same in the whole cluster, because replicas exchange keys as hashes.
        self._hasher = hasher
        self._shards = shards
        self._replication = replicas
        #: Whether webhooks are enabled.
        self._notifies = speaks
        self._knobs = knobs
        self._first = first
        self._replicas: dict[ShardId, ReplicaMachine] = {}
        #: {shard: deadline of its replica}, cached so that idle replicas need not be polled.
        self._deadlines: dict[ShardId, Instant] = {}
        self._now = now
        self._cluster = ClusterChanged([])
        self._zones = ZoneDirectory(node)
        self._dialled: dict[NodeName, tuple[str, int]] = {}
        #: Limits the bandwidth of broadcasts on the link to each node.
        self._broadcast_limits: dict[NodeName, TokenBucket] = {}

    def handle(self, event: WorkerEvent, now: Now) -> list[WorkerEffect]:
        """Handle one event and return its effects, with at most one `Send` per node."""
        self._now = now
        batch = _Batch()
        match event:
            case MessagesReceived():
                self._on_messages(event, batch)
            case ClusterChanged():
                self._cluster = event
                if self._zones.note_cluster(event):
                    self._forward_reports(self._zones.reports(), self._node, batch)
                self._on_cluster(now, batch)
            case PeerLinked(node=node):
                # Newly linked nodes exchange all their zone reports.
                batch.take([Send(name_of(node), list(self._zones.reports()))])
            case NoticeAnswered(shard=shard) if shard in self._replicas:
                self._dispatch(shard, event, batch)
            case NoticeAnswered():
                pass
            case DeadlineReached():
                for shard, due in list(self._deadlines.items()):
                    if due <= now.instant:
                        self._dispatch(shard, event, batch)
        effects = batch.effects(self._has_room)
        targets = self._zones.targets
        if targets == self._dialled:
            return effects
        self._dialled = targets
        return [*effects, Dial(targets)]

    def deadline(self) -> Instant | None:
        """Return the earliest deadline of the replicas."""
        return min(self._deadlines.values(), default=None)

    def check(self) -> None:
        """Raise `InvariantBroken` if the state of a replica is inconsistent."""
        for replica in self._replicas.values():
            replica.check()

    def inspect(self) -> WorkerView:
        """Return a view of the state for operators and metrics."""
        return WorkerView(
            node=self._node,
            ready=all(replica.is_ready for replica in self._replicas.values()),
            replicas=[replica.inspect() for _, replica in sorted(self._replicas.items())],
        )

    @property
    def node(self) -> NodeId:
        """This incarnation of the worker."""
        return self._node

    @property
    def zone_reports(self) -> list[ZoneReport]:
        """The reports of other zones, to be passed to the worker's next incarnation."""
        return self._zones.reports_of_others()

    def replica(self, shard: ShardId) -> ReplicaMachine | None:
        """Return the replica of a shard, for checkers and tests to read."""
        return self._replicas.get(shard)

    def _has_room(self, to: NodeName, message: PeerMessage) -> bool:
        """Return whether a message may be sent. Only broadcasts are rate-limited."""
        if not isinstance(message, Broadcasts):
            return True
        bucket = self._broadcast_limits.get(to)
        if bucket is None:
            bucket = self._broadcast_limits[to] = TokenBucket(RELAYED_BYTES_PER_SECOND_MAX)
        return bucket.take(size_of(message.said), self._now.instant)

    def _forward_reports(self, reports: list[ZoneReport], source: NodeId, batch: _Batch) -> None:
        """Forward new zone reports to all other workers except their source."""
        for name in self._zones.neighbours(source):
            batch.take([Send(name, list(reports))])

    def _on_cluster(self, now: Now, batch: _Batch) -> None:
        event = msgspec.structs.replace(self._cluster, zones=dict(self._zones.others()))
        mine = name_of(self._node)
        if any(worker.name == mine and worker.is_late for worker in event.workers):
            self._first = False  # Other workers have already served without this one.
        for index in range(self._shards):
            shard = ShardId(index)
            if mine not in replicas_of(shard, event.workers, replicas=self._replication):
                continue
            if shard not in self._replicas:
                self._replicas[shard] = ReplicaMachine(
                    self._node,
                    shard,
                    replicas=self._replication,
                    knobs=self._knobs,
                    hasher=self._hasher,
                    first=self._first,
                    now=now,
                    speaks=self._notifies,
                )
        # Replicas that are created later must sync first.
        self._first = False
        for shard in self._replicas:
            self._dispatch(shard, event, batch)

    def _dispatch(self, shard: ShardId, event: ReplicaEvent, batch: _Batch) -> None:
        """Pass an event to one replica, and cache its new deadline."""
        replica = self._replicas[shard]
        batch.take(replica.handle(event, self._now))
        self._deadlines[shard] = replica.deadline()

    def _on_messages(self, event: MessagesReceived, batch: _Batch) -> None:
        by_shard: dict[ShardId, list[PeerMessage]] = {}
        zones = len(self._zones.reports())
        new_reports: list[ZoneReport] = []
        for message in event.messages:
            match message:
                case ZoneReport():
                    if self._zones.note_report(message):
                        new_reports.append(message)
                case Beat():
                    self._on_beat(event.sender, message, by_shard, batch)
                case (
                    GossipDelta()
                    | GossipPromise()
                    | GossipAck()
                    | Attach()
                    | Segment()
                    | Broadcasts()
                ):
                    if message.shard in self._replicas:
                        by_shard.setdefault(message.shard, []).append(message)
                    elif isinstance(message, Attach | Segment):
                        detached = Detached(message.shard, self._node, event.sender, message.number)
                        batch.take([Send(name_of(event.sender), [detached])])
                case _:
                    pass  # Meant for a gateway.
        if new_reports:
            self._forward_reports(new_reports, event.sender, batch)
            if len(self._zones.reports()) > zones:
                # The new zone may lack zones that joined after we first sent it our reports.
                batch.take([Send(name_of(event.sender), list(self._zones.reports()))])
            self._on_cluster(self._now, batch)
        for shard, messages in by_shard.items():
            self._dispatch(shard, MessagesReceived(event.sender, messages), batch)

    def _on_beat(
        self,
        sender: NodeId,
        beat: Beat,
        by_shard: dict[ShardId, list[PeerMessage]],
        batch: _Batch,
    ) -> None:
        for shard in beat.attachments:
            if shard in self._replicas:
                by_shard.setdefault(shard, []).append(beat)
        ready = [shard for shard, replica in self._replicas.items() if replica.may_serve(self._now)]
        lags: dict[ZoneId, int | None] = {}
        if self._zones.has_others:
            peers = (replica.peers(self._now) for replica in self._replicas.values())
            lags = zone_lags(zone_of(self._node), peers)
        ack = BeatAck(self._node, ready, lags, beat.sent, self._now.wall)
        batch.take([Send(name_of(sender), [ack])])


class _Batch:
    """The effects of one event: messages by destination, in order, then all other effects."""

    __slots__ = ("_messages", "_reports")

    def __init__(self) -> None:
        self._messages: dict[NodeName, list[PeerMessage]] = {}
        self._reports: list[Report | Notify] = []

    def take(self, effects: Iterable[ReplicaEffect]) -> None:
        for effect in effects:
            if isinstance(effect, Send):
                self._messages.setdefault(effect.to, []).extend(effect.messages)
            else:
                self._reports.append(effect)

    def effects(self, has_room: Callable[[NodeName, PeerMessage], bool]) -> list[WorkerEffect]:
        outgoing = {
            to: [message for message in messages if has_room(to, message)]
            for to, messages in self._messages.items()
        }
        sends = [Send(to, messages) for to, messages in outgoing.items() if messages]
        return [*sends, *self._reports]
