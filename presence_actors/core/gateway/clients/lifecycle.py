"""Opens and closes client connections, also when a lease or a token expires, and in a drain."""

from collections import deque
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Final

from crdt import Row
from presence_actors.core.effects import CloseClient, Deliver
from presence_actors.core.events import ClientTurnedAway, DrainRequested
from presence_actors.core.explanation import Cause
from presence_actors.core.gateway.access.credentials import TOKEN_REVOKED
from presence_actors.core.gateway.clients.broadcasts import Broadcaster
from presence_actors.core.gateway.clients.connection import Connection, Heartbeats
from presence_actors.core.gateway.clients.doubts import Doubts
from presence_actors.core.gateway.clients.friend_lists import FriendLists
from presence_actors.core.gateway.clients.group_watchers import GroupWatchers
from presence_actors.core.gateway.clients.homes import Homes
from presence_actors.core.gateway.clients.reminders import Reminders
from presence_actors.core.gateway.clients.slow_readers import SlowReaderPolicy
from presence_actors.core.gateway.clients.watchers import Watchers
from presence_actors.core.gateway.sessions.registry import cause_of_close
from presence_actors.core.gateway.sessions.session import Session
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.gateway.topics.publishing import StreamCursors
from presence_actors.core.ids import ConnectionId, Topic, name_of
from presence_actors.core.instants import Instant
from presence_actors.core.limits import BAD_FRAMES_MAX, DUE_AT_ONCE, RECONNECTS_PER_SECOND
from presence_actors.core.shared.lease import LeaseTable, Timer
from presence_actors.core.values import LeaveReason
from presence_actors.core.vocabulary import OVERSLEPT, CloseCode, ErrorCode, Goaway, Identity

LAPSED: Final = "this gateway is cut off from its zone; connect to another one"
_AWAY: Final = "this gateway was away for too long"

#: Clients that are due within one step share one frame, which is encoded once.
_STEP_MS: Final = 50
#: The same for reconnect delays. Random jitter spreads the clients within a step.
RECONNECT_STEP_MS: Final = 50


class Connections:
    """The authenticated connections, and the parts that keep something for each of them.

    Closing a connection releases all that it used.
    """

    def __init__(self, gateway: GatewayState) -> None:
        self._gateway = gateway
        self.timer = Timer(expires=True)
        self.by_id: dict[ConnectionId, Connection] = {}
        self.heartbeats = Heartbeats(gateway, self.timer, self.by_id)
        self.reminders = Reminders(gateway, self.timer, self.by_id, self.in_use)
        self.groups = GroupWatchers(gateway)
        self.watchers = Watchers(gateway, self.groups)
        self.homes = Homes(gateway)
        self.slow_readers = SlowReaderPolicy()
        self.lists = FriendLists(gateway)
        self.doubts = Doubts(gateway, self.lists)
        self.broadcaster = Broadcaster(gateway, self.slow_readers, self.watchers)
        self.stream_cursors = StreamCursors(gateway, gateway.upstreams, gateway.subscriptions)
        self.drain, self.drain_timer = Drain(), Timer()
        #: Set while the gateway is without its lease. Unlike a drain, no operator can end that.
        self.has_lapsed = False
        #: The connections that a drain has closed, and that have yet to be removed.
        self._closed: deque[tuple[ConnectionId, str]] = deque()
        #: The sum of the connections' subscriptions.
        self.subscriptions = 0
        #: When the token of each connection expires, if it does.
        self.tokens: LeaseTable[ConnectionId] = LeaseTable(self.timer)

    def open(self, connection: Connection) -> None:
        """Add a connection."""
        self.by_id[connection.id] = connection
        self.doubts.add(connection)
        self._gateway.quotas.opened(connection.account)
        self.watchers.add(connection)
        self.heartbeats.renew(connection)
        if connection.lease_ms is None:
            self.stream_cursors.add_stream(connection.id)
        self.note_token(connection.id, connection.identity)

    def note_token(self, connection_id: ConnectionId, identity: Identity) -> None:
        """Record when the connection's newest token expires."""
        if identity.expires is None:
            self.tokens.release(connection_id)
        else:
            self.tokens.renew(connection_id, self._gateway.instant_of(identity.expires))

    def session_of(self, connection: Connection) -> Session | None:
        """Return the session of a connection, if it has one."""
        key = connection.session
        return None if key is None else self._gateway.sessions.get(key)

    def in_use(self, connection: Connection) -> Iterator[str]:
        """Yield the topics that a client watches, listens to or has joined, without namespace."""
        session = self.session_of(connection)
        joined = () if session is None else session.rooms()
        for topic in chain(connection.topics(), connection.listening, joined):
            yield topic.partition("/")[2]

    def last_frame_at(self, session: Session) -> Instant:
        """Return when the client of a session last sent a frame."""
        if session.connection is None:
            return session.last_frame_at
        return self.heartbeats.last_frame_at(self.by_id[session.connection])

    def on_disconnected(
        self,
        connection_id: ConnectionId,
        *,
        orderly: bool,
        cause: Cause | None = None,
        detail: str = "",
    ) -> None:
        """Remove a connection. Its session ends if `orderly`, else gets a grace period."""
        gateway = self._gateway
        connection = self.by_id.pop(connection_id, None)
        session = None if connection is None else self.session_of(connection)
        if connection is not None and session is not None:
            session.last_frame_at = self.heartbeats.last_frame_at(connection)
        self.heartbeats.forget(connection_id)
        self.reminders.forget(connection_id)
        self.tokens.release(connection_id)
        gateway.pending_acks.forget(connection_id)
        self.slow_readers.forget(connection_id)
        self.stream_cursors.forget(connection_id)
        self.doubts.forget(connection_id)
        gateway.subscriptions.confirming.discard(connection_id)
        if connection is None:
            return
        gateway.quotas.closed(connection.account)
        if connection.home is not None:
            self.homes.remove(connection.home)
        self.subscriptions -= connection.subscriptions
        self.lists.forget(connection)
        self.groups.stop(connection, connection.groups)
        for topic in connection.rooms:
            gateway.subscriptions.unsubscribe(topic, connection_id)
        self.broadcaster.forget(connection)
        self.watchers.remove(connection)
        if session is None or session.connection != connection_id:
            return
        session.connection, session.credentials = None, connection.credentials
        if orderly:
            gateway.registry.end(session, LeaveReason.LEFT, cause)
        else:
            gateway.registry.start_grace(session, cause or Cause.CONNECTION_LOST, detail)

    def on_bad_frame(self, connection_id: ConnectionId) -> None:
        """Count a frame that the edge refused, and close the connection after too many."""
        connection = self.by_id.get(connection_id)
        if connection is None:
            return
        self.heartbeats.renew(connection)
        connection.bad_frames += 1
        if connection.bad_frames > BAD_FRAMES_MAX:
            self.close(connection_id, CloseCode.BAD, "too many bad frames")

    def close(
        self, connection_id: ConnectionId, code: int, reason: str, *, ends_session: bool = False
    ) -> None:
        """Close a connection without waiting for the driver. By default it counts as lost."""
        self._gateway.effects.append(CloseClient(connection_id, code, reason))
        self._remove_closed(connection_id, code, reason, ends_session=ends_session)

    def send_on(self, connection_id: ConnectionId, goaway: Goaway) -> None:
        """Send one client to another gateway. Its session, if any, has its grace period."""
        self._gateway.effects.append(Deliver([connection_id], goaway))
        self.close(connection_id, CloseCode.DRAIN, goaway.reason)

    def _remove_closed(
        self, connection_id: ConnectionId, code: int, reason: str, *, ends_session: bool = False
    ) -> None:
        """Remove a connection that the driver has been told to close."""
        cause = cause_of_close(code, ends_session=ends_session)
        self.on_disconnected(connection_id, orderly=ends_session, cause=cause, detail=reason)

    def close_if_revoked(self, connection: Connection) -> bool:
        """Close a connection and end its session if its token is revoked, and say so."""
        credentials = connection.credentials
        is_revoked = self._gateway.revocations.is_revoked(credentials.identity, credentials.issued)
        if is_revoked:
            self._gateway.send(connection.id, TOKEN_REVOKED)
            self.close(connection.id, CloseCode.UNAUTHORIZED, "token revoked", ends_session=True)
        return is_revoked

    def close_given_up(self, tombstone: Row) -> None:
        """End a session that the zone has given up. A client that is still here must resume it."""
        session = self._gateway.registry.note_given_up(tombstone)
        if session is not None and session.connection is not None:
            self.close(session.connection, CloseCode.IDLE, _AWAY)

    def end_all(self) -> None:
        """End all sessions after a stall of the horizon. Their ends elsewhere may be forgotten."""
        for connection_id in list(self.by_id):
            self.close(connection_id, CloseCode.IDLE, _AWAY)
        for session in list(self._gateway.sessions):
            self._gateway.registry.end(session, LeaveReason.TIMEOUT)

    def close_kicked(self, topic: Topic) -> None:
        """End the sessions of this user that have an end request, and close their connections."""
        view = self._gateway.subscriptions.get(topic)
        found = [] if view is None else self._gateway.registry.apply_end_requests(view)
        for session, end_request in found:
            if session.connection is not None:
                error = end_request.text or "this session was ended by an app server"
                self._gateway.refuse(session.connection, None, ErrorCode.KICKED, error)
                self.close(session.connection, CloseCode.KICKED, "kicked")

    def close_expired(self, *, since_ms: int = 0) -> None:
        """Close up to `DUE_AT_ONCE` connections whose lease, or token, expired this long ago."""
        self.heartbeats.send_prompts()
        self.reminders.send_due()
        now = self._gateway.after(-since_ms)
        for connection_id in self.heartbeats.leases.take_expired(now, at_most=DUE_AT_ONCE):
            self.close(connection_id, CloseCode.IDLE, "no heartbeat within the lease")
        for connection_id in self.heartbeats.review_dormant(now):
            self.close(connection_id, CloseCode.IDLE, OVERSLEPT)
        for connection_id in self.tokens.take_expired(now, at_most=DUE_AT_ONCE):
            error = "the token has expired: connect with a new one"
            self._gateway.refuse(connection_id, None, ErrorCode.TOKEN_EXPIRED, error)
            self.close(connection_id, CloseCode.UNAUTHORIZED, "token expired")

    # Draining.

    def on_drain(self, event: DrainRequested) -> None:
        """Begin to send all clients away."""
        self.drain.begin(
            list(self.by_id),
            event.reason,
            spread_ms=event.spread_ms,
            now=self._gateway.now.instant,
            to=event.to,
            pause_ms=event.pause_ms,
        )
        self.send_away_due()

    def note_lease(self, *, has_lapsed: bool) -> None:
        """Send all clients away when the gateway loses its lease, and await them afterwards."""
        had_lapsed, self.has_lapsed = self.has_lapsed, has_lapsed
        if has_lapsed and not had_lapsed:
            self.send_away(list(self.by_id))
        if had_lapsed or has_lapsed:
            self._gateway.note_closed(is_busy=False)

    def on_turned_away(self, event: ClientTurnedAway) -> None:
        """Await a refused client if she may have a session, and the service is to blame.

        A drain or a lapse sends her to the other gateways, which must not wait because of that.
        """
        is_closed = self.has_lapsed or self.drain.reason is not None
        if not (event.is_new or event.is_over_limit or is_closed):
            self._gateway.returns.keep_out(self._gateway.now, event.retry_after_ms)

    def send_away_due(self) -> None:
        """Send away the clients that are due in the current drain."""
        due = self.drain.take_due(self._gateway.now.instant)
        if still_open := [one for one in due if one in self.by_id]:
            self.send_away(still_open)
        for _ in range(min(len(self._closed), DUE_AT_ONCE)):
            connection_id, reason = self._closed.popleft()
            self._remove_closed(connection_id, CloseCode.DRAIN, reason)
        self.drain_timer.wake(self._gateway.now.instant if self._closed else self.drain.deadline())

    def send_away(self, connections: list[ConnectionId]) -> None:
        """Send `goaway` and close. The sessions have their grace period to resume elsewhere."""
        gateway = self._gateway
        reason = LAPSED if self.has_lapsed else self.drain.reason or ""
        others = [url for name, url in gateway.urls.items() if name != name_of(gateway.node)]
        # A drain that is spread over time spreads the reconnects already.
        within_ms = 0
        if self.has_lapsed or not self.drain.spread_ms:
            knobs = gateway.knobs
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
                gateway.effects.append(Deliver(share, goaway))
        for connection_id in connections:
            gateway.effects.append(CloseClient(connection_id, CloseCode.DRAIN, reason))
            if connection_id in self.by_id:
                self._closed.append((connection_id, reason))
                self.drain_timer.wake()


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
    """Schedules the disconnects of a drain, so that the clients do not all reconnect at once.

    A draining or drained gateway admits no client until the drain is cancelled.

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
        #: Whether another zone takes over, which may never get what is written here from now on.
        self.is_takeover = False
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
        self.is_takeover |= pause_ms > 0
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
        self.reason, self.is_takeover = None, False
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
