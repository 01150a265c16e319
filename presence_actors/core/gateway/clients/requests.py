"""Rate-limits and dispatches the frames of clients, and handles those that change presence."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain

import msgspec

from presence_actors.config import Knobs
from presence_actors.core.entries import merge_patch, meta_size
from presence_actors.core.explanation import Cause
from presence_actors.core.gateway.access.credentials import Revocations
from presence_actors.core.gateway.clients.admission import Admission
from presence_actors.core.gateway.clients.broadcasts import Broadcaster
from presence_actors.core.gateway.clients.connection import Connection, Heartbeats
from presence_actors.core.gateway.clients.lifecycle import Connections
from presence_actors.core.gateway.clients.subscribing import SubscriptionRequests
from presence_actors.core.gateway.context import EventContext
from presence_actors.core.gateway.sessions.guest_slots import left_in
from presence_actors.core.gateway.sessions.intents import intent_error
from presence_actors.core.gateway.sessions.registry import SessionRegistry
from presence_actors.core.gateway.sessions.session import Session
from presence_actors.core.gateway.topics.subscriptions import Subscriptions
from presence_actors.core.gateway.upstream.queue import PendingAcks
from presence_actors.core.grants import Action
from presence_actors.core.ids import ConnectionId, NodeId, Topic
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import (
    META_BYTES_MAX,
    REQUESTS_COOLDOWN_MS,
    REQUESTS_PER_SECOND_MAX,
    ROOMS_PER_SESSION_MAX,
)
from presence_actors.core.shared.lease import StallGuard
from presence_actors.core.values import EntryStatus, LeaveReason
from presence_actors.core.vocabulary import (
    Broadcast,
    Bye,
    ClientMessage,
    Err,
    ErrorCode,
    Hello,
    Intent,
    Listen,
    Patch,
    Ping,
    Set,
    ShowPermit,
    Sub,
    Talk,
    Unlisten,
    Unset,
    Unsub,
)

__all__ = ["ClientRequests"]


class ClientRequests:
    """Handles `set`, `patch`, `unset` and `intent`, and passes the other frames on."""

    def __init__(  # noqa: PLR0913  # each is a part of the gateway
        self,
        context: EventContext,
        *,
        node: NodeId,
        connections: Connections,
        heartbeats: Heartbeats,
        admission: Admission,
        registry: SessionRegistry,
        revocations: Revocations,
        subscriptions: Subscriptions,
        subscription_requests: SubscriptionRequests,
        broadcaster: Broadcaster,
        pending_acks: PendingAcks,
        stall_guard: StallGuard,
        knobs: Knobs,
    ) -> None:
        self._context = context
        self._node = node
        self._connections = connections
        self._heartbeats = heartbeats
        self._admission = admission
        self._registry = registry
        self._revocations = revocations
        self._subscriptions = subscriptions
        self._subscription_requests = subscription_requests
        self._broadcaster = broadcaster
        self._pending_acks = pending_acks
        self._stall_guard = stall_guard
        self._knobs = knobs

    def on_frame(self, connection_id: ConnectionId, message: ClientMessage | Talk) -> None:
        """Handle one frame of a client."""
        connection = self._connections.by_id.get(connection_id)
        if connection is None:
            return
        self._heartbeats.renew(connection_id, connection)
        if connection.lease_ms is None:
            # An event stream can only subscribe.
            if isinstance(message, Sub) and self._is_allowed(connection_id, connection, message):
                self._subscription_requests.on_sub(connection_id, connection, message)
            return
        if isinstance(message, Hello):
            self._admission.on_hello(connection_id, connection, message)
            return
        session = self._connections.session_of(connection)
        if session is None:
            self._context.refuse(connection_id, None, ErrorCode.BAD_FRAME, "send hello first")
            return
        # Heartbeats and frames that end something are exempt. Broadcasts have their own limits.
        is_exempt = isinstance(message, Ping | Bye | Unset | Unsub | Talk)
        if not is_exempt and (err := self._rate_refusal(connection)):
            request = getattr(message, "id", None)
            self._context.send(connection_id, msgspec.structs.replace(err, id=request))
            return
        if not self._is_allowed(connection_id, connection, message):
            return
        is_restatement = connection.is_restatement(
            message, self._context.now, drift_ms_max=self._knobs.drift_ms_max
        )
        if isinstance(message, Set | Patch | Unset | Intent) and not is_restatement:
            self._registry.note_use(session, self._context.now, age_ms=message.age_ms)
        self._on_request(connection_id, connection, session, message)

    def _is_allowed(
        self, connection_id: ConnectionId, connection: Connection, message: ClientMessage | Talk
    ) -> bool:
        """Return whether the client's credentials allow a request. Refuse it if they do not."""
        topics: Iterable[str]
        match message:
            case Set(topic=str(topic)) if not topic.startswith("user:"):
                action, topics = Action.JOIN, [topic]
            case Sub():
                users = (f"user:{user}" for user in message.users)
                action, topics = Action.WATCH, chain(message.topics, users)
            case Listen():
                action, topics = Action.WATCH, [message.topic]
            case Broadcast():
                action, topics = Action.SAY, [message.topic]
            case _:
                return True
        wall = self._context.now.wall
        err = self._revocations.refusal(connection.credentials, action, topics, wall, message.id)
        if err is not None:
            self._context.send(connection_id, err)
        return err is None

    def _on_request(
        self,
        connection_id: ConnectionId,
        connection: Connection,
        session: Session,
        message: ClientMessage | Talk,
    ) -> None:
        match message:
            case Ping():
                self._heartbeats.on_ping(connection_id, connection, message)
            case Set():
                self._on_set(connection_id, session, message)
            case Patch():
                self._on_patch(connection_id, session, message)
            case Unset():
                self._on_unset(connection_id, session, message)
            case Sub():
                self._subscription_requests.on_sub(connection_id, connection, message)
            case Unsub():
                self._subscription_requests.on_unsub(connection_id, connection, message)
            case Intent():
                self._on_intent(connection_id, connection, session, message)
            case Listen() | Unlisten() | Broadcast():
                effects = self._broadcaster.on_frame(
                    connection_id, connection, message, self._context.now
                )
                self._context.effects.extend(effects)
            case Bye():
                session.linger_ms = min(message.linger_ms, self._knobs.grace_connection_ms)
                cause = Cause.LINGERING if session.linger_ms else None
                self._connections.on_disconnected(connection_id, orderly=cause is None, cause=cause)
            case Hello() | ShowPermit():
                pass  # `on_frame` handles the first, and the driver turns the second into an event.

    def _on_set(self, connection_id: ConnectionId, session: Session, message: Set) -> None:
        """Apply a `set` completely or not at all."""
        status = session.status if message.status is None else EntryStatus.of(message.status)
        if status is None:
            error = f"status {message.status!r} must be online, away or dnd"
            self._context.refuse(connection_id, message.id, ErrorCode.BAD_FRAME, error)
            return
        topic: Topic | None = None
        if message.topic is not None:
            topic = self._room(connection_id, session, message.topic, message.id)
            if topic is None:
                return
            if not self._registry.make_space(session, topic):
                error = f"a session may be in {ROOMS_PER_SESSION_MAX} rooms; leave one first"
                self._context.refuse(connection_id, message.id, ErrorCode.TOO_MANY, error)
                return
        if status != session.status:
            session.status = status
            self._registry.rewrite(session)
            self._registry.history.note_status(session, self._context.now)
        since: WallMs | None = None
        enters = topic is not None and topic not in session.entries
        if topic is not None:
            claimed = message.since if message.since is not None else self._context.now.wall
            # The previous gateway's clock may be ahead of ours.
            newest = self._context.now.wall + self._knobs.drift_ms_max
            start = WallMs(min(max(claimed, session.since), newest))
            since = self._registry.set_entry(session, topic, start, message.meta or {})
        self._context.accept(connection_id, message.id, since)
        if enters:
            # A kick at another gateway may name the session by its ref in this room.
            self._connections.close_kicked(session.topic)

    def _on_patch(self, connection_id: ConnectionId, session: Session, message: Patch) -> None:
        topic = self._room(connection_id, session, message.topic, message.id)
        if topic is None:
            return
        entry = session.entries.get(topic)
        if entry is None:
            error = f"not in {message.topic}: send set first"
            self._context.refuse(connection_id, message.id, ErrorCode.NOT_JOINED, error)
            return
        meta = merge_patch(entry.meta, message.meta)
        size = meta_size(meta)
        if size > META_BYTES_MAX:
            error = f"meta would have {size} bytes; at most {META_BYTES_MAX} are allowed"
            self._context.refuse(connection_id, message.id, ErrorCode.TOO_LONG, error)
            return
        since = self._registry.set_entry(session, topic, entry.since, meta)
        self._context.accept(connection_id, message.id, since)

    def _on_unset(self, connection_id: ConnectionId, session: Session, message: Unset) -> None:
        topic = self._room(connection_id, session, message.topic, message.id)
        if topic is None:
            return
        if topic not in session.entries:
            left = left_in(self._subscriptions.get(topic), session, self._node)
            if left is not None:
                self._registry.set_entry(session, topic, left.since, left.meta)
        if topic not in session.entries:
            error = f"not in {message.topic}: send set first"
            self._context.refuse(connection_id, message.id, ErrorCode.NOT_JOINED, error)
            return
        self._registry.end_entry(session, topic, LeaveReason.LEFT)
        self._context.accept(connection_id, message.id, None)

    def _on_intent(
        self, connection_id: ConnectionId, connection: Connection, session: Session, message: Intent
    ) -> None:
        """Write an intent to the durable map. The `ok` follows when a replica has stored it."""
        error = intent_error(message)
        if error is not None:
            self._context.refuse(connection_id, message.id, ErrorCode.BAD_FRAME, error)
            return
        if session.ephemeral:
            error = "an ephemeral user has no intent, since it is stored; set the device's status"
            self._context.refuse(connection_id, message.id, ErrorCode.FORBIDDEN, error)
            return
        now = self._context.now
        made = connection.date_intent(message, now, self._stall_guard.unread_since(now.instant))
        request = self._pending_acks.add_request(connection_id, message.id)
        self._registry.set_intent(session.topic, session.user, message, made, request, now)

    def _room(
        self, connection_id: ConnectionId, session: Session, name: str, request: int | str | None
    ) -> Topic | None:
        if name.startswith("user:"):
            error = f"{name} can be watched, not joined: only the gateway writes it"
            self._context.refuse(connection_id, request, ErrorCode.FORBIDDEN, error)
            return None
        return Topic(f"{session.namespace}/{name}")

    def _rate_refusal(self, connection: Connection) -> Err | None:
        """Count a request. Return the error if the connection or its user sends too many."""
        quotas, now = self._connections.quotas, self._context.now.instant
        if connection.allow_request(now):
            return quotas.request(connection.account, now)
        quotas.note_refusal("connection_requests", connection.identity)
        error = f"a client may send {REQUESTS_PER_SECOND_MAX} requests a second; slow down"
        return Err(code=ErrorCode.RATE_LIMITED, message=error, retry_after_ms=REQUESTS_COOLDOWN_MS)
