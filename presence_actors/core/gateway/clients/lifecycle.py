"""Opens, closes and drains client connections."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final

from presence_actors.core.effects import CloseClient
from presence_actors.core.explanation import Cause
from presence_actors.core.gateway.access.quotas import UserQuotas
from presence_actors.core.gateway.clients.broadcasts import Broadcaster
from presence_actors.core.gateway.clients.connection import Connection, Heartbeats
from presence_actors.core.gateway.clients.friend_lists import Doubts, FriendLists
from presence_actors.core.gateway.clients.slow_readers import SlowReaderPolicy
from presence_actors.core.gateway.clients.watchers import Watchers
from presence_actors.core.gateway.context import EventContext
from presence_actors.core.gateway.sessions.registry import SessionRegistry, cause_of_close
from presence_actors.core.gateway.sessions.session import Session
from presence_actors.core.gateway.topics.subscriptions import StreamCursors, Subscriptions
from presence_actors.core.gateway.upstream.queue import PendingAcks
from presence_actors.core.ids import ConnectionId, Topic
from presence_actors.core.instants import Instant
from presence_actors.core.limits import BAD_FRAMES_MAX, DUE_AT_ONCE
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.values import LeaveReason
from presence_actors.core.vocabulary import CloseCode, ErrorCode, Identity

__all__ = ["RECONNECT_STEP_MS", "Connections", "Drain", "reconnect_groups"]

# Opens and closes client connections, and closes those with an expired lease or token.


class Connections:
    """The authenticated connections of one gateway. Closing one releases all that it used."""

    def __init__(  # noqa: PLR0913  # each is a part of the gateway
        self,
        context: EventContext,
        *,
        heartbeats: Heartbeats,
        registry: SessionRegistry,
        subscriptions: Subscriptions,
        broadcaster: Broadcaster,
        pending_acks: PendingAcks,
        slow_readers: SlowReaderPolicy,
        stream_cursors: StreamCursors,
        watchers: Watchers,
        quotas: UserQuotas,
        doubts: Doubts,
        lists: FriendLists,
    ) -> None:
        self._context = context
        self._heartbeats = heartbeats
        self._registry = registry
        self._subscriptions = subscriptions
        self._broadcaster = broadcaster
        self._pending_acks = pending_acks
        self._slow_readers = slow_readers
        self._stream_cursors = stream_cursors
        self._watchers = watchers
        #: The limits that all connections of a user share.
        self.quotas = quotas
        self.doubts = doubts
        self.lists = lists
        #: The sum of the connections' subscriptions.
        self.subscriptions = 0
        self.by_id: dict[ConnectionId, Connection] = {}
        #: When the token of each connection expires, if it does.
        self.tokens: LeaseTable[ConnectionId] = LeaseTable(context.agenda)

    def open(self, connection_id: ConnectionId, connection: Connection) -> None:
        """Add a connection."""
        self.by_id[connection_id] = connection
        self.doubts.add(connection_id, connection)
        self.quotas.opened(connection.account)
        self._watchers.add(connection_id, connection, self._context.now)
        self._heartbeats.renew(connection_id, connection)
        if connection.lease_ms is None:
            self._stream_cursors.add_stream(connection_id)
        self.note_token(connection_id, connection.identity)

    def note_token(self, connection_id: ConnectionId, identity: Identity) -> None:
        """Record when the connection's newest token expires."""
        if identity.expires is None:
            self.tokens.release(connection_id)
        else:
            self.tokens.renew(
                connection_id,
                self._context.after(max(0, identity.expires - self._context.now.wall)),
            )

    def session_of(self, connection: Connection) -> Session | None:
        """Return the session of a connection, if it has one."""
        return None if connection.session is None else self._registry.get(connection.session)

    def last_frame_at(self, session: Session) -> Instant:
        """Return when the client of a session last sent a frame."""
        if session.connection is None:
            return session.last_frame_at
        return self._heartbeats.last_frame_at(session.connection, self.by_id[session.connection])

    def on_disconnected(
        self,
        connection_id: ConnectionId,
        *,
        orderly: bool,
        cause: Cause | None = None,
        detail: str = "",
    ) -> None:
        """Remove a connection. Its session ends if `orderly`, else gets a grace period."""
        connection = self.by_id.pop(connection_id, None)
        session = None if connection is None else self.session_of(connection)
        if connection is not None and session is not None:
            session.last_frame_at = self._heartbeats.last_frame_at(connection_id, connection)
        self._heartbeats.leases.release(connection_id)
        self.tokens.release(connection_id)
        self._pending_acks.forget(connection_id)
        self._slow_readers.forget(connection_id)
        self._stream_cursors.forget(connection_id)
        self.doubts.forget(connection_id)
        if connection is None:
            return
        self.quotas.closed(connection.account)
        self.subscriptions -= connection.subscriptions
        self.lists.forget(connection_id, connection.friends)
        for topic in connection.rooms:
            self._subscriptions.unsubscribe(topic, connection_id, self._context.now)
        self._broadcaster.forget(connection_id, connection, self._context.now)
        self._watchers.remove(connection_id, connection, self._context.now)
        if session is None or session.connection != connection_id:
            return
        session.connection, session.credentials = None, connection.credentials
        if orderly:
            self._registry.end(session, LeaveReason.LEFT, self._context.now, cause)
        else:
            self._registry.start_grace(
                session, self._context.now, cause or Cause.CONNECTION_LOST, detail
            )

    def on_bad_frame(self, connection_id: ConnectionId) -> None:
        """Count a frame that the edge refused, and close the connection after too many."""
        connection = self.by_id.get(connection_id)
        if connection is None:
            return
        self._heartbeats.renew(connection_id, connection)
        connection.bad_frames += 1
        if connection.bad_frames > BAD_FRAMES_MAX:
            self.close(connection_id, CloseCode.BAD, "too many bad frames")

    def close(
        self, connection_id: ConnectionId, code: int, reason: str, *, ends_session: bool = False
    ) -> None:
        """Close a connection without waiting for the driver. By default it counts as lost."""
        self._context.effects.append(CloseClient(connection_id, code, reason))
        self.remove_closed(connection_id, code, reason, ends_session=ends_session)

    def remove_closed(
        self, connection_id: ConnectionId, code: int, reason: str, *, ends_session: bool = False
    ) -> None:
        """Remove a connection that the driver has been told to close."""
        cause = cause_of_close(code, ends_session=ends_session)
        self.on_disconnected(connection_id, orderly=ends_session, cause=cause, detail=reason)

    def close_kicked(self, topic: Topic) -> None:
        """End the sessions of this user that have an end request, and close their connections."""
        view = self._subscriptions.get(topic)
        found = [] if view is None else self._registry.apply_end_requests(view, self._context.now)
        for session, end_request in found:
            if session.connection is not None:
                error = end_request.text or "this session was ended by an app server"
                self._context.refuse(session.connection, None, ErrorCode.KICKED, error)
                self.close(session.connection, CloseCode.KICKED, "kicked")

    def close_expired(self) -> None:
        """Close connections with an expired lease or token, up to `DUE_AT_ONCE` of each."""
        now = self._context.now.instant
        for connection_id in self._heartbeats.leases.take_expired(now, at_most=DUE_AT_ONCE):
            self.close(connection_id, CloseCode.IDLE, "no heartbeat within the lease")
        for connection_id in self.tokens.take_expired(now, at_most=DUE_AT_ONCE):
            error = "the token has expired: connect with a new one"
            self._context.refuse(connection_id, None, ErrorCode.TOKEN_EXPIRED, error)
            self.close(connection_id, CloseCode.UNAUTHORIZED, "token expired")


# Schedules the disconnects of a drain, so that the clients do not all reconnect at once.
#
# A draining or drained gateway admits no client until the drain is cancelled.

#: Clients that are due within one step share one frame, which is encoded once.
_STEP_MS: Final = 50
#: The same for reconnect delays. Random jitter spreads the clients within a step.
RECONNECT_STEP_MS: Final = 50


def reconnect_groups(
    connections: Sequence[ConnectionId], *, within_ms: int
) -> Iterator[tuple[int, list[ConnectionId]]]:
    """Yield groups of clients with reconnect delays in ms, spread evenly over `within_ms`.

    >>> list(reconnect_groups([ConnectionId(1), ConnectionId(2)], within_ms=RECONNECT_STEP_MS))
    [(0, [1, 2])]
    >>> list(reconnect_groups([ConnectionId(1), ConnectionId(2)], within_ms=20 * RECONNECT_STEP_MS))
    [(0, [1]), (500, [2])]
    """
    steps = max(1, within_ms // RECONNECT_STEP_MS)
    groups: dict[int, list[ConnectionId]] = {}
    for index, connection in enumerate(connections):
        groups.setdefault(index * steps // len(connections), []).append(connection)
    for step, group in groups.items():
        yield step * RECONNECT_STEP_MS, group


class Drain:
    """Tracks the clients that a draining gateway has yet to send away.

    >>> drain = Drain()
    >>> drain.begin([ConnectionId(1), ConnectionId(2)], "deploy", spread_ms=100, now=Instant(0))
    >>> drain.take_due(Instant(0)), drain.deadline(), drain.take_due(Instant(50))
    ([1], 50, [2])
    """

    def __init__(self) -> None:
        #: The reason for the drain, or None if there is no drain.
        self.reason: str | None = None
        self.spread_ms = 0
        self.pause_ms = 0
        self._waiting: deque[tuple[Instant, ConnectionId]] = deque()
        self._to: Sequence[str] = ()
        #: The number of clients that were sent away.
        self._turn = 0

    def begin(
        self,
        connections: Sequence[ConnectionId],
        reason: str,
        *,
        spread_ms: int,
        now: Instant,
        to: Sequence[str] = (),
        pause_ms: int = 0,
    ) -> None:
        """Start a drain, and schedule the connections evenly over `spread_ms`."""
        self.reason, self.spread_ms, self._to, self.pause_ms = reason, spread_ms, to, pause_ms
        count = max(1, len(connections))
        self._waiting = deque(
            (Instant(now + index * spread_ms // count), connection)
            for index, connection in enumerate(connections)
        )

    def take_turns(
        self, connections: Sequence[ConnectionId], others: Sequence[str]
    ) -> Iterator[tuple[list[str], list[ConnectionId]]]:
        """Share clients among the gateways. Yield each share with the URLs, its own one first.

        >>> clients = [ConnectionId(1), ConnectionId(2), ConnectionId(3)]
        >>> list(Drain().take_turns(clients, ["b", "c"]))
        [(['b', 'c'], [1, 3]), (['c', 'b'], [2])]
        """
        to = self._to or others
        count, turn = max(1, len(to)), self._turn
        self._turn += len(connections)
        for index in range(min(count, len(connections))):
            first = (turn + index) % count
            yield list(dict.fromkeys([*to[first:], *to, *others])), list(connections[index::count])

    def end(self) -> None:
        """Cancel the drain: admit clients again, and keep the remaining ones."""
        self.reason = None
        self._waiting.clear()

    def deadline(self) -> Instant | None:
        """Return when the next clients are due."""
        return self._waiting[0][0] if self._waiting else None

    def take_due(self, now: Instant) -> list[ConnectionId]:
        """Return the clients that are due, including those due within the same step."""
        due: list[ConnectionId] = []
        if not self._waiting or self._waiting[0][0] > now:
            return due
        until = now if self.spread_ms == 0 else now + _STEP_MS - 1
        while self._waiting and self._waiting[0][0] <= until:
            due.append(self._waiting.popleft()[1])
        return due
