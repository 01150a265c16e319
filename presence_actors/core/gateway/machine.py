"""One gateway: clients on one side, replicas on the other.

The way of a heartbeat usually ends here: it renews one lease in a table. The way of a change: the
client's frame changes its `Session`, the entry goes with others of the shard to the replica that
the gateway is attached to, comes back as a changed row like anybody's, and on the next tick one
frame per topic goes to all subscribers.

Rules:

* The gateway is the holder of its sessions: only it ends them, with a reason.
* A lost connection is nobody's business for `grace_connection_ms`; `bye` is.
* A row of ours that was beaten: by our own resume number, it is refuted; by a greater one, the
  session lives elsewhere now, and it is given up without a word.
* A replica that is silent for `peer_silence_ms` is left for another one, which gets everything the
  gateway holds, and a cursor, so that only the difference comes back.
* Nothing here waits for a shard: a topic that does not come is shown as `starting`.
"""

from __future__ import annotations

from crdt import VersionVector
from presence_actors.config import Knobs
from presence_actors.core.chance import Rng
from presence_actors.core.effects import CloseClient, Deliver, GatewayEffect, Send
from presence_actors.core.events import (
    ActRequested,
    BroadcastPosted,
    ClientCaughtUp,
    ClientConnected,
    ClientDisconnected,
    ClientLagging,
    ClientRefused,
    ClientSent,
    ClusterChanged,
    DeadlineReached,
    DrainCancelled,
    DrainRequested,
    GatewayEvent,
    GuestConnected,
    HeartbeatsReceived,
    MessagesReceived,
    QueryDropped,
    QueryReceived,
    TokenRenewed,
)
from presence_actors.core.gateway.broadcasts import Broadcaster
from presence_actors.core.gateway.commands import Commands
from presence_actors.core.gateway.derived_sessions import left_in
from presence_actors.core.gateway.drain import RETURN_STEP_MS, Drain, reconnect_groups
from presence_actors.core.gateway.intents import PendingAcks, intent_error
from presence_actors.core.gateway.queries import Queries
from presence_actors.core.gateway.session_registry import SessionRegistry
from presence_actors.core.gateway.sessions import (
    Connection,
    Session,
    Subscription,
    mint_session,
    welcome_of,
)
from presence_actors.core.gateway.slow_consumers import LagStep, SlowConsumers
from presence_actors.core.gateway.stream_cursors import StreamCursors, cursor_of, mark_for
from presence_actors.core.gateway.subscriptions import Subscriptions
from presence_actors.core.gateway.topic_view import TopicView
from presence_actors.core.gateway.upstream import Upstream
from presence_actors.core.gateway.upstreams import Upstreams
from presence_actors.core.ids import (
    ConnectionId,
    NodeId,
    NodeName,
    RequestId,
    Topic,
    name_of,
)
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.limits import (
    BAD_FRAMES_MAX,
    DUE_AT_ONCE,
    GUEST_LEASE_MS_MIN,
    META_BYTES_MAX,
    REQUESTS_PER_SECOND_MAX,
    REQUESTS_REST_MS,
    RESUME_MAX,
    RETURNS_PER_SECOND,
    ROOMS_PER_SESSION_MAX,
    SUBSCRIPTIONS_PER_CONNECTION_MAX,
)
from presence_actors.core.messages import (
    Attached,
    BeatAck,
    Broadcasts,
    Detached,
    PeerMessage,
    Segment,
)
from presence_actors.core.shared.cursors import read_cursor
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.shared.meta import merge_patch, meta_size
from presence_actors.core.shared.stall_guard import StallGuard
from presence_actors.core.values import (
    EntryStatus,
    LeaveReason,
)
from presence_actors.core.views import GatewayView
from presence_actors.core.vocabulary import (
    Broadcast,
    Bye,
    ClientMessage,
    CloseCode,
    Err,
    ErrorCode,
    Goaway,
    Hello,
    Identity,
    Intent,
    Lag,
    Listen,
    Ok,
    Patch,
    Ping,
    Pong,
    ServerMessage,
    Set,
    Sub,
    Talk,
    Unlisten,
    Unset,
    Unsub,
)
from presence_actors.errors import InvariantBroken

__all__ = ["GatewayMachine"]


class GatewayMachine:
    """Decides for one gateway; never acts."""

    def __init__(
        self,
        node: NodeId,
        *,
        shards: int,
        replicas: int,
        knobs: Knobs,
        rng: Rng,
        now: Now,
        host: str = "",
        ended: WallMs | None = None,
    ) -> None:
        self._node = node
        self._knobs = knobs
        self._rng = rng
        self._gateways: dict[NodeName, str] = {}
        #: Clients may come back from an earlier life of the cluster, if one `ended`.
        self._upstreams = Upstreams(
            node,
            host=host,
            shards=shards,
            replicas=replicas,
            knobs=knobs,
            now=now,
            ended=ended,
        )
        self._subscriptions = Subscriptions(node, self._upstreams, knobs)
        self._connections: dict[ConnectionId, Connection] = {}
        self._registry = SessionRegistry(node, self._upstreams, self._subscriptions, knobs)
        self._leases: LeaseTable[ConnectionId] = LeaseTable()
        self._tokens: LeaseTable[ConnectionId] = LeaseTable()
        self._queries = Queries(self._subscriptions, self._upstreams, knobs)
        self._pending_acks = PendingAcks()
        self._commands = Commands(
            upstreams=self._upstreams,
            subscriptions=self._subscriptions,
            registry=self._registry,
            pending_acks=self._pending_acks,
            knobs=knobs,
        )
        self._drain = Drain()
        self._slow_consumers = SlowConsumers()
        self._stream_cursors = StreamCursors()
        self._broadcaster = Broadcaster(
            self._upstreams, self._subscriptions, self._slow_consumers, knobs
        )
        self._heartbeats = 0
        self._now = now
        self._due = now.instant
        self._stall_guard = StallGuard(
            now.instant, stall_ms=knobs.stall_ms, span_ms=knobs.gateway_beat_ms
        )
        #: What clients chose before or while this machine stood still, yet to be carried out.
        self._late_choices: list[tuple[ConnectionId, Intent]] = []
        self._out: list[GatewayEffect] = []

    # The contract.

    def handle(self, event: GatewayEvent, now: Now) -> list[GatewayEffect]:
        """Takes in one event; what is to be done about it."""
        self._now = now
        self._stall_guard.note(due=self._due, now=now.instant)
        if self._take_heartbeats(event):
            # The most frequent events by far. They move leases further away and nothing else, so
            # nothing falls due by them that did not fall due before.
            if now.instant < self._due:
                return self._take_out()
        elif isinstance(event, DeadlineReached):
            self._leases.prune(now.instant)
        else:
            self._take_in(event)
        # Most of what comes in makes nothing due; the answer to a beat never does.
        settled = self._upstreams.is_settled
        if settled and now.instant < self._due and self._only_answers(event):
            return self._take_out()
        due = self._next_due()
        # Some things are done as soon as they can be, and not at any time: whoever waits says so.
        waits = not (settled and self._broadcaster.is_idle and self._commands.is_idle)
        if waits or due <= now.instant:
            self._run_due()
            due = self._next_due()
        elif self._upstreams.deadline() <= now.instant:
            self._run_links()
        self._due = min(due, self._upstreams.deadline())
        return self._take_out()

    def _take_heartbeats(self, event: GatewayEvent) -> bool:
        """Whether it was nothing else."""
        if isinstance(event, HeartbeatsReceived):
            self._on_heartbeats(event.connections)
            return True
        if isinstance(event, ClientSent) and isinstance(event.message, Ping):
            self._on_ping(event.connection, event.message)
            return True
        return False

    def _only_answers(self, event: GatewayEvent) -> bool:
        if not isinstance(event, MessagesReceived):
            return False
        return len(event.messages) == 1 and isinstance(event.messages[0], BeatAck)

    def _take_in(self, event: GatewayEvent) -> None:
        match event:
            case ClientSent(connection=connection, message=message):
                self._on_client(connection, message)
            case MessagesReceived(sender=sender, messages=messages):
                for peer_message in messages:
                    self._on_message(sender, peer_message)
            case ClientConnected(connection=connection, identity=identity):
                self._on_connected(connection, identity, self._lease_of(event))
            case GuestConnected() | TokenRenewed():
                self._on_known(event)
            case ClientDisconnected():
                self._on_disconnected(event.connection, orderly=event.orderly)
            case ClientRefused() | ClientLagging() | ClientCaughtUp():
                self._on_reading(event)
            case QueryReceived() | QueryDropped() | ActRequested() | BroadcastPosted():
                self._on_posted(event)
            case ClusterChanged():
                self._gateways = dict(sorted(event.gateways.items()))
                self._upstreams.note_cluster(event, self._now)
            case DrainRequested() | DrainCancelled():
                self._on_drain(event)
            case DeadlineReached() | HeartbeatsReceived():
                pass

    def deadline(self) -> Instant | None:
        """At or before the earliest of leases, beats, flushes and ticks."""
        return self._due

    def _take_out(self) -> list[GatewayEffect]:
        out, self._out = self._out, []
        return out

    def _next_due(self) -> Instant:
        """The earliest of all but what links have to send."""
        earliest = self._upstreams.next_beat
        parts = (
            self._subscriptions,
            self._queries,
            self._commands,
            self._drain,
            self._slow_consumers,
            self._broadcaster,
        )
        for part in parts:
            instant = part.deadline()
            if instant is not None and instant < earliest:
                earliest = instant
        for leases in (self._leases, self._tokens, self._registry):
            lease = leases.deadline()
            if lease is not None and lease < earliest:
                # Nobody is judged before an amnesty ends.
                earliest = min(earliest, max(lease, self._stall_guard.until))
        return min(earliest, self._stall_guard.until) if self._late_choices else earliest

    def check(self) -> None:
        """Raises `InvariantBroken` if the parts contradict each other."""
        for connection_id, connection in self._connections.items():
            if connection.session is None:
                continue
            session = self._registry.get(connection.session)
            if session is None or session.connection != connection_id:
                raise InvariantBroken(f"{self._node}: connection {connection_id} without session")
        self._registry.check()
        for session in self._registry:
            if session.connection is not None and session.connection not in self._leases:
                raise InvariantBroken(f"{self._node}: a connection lives without a lease")

    def inspect(self) -> GatewayView:
        """A picture for people and metrics."""
        return GatewayView(
            node=self._node,
            ready=self.ready,
            connections=len(self._connections),
            sessions=len(self._registry),
            lingering=self._registry.in_grace,
            subscriptions=self._subscriptions.subscriptions,
            topics=len(self._subscriptions),
            attachments=self._upstreams.inspect(),
            zones=self._upstreams.zones(self._now),
            heartbeats=self._heartbeats,
            changes_in=self._registry.changes,
            frames_out=self._subscriptions.frames,
            deliveries_out=self._subscriptions.deliveries,
            draining=self._drain.reason,
            lags=dict(sorted(self._slow_consumers.taken.items())),
            broadcasts=dict(sorted(self._broadcaster.counts.items())),
        )

    @property
    def ready(self) -> bool:
        """Whether clients may be sent here: all shards may vouch, and it is not being emptied."""
        return self._upstreams.is_ready and self._drain.reason is None

    # Connections.

    def _on_connected(
        self,
        connection_id: ConnectionId,
        identity: Identity,
        lease_ms: int | None,
        *,
        knows_counts: bool = True,
    ) -> None:
        if self._drain.reason is not None:
            self._send_away([connection_id])
            return
        self._connections[connection_id] = Connection(
            identity, lease_ms=lease_ms, supports_counts=knows_counts
        )
        self._renew(connection_id)
        if lease_ms is None:
            self._stream_cursors.note_watcher(connection_id)
        self._note_expiry(connection_id, identity)

    def _note_expiry(self, connection_id: ConnectionId, identity: Identity) -> None:
        if connection_id not in self._connections:
            return
        if identity.expires is None:
            self._tokens.release(connection_id)
        else:
            self._tokens.renew(connection_id, self._in(max(0, identity.expires - self._now.wall)))

    def _lease_of(self, event: ClientConnected) -> int | None:
        return None if event.watches_only else self._knobs.client_lease_ms

    def _on_known(self, guest: GuestConnected | TokenRenewed) -> None:
        if isinstance(guest, TokenRenewed):
            self._on_renewed(guest.connection, guest.identity)
            return
        lease_ms = max(self._knobs.client_lease_ms, GUEST_LEASE_MS_MIN)
        # What guests speak has words for who is in a room, and none for how many.
        self._on_connected(guest.connection, guest.identity, lease_ms, knows_counts=False)
        if guest.connection not in self._connections:
            return
        session = self._registry.admit_guest(guest, self._now)
        self._connections[guest.connection].session = session.key
        self._dismiss(self._subscriptions.get(session.topic))

    def _on_renewed(self, connection_id: ConnectionId, identity: Identity) -> None:
        connection = self._connections.get(connection_id)
        if connection is None:
            return
        # Guests may change their user, and have no words for a welcome.
        if connection.greeted is None:
            self._note_expiry(connection_id, identity)
            return
        known = connection.identity
        if (identity.namespace, identity.user) != (known.namespace, known.user):
            words = f"this token is not {known.user}'s: open another connection"
            self._refuse(connection_id, None, ErrorCode.FORBIDDEN, words)
            return
        self._renew(connection_id)
        self._note_expiry(connection_id, identity)
        session = self._session_of(connection)
        if session is not None:
            self._welcome(connection_id, session)

    def _on_disconnected(self, connection_id: ConnectionId, *, orderly: bool) -> None:
        connection = self._connections.pop(connection_id, None)
        self._leases.release(connection_id)
        self._tokens.release(connection_id)
        self._pending_acks.forget(connection_id)
        self._slow_consumers.forget(connection_id)
        self._stream_cursors.forget(connection_id)
        if connection is None:
            return
        for topic in connection.topics:
            self._subscriptions.unsubscribe(topic, connection_id, self._now)
        self._broadcaster.forget(connection_id, connection, self._now)
        session = self._session_of(connection)
        if session is None or session.connection != connection_id:
            return
        session.connection = None
        if orderly:
            self._registry.end(session, LeaveReason.LEFT, self._now)
        else:
            self._registry.start_grace(session, self._now)

    def _on_reading(self, event: ClientRefused | ClientLagging | ClientCaughtUp) -> None:
        match event:
            case ClientRefused(connection=connection):
                self._on_refused(connection)
            case ClientLagging(connection=connection):
                self._on_lag(connection)
            case ClientCaughtUp(connection=connection):
                self._on_caught_up(connection)

    def _on_refused(self, connection_id: ConnectionId) -> None:
        connection = self._connections.get(connection_id)
        if connection is None:
            return
        self._renew(connection_id)
        connection.bad_frames += 1
        if connection.bad_frames > BAD_FRAMES_MAX:
            self._close(connection_id, CloseCode.BAD, "too many bad frames")

    def _close(self, connection_id: ConnectionId, code: int, reason: str) -> None:
        """Closes a connection and treats it as lost at once; what the driver says later is late."""
        self._out.append(CloseClient(connection_id, code, reason))
        self._on_disconnected(connection_id, orderly=False)

    def _renew(self, connection_id: ConnectionId) -> None:
        lease_ms = self._connections[connection_id].lease_ms
        if lease_ms is not None:
            self._leases.renew(connection_id, self._in(lease_ms))

    def _session_of(self, connection: Connection) -> Session | None:
        return None if connection.session is None else self._registry.get(connection.session)

    # What clients say.

    def _on_client(self, connection_id: ConnectionId, message: ClientMessage | Talk) -> None:
        connection = self._connections.get(connection_id)
        if connection is None:
            return
        self._renew(connection_id)
        if connection.lease_ms is None:
            # All that whoever only watches can have said.
            if isinstance(message, Sub):
                self._on_sub(connection_id, connection, message)
            return
        if isinstance(message, Hello):
            self._on_hello(connection_id, connection, message)
            return
        session = self._session_of(connection)
        if session is None:
            self._refuse(connection_id, None, ErrorCode.BAD_FRAME, "say hello first")
            return
        # Signs of life and whatever ends something are always heard; talk has limits of its own.
        is_free = isinstance(message, Ping | Bye | Unset | Unsub | Talk)
        if not is_free and not connection.allow_request(self._now.instant):
            self._slow_down(connection_id, message)
            return
        again = connection.is_restatement(message, self._now, drift_ms_max=self._knobs.drift_ms_max)
        if isinstance(message, Set | Patch | Unset | Intent) and not again:
            self._registry.note_use(session, self._now, age_ms=message.age_ms)
        self._on_request(connection_id, connection, session, message)

    def _on_request(
        self,
        connection_id: ConnectionId,
        connection: Connection,
        session: Session,
        message: ClientMessage | Talk,
    ) -> None:
        match message:
            case Ping():
                self._on_ping(connection_id, message)
            case Set():
                self._on_set(connection_id, session, message)
            case Patch():
                self._on_patch(connection_id, session, message)
            case Unset():
                self._on_unset(connection_id, session, message)
            case Sub():
                self._on_sub(connection_id, connection, message)
            case Unsub():
                self._on_unsub(connection_id, connection, message)
            case Intent():
                self._on_intent(connection_id, session, message)
            case Listen() | Unlisten() | Broadcast():
                told = self._broadcaster.take(connection_id, connection, message, self._now)
                self._out.extend(told)
            case Bye():
                self._on_disconnected(connection_id, orderly=True)
            case Hello():
                pass  # Heard before there was a session.

    def _on_heartbeats(self, connections: list[ConnectionId]) -> None:
        self._leases.prolong(connections, self._in(self._knobs.client_lease_ms))
        self._heartbeats += len(connections)

    def _on_ping(self, connection_id: ConnectionId, ping: Ping) -> None:
        connection = self._connections.get(connection_id)
        if connection is None:
            return
        self._renew(connection_id)
        if connection.session is None:
            self._refuse(connection_id, None, ErrorCode.BAD_FRAME, "say hello first")
            return
        self._heartbeats += 1
        if not ping.quiet:
            self._tell(connection_id, Pong(t=ping.t, server_ms=self._now.wall))

    def _on_hello(self, connection_id: ConnectionId, connection: Connection, hello: Hello) -> None:
        status = EntryStatus.of(hello.status)
        if connection.session is not None:
            self._refuse(connection_id, None, ErrorCode.BAD_FRAME, "hello was said already")
            return
        if status is None or not 0 <= hello.resume <= RESUME_MAX:
            words = "status must be online, away or dnd, and resume a small count"
            self._refuse(connection_id, None, ErrorCode.BAD_FRAME, words)
            self._close(connection_id, CloseCode.BAD, "bad hello")
            return
        identity = connection.identity
        session_id = hello.session or mint_session(self._now.wall, self._rng)
        key = (str(identity.namespace), str(identity.user), str(session_id))
        session = self._registry.get(key)
        if session is None:
            self._upstreams.restart_grace.note_session(hello.session)
            session = self._registry.admit(identity, hello, session_id, status, self._now)
        elif hello.resume < session.resume:
            self._close(connection_id, CloseCode.REPLACED, "this session has been resumed since")
            return
        else:
            if session.connection is not None:
                self._close(
                    session.connection, CloseCode.REPLACED, "replaced by a newer connection"
                )
            self._registry.resume(session, hello, status, self._now)
        self._registry.connect(session, connection_id)
        connection.session, connection.greeted = session.key, self._now
        self._welcome(connection_id, session)
        self._dismiss(self._subscriptions.get(session.topic))

    def _welcome(self, connection_id: ConnectionId, session: Session) -> None:
        ends_at = self._tokens.end_of(connection_id)
        welcome = welcome_of(
            session,
            self._knobs,
            gateway=name_of(self._node),
            gateways=list(self._gateways.values()),
            wall=self._now.wall,
            token_ms=None if ends_at is None else ends_at - self._now.instant,
        )
        self._tell(connection_id, welcome)

    def _on_set(self, connection_id: ConnectionId, session: Session, message: Set) -> None:
        """All of it is granted, or nothing."""
        status = session.status if message.status is None else EntryStatus.of(message.status)
        if status is None:
            words = f"status {message.status!r} must be online, away or dnd"
            self._refuse(connection_id, message.id, ErrorCode.BAD_FRAME, words)
            return
        topic: Topic | None = None
        if message.topic is not None:
            topic = self._room(connection_id, session, message.topic, message.id)
            if topic is None:
                return
            if not self._registry.has_space(session, topic, self._now):
                words = f"a session may be in {ROOMS_PER_SESSION_MAX} rooms; leave one first"
                self._refuse(connection_id, message.id, ErrorCode.TOO_MANY, words)
                return
        if status != session.status:
            session.status = status
            self._registry.rewrite(session, self._now)
        since: WallMs | None = None
        enters = topic is not None and topic not in session.entries
        if topic is not None:
            known = message.since if message.since is not None else self._now.wall
            # The gateway before may have a clock that is ahead of ours.
            newest = self._now.wall + self._knobs.drift_ms_max
            start = WallMs(min(max(known, session.since), newest))
            since = self._registry.set_entry(session, topic, start, message.meta or {}, self._now)
        self._accept(connection_id, message.id, since)
        if enters:
            # It may have been kicked elsewhere by the name that it has in this room.
            self._dismiss(self._subscriptions.get(session.topic))

    def _on_patch(self, connection_id: ConnectionId, session: Session, message: Patch) -> None:
        topic = self._room(connection_id, session, message.topic, message.id)
        if topic is None:
            return
        held = session.entries.get(topic)
        if held is None:
            words = f"not in {message.topic}: say set first"
            self._refuse(connection_id, message.id, ErrorCode.NOT_JOINED, words)
            return
        meta = merge_patch(held.meta, message.meta)
        size = meta_size(meta)
        if size > META_BYTES_MAX:
            words = f"meta would have {size} bytes; at most {META_BYTES_MAX} are allowed"
            self._refuse(connection_id, message.id, ErrorCode.TOO_LONG, words)
            return
        since = self._registry.set_entry(session, topic, held.since, meta, self._now)
        self._accept(connection_id, message.id, since)

    def _on_unset(self, connection_id: ConnectionId, session: Session, message: Unset) -> None:
        topic = self._room(connection_id, session, message.topic, message.id)
        if topic is None:
            return
        if topic not in session.entries:
            left = left_in(self._subscriptions.get(topic), session, self._node)
            if left is not None:
                self._registry.set_entry(session, topic, left.since, left.meta, self._now)
        if topic not in session.entries:
            words = f"not in {message.topic}: say set first"
            self._refuse(connection_id, message.id, ErrorCode.NOT_JOINED, words)
            return
        self._registry.end_entry(session, topic, LeaveReason.LEFT, self._now)
        self._accept(connection_id, message.id, None)

    def _on_sub(self, connection_id: ConnectionId, connection: Connection, message: Sub) -> None:
        topics = connection.named(message)
        fresh = sum(topic not in connection.topics for topic in topics)
        if len(connection.topics) + fresh > SUBSCRIPTIONS_PER_CONNECTION_MAX:
            words = f"a connection may watch {SUBSCRIPTIONS_PER_CONNECTION_MAX} topics and users"
            self._refuse(connection_id, message.id, ErrorCode.TOO_MANY, words)
            return
        cursors = read_cursor(message.cursor, message.keys)
        wanted = Subscription(message.counts, message.keys)
        self._accept(connection_id, message.id, None)
        session = self._session_of(connection)
        # A client with a picture of a room has a cursor, unless it is a guest or only counts.
        may_know = session is not None and (
            session.family is not None or (wanted.counts and session.resume > 0)
        )
        for topic in topics:
            is_new = message.cursor is None and topic not in connection.topics and not may_know
            connection.topics[topic] = wanted
            if self._slow_consumers.is_paused(connection_id):
                self._subscriptions.pause(topic, connection_id, self._now)
                continue
            cursor = cursors.get(self._upstreams.of(topic).shard)
            self._subscribe(topic, connection_id, cursor, wanted, is_new=is_new)

    def _on_lag(self, connection_id: ConnectionId) -> None:
        connection = self._connections.get(connection_id)
        if connection is None:
            return
        if not self._slow_consumers.note_lag(connection_id, self._now.instant):
            self._close(connection_id, CloseCode.TOO_SLOW, "too slow to read even counts")
            return
        for topic in connection.topics:
            self._subscriptions.pause(topic, connection_id, self._now)

    def _on_caught_up(self, connection_id: ConnectionId) -> None:
        connection = self._connections.get(connection_id)
        if connection is None:
            return
        found = self._slow_consumers.note_caught_up(
            connection_id, self._now.instant, knows_counts=connection.supports_counts
        )
        if found is not None:
            self._take_step(connection_id, *found)

    def _take_step(self, connection_id: ConnectionId, step: LagStep, behind_ms: int) -> None:
        """It is told which, and gets all that it watches anew, in that form."""
        self._tell(connection_id, Lag(step=step, behind_ms=behind_ms))
        for topic, wanted in self._connections[connection_id].topics.items():
            self._subscribe(topic, connection_id, None, wanted)

    def _subscribe(
        self,
        topic: Topic,
        connection_id: ConnectionId,
        cursor: VersionVector | None,
        wanted: Subscription,
        *,
        is_new: bool = False,
    ) -> None:
        """What is wanted, or only counts or whole states if more was not read in time."""
        counts = wanted.counts or self._slow_consumers.is_counting(connection_id)
        self._subscriptions.subscribe(
            topic,
            connection_id,
            cursor,
            self._now,
            counts=counts,
            once=self._slow_consumers.is_sparse(connection_id),
            keys=None if counts else wanted.keys,
            is_new=is_new,
        )

    def _on_unsub(
        self, connection_id: ConnectionId, connection: Connection, message: Unsub
    ) -> None:
        for topic in connection.named(message):
            connection.topics.pop(topic, None)
            self._subscriptions.unsubscribe(topic, connection_id, self._now)
        self._accept(connection_id, message.id, None)

    def _on_intent(self, connection_id: ConnectionId, session: Session, message: Intent) -> None:
        """The user's choice goes to the durable map; `ok` comes when a replica has it."""
        trouble = intent_error(message)
        if trouble is not None:
            self._refuse(connection_id, message.id, ErrorCode.BAD_FRAME, trouble)
            return
        if self._stall_guard.is_active(self._now.instant) or self._late_choices:
            # The client may have gone long ago, and chosen something else at another gateway. If
            # so, the end of its connection is read by the end of the amnesty.
            self._late_choices.append((connection_id, message))
            return
        request = self._pending_acks.ask(connection_id, message.id)
        self._commands.set_intent(session.topic, session.user, message, request, self._now)

    def _carry_out_late_choices(self) -> None:
        late, self._late_choices = self._late_choices, []
        for connection_id, message in late:
            connection = self._connections.get(connection_id)
            session = None if connection is None else self._session_of(connection)
            if session is not None:
                self._on_intent(connection_id, session, message)

    def _room(
        self, connection_id: ConnectionId, session: Session, name: str, request: int | str | None
    ) -> Topic | None:
        if name.startswith("user:"):
            words = f"{name} can be watched, not joined: the gateway alone writes it"
            self._refuse(connection_id, request, ErrorCode.FORBIDDEN, words)
            return None
        return Topic(f"{session.namespace}/{name}")

    # What replicas say.

    def _on_message(self, sender: NodeId, message: PeerMessage) -> None:
        now = self._now
        match message:
            case BeatAck():
                self._upstreams.note_beat_ack(message, now)
            case Attached():
                self._upstreams.note_heard(sender, now)
                self._upstreams.note_attached(message, now)
            case Detached():
                self._upstreams.note_detached(message, now)
            case Segment():
                self._upstreams.note_heard(sender, now)
                self._on_segment(sender, message)
            case Broadcasts():
                self._out.extend(self._broadcaster.hear(sender, message))
            case _:
                pass  # Meant for a worker.

    def _on_segment(self, sender: NodeId, segment: Segment) -> None:
        link = self._upstreams.at(segment.shard)
        expected = (self._node, sender, segment.number)
        if link is None or (segment.receiver, link.node, link.number) != expected:
            return
        changed, done = link.receive(segment, self._in(self._knobs.resend_ms))
        self._note_taken(done)
        if segment.body is not None:
            link.want_acknowledgement(self._flush_due())
        if changed is None:
            return
        if changed.reach is not None and link.reach_received_at is None:
            link.reach_received_at = self._now.instant
        if link.take_news_of_vector():
            for which, seen in enumerate(changed.vectors):
                beyond = self._subscriptions.rows_beyond(link.shard, which, seen)
                link.forward(which, beyond, self._flush_due())
        for view in self._subscriptions.merge(link, changed, self._now):
            self._registry.note_intent(view, self._now)
            self._dismiss(view)
        for row in changed.defeats:
            link.note_superseded(row)
            session = self._registry.note_superseded(row, self._now)
            if session is None or session.connection is None:
                continue
            if session.family is not None:
                self._connections[session.connection].session = session.key
            else:
                words = "the session was resumed elsewhere"
                self._close(session.connection, CloseCode.REPLACED, words)

    def _note_taken(self, done: list[RequestId]) -> None:
        """A replica has what was asked for under these numbers of ours."""
        for request in done:
            asked = self._pending_acks.take(request)
            if isinstance(asked, tuple):
                self._tell(asked[0], Ok(id=asked[1]))
            elif asked is not None:
                self._commands.note_taken(asked)

    def _dismiss(self, view: TopicView | None) -> None:
        """Sessions of this user end that somebody kicked, here or elsewhere."""
        found = [] if view is None else self._registry.apply_end_requests(view, self._now)
        for session, dismissal in found:
            if session.connection is not None:
                words = dismissal.text or "this session was ended by an app server"
                self._refuse(session.connection, None, ErrorCode.KICKED, words)
                self._close(session.connection, CloseCode.KICKED, "kicked")

    # HTTP and draining.

    def _on_posted(
        self, event: QueryReceived | QueryDropped | ActRequested | BroadcastPosted
    ) -> None:
        match event:
            case QueryReceived():
                self._queries.note_query(event, self._now)
            case QueryDropped():
                self._queries.drop_query(event.request, self._now)
            case ActRequested():
                self._commands.note_command(event, self._now)
            case BroadcastPosted():
                self._out.extend(self._broadcaster.post(event, self._now))

    def _on_drain(self, event: DrainRequested | DrainCancelled) -> None:
        if isinstance(event, DrainCancelled):
            self._drain.end()
            return
        everybody, now = list(self._connections), self._now.instant
        self._drain.begin(everybody, event.reason, spread_ms=event.spread_ms, now=now)

    def _send_away(self, connections: list[ConnectionId]) -> None:
        """The sessions go on elsewhere; until then they have their grace."""
        reason = self._drain.reason or ""
        others = [url for name, url in self._gateways.items() if name != name_of(self._node)]
        # Who is sent away one after the other need not wait to come back one after the other.
        within_ms = 0
        if not self._drain.spread_ms:
            knobs = self._knobs
            within_ms = min(knobs.reconnect_jitter_ms, knobs.grace_connection_ms * 2 // 3)
            if others:
                # Few are taken in by the others as soon as they come.
                within_ms = min(within_ms, len(connections) * 1_000 // RETURNS_PER_SECOND)
        jitter_ms = min(within_ms, RETURN_STEP_MS)
        for retry_in_ms, group in reconnect_groups(connections, within_ms=within_ms):
            goaway = Goaway(
                reason=reason, retry_in_ms=retry_in_ms, jitter_ms=jitter_ms, gateways=others
            )
            self._out.append(Deliver(group, goaway))
        for connection_id in connections:
            self._close(connection_id, CloseCode.DRAIN, reason)

    # What falls due.

    def _run_due(self) -> None:
        now = self._now
        may_judge = not self._stall_guard.is_active(now.instant)
        if may_judge:
            self._carry_out_late_choices()
            self._run_leases()
        self._run_pacing()
        away = [due for due in self._drain.take_due(now.instant) if due in self._connections]
        if away:
            self._send_away(away)
        self._out.extend(self._upstreams.take_beats(now, may_leave=may_judge))
        lost = self._upstreams.take_lost(now)
        if lost:
            self._attach(lost)
        for link in self._upstreams.take_reach_changes(now):
            self._subscriptions.doubt(link.shard, now)
        for view in self._subscriptions.take_expired_intents(now):
            self._registry.note_intent(view, now)
        told = self._subscriptions.run_due(now)
        self._out.extend(told)
        for watcher in self._stream_cursors.take_due(told, now):
            topics = self._connections[watcher].topics
            cursor = cursor_of(
                topics, watcher, subscriptions=self._subscriptions, upstreams=self._upstreams
            )
            mark = mark_for(watcher, cursor)
            if mark is not None:
                self._out.append(mark)
        self._out.extend(self._queries.run_due(now))
        self._out.extend(self._commands.run_due(now))
        self._out.extend(self._broadcaster.take_answers(now))
        self._run_links()

    def _run_links(self) -> None:
        """What goes to replicas; most often nothing else is due."""
        now = self._now
        going = self._upstreams.take_messages(now)
        for worker, broadcasts in self._broadcaster.take_due(now).items():
            going.setdefault(worker, []).extend(broadcasts)
        self._out.extend(Send(worker, messages) for worker, messages in going.items())

    def _run_pacing(self) -> None:
        now = self._now
        for connection_id in self._slow_consumers.take_lost(now.instant):
            self._close(connection_id, CloseCode.TOO_SLOW, "too slow to read")
        for connection_id in self._slow_consumers.take_recovered(now.instant):
            self._take_step(connection_id, LagStep.WHOLE, 0)
        for connection_id in self._slow_consumers.take_due_states(now.instant):
            for topic in self._connections[connection_id].topics:
                self._subscriptions.refresh_paused(topic, connection_id, now)

    def _run_leases(self) -> None:
        now = self._now.instant
        for connection_id in self._leases.take_expired(now, at_most=DUE_AT_ONCE):
            self._close(connection_id, CloseCode.IDLE, "no heartbeat within the lease")
        for connection_id in self._tokens.take_expired(now, at_most=DUE_AT_ONCE):
            words = "the token has expired: connect with a new one"
            self._refuse(connection_id, None, ErrorCode.TOKEN_EXPIRED, words)
            self._close(connection_id, CloseCode.UNAUTHORIZED, "token expired")
        self._registry.run_due(self._now)

    def _attach(self, links: list[Upstream]) -> None:
        """Announces to new replicas all that this gateway holds in their shards."""
        rows = self._registry.rows_of(links)
        topics = self._subscriptions.topics_of(rows)
        repeat_at = self._in(self._knobs.resend_ms)
        for link in links:
            held, (loaded, unloaded) = rows[link.shard], topics[link.shard]
            attach = link.attach(self._node, held, loaded, unloaded, repeat_at)
            if link.worker is not None:
                self._out.append(Send(link.worker, [attach]))

    # Small things.

    def _tell(self, connection_id: ConnectionId, message: ServerMessage) -> None:
        self._out.append(Deliver([connection_id], message))

    def _accept(
        self, connection_id: ConnectionId, request: int | str | None, since: WallMs | None
    ) -> None:
        if request is not None:
            self._tell(connection_id, Ok(id=request, since=since))

    def _refuse(
        self, connection_id: ConnectionId, request: int | str | None, code: ErrorCode, message: str
    ) -> None:
        self._tell(connection_id, Err(code=code, message=message, id=request))

    def _slow_down(self, connection_id: ConnectionId, message: ClientMessage | Talk) -> None:
        words = f"a client may ask for {REQUESTS_PER_SECOND_MAX} things a second; slow down"
        request = getattr(message, "id", None)
        err = Err(
            code=ErrorCode.RATE_LIMITED,
            message=words,
            id=request,
            retry_after_ms=REQUESTS_REST_MS,
        )
        self._tell(connection_id, err)

    def _in(self, span_ms: int) -> Instant:
        return Instant(self._now.instant + span_ms)

    def _flush_due(self) -> Instant:
        return self._in(self._knobs.flush_ms)
