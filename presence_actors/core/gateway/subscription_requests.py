"""Handles `sub` and `unsub`, and resubscribes a slow reader at each of its steps."""

from __future__ import annotations

from crdt import VersionVector
from presence_actors.core.gateway.connection_state import Connection, Subscription
from presence_actors.core.gateway.connections import Connections
from presence_actors.core.gateway.event_context import EventContext
from presence_actors.core.gateway.slow_reader_policy import LagStep, SlowReaderPolicy
from presence_actors.core.gateway.subscriptions import Subscriptions
from presence_actors.core.gateway.upstreams import Upstreams
from presence_actors.core.ids import ConnectionId, Topic
from presence_actors.core.limits import (
    SUBSCRIPTIONS_PER_CONNECTION_MAX,
)
from presence_actors.core.shared.cursors import read_cursor
from presence_actors.core.vocabulary import (
    CloseCode,
    ErrorCode,
    Lag,
    Sub,
    Unsub,
)

__all__ = ["SubscriptionRequests"]


class SubscriptionRequests:
    """Subscribes each connection to what it asked for, as far as `SlowReaderPolicy` allows."""

    def __init__(
        self,
        context: EventContext,
        *,
        connections: Connections,
        subscriptions: Subscriptions,
        slow_readers: SlowReaderPolicy,
        upstreams: Upstreams,
    ) -> None:
        self._context = context
        self._connections = connections
        self._subscriptions = subscriptions
        self._slow_readers = slow_readers
        self._upstreams = upstreams

    def on_sub(self, connection_id: ConnectionId, connection: Connection, message: Sub) -> None:
        """Subscribe a connection to topics, from its cursor if it has one."""
        topics = connection.named(message)
        fresh = sum(topic not in connection.topics for topic in topics)
        if len(connection.topics) + fresh > SUBSCRIPTIONS_PER_CONNECTION_MAX:
            error = f"a connection may watch {SUBSCRIPTIONS_PER_CONNECTION_MAX} topics and users"
            self._context.refuse(connection_id, message.id, ErrorCode.TOO_MANY, error)
            return
        cursors = read_cursor(message.cursor, message.keys)
        subscription = Subscription(message.counts, message.keys)
        self._context.accept(connection_id, message.id, None)
        session = self._connections.session_of(connection)
        # A client with local state for a room has a cursor, unless it is a guest or counts-only.
        may_have_state = session is not None and (
            session.family is not None or (subscription.counts and session.resume > 0)
        )
        for topic in topics:
            is_new = (
                message.cursor is None and topic not in connection.topics and not may_have_state
            )
            connection.topics[topic] = subscription
            if self._slow_readers.is_paused(connection_id):
                self._subscriptions.pause(topic, connection_id)
                continue
            cursor = cursors.get(self._upstreams.of(topic).shard)
            self._subscribe(topic, connection_id, cursor, subscription, is_new=is_new)

    def on_unsub(self, connection_id: ConnectionId, connection: Connection, message: Unsub) -> None:
        """Unsubscribe a connection from topics."""
        for topic in connection.named(message):
            connection.topics.pop(topic, None)
            self._subscriptions.unsubscribe(topic, connection_id, self._context.now)
        self._context.accept(connection_id, message.id, None)

    def on_lagging(self, connection_id: ConnectionId) -> None:
        """Pause the subscriptions of a client that has fallen behind, or close it."""
        connection = self._connections.by_id.get(connection_id)
        if connection is None:
            return
        if not self._slow_readers.note_lag(connection_id, self._context.now.instant):
            self._connections.close(
                connection_id, CloseCode.TOO_SLOW, "too slow to read even counts"
            )
            return
        for topic in connection.topics:
            self._subscriptions.pause(topic, connection_id)

    def on_caught_up(self, connection_id: ConnectionId) -> None:
        """Resume the subscriptions of a client that has read its backlog."""
        connection = self._connections.by_id.get(connection_id)
        if connection is None:
            return
        found = self._slow_readers.note_caught_up(
            connection_id, self._context.now.instant, supports_counts=connection.supports_counts
        )
        if found is not None:
            self._take_step(connection_id, *found)

    def run_due(self) -> None:
        """Close, restore or refresh the slow readers that are due."""
        now = self._context.now
        for connection_id in self._slow_readers.take_lost(now.instant):
            self._connections.close(connection_id, CloseCode.TOO_SLOW, "too slow to read")
        for connection_id in self._slow_readers.take_recovered(now.instant):
            self._take_step(connection_id, LagStep.WHOLE, 0)
        for connection_id in self._slow_readers.take_due_snapshots(now.instant):
            for topic in self._connections.by_id[connection_id].topics:
                self._subscriptions.refresh_paused(topic, connection_id, now)

    def _take_step(self, connection_id: ConnectionId, step: LagStep, behind_ms: int) -> None:
        """Send the `lag` frame, and resubscribe the client to all its topics at the new step."""
        self._context.send(connection_id, Lag(step=step, behind_ms=behind_ms))
        for topic, subscription in self._connections.by_id[connection_id].topics.items():
            self._subscribe(topic, connection_id, None, subscription)

    def _subscribe(
        self,
        topic: Topic,
        connection_id: ConnectionId,
        cursor: VersionVector | None,
        subscription: Subscription,
        *,
        is_new: bool = False,
    ) -> None:
        """Subscribe as requested, or with only counts or snapshots for a slow reader."""
        counts = subscription.counts or self._slow_readers.is_counting(connection_id)
        self._subscriptions.subscribe(
            topic,
            connection_id,
            cursor,
            self._context.now,
            counts=counts,
            once=self._slow_readers.is_sparse(connection_id),
            keys=None if counts else subscription.keys,
            is_new=is_new,
        )
