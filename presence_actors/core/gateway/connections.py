"""Opens and closes client connections, and closes those with an expired lease or token."""

from __future__ import annotations

from presence_actors.core.effects import CloseClient
from presence_actors.core.gateway.broadcasts import Broadcaster
from presence_actors.core.gateway.connection_state import Connection
from presence_actors.core.gateway.doubts import Doubts
from presence_actors.core.gateway.event_context import EventContext
from presence_actors.core.gateway.friend_lists import FriendLists
from presence_actors.core.gateway.heartbeats import Heartbeats
from presence_actors.core.gateway.pending_acks import PendingAcks
from presence_actors.core.gateway.session_history import cause_of_close
from presence_actors.core.gateway.session_registry import SessionRegistry
from presence_actors.core.gateway.sessions import Session
from presence_actors.core.gateway.slow_reader_policy import SlowReaderPolicy
from presence_actors.core.gateway.stream_cursors import StreamCursors
from presence_actors.core.gateway.subscriptions import Subscriptions
from presence_actors.core.gateway.user_quotas import UserQuotas
from presence_actors.core.gateway.watchers import Watchers
from presence_actors.core.ids import ConnectionId, Topic
from presence_actors.core.instants import Instant
from presence_actors.core.limits import BAD_FRAMES_MAX, DUE_AT_ONCE
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.transitions import Cause
from presence_actors.core.values import LeaveReason
from presence_actors.core.vocabulary import CloseCode, ErrorCode, Identity

__all__ = ["Connections"]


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
