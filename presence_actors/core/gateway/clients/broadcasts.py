"""Delivers broadcasts to the current listeners of a room, and never stores them.

The gateway delivers a broadcast to its own listeners at once. It batches the broadcasts of a shard
until its next tick and sends them to the attached replica. The replica forwards them to its other
gateways that watch the room, and to its peers, which forward them to their gateways.

Broadcasts use the interest and the links of presence, but have no sequence numbers,
acknowledgements or retries. A listener misses a broadcast if it reads too slowly, or if it is
behind a partition, a full link or a shard without a replica.

A sender gets `ok` as soon as the gateway accepts the broadcast. A listener gets `ok` once the
gateway watches the room at the replica, and from then on receives broadcasts from all gateways.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

import msgspec

from presence_actors.config import Knobs
from presence_actors.core.effects import Deliver, GatewayEffect, PassOn
from presence_actors.core.events import BroadcastPosted
from presence_actors.core.gateway.access.quotas import UserQuotas
from presence_actors.core.gateway.clients.connection import Connection
from presence_actors.core.gateway.clients.slow_readers import SlowReaderPolicy
from presence_actors.core.gateway.clients.watchers import Watchers
from presence_actors.core.gateway.topics.subscriptions import Subscriptions
from presence_actors.core.gateway.upstream.failover import Upstreams
from presence_actors.core.ids import ConnectionId, NodeId, NodeName, ShardId, Topic
from presence_actors.core.instants import Instant, Now
from presence_actors.core.limits import (
    BROADCAST_BYTES_PER_SECOND_MAX,
    BROADCASTS_PER_SECOND_MAX,
    RELAYED_BYTES_PER_SECOND_MAX,
    SUBSCRIPTIONS_PER_CONNECTION_MAX,
)
from presence_actors.core.messages import Broadcasts, Said
from presence_actors.core.shared.rate_limits import TokenBucket, size_of
from presence_actors.core.vocabulary import Broadcast, Err, ErrorCode, Listen, Ok, Unlisten

__all__ = ["Broadcaster"]

_RETRY_MS = 1_000


class _Quota:
    """The broadcast rate limits of one client."""

    __slots__ = ("bytes", "count")

    def __init__(self) -> None:
        self.count = TokenBucket(BROADCASTS_PER_SECOND_MAX)
        self.bytes = TokenBucket(BROADCAST_BYTES_PER_SECOND_MAX)


class Broadcaster:
    """Rate-limits broadcasts, delivers them to listeners, and batches them for other gateways.

    Args:
        upstreams: Carries broadcasts to other gateways.
        subscriptions: Stores the listeners, and watches their rooms at the replicas.
        slow_readers: Identifies paused clients, which receive no broadcasts.
        watchers: Decides which senders a listener may hear.
        user_quotas: Limits the broadcasts of all connections of a user.
        knobs: The batching delay, and how long a `listen` waits for its room.
    """

    def __init__(
        self,
        upstreams: Upstreams,
        subscriptions: Subscriptions,
        slow_readers: SlowReaderPolicy,
        watchers: Watchers,
        user_quotas: UserQuotas,
        knobs: Knobs,
    ) -> None:
        self._upstreams = upstreams
        self._subscriptions = subscriptions
        self._slow_readers = slow_readers
        self._watchers = watchers
        self._user_quotas = user_quotas
        self._knobs = knobs
        self._quotas: dict[ConnectionId, _Quota] = {}
        self._outbound_quota = TokenBucket(RELAYED_BYTES_PER_SECOND_MAX)
        self._batches: dict[ShardId, list[Said]] = {}
        #: Unanswered `listen` requests, each with its id and deadline.
        self._waiting: dict[tuple[ConnectionId, Topic], tuple[int | str, Instant]] = {}
        #: The number of broadcasts by outcome.
        self.counts: Counter[str] = Counter()

    # Requests from clients.

    def on_frame(
        self,
        connection_id: ConnectionId,
        connection: Connection,
        message: Listen | Unlisten | Broadcast,
        now: Now,
    ) -> list[GatewayEffect]:
        """Handle a `listen`, `unlisten` or `broadcast` frame."""
        topic = Topic(f"{connection.identity.namespace}/{message.topic}")
        match message:
            case Listen():
                return self._listen(connection_id, connection, topic, message, now)
            case Unlisten():
                connection.listening.pop(topic, None)
                self._waiting.pop((connection_id, topic), None)
                self._unlisten(topic, connection_id, now)
                return []
            case Broadcast():
                return self._broadcast(
                    connection_id,
                    connection,
                    _to_broadcast(topic, message, connection.identity.user),
                    message,
                    now,
                )

    def post(self, event: BroadcastPosted, now: Now) -> list[GatewayEffect]:
        """Deliver broadcasts that were posted over HTTP."""
        effects: list[GatewayEffect] = []
        for message in event.broadcasts:
            topic = Topic(f"{event.namespace}/{message.topic}")
            broadcast = _to_broadcast(topic, message, event.sender)
            self.counts["said"] += 1
            effects += self._fan_out(broadcast, exclude=None, now=now)
        return effects

    def forget(self, connection_id: ConnectionId, connection: Connection, now: Now) -> None:
        """Remove a closed connection."""
        self._quotas.pop(connection_id, None)
        for topic in connection.listening:
            self._waiting.pop((connection_id, topic), None)
            self._unlisten(topic, connection_id, now)

    def _listen(
        self,
        connection_id: ConnectionId,
        connection: Connection,
        topic: Topic,
        message: Listen,
        now: Now,
    ) -> list[GatewayEffect]:
        is_new = topic not in connection.listening
        if is_new and len(connection.listening) >= SUBSCRIPTIONS_PER_CONNECTION_MAX:
            error = f"a connection may listen in {SUBSCRIPTIONS_PER_CONNECTION_MAX} rooms"
            err = Err(code=ErrorCode.TOO_MANY, message=error, id=message.id)
            return [Deliver([connection_id], err)]
        connection.listening[topic] = None
        view = self._subscriptions.want_room(topic)
        view.subscribers.listeners[connection_id] = None
        if message.id is None:
            return []
        if view.loaded and not self._watchers.is_held(connection_id):
            return [Deliver([connection_id], Ok(id=message.id))]
        until = Instant(now.instant + self._knobs.snapshot_wait_ms)
        self._waiting[connection_id, topic] = (message.id, until)
        return []

    def _unlisten(self, topic: Topic, connection_id: ConnectionId, now: Now) -> None:
        view = self._subscriptions.room(topic)
        if view is not None:
            view.subscribers.listeners.pop(connection_id, None)
            self._subscriptions.settle(view, now)

    def _broadcast(
        self,
        connection_id: ConnectionId,
        connection: Connection,
        broadcast: Said,
        message: Broadcast,
        now: Now,
    ) -> list[GatewayEffect]:
        err = self._rate_refusal(connection_id, connection, size_of([broadcast]), now.instant)
        self.counts["said" if err is None else "refused"] += 1
        if err is not None:
            err = msgspec.structs.replace(err, id=message.id)
            return [] if message.id is None else [Deliver([connection_id], err)]
        effects = self._fan_out(broadcast, exclude=None if message.echo else connection_id, now=now)
        if message.id is not None:
            effects.append(Deliver([connection_id], Ok(id=message.id)))
        return effects

    def _rate_refusal(
        self, connection_id: ConnectionId, connection: Connection, size: int, now: Instant
    ) -> Err | None:
        """Count a broadcast. Return the error if the connection or its user sends too much."""
        quota = self._quotas.get(connection_id)
        if quota is None:
            quota = self._quotas[connection_id] = _Quota()
        if quota.count.take(1, now) and quota.bytes.take(size, now):
            return self._user_quotas.broadcast(connection.account, size, now)
        self._user_quotas.note_refusal("connection_broadcasts", connection.identity)
        error = (
            f"a client may send {BROADCASTS_PER_SECOND_MAX} broadcasts a second, with "
            f"{BROADCAST_BYTES_PER_SECOND_MAX} bytes in total; this one was dropped"
        )
        return Err(code=ErrorCode.RATE_LIMITED, message=error, retry_after_ms=_RETRY_MS)

    # Delivery.

    def _fan_out(
        self, broadcast: Said, *, exclude: ConnectionId | None, now: Now
    ) -> list[GatewayEffect]:
        upstream = self._upstreams.of(broadcast.topic)
        if upstream.attached and self._outbound_quota.take(size_of([broadcast]), now.instant):
            self._batches.setdefault(upstream.shard, []).append(broadcast)
        else:
            self.counts["kept_here"] += 1
        return self._deliver([broadcast], exclude=exclude)

    def receive(self, sender: NodeId, message: Broadcasts) -> list[GatewayEffect]:
        """Deliver the broadcasts of other gateways, if they come from the attached replica."""
        upstream = self._upstreams.at(message.shard)
        if upstream is None or not upstream.attached or upstream.node != sender:
            return []
        self.counts["heard"] += len(message.said)
        return self._deliver(message.said, exclude=None)

    def _deliver(
        self, batch: Iterable[Said], *, exclude: ConnectionId | None
    ) -> list[GatewayEffect]:
        effects: list[GatewayEffect] = []
        for broadcast in batch:
            view = self._subscriptions.room(broadcast.topic)
            recipients = [
                listener
                for listener in (() if view is None else view.subscribers.listeners)
                if listener != exclude
                and not self._slow_readers.is_paused(listener)
                and self._watchers.may_hear(listener, broadcast.sender)
            ]
            if recipients:
                effects.append(PassOn(recipients, broadcast))
        return effects

    # Deadlines.

    def deadline(self) -> Instant | None:
        """Return when the next `listen` stops waiting."""
        return min(until for _, until in self._waiting.values()) if self._waiting else None

    def take_answers(self, now: Now) -> list[GatewayEffect]:
        """Answer each `listen` once its room has loaded or its deadline has passed."""
        answers: list[GatewayEffect] = []
        for (connection_id, topic), (request, until) in list(self._waiting.items()):
            view = self._subscriptions.room(topic)
            is_loaded = view is not None and view.loaded
            if (is_loaded and not self._watchers.is_held(connection_id)) or now.instant >= until:
                del self._waiting[connection_id, topic]
                answers.append(Deliver([connection_id], Ok(id=request)))
        return answers

    def take(self) -> Iterator[tuple[NodeName, Broadcasts]]:
        """Yield the broadcasts since the last tick, with the worker of each shard."""
        batches, self._batches = self._batches, {}
        for shard, batch in batches.items():
            upstream = self._upstreams.at(shard)
            if upstream is not None and upstream.attached and upstream.worker is not None:
                yield upstream.worker, Broadcasts(shard, batch)


def _to_broadcast(topic: Topic, message: Broadcast, sender: str | None) -> Said:
    return Said(topic, message.event, message.payload, message.binary, sender, message.whole)
