"""Handles `sub` and `unsub`, and resubscribes a slow reader at each of its steps.

The subscriptions of a held connection (`watchers`) are paused until it is released.
"""

from collections.abc import Iterable, Sequence
from itertools import chain

import msgspec

from crdt import VersionVector
from presence_actors.core.gateway.clients.connection import Connection, Subscription
from presence_actors.core.gateway.clients.held_rooms import HeldRooms
from presence_actors.core.gateway.clients.lifecycle import Connections
from presence_actors.core.gateway.clients.slow_readers import LagStep
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.ids import ConnectionId, Topic
from presence_actors.core.limits import DUE_AT_ONCE, SUBSCRIPTIONS_PER_CONNECTION_MAX
from presence_actors.core.shared.cursors import read_cursor
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.vocabulary import (
    CloseCode,
    Err,
    ErrorCode,
    Lag,
    Quality,
    Sub,
    Unsub,
    ViewFrame,
)


class SubscriptionRequests:
    """Subscribes each connection to what it asked for, as far as `SlowReaderPolicy` allows."""

    def __init__(self, gateway: GatewayState, connections: Connections) -> None:
        self._gateway = gateway
        self._connections = connections
        self._slow_readers = connections.slow_readers
        self._watchers = connections.watchers
        self._lists, self._groups = connections.lists, connections.groups
        self.timer = self._slow_readers.timer
        self._held_rooms = HeldRooms(gateway, self.timer)
        #: When each held connection is sent `starting` for the topics that have not had it.
        self._warn_at: LeaseTable[ConnectionId] = LeaseTable(self.timer)

    def on_sub(self, connection: Connection, message: Sub) -> None:
        """Subscribe a connection to topics, from its cursor if it has one."""
        gateway = self._gateway
        rooms, users = connection.named(message)
        groups = connection.groups_in(message)
        if err := self._limit_refusal(connection, [*rooms, *users, *groups], message.users):
            gateway.send(connection.id, msgspec.structs.replace(err, id=message.id))
            if connection.lease_ms is None:
                # An event stream cannot ask again.
                self._connections.close(connection.id, CloseCode.TOO_MANY, err.message)
            return
        cursors = read_cursor(message.cursor, message.keys)
        subscription = Subscription(message.counts, message.keys)
        gateway.accept(connection.id, message.id)
        session = self._connections.session_of(connection)
        # A client with local state for a room has a cursor, unless it is a guest or counts-only.
        may_have_state = session is not None and (
            session.family is not None or (subscription.counts_only and session.resume > 0)
        )
        before = connection.subscriptions
        for topic in rooms:
            is_new = message.cursor is None and topic not in connection.rooms and not may_have_state
            is_new |= subscription.counts_only and connection.holds_counts
            connection.rooms[topic] = subscription
            if self._slow_readers.is_paused(connection.id):
                gateway.subscriptions.pause(topic, connection.id)
                continue
            cursor = cursors.get(gateway.upstreams.of(topic).shard)
            self._subscribe(connection, topic, cursor, is_new=is_new)
        self._lists.queue(connection, users)
        if groups:
            self._groups.stop(connection, groups)
            connection.groups.update(dict.fromkeys(groups, message.windows))
            self._start_groups(connection, groups)
        self._connections.subscriptions += connection.subscriptions - before
        self._start_list(connection)

    def _start_groups(self, connection: Connection, groups: Iterable[Topic]) -> None:
        if not (
            self._slow_readers.is_paused(connection.id) or self._watchers.is_held(connection.id)
        ):
            self._groups.start(connection, groups)

    def _start_list(self, connection: Connection) -> None:
        if not connection.friends.queued or self._slow_readers.is_paused(connection.id):
            return
        if not self._watchers.is_held(connection.id):
            self._lists.start(connection)
        elif connection.id not in self._warn_at:
            until = self._gateway.after(self._gateway.knobs.snapshot_wait_ms)
            self._warn_at.renew(connection.id, until)

    def _limit_refusal(
        self, connection: Connection, topics: list[Topic], users: Sequence[str]
    ) -> Err | None:
        """Return the error if the connection or its user would watch too much."""
        quotas = self._gateway.quotas
        total = connection.subscriptions + len(topics)
        if total > SUBSCRIPTIONS_PER_CONNECTION_MAX:
            total = len({*connection.topics(), *topics})
        if total <= SUBSCRIPTIONS_PER_CONNECTION_MAX:
            return quotas.subscribe(connection.account, users, connection.credentials)
        quotas.note_refusal("connection_watched", connection.identity)
        error = f"a connection may watch {SUBSCRIPTIONS_PER_CONNECTION_MAX} topics and users"
        return Err(code=ErrorCode.TOO_MANY, message=error)

    def on_unsub(self, connection: Connection, message: Unsub) -> None:
        """Unsubscribe a connection from topics."""
        self.drop(connection, [*chain(*connection.named(message), connection.groups_in(message))])
        self._gateway.accept(connection.id, message.id)

    def drop(self, connection: Connection, topics: list[Topic]) -> None:
        """End these subscriptions."""
        before = connection.subscriptions
        self._lists.remove(connection, topics)
        self._groups.stop(connection, topics)
        for topic in topics:
            connection.groups.pop(topic, None)
            connection.rooms.pop(topic, None)
            if connection.held:
                connection.held.pop(topic, None)
            self._gateway.subscriptions.unsubscribe(topic, connection.id)
        self._connections.subscriptions += connection.subscriptions - before

    def release(self, connection_id: ConnectionId) -> None:
        """Start the subscriptions of a connection that was held, if it is still open."""
        self._warn_at.release(connection_id)
        connection = self._connections.by_id.get(connection_id)
        if connection is None:
            return
        held, connection.held = connection.held or {}, None
        for topic in connection.rooms:
            cursor, is_new = held.get(topic, (None, False))
            if not self._slow_readers.is_paused(connection_id):
                self._subscribe(connection, topic, cursor, is_new=is_new)
        self._start_list(connection)
        self._start_groups(connection, connection.groups)

    def resubscribe(self, connection_id: ConnectionId) -> None:
        """Send a client all its topics again, from the start."""
        if not self._slow_readers.is_paused(connection_id):
            connection = self._connections.by_id[connection_id]
            for topic in connection.rooms:
                self._subscribe(connection, topic, None)
            self._lists.pause(connection)
            self._start_list(connection)
            self._groups.stop(connection, connection.groups)
            self._start_groups(connection, connection.groups)

    def on_lagging(self, connection_id: ConnectionId) -> None:
        """Pause the subscriptions of a client that has fallen behind, or close it."""
        connection = self._connections.by_id.get(connection_id)
        if connection is None:
            return
        if not self._slow_readers.note_lag(connection_id, self._gateway.now.instant):
            self._connections.close(
                connection_id, CloseCode.TOO_SLOW, "too slow to read even counts"
            )
            return
        for topic in connection.rooms:
            self._gateway.subscriptions.pause(topic, connection_id)
        self._lists.pause(connection)
        self._groups.stop(connection, connection.groups)

    def on_caught_up(self, connection_id: ConnectionId) -> None:
        """Resume the subscriptions of a client that has read its backlog."""
        connection = self._connections.by_id.get(connection_id)
        if connection is None:
            return
        found = self._slow_readers.note_caught_up(
            connection_id, self._gateway.now.instant, supports_counts=connection.supports_counts
        )
        if found is not None:
            self._take_step(connection_id, *found)
        else:
            self._start_list(connection)
            self._start_groups(connection, connection.groups)

    def run_due(self) -> None:
        """Close, restore or refresh the slow readers that are due."""
        now = self._gateway.now
        for connection_id in self._slow_readers.take_lost(now.instant):
            self._connections.close(connection_id, CloseCode.TOO_SLOW, "too slow to read")
        for connection_id in self._slow_readers.take_recovered(now.instant):
            self._take_step(connection_id, LagStep.WHOLE, 0)
        for connection_id in self._slow_readers.take_due_snapshots(now.instant):
            if not self._watchers.is_held(connection_id):
                for topic in self._connections.by_id[connection_id].rooms:
                    self._gateway.subscriptions.refresh_paused(topic, connection_id)
        for connection_id in self._warn_at.take_expired(now.instant, at_most=DUE_AT_ONCE):
            if self._watchers.is_held(connection_id):
                self._warn(connection_id)
        self._held_rooms.run_due(self._connections.by_id)

    def _warn(self, connection_id: ConnectionId) -> None:
        """Send a held connection what it would get for topics that have not loaded."""
        connection = self._connections.by_id[connection_id]
        for view in map(self._gateway.subscriptions.want_room, connection.rooms):
            if connection_id not in view.subscribers.warned:
                view.subscribers.warned[connection_id] = None
                frame = ViewFrame(scope=view.name, quality=Quality.STARTING)
                self._gateway.send(connection_id, frame)
        self._lists.warn(connection)

    def _take_step(self, connection_id: ConnectionId, step: LagStep, behind_ms: int) -> None:
        """Send the `lag` frame, and resubscribe the client to all its topics at the new step."""
        self._gateway.send(connection_id, Lag(step=step, behind_ms=behind_ms))
        self.resubscribe(connection_id)

    def _subscribe(
        self,
        connection: Connection,
        topic: Topic,
        cursor: VersionVector | None,
        *,
        is_new: bool = False,
    ) -> None:
        """Subscribe as requested, or with only counts or snapshots for a slow reader."""
        gateway = self._gateway
        if self._watchers.is_held(connection.id):
            connection.held = connection.held or {}
            connection.held[topic] = cursor, is_new
            gateway.subscriptions.pause(topic, connection.id)
            if cursor and not connection.rooms[topic].counts_only:
                self._held_rooms.add(connection.id, topic)
            if cursor and self._watchers.is_held_for_long(connection.id):
                self._warn_at.renew(connection.id, gateway.now.instant)
            elif connection.id not in self._warn_at:
                self._warn_at.renew(connection.id, gateway.after(gateway.knobs.snapshot_wait_ms))
            return
        subscription = connection.rooms[topic]
        is_counting = self._slow_readers.is_counting(connection.id)
        gateway.subscriptions.subscribe(
            topic,
            connection.id,
            cursor,
            counts=subscription.counts or is_counting,
            once=self._slow_readers.is_sparse(connection.id),
            keys=None if is_counting else subscription.keys,
            is_new=is_new,
        )
