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

from presence_actors.config import Knobs
from presence_actors.core.chance import Rng
from presence_actors.core.effects import GatewayEffect, Send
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
from presence_actors.core.gateway.admission import Admission
from presence_actors.core.gateway.broadcasts import Broadcaster
from presence_actors.core.gateway.client_requests import ClientRequests
from presence_actors.core.gateway.commands import Commands
from presence_actors.core.gateway.connections import Connections
from presence_actors.core.gateway.event_context import EventContext
from presence_actors.core.gateway.heartbeats import Heartbeats
from presence_actors.core.gateway.pending_acks import PendingAcks
from presence_actors.core.gateway.queries import Queries
from presence_actors.core.gateway.session_registry import SessionRegistry
from presence_actors.core.gateway.slow_consumers import SlowConsumers
from presence_actors.core.gateway.stream_cursors import StreamCursors, cursor_of, mark_for
from presence_actors.core.gateway.subscription_requests import SubscriptionRequests
from presence_actors.core.gateway.subscriptions import Subscriptions
from presence_actors.core.gateway.upstream import Upstream
from presence_actors.core.gateway.upstreams import Upstreams
from presence_actors.core.ids import (
    NodeId,
    RequestId,
)
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import (
    Attached,
    BeatAck,
    Broadcasts,
    Detached,
    PeerMessage,
    Segment,
)
from presence_actors.core.shared.stall_guard import StallGuard
from presence_actors.core.views import GatewayView
from presence_actors.core.vocabulary import (
    CloseCode,
    Ok,
    Ping,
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
        self._due = now.instant
        self._context = context = EventContext(now)
        self._stall_guard = StallGuard(
            now.instant, stall_ms=knobs.stall_ms, span_ms=knobs.gateway_beat_ms
        )
        self._upstreams = upstreams = Upstreams(
            node, host=host, shards=shards, replicas=replicas, knobs=knobs, now=now, ended=ended
        )
        self._subscriptions = subscriptions = Subscriptions(node, upstreams, knobs)
        self._registry = registry = SessionRegistry(node, upstreams, subscriptions, knobs)
        self._queries = Queries(subscriptions, upstreams, knobs)
        self._pending_acks = PendingAcks()
        self._commands = Commands(
            upstreams=upstreams,
            subscriptions=subscriptions,
            registry=registry,
            pending_acks=self._pending_acks,
            knobs=knobs,
        )
        self._slow_consumers = SlowConsumers()
        self._stream_cursors = StreamCursors()
        self._broadcaster = Broadcaster(upstreams, subscriptions, self._slow_consumers, knobs)
        self._heartbeats = Heartbeats(context, lease_ms=knobs.client_lease_ms)
        self._build_client_side(rng)

    def _build_client_side(self, rng: Rng) -> None:
        self._connections = Connections(
            self._context,
            heartbeats=self._heartbeats,
            registry=self._registry,
            subscriptions=self._subscriptions,
            broadcaster=self._broadcaster,
            pending_acks=self._pending_acks,
            slow_consumers=self._slow_consumers,
            stream_cursors=self._stream_cursors,
        )
        self._admission = Admission(
            self._context,
            node=self._node,
            connections=self._connections,
            heartbeats=self._heartbeats,
            registry=self._registry,
            restart_grace=self._upstreams.restart_grace,
            knobs=self._knobs,
            rng=rng,
        )
        self._subscription_requests = SubscriptionRequests(
            self._context,
            connections=self._connections,
            subscriptions=self._subscriptions,
            slow_consumers=self._slow_consumers,
            upstreams=self._upstreams,
        )
        self._requests = ClientRequests(
            self._context,
            node=self._node,
            connections=self._connections,
            heartbeats=self._heartbeats,
            admission=self._admission,
            registry=self._registry,
            subscriptions=self._subscriptions,
            subscription_requests=self._subscription_requests,
            broadcaster=self._broadcaster,
            pending_acks=self._pending_acks,
            stall_guard=self._stall_guard,
            knobs=self._knobs,
        )

    # The contract.

    def handle(self, event: GatewayEvent, now: Now) -> list[GatewayEffect]:
        """Takes in one event; what is to be done about it."""
        self._context.now = now
        self._stall_guard.note(due=self._due, now=now.instant)
        if self._take_heartbeats(event):
            # The most frequent events by far. They move leases further away and nothing else, so
            # nothing falls due by them that did not fall due before.
            if now.instant < self._due:
                return self._context.take_effects()
        elif isinstance(event, DeadlineReached):
            self._heartbeats.leases.prune(now.instant)
        else:
            self._take_in(event)
        # Most of what comes in makes nothing due; the answer to a beat never does.
        settled = self._upstreams.is_settled
        if settled and now.instant < self._due and self._only_answers(event):
            return self._context.take_effects()
        due = self._next_due()
        # Some things are done as soon as they can be, and not at any time: whoever waits says so.
        waits = not (settled and self._broadcaster.is_idle and self._commands.is_idle)
        if waits or due <= now.instant:
            self._run_due()
            due = self._next_due()
        elif self._upstreams.deadline() <= now.instant:
            self._run_links()
        self._due = min(due, self._upstreams.deadline())
        return self._context.take_effects()

    def _take_heartbeats(self, event: GatewayEvent) -> bool:
        """Whether it was nothing else."""
        if isinstance(event, HeartbeatsReceived):
            self._heartbeats.on_batch(event.connections)
            return True
        if isinstance(event, ClientSent) and isinstance(event.message, Ping):
            connection = self._connections.by_id.get(event.connection)
            if connection is not None:
                self._heartbeats.on_ping(event.connection, connection, event.message)
            return True
        return False

    def _only_answers(self, event: GatewayEvent) -> bool:
        if not isinstance(event, MessagesReceived):
            return False
        return len(event.messages) == 1 and isinstance(event.messages[0], BeatAck)

    def _take_in(self, event: GatewayEvent) -> None:  # noqa: C901  # one arm per event
        match event:
            case ClientSent(connection=connection, message=message):
                self._requests.on_frame(connection, message)
            case MessagesReceived(sender=sender, messages=messages):
                for peer_message in messages:
                    self._on_message(sender, peer_message)
            case ClientConnected() | GuestConnected():
                self._admission.on_connected(event)
            case TokenRenewed():
                self._admission.on_token_renewed(event.connection, event.identity)
            case ClientDisconnected():
                self._connections.on_disconnected(event.connection, orderly=event.orderly)
            case ClientRefused():
                self._connections.on_bad_frame(event.connection)
            case ClientLagging():
                self._subscription_requests.on_lagging(event.connection)
            case ClientCaughtUp():
                self._subscription_requests.on_caught_up(event.connection)
            case QueryReceived() | QueryDropped() | ActRequested() | BroadcastPosted():
                self._on_posted(event)
            case ClusterChanged():
                self._admission.gateways = dict(sorted(event.gateways.items()))
                self._upstreams.note_cluster(event, self._context.now)
            case DrainRequested(reason=reason, spread_ms=spread_ms):
                self._admission.drain.begin(
                    list(self._connections.by_id),
                    reason,
                    spread_ms=spread_ms,
                    now=self._context.now.instant,
                )
            case DrainCancelled():
                self._admission.drain.end()
            case DeadlineReached() | HeartbeatsReceived():
                pass

    def deadline(self) -> Instant | None:
        """At or before the earliest of leases, beats, flushes and ticks."""
        return self._due

    def _next_due(self) -> Instant:
        """The earliest of all but what links have to send."""
        earliest = self._upstreams.next_beat
        parts = (
            self._subscriptions,
            self._queries,
            self._commands,
            self._admission.drain,
            self._slow_consumers,
            self._broadcaster,
        )
        for part in parts:
            instant = part.deadline()
            if instant is not None and instant < earliest:
                earliest = instant
        for leases in (self._heartbeats.leases, self._connections.tokens, self._registry):
            lease = leases.deadline()
            if lease is not None and lease < earliest:
                # Nobody is judged before an amnesty ends.
                earliest = min(earliest, max(lease, self._stall_guard.until))
        return earliest

    def check(self) -> None:
        """Raises `InvariantBroken` if the parts contradict each other."""
        for connection_id, connection in self._connections.by_id.items():
            if connection.session is None:
                continue
            session = self._registry.get(connection.session)
            if session is None or session.connection != connection_id:
                raise InvariantBroken(f"{self._node}: connection {connection_id} without session")
        self._registry.check()
        for session in self._registry:
            if session.connection is not None and session.connection not in self._heartbeats.leases:
                raise InvariantBroken(f"{self._node}: a connection lives without a lease")

    def inspect(self) -> GatewayView:
        """A picture for people and metrics."""
        return GatewayView(
            node=self._node,
            ready=self.ready,
            connections=len(self._connections.by_id),
            sessions=len(self._registry),
            lingering=self._registry.in_grace,
            subscriptions=self._subscriptions.subscriptions,
            topics=len(self._subscriptions),
            attachments=self._upstreams.inspect(),
            zones=self._upstreams.zones(self._context.now),
            heartbeats=self._heartbeats.count,
            changes_in=self._registry.changes,
            frames_out=self._subscriptions.frames,
            deliveries_out=self._subscriptions.deliveries,
            draining=self._admission.drain.reason,
            lags=dict(sorted(self._slow_consumers.taken.items())),
            broadcasts=dict(sorted(self._broadcaster.counts.items())),
        )

    @property
    def ready(self) -> bool:
        """Whether clients may be sent here: all shards may vouch, and it is not being emptied."""
        return self._upstreams.is_ready and self._admission.drain.reason is None

    # What replicas say.

    def _on_message(self, sender: NodeId, message: PeerMessage) -> None:
        now = self._context.now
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
                self._context.effects.extend(self._broadcaster.hear(sender, message))
            case _:
                pass  # Meant for a worker.

    def _on_segment(self, sender: NodeId, segment: Segment) -> None:
        link = self._upstreams.at(segment.shard)
        expected = (self._node, sender, segment.number)
        if link is None or (segment.receiver, link.node, link.number) != expected:
            return
        changed, done = link.receive(segment, self._context.after(self._knobs.resend_ms))
        self._note_taken(done)
        if segment.body is not None:
            link.want_acknowledgement(self._flush_due())
        if changed is None:
            return
        if changed.reach is not None and link.reach_received_at is None:
            link.reach_received_at = self._context.now.instant
        if link.take_news_of_vector():
            for which, seen in enumerate(changed.vectors):
                beyond = self._subscriptions.rows_beyond(link.shard, which, seen)
                link.forward(which, beyond, self._flush_due())
        for view in self._subscriptions.merge(link, changed, self._context.now):
            self._registry.note_intent(view, self._context.now)
            self._connections.close_kicked(view.topic)
        for row in changed.superseding:
            link.note_superseded(row)
            session = self._registry.note_superseded(row, self._context.now)
            if session is None or session.connection is None:
                continue
            if session.family is not None:
                self._connections.by_id[session.connection].session = session.key
            else:
                words = "the session was resumed elsewhere"
                self._connections.close(session.connection, CloseCode.REPLACED, words)

    def _note_taken(self, done: list[RequestId]) -> None:
        """A replica has what was asked for under these numbers of ours."""
        for request in done:
            asked = self._pending_acks.take(request)
            if isinstance(asked, tuple):
                self._context.send(asked[0], Ok(id=asked[1]))
            elif asked is not None:
                self._commands.note_taken(asked)

    # HTTP.

    def _on_posted(
        self, event: QueryReceived | QueryDropped | ActRequested | BroadcastPosted
    ) -> None:
        match event:
            case QueryReceived():
                self._queries.note_query(event, self._context.now)
            case QueryDropped():
                self._queries.drop_query(event.request, self._context.now)
            case ActRequested():
                self._commands.note_command(event, self._context.now)
            case BroadcastPosted():
                self._context.effects.extend(self._broadcaster.post(event, self._context.now))

    # What falls due.

    def _run_due(self) -> None:
        now = self._context.now
        may_judge = not self._stall_guard.is_active(now.instant)
        if may_judge:
            self._connections.close_expired()
            self._registry.run_due(now)
        self._subscription_requests.run_due()
        self._admission.send_away_due()
        self._context.effects.extend(self._upstreams.take_beats(now, may_leave=may_judge))
        lost = self._upstreams.take_lost(now)
        if lost:
            self._attach(lost)
        for link in self._upstreams.take_reach_changes(now):
            self._subscriptions.doubt(link.shard, now)
        for view in self._subscriptions.take_expired_intents(now):
            self._registry.note_intent(view, now)
        told = self._subscriptions.run_due(now)
        self._context.effects.extend(told)
        for watcher in self._stream_cursors.take_due(told, now):
            topics = self._connections.by_id[watcher].topics
            cursor = cursor_of(
                topics, watcher, subscriptions=self._subscriptions, upstreams=self._upstreams
            )
            mark = mark_for(watcher, cursor)
            if mark is not None:
                self._context.effects.append(mark)
        self._context.effects.extend(self._queries.run_due(now))
        self._context.effects.extend(self._commands.run_due(now))
        self._context.effects.extend(self._broadcaster.take_answers(now))
        self._run_links()

    def _run_links(self) -> None:
        """What goes to replicas; most often nothing else is due."""
        now = self._context.now
        going = self._upstreams.take_messages(now)
        for worker, broadcasts in self._broadcaster.take_due(now).items():
            going.setdefault(worker, []).extend(broadcasts)
        self._context.effects.extend(Send(worker, messages) for worker, messages in going.items())

    def _attach(self, links: list[Upstream]) -> None:
        """Announces to new replicas all that this gateway holds in their shards."""
        rows = self._registry.rows_of(links)
        topics = self._subscriptions.topics_of(rows)
        repeat_at = self._context.after(self._knobs.resend_ms)
        for link in links:
            held, (loaded, unloaded) = rows[link.shard], topics[link.shard]
            attach = link.attach(self._node, held, loaded, unloaded, repeat_at)
            if link.worker is not None:
                self._context.effects.append(Send(link.worker, [attach]))

    def _flush_due(self) -> Instant:
        return self._context.after(self._knobs.flush_ms)
