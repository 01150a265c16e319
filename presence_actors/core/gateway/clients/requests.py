"""Checks each frame of a client, and passes it to its handler.

The handler of a frame is `on_` or `_on_` with the frame's name. Those that change presence are
here. A new frame needs an arm in `_dispatch`, and one in `_is_allowed`; mypy insists on both.
"""

from collections.abc import Iterable
from itertools import chain
from typing import Final, assert_never

import msgspec

from presence_actors.core.entries import EntryStatus, merge_patch, meta_size
from presence_actors.core.explanation import Cause
from presence_actors.core.gateway.clients.admission import Admission
from presence_actors.core.gateway.clients.connection import Connection
from presence_actors.core.gateway.clients.lifecycle import Connections
from presence_actors.core.gateway.clients.subscribing import SubscriptionRequests
from presence_actors.core.gateway.sessions.guest_slots import left_in
from presence_actors.core.gateway.sessions.intents import intent_error
from presence_actors.core.gateway.sessions.session import Session
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.grants import GROUP, Action
from presence_actors.core.ids import ConnectionId, Topic
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import (
    META_BYTES_MAX,
    NAMES_PER_REQUEST,
    REQUESTS_COOLDOWN_MS,
    REQUESTS_PER_SECOND_MAX,
    ROOMS_PER_SESSION_MAX,
)
from presence_actors.core.vocabulary import (
    Activity,
    Amend,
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
    Speak,
    Sub,
    Talk,
    Unlisten,
    Unset,
    Unsub,
    typing_in,
)

_EPHEMERAL: Final = "an ephemeral user has no intent, since it is stored; set the device's status"
#: Frames that end something are never refused for their rate. Broadcasts have their own limit.
_EXEMPT: Final = (Bye, Unset, Unsub, Unlisten, Speak, Broadcast)
_USES: Final = (Set, Patch, Unset, Intent, Amend)
#: A new join keeps its client's time only if that lags by at most this much. The clock of a page
#: that was busy lags more, and she would seem the older member. A time that is kept is also what
#: another gateway gets if the answer is lost, so that watchers then see no update.
_CLAIM_MS: Final = 100


class ClientRequests:
    """Handles the frames that change presence, and passes the others on."""

    def __init__(
        self,
        gateway: GatewayState,
        connections: Connections,
        admission: Admission,
        subscription_requests: SubscriptionRequests,
    ) -> None:
        self._gateway = gateway
        self._connections = connections
        self._admission = admission
        self._subscription_requests = subscription_requests

    def on_frame(self, connection_id: ConnectionId, message: ClientMessage | Talk) -> None:
        """Handle one frame of a client."""
        gateway = self._gateway
        connection = self._connections.by_id.get(connection_id)
        if connection is None:
            return
        self._connections.heartbeats.renew(connection)
        if connection.lease_ms is None:
            # An event stream can only subscribe.
            if isinstance(message, Sub) and self._is_allowed(connection, message):
                self._subscription_requests.on_sub(connection, message)
            return
        if isinstance(message, Hello):
            self._admission.on_hello(connection, message)
            return
        session = self._connections.session_of(connection)
        if session is None:
            gateway.refuse(connection_id, None, ErrorCode.BAD_FRAME, "send hello first")
            return
        is_exempt = type(message) in _EXEMPT or (
            not session.is_native and isinstance(message, Listen)  # It is part of a stock join.
        )
        if not is_exempt and (err := self._rate_refusal(connection, message)):
            request = getattr(message, "id", None)
            gateway.send(connection_id, msgspec.structs.replace(err, id=request))
            return
        if not self._is_allowed(connection, message):
            return
        is_restatement = connection.is_restatement(
            message, gateway.now, drift_ms_max=gateway.knobs.drift_ms_max
        )
        if isinstance(message, _USES) and not is_restatement:
            gateway.registry.note_use(session, age_ms=message.age_ms)
        elif isinstance(message, Speak) and typing_in(message):
            gateway.registry.note_use(session, age_ms=0)
        self._dispatch(connection, session, message)

    def _dispatch(  # noqa: C901  # one arm per frame
        self, connection: Connection, session: Session, message: ClientMessage | Talk
    ) -> None:
        match message:
            case Set():
                self._on_set(connection.id, session, message)
            case Patch():
                self._on_patch(connection.id, session, message)
            case Unset():
                self._on_unset(connection, session, message)
            case Sub():
                self._subscription_requests.on_sub(connection, message)
            case Unsub():
                self._subscription_requests.on_unsub(connection, message)
            case Intent():
                self._on_intent(connection, session, message)
            case Amend():
                self._on_amend(connection, session, message)
            case Activity():
                self._on_activity(connection.id, session, message)
            case Listen():
                self._connections.broadcaster.on_listen(connection, message)
            case Unlisten():
                self._connections.broadcaster.on_unlisten(connection, message)
            case Speak() | Broadcast():
                self._connections.broadcaster.on_broadcast(connection, session, message)
            case Bye():
                self._on_bye(connection.id, session, message)
            case Hello() | Ping() | ShowPermit():
                pass  # Taken earlier: by `on_frame`, by the machine, and by the driver.

    def _rate_refusal(self, connection: Connection, message: ClientMessage | Talk) -> Err | None:
        """Count a request. Return the error if the connection or its user sends too many."""
        quotas = self._gateway.quotas
        if connection.allow_request(self._gateway.now.instant):
            lists = (message.topics, message.users, message.groups) if type(message) is Sub else ()
            names = sum(map(len, lists))
            return quotas.request(connection.account, max(1, names // NAMES_PER_REQUEST))
        quotas.note_refusal("connection_requests", connection.identity)
        error = f"a client may send {REQUESTS_PER_SECOND_MAX} requests a second; slow down"
        return Err(code=ErrorCode.RATE_LIMITED, message=error, retry_after_ms=REQUESTS_COOLDOWN_MS)

    def _is_allowed(self, connection: Connection, message: ClientMessage | Talk) -> bool:
        """Return whether the client's credentials allow a request. Refuse it if they do not."""
        topics: Iterable[str]
        match message:
            case Set(topic=str(topic)) if not topic.startswith("user:"):
                action, topics = Action.JOIN, [topic]
            case Sub():
                users = (f"user:{user}" for user in message.users)
                groups = (GROUP + group for group in message.groups)
                action, topics = Action.WATCH, chain(message.topics, users, groups)
            case Listen():
                action, topics = Action.WATCH, [message.topic]
            case Speak() | Broadcast():
                action, topics = Action.SAY, [message.topic]
            case Set() | Patch() | Unset() | Unsub() | Unlisten() | Intent() | Amend() | Bye():
                return True  # These touch only the own user, or what the client has opened.
            case Activity() | Hello() | Ping() | ShowPermit():
                return True
            case _:
                assert_never(message)
        err = self._gateway.revocations.refusal(connection.credentials, action, topics, message.id)
        if err is not None:
            self._gateway.send(connection.id, err)
        return err is None

    def _on_set(self, connection_id: ConnectionId, session: Session, message: Set) -> None:
        """Apply a `set` completely or not at all."""
        gateway = self._gateway
        status = session.status if message.status is None else EntryStatus.of(message.status)
        if status is None:
            error = f"status {message.status!r} must be online, away or dnd"
            gateway.refuse(connection_id, message.id, ErrorCode.BAD_FRAME, error)
            return
        topic: Topic | None = None
        if message.topic is not None:
            topic = self._room(connection_id, session, message.topic, message.id)
            if topic is None:
                return
            if not gateway.registry.make_space(session, topic):
                error = f"a session may be in {ROOMS_PER_SESSION_MAX} rooms; leave one first"
                gateway.refuse(connection_id, message.id, ErrorCode.TOO_MANY, error)
                return
        if status != session.status:
            gateway.registry.set_status(session, status, session.device)
        if topic is None:
            gateway.accept(connection_id, message.id)
        else:
            self._set_in_room(connection_id, session, topic, message)

    def _set_in_room(
        self, connection_id: ConnectionId, session: Session, topic: Topic, message: Set
    ) -> None:
        gateway, enters = self._gateway, topic not in session.entries
        now, hello_at = gateway.now.wall, self._connections.by_id[connection_id].hello_at
        claimed = max(now if message.since is None else message.since, session.since)
        # A time from before this connection is that of a join which the client repeats.
        if hello_at is not None and hello_at.wall <= claimed < now - _CLAIM_MS:
            claimed = now
        # The previous gateway's clock may be ahead of ours.
        start = WallMs(min(claimed, now + gateway.knobs.drift_ms_max))
        since = gateway.registry.set_entry(session, topic, start, message.meta or {})
        gateway.accept(connection_id, message.id, since)
        if enters:
            # A kick at another gateway may name the session by its ref in this room.
            self._connections.close_kicked(session.topic)

    def _on_patch(self, connection_id: ConnectionId, session: Session, message: Patch) -> None:
        gateway = self._gateway
        topic = self._room(connection_id, session, message.topic, message.id)
        if topic is None:
            return
        entry = session.entries.get(topic)
        if entry is None:
            error = f"not in {message.topic}: send set first"
            gateway.refuse(connection_id, message.id, ErrorCode.NOT_JOINED, error)
            return
        meta = merge_patch(entry.meta, message.meta)
        size = meta_size(meta)
        if size > META_BYTES_MAX:
            error = f"meta would have {size} bytes; at most {META_BYTES_MAX} are allowed"
            gateway.refuse(connection_id, message.id, ErrorCode.TOO_LONG, error)
            return
        since = gateway.registry.set_entry(session, topic, entry.since, meta)
        gateway.accept(connection_id, message.id, since)

    def _on_unset(self, connection: Connection, session: Session, message: Unset) -> None:
        gateway, connection_id = self._gateway, connection.id
        topic = self._room(connection_id, session, message.topic, message.id)
        if topic is None:
            return
        if topic not in session.entries:
            left = left_in(gateway.subscriptions.get(topic), session, gateway.node)
            if left is not None:
                gateway.registry.set_entry(session, topic, left.since, left.meta)
            elif session.may_have_left_behind(topic) and not self._rate_refusal(
                connection, message
            ):
                gateway.registry.end_left_behind(session, topic)
        if topic not in session.entries:
            error = f"not in {message.topic}: send set first"
            gateway.refuse(connection_id, message.id, ErrorCode.NOT_JOINED, error)
            return
        gateway.registry.leave(session, topic)
        gateway.accept(connection_id, message.id)

    def _on_intent(self, connection: Connection, session: Session, message: Intent) -> None:
        """Write an intent to the durable map. The `ok` follows when it is saved."""
        gateway = self._gateway
        error = intent_error(message)
        if error is not None:
            gateway.refuse(connection.id, message.id, ErrorCode.BAD_FRAME, error)
            return
        if session.ephemeral:
            gateway.refuse(connection.id, message.id, ErrorCode.FORBIDDEN, _EPHEMERAL)
            return
        now = gateway.now
        made = connection.date_intent(message, now, gateway.stall_guard.unread_since(now.instant))
        request = gateway.pending_acks.add_request(connection.id, message.id)
        if message.keeps_hiding:
            gateway.registry.set_text(session, message, made, request)
        else:
            gateway.registry.set_intent(session.topic, session.user, message, made, request)

    def _on_amend(self, connection: Connection, session: Session, message: Amend) -> None:
        gateway, connection_id = self._gateway, connection.id
        if session.ephemeral:
            gateway.refuse(connection_id, message.id, ErrorCode.FORBIDDEN, _EPHEMERAL)
        elif not gateway.registry.knows_intent(session.topic):
            error = "the gateway has not loaded the user's intent; try again"
            gateway.refuse(connection_id, message.id, ErrorCode.UNAVAILABLE, error)
        else:
            age_ms = connection.age_of_amendment(message, gateway.now)
            message = msgspec.structs.replace(message, age_ms=age_ms)
            request = gateway.pending_acks.add_request(connection_id, message.id)
            gateway.registry.amend_intent(session.topic, session.user, message, request)

    def _on_activity(
        self, connection_id: ConnectionId, session: Session, message: Activity
    ) -> None:
        activities = {**session.activities, message.name: message.data}
        if message.data is None:
            del activities[message.name]
        if (err := self._gateway.registry.set_activities(session, activities)) is None:
            self._gateway.accept(connection_id, message.id)
        else:
            self._gateway.send(connection_id, msgspec.structs.replace(err, id=message.id))

    def _on_bye(self, connection_id: ConnectionId, session: Session, message: Bye) -> None:
        rooms_ms = message.linger_ms if message.rooms_ms is None else max(1, message.rooms_ms)
        grace_ms = self._gateway.knobs.grace_connection_ms
        session.linger_ms = min(message.linger_ms, rooms_ms, grace_ms)
        cause = Cause.LINGERING if session.linger_ms else None
        self._connections.on_disconnected(connection_id, orderly=cause is None, cause=cause)

    def _room(
        self, connection_id: ConnectionId, session: Session, name: str, request: int | str | None
    ) -> Topic | None:
        if name.startswith("user:"):
            error = f"{name} can be watched, not joined: only the gateway writes it"
            self._gateway.refuse(connection_id, request, ErrorCode.FORBIDDEN, error)
            return None
        return Topic(f"{session.namespace}/{name}")
