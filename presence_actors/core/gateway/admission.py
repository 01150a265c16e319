"""Admits clients into sessions: connect, `hello`, `welcome`, or `goaway` during a drain."""

from __future__ import annotations

from collections import deque

from presence_actors.config import Knobs
from presence_actors.core.effects import CloseClient, Deliver
from presence_actors.core.events import ClientConnected, GuestConnected
from presence_actors.core.gateway.connection_state import Connection
from presence_actors.core.gateway.connections import Connections
from presence_actors.core.gateway.credentials import Credentials
from presence_actors.core.gateway.drain import RECONNECT_STEP_MS, Drain, reconnect_groups
from presence_actors.core.gateway.event_context import EventContext
from presence_actors.core.gateway.guest_arrivals import GuestArrivals
from presence_actors.core.gateway.heartbeats import Heartbeats
from presence_actors.core.gateway.permissions import Permissions
from presence_actors.core.gateway.restart_grace import RestartGrace
from presence_actors.core.gateway.session_registry import SessionRegistry
from presence_actors.core.gateway.sessions import (
    Session,
    is_foreign,
    mint_session,
    session_start,
    welcome_of,
)
from presence_actors.core.gateway.user_quotas import account_of
from presence_actors.core.ids import ConnectionId, NodeId, NodeName, name_of
from presence_actors.core.instants import Instant
from presence_actors.core.limits import (
    DUE_AT_ONCE,
    GUEST_LEASE_MS_MIN,
    RECONNECTS_PER_SECOND,
    RESUME_MAX,
)
from presence_actors.core.randomness import Rng
from presence_actors.core.transitions import Cause
from presence_actors.core.values import EntryStatus
from presence_actors.core.vocabulary import (
    DOUBT_CAP,
    OTHER_USER,
    STATUSES_CAP,
    CloseCode,
    ErrorCode,
    Goaway,
    Hello,
    Identity,
)

__all__ = ["Admission"]


class Admission:
    """Binds connections to sessions, and sends clients away while the gateway drains."""

    def __init__(  # noqa: PLR0913  # each is a part of the gateway
        self,
        context: EventContext,
        *,
        node: NodeId,
        connections: Connections,
        heartbeats: Heartbeats,
        registry: SessionRegistry,
        permissions: Permissions,
        guests: GuestArrivals,
        restart_grace: RestartGrace,
        knobs: Knobs,
        rng: Rng,
    ) -> None:
        self._context = context
        self._node = node
        self._connections = connections
        self._heartbeats = heartbeats
        self._registry = registry
        self._permissions = permissions
        self._guests = guests
        self._restart_grace = restart_grace
        self._knobs = knobs
        self._rng = rng
        self.drain = Drain()
        #: The connections that a drain has closed, and that have yet to be removed.
        self._closed: deque[tuple[ConnectionId, str]] = deque()
        #: The URL of each gateway of the zone, sorted by name.
        self.gateways: dict[NodeName, str] = {}

    def on_connected(self, event: ClientConnected | GuestConnected) -> None:
        """Open a connection. A guest gets its session at once, since it sends no `hello`."""
        lease_ms = self._knobs.client_lease_ms
        credentials = Credentials(event.identity, self._context.now.wall)
        shared_at = event.shared_at if isinstance(event, GuestConnected) else None
        account = account_of(event.identity, shared_at)
        if self.drain.reason is not None:
            self._send_away([event.connection])
        elif not self._permissions.admits(event.connection, event.identity):
            self._note_refusal(event.identity, Cause.TOKEN_REFUSED)
            self._connections.close(event.connection, CloseCode.UNAUTHORIZED, "token revoked")
        elif err := self._connections.quotas.connect(account, self._context.now.instant):
            self._note_refusal(event.identity, Cause.REFUSED, err.message)
            self._context.send(event.connection, err)
            self._connections.close(event.connection, CloseCode.TOO_MANY, err.message)
        elif isinstance(event, ClientConnected):
            connection = Connection(
                credentials, lease_ms=None if event.watches_only else lease_ms, account=account
            )
            self._connections.open(event.connection, connection)
        else:
            lease_ms = max(lease_ms, GUEST_LEASE_MS_MIN)
            connection = Connection(
                credentials, lease_ms=lease_ms, supports_counts=False, account=account
            )
            self._connections.open(event.connection, connection)
            self._guests.admit(event)

    def _note_refusal(self, identity: Identity, cause: Cause, detail: str = "") -> None:
        self._registry.history.note_refusal(identity, cause, self._context.now, detail)

    def on_hello(self, connection_id: ConnectionId, connection: Connection, hello: Hello) -> None:
        """Start or resume a session, and send the `welcome`."""
        status = EntryStatus.of(hello.status)
        if connection.session is not None:
            self._context.refuse(connection_id, None, ErrorCode.BAD_FRAME, "hello was already sent")
            return
        if status is None or not 0 <= hello.resume <= RESUME_MAX:
            error = f"status must be online, away or dnd, and resume from 0 to {RESUME_MAX}"
            self._context.refuse(connection_id, None, ErrorCode.BAD_FRAME, error)
            self._connections.close(connection_id, CloseCode.BAD, "bad hello")
            return
        identity = connection.identity
        if hello.session and is_foreign(hello.session, identity):
            # Send no `err` first: released clients would retry after it.
            self._note_refusal(identity, Cause.REFUSED, OTHER_USER)
            self._connections.close(connection_id, CloseCode.KICKED, OTHER_USER)
            return
        session_id = hello.session or mint_session(identity, self._context.now.wall, self._rng)
        key = (str(identity.namespace), str(identity.user), str(session_id))
        session = self._registry.get(key)
        if session is None:
            self._restart_grace.note_start(session_start(hello.session or ""))
            session = self._registry.admit(identity, hello, session_id, status, self._context.now)
        elif hello.resume < session.resume:
            self._connections.close(
                connection_id, CloseCode.REPLACED, "this session has been resumed since"
            )
            return
        else:
            if session.connection is not None:
                self._connections.close(
                    session.connection, CloseCode.REPLACED, "replaced by a newer connection"
                )
            self._registry.resume(session, hello, status, self._context.now)
        self._registry.connect(session, connection_id)
        self._permissions.resume(connection, session)
        connection.session, connection.hello_at = session.key, self._context.now
        self._welcome(connection_id, session)
        connection.takes_lists = STATUSES_CAP in hello.caps
        if DOUBT_CAP in hello.caps:
            self._connections.doubts.note_capable(connection_id)
        self._connections.close_kicked(session.topic)

    def on_token_renewed(self, connection_id: ConnectionId, identity: Identity) -> None:
        """Accept a newer token on an open connection. Its permissions replace the old ones."""
        connection = self._connections.by_id.get(connection_id)
        if connection is None:
            return
        # Guests may change their user, and their protocols have no `welcome`.
        current, is_guest = connection.identity, connection.hello_at is None
        if identity.namespace != current.namespace or not (
            is_guest or identity.user == current.user
        ):
            error = f"this token is not {current.user}'s: open another connection"
            self._context.refuse(connection_id, None, ErrorCode.FORBIDDEN, error)
            return
        if not self._permissions.may_renew(connection_id, connection, identity):
            return
        self._connections.note_token(connection_id, identity)
        self._permissions.renew(connection_id, connection, identity)
        if is_guest:
            return
        self._heartbeats.renew(connection_id, connection)
        session = self._connections.session_of(connection)
        if session is not None:
            self._welcome(connection_id, session)

    def _welcome(self, connection_id: ConnectionId, session: Session) -> None:
        ends_at = self._connections.tokens.expiry_of(connection_id)
        welcome = welcome_of(
            session,
            self._knobs,
            gateway=name_of(self._node),
            gateways=list(self.gateways.values()),
            wall=self._context.now.wall,
            token_ms=None if ends_at is None else ends_at - self._context.now.instant,
        )
        self._context.send(connection_id, welcome)

    def deadline(self) -> Instant | None:
        """Return when the drain takes its next step."""
        return self._context.now.instant if self._closed else self.drain.deadline()

    def send_away_due(self) -> None:
        """Send away the clients that are due in the current drain."""
        due = self.drain.take_due(self._context.now.instant)
        if still_open := [one for one in due if one in self._connections.by_id]:
            self._send_away(still_open)
        for _ in range(min(len(self._closed), DUE_AT_ONCE)):
            connection_id, reason = self._closed.popleft()
            self._connections.remove_closed(connection_id, CloseCode.DRAIN, reason)

    def _send_away(self, connections: list[ConnectionId]) -> None:
        """Send `goaway` and close. The sessions have their grace period to resume elsewhere."""
        reason = self.drain.reason or ""
        others = [url for name, url in self.gateways.items() if name != name_of(self._node)]
        # A drain that is spread over time spreads the reconnects already.
        within_ms = 0
        if not self.drain.spread_ms:
            knobs = self._knobs
            within_ms = min(knobs.reconnect_jitter_ms, knobs.grace_connection_ms * 2 // 3)
            if others:
                # The other gateways can admit a few clients at once.
                within_ms = min(within_ms, len(connections) * 1_000 // RECONNECTS_PER_SECOND)
        jitter_ms = min(within_ms, RECONNECT_STEP_MS)
        for delay_ms, group in reconnect_groups(connections, within_ms=within_ms):
            retry_in_ms = self.drain.pause_ms + delay_ms
            for urls, share in self.drain.take_turns(group, others):
                goaway = Goaway(
                    reason=reason, retry_in_ms=retry_in_ms, jitter_ms=jitter_ms, gateways=urls
                )
                self._context.effects.append(Deliver(share, goaway))
        for connection_id in connections:
            self._context.effects.append(CloseClient(connection_id, CloseCode.DRAIN, reason))
            if connection_id in self._connections.by_id:
                self._closed.append((connection_id, reason))
