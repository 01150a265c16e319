"""The state machine of one gateway, between its clients and the replicas.

A heartbeat usually ends here: it renews one lease. A change goes further. The client's frame
updates its `Session`, and on the next tick the entry goes to the attached replica of its shard. It
comes back as a changed row, like a row of any other gateway. Subscribers get one frame per topic
and tick. Only answers to a client's own requests do not wait for a tick (`core.shared.ticks`).

Rules:

* The gateway is the holder of its sessions: only it ends them, with a reason.
* A lost connection has no visible effect for `grace_connection_ms`. A `bye` takes effect at once.
* While the zone turns returning clients away, a session past that grace period is unreachable.
* If one of our rows is superseded under the same resume number, the gateway refutes that. A greater
  resume number means that the session has moved, and the gateway drops it silently.
* If a replica is silent for `peer_silence_ms`, the gateway fails over. It sends the next replica
  all its entries and a cursor, so that only the difference comes back.
* A client sees what its token and permits allow (`permissions`), without the users that are hidden
  from it (`watchers`, `masks`).
* Nothing blocks on a shard. A topic that does not load is reported as `starting`.
* No tick is long: work that grows with users or topics goes in slices of `WORK_PER_TICK`.
* Most ticks only pass changes on. The timers of all parts run when the agenda is due, so a part
  that gains a deadline must tell it. `check` verifies that.
"""

from __future__ import annotations

from itertools import starmap

from presence_actors.config import AbuseLimits, Knobs
from presence_actors.core.contract import Rng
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
    ClientTurnedAway,
    ClusterChanged,
    DeadlineReached,
    DrainCancelled,
    DrainRequested,
    GatewayEvent,
    GuestConnected,
    HeartbeatsReceived,
    MessagesReceived,
    PermitShown,
    QueryDropped,
    QueryReceived,
    TokenRenewed,
)
from presence_actors.core.explanation import SeatReport
from presence_actors.core.gateway.access.credentials import Revocations
from presence_actors.core.gateway.access.quotas import UserQuotas
from presence_actors.core.gateway.clients.admission import Admission, GuestArrivals
from presence_actors.core.gateway.clients.broadcasts import Broadcaster
from presence_actors.core.gateway.clients.connection import Heartbeats
from presence_actors.core.gateway.clients.friend_lists import Doubts, FriendLists
from presence_actors.core.gateway.clients.lifecycle import Connections
from presence_actors.core.gateway.clients.permissions import ForgottenUsers, Permissions
from presence_actors.core.gateway.clients.requests import ClientRequests
from presence_actors.core.gateway.clients.slow_readers import SlowReaderPolicy
from presence_actors.core.gateway.clients.subscribing import SubscriptionRequests
from presence_actors.core.gateway.clients.watchers import Watchers
from presence_actors.core.gateway.context import EventContext
from presence_actors.core.gateway.http.commands import Commands
from presence_actors.core.gateway.http.explanations import Explanations
from presence_actors.core.gateway.http.privacy import ForgetCommands
from presence_actors.core.gateway.http.queries import Queries
from presence_actors.core.gateway.measures import GatewayMeasures
from presence_actors.core.gateway.sessions.registry import SessionRegistry
from presence_actors.core.gateway.topics.schedule import TOPIC_WORK
from presence_actors.core.gateway.topics.subscriptions import (
    StreamCursors,
    Subscriptions,
    cursor_of,
    mark_for,
)
from presence_actors.core.gateway.topics.views import UserView
from presence_actors.core.gateway.upstream.failover import Upstreams
from presence_actors.core.gateway.upstream.queue import PendingAcks
from presence_actors.core.gateway.upstream.shard import Upstream
from presence_actors.core.ids import ConnectionId, NodeId, NodeName, RequestId, Topic
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.limits import HELLO_WAIT_MS_MIN, WORK_PER_TICK
from presence_actors.core.messages import (
    PRESENCE,
    BeatAck,
    Broadcasts,
    Changed,
    PeerMessage,
    Segment,
)
from presence_actors.core.shared.lease import StallGuard, earliest_deadline
from presence_actors.core.values import FOR_ALL
from presence_actors.core.views import GatewayView, HttpSessionsView, ZoneView
from presence_actors.core.vocabulary import ClientMessage, CloseCode, Ok, Ping, Set, Sub, Talk
from presence_actors.errors import InvariantBroken

__all__ = ["GatewayMachine"]

#: The frequent events. Each of the others has the timers run on the next tick.
_ROUTINE = (ClientSent, MessagesReceived, ClientConnected, GuestConnected, ClientDisconnected)


class GatewayMachine:
    """Turns the events of one gateway into effects, without I/O.

    In a node, `own_worker` is the worker in the same process. The gateway prefers its replicas.
    """

    def __init__(  # noqa: PLR0913  # the configuration of a gateway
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
        own_worker: NodeName | None = None,
        limits: AbuseLimits | None = None,
    ) -> None:
        self._node = node
        self._knobs = knobs
        self._due = now.instant
        self._context = context = EventContext(now)
        self._stall_guard = StallGuard(
            now.instant, stall_ms=knobs.stall_ms, span_ms=knobs.gateway_beat_ms
        )
        self._upstreams = upstreams = Upstreams(
            node,
            host=host,
            shards=shards,
            replicas=replicas,
            knobs=knobs,
            now=now,
            ended=ended,
            own_worker=own_worker,
        )
        self._subscriptions = subscriptions = Subscriptions(node, upstreams, knobs, context.agenda)
        self._registry = SessionRegistry(node, upstreams, subscriptions, knobs)
        self._revocations = revocations = Revocations(upstreams, subscriptions.markers)
        self._watchers = watchers = Watchers(upstreams, subscriptions, revocations)
        self._quotas = quotas = UserQuotas(limits or AbuseLimits(), ephemeral_ms=knobs.horizon_ms)
        self._queries = Queries(subscriptions, upstreams, revocations, watchers, quotas, knobs)
        self._pending_acks = PendingAcks()
        self._slow_readers = SlowReaderPolicy()
        self._stream_cursors = StreamCursors()
        self._broadcaster = Broadcaster(
            upstreams, subscriptions, self._slow_readers, watchers, quotas, knobs
        )
        self._lists = FriendLists(context, subscriptions, knobs.snapshot_wait_ms)
        self._doubts = Doubts(context, upstreams, subscriptions, self._lists, self._queries, knobs)
        #: Whether the last tick had no room to attach all shards.
        self._is_attaching = False
        #: Whether requests wait for topics, and so have to be looked at on every tick.
        self._has_waiters = False
        self._heartbeats = Heartbeats(context, lease_ms=knobs.client_lease_ms)
        self._build_connections()
        self._build_requests(rng)

    def _build_connections(self) -> None:
        self._connections = Connections(
            self._context,
            heartbeats=self._heartbeats,
            registry=self._registry,
            subscriptions=self._subscriptions,
            broadcaster=self._broadcaster,
            pending_acks=self._pending_acks,
            slow_readers=self._slow_readers,
            stream_cursors=self._stream_cursors,
            watchers=self._watchers,
            quotas=self._quotas,
            doubts=self._doubts,
            lists=self._lists,
        )
        self._subscription_requests = SubscriptionRequests(
            self._context,
            connections=self._connections,
            subscriptions=self._subscriptions,
            slow_readers=self._slow_readers,
            upstreams=self._upstreams,
            watchers=self._watchers,
            wait_ms=self._knobs.snapshot_wait_ms,
        )
        self._permissions = Permissions(
            self._context,
            revocations=self._revocations,
            watchers=self._watchers,
            connections=self._connections,
            registry=self._registry,
            subscription_requests=self._subscription_requests,
            broadcaster=self._broadcaster,
        )
        self._guests = GuestArrivals(
            self._context,
            connections=self._connections,
            registry=self._registry,
            subscriptions=self._subscriptions,
            permissions=self._permissions,
            # A join is answered within the first half, and then a Supabase client tracks.
            wait_ms=2 * self._knobs.snapshot_wait_ms,
        )
        self._forgotten = ForgottenUsers(
            self._context,
            subscriptions=self._subscriptions,
            registry=self._registry,
            connections=self._connections,
            watchers=self._watchers,
            revocations=self._revocations,
        )

    def _build_requests(self, rng: Rng) -> None:
        self._explanations = Explanations(
            self._node,
            upstreams=self._upstreams,
            subscriptions=self._subscriptions,
            registry=self._registry,
            connections=self._connections,
            watchers=self._watchers,
            revocations=self._revocations,
        )
        self._forgetting = ForgetCommands(
            self._upstreams, self._subscriptions, rng, kept_ms=self._knobs.forgotten_ms
        )
        self._commands = Commands(
            upstreams=self._upstreams,
            subscriptions=self._subscriptions,
            registry=self._registry,
            pending_acks=self._pending_acks,
            revocations=self._revocations,
            check_soon=self._permissions.check_soon,
            forgetting=self._forgetting,
            explanations=self._explanations,
            knobs=self._knobs,
        )
        self._admission = Admission(
            self._context,
            node=self._node,
            connections=self._connections,
            heartbeats=self._heartbeats,
            registry=self._registry,
            permissions=self._permissions,
            guests=self._guests,
            restart_grace=self._upstreams.restart_grace,
            knobs=self._knobs,
            rng=rng,
        )
        self._requests = ClientRequests(
            self._context,
            node=self._node,
            connections=self._connections,
            heartbeats=self._heartbeats,
            admission=self._admission,
            revocations=self._revocations,
            registry=self._registry,
            subscriptions=self._subscriptions,
            subscription_requests=self._subscription_requests,
            broadcaster=self._broadcaster,
            pending_acks=self._pending_acks,
            stall_guard=self._stall_guard,
            knobs=self._knobs,
        )

    # The machine contract.

    def handle(self, event: GatewayEvent, now: Now) -> list[GatewayEffect]:
        """Handle one event and return its effects."""
        self._context.now = now
        self._stall_guard.note(due=self._due, now=now.instant)
        if isinstance(event, DeadlineReached):
            self._tick()
            self._due = self._next_due()
        elif not self._take_heartbeats(event):
            # Heartbeats are by far the most frequent events. They only extend leases, so they need
            # no tick.
            if not isinstance(event, _ROUTINE):
                self._context.agenda.wake()
            self._dispatch(event)
            self._due = min(self._due, now.instant)
        return self._context.take_effects()

    def _take_heartbeats(self, event: GatewayEvent) -> bool:
        """Handle the event if it contains only heartbeats, and return whether it did."""
        if isinstance(event, HeartbeatsReceived):
            self._heartbeats.on_batch(event.connections)
            return True
        if isinstance(event, ClientSent) and isinstance(event.message, Ping):
            connection = self._connections.by_id.get(event.connection)
            if connection is not None:
                self._heartbeats.on_ping(event.connection, connection, event.message)
            return True
        return False

    def _dispatch(self, event: GatewayEvent) -> None:  # noqa: C901, PLR0912  # one arm per event
        match event:
            case ClientSent(connection=connection, message=message):
                self._on_frame(connection, message)
            case MessagesReceived(sender=sender, messages=messages):
                for peer_message in messages:
                    self._on_message(sender, peer_message)
            case ClientConnected() | GuestConnected():
                self._admission.on_connected(event)
            case TokenRenewed():
                self._admission.on_token_renewed(event.connection, event.identity)
            case PermitShown():
                self._permissions.on_permit(event)
            case ClientDisconnected():
                self._connections.on_disconnected(event.connection, orderly=event.orderly)
            case ClientRefused():
                self._connections.on_bad_frame(event.connection)
            case ClientTurnedAway():
                self._upstreams.note_turned_away(event.retry_after_ms, self._context.now)
            case ClientLagging():
                self._subscription_requests.on_lagging(event.connection)
            case ClientCaughtUp():
                self._subscription_requests.on_caught_up(event.connection)
            case QueryReceived() | QueryDropped() | ActRequested() | BroadcastPosted():
                self._on_http(event)
            case ClusterChanged():
                self._admission.gateways = dict(sorted(event.gateways.items()))
                self._upstreams.note_cluster(event, self._context.now)
            case DrainRequested(reason=reason, spread_ms=spread_ms, to=to, pause_ms=pause_ms):
                self._admission.drain.begin(
                    list(self._connections.by_id),
                    reason,
                    spread_ms=spread_ms,
                    now=self._context.now.instant,
                    to=to,
                    pause_ms=pause_ms,
                )
                self._admission.send_away_due()
            case DrainCancelled():
                self._admission.drain.end()
            case DeadlineReached() | HeartbeatsReceived():
                pass

    def _on_frame(self, connection: ConnectionId, message: ClientMessage | Talk) -> None:
        if isinstance(message, Sub):
            if self._doubts.is_outdated or not self._upstreams.is_settled(self._context.now):
                self._note_reach()  # Statuses may go out before the next tick.
                self._context.agenda.wake()
        elif isinstance(message, Talk):
            self._context.agenda.wake()
        self._requests.on_frame(connection, message)
        if connection in self._guests.parked and isinstance(message, Set):
            self._guests.review(connection)

    def deadline(self) -> Instant | None:
        """Return when the next tick is due: at once after input, or for the next periodic work."""
        return self._due

    def _next_due(self) -> Instant:
        now, published = self._context.now.instant, self._subscriptions.schedule.at
        if self._lists.backlog or (self._watchers.held and self._watchers.may_release_more):
            return now
        due = min(self._context.agenda.at, self._upstreams.deadline())
        return max(now, due if published is None else min(due, published))

    def _next_timer(self) -> Instant:
        """Return the earliest deadline of all parts, or the next beat."""
        now = self._context.now.instant
        earliest = now if self._is_attaching else self._upstreams.next_beat
        earliest = min(earliest, self._subscriptions.deadline(now) or earliest)
        parts = (
            self._lists,
            self._queries,
            self._commands,
            self._admission,
            self._slow_readers,
            self._broadcaster,
            self._permissions,
            self._forgotten,
            self._forgetting,
            self._registry.history.ring,
            self._subscription_requests,
            self._doubts,
            self._guests.parked,
        )
        for part in parts:
            instant = part.deadline()
            if instant is not None and instant < earliest:
                earliest = instant
        for leases in (self._heartbeats.leases, self._connections.tokens, self._registry):
            lease = leases.deadline()
            if lease is not None and lease < earliest:
                # Nothing expires while the stall guard is active.
                earliest = min(earliest, max(lease, self._stall_guard.until))
        return earliest

    def check(self) -> None:
        """Raise `InvariantBroken` if the parts contradict each other."""
        for connection_id, connection in self._connections.by_id.items():
            if connection.session is None:
                continue
            session = self._registry.get(connection.session)
            if session is None or session.connection != connection_id:
                raise InvariantBroken(f"{self._node}: connection {connection_id} without session")
        now, agenda = self._context.now, self._context.agenda
        is_resting = self._upstreams.is_settled(now) and not self._has_waiters
        if is_resting and max(now.instant, self._next_timer()) < agenda.at:
            raise InvariantBroken(f"{self._node}: a part has a deadline that the agenda lacks")
        self._registry.check()
        for session in self._registry:
            if session.connection is not None and session.connection not in self._heartbeats.leases:
                raise InvariantBroken(f"{self._node}: a connection is open without a lease")

    def zones(self) -> list[ZoneView]:
        """Return the state of the other zones."""
        return self._upstreams.zones(self._context.now)

    def inspect(self) -> GatewayView:
        """Return a summary of the state for operators and metrics."""
        return GatewayView(
            node=self._node,
            ready=self.ready,
            connections=len(self._connections.by_id),
            sessions=len(self._registry),
            lingering=self._registry.in_grace,
            subscriptions=self._connections.subscriptions,
            topics=len(self._subscriptions),
            attachments=self._upstreams.inspect(),
            zones=self.zones(),
            heartbeats=self._heartbeats.count,
            changes_in=self._registry.changes,
            frames_out=self._subscriptions.frames,
            deliveries_out=self._subscriptions.deliveries,
            draining=self._admission.drain.reason,
            lags=dict(sorted(self._slow_readers.taken.items())),
            broadcasts=dict(sorted(self._broadcaster.counts.items())),
            awaits_clients_until=self._upstreams.awaits_clients_until(self._context.now),
        )

    def measure(self) -> GatewayMeasures:
        """Return the figures for metrics that `inspect` lacks."""
        return GatewayMeasures(
            users=len(self._registry.users),
            changes=self._registry.changes + self._registry.ends,
            slow_readers=self._slow_readers.degraded,
            unacknowledged=sum(one.unacknowledged_rows for one in self._upstreams.by_shard),
            delays=self._subscriptions.delays.by_zone,
        )

    def awaited_sessions(self, now: Now) -> HttpSessionsView | None:
        """Return the HTTP sessions that a drain waits for, because it cannot send them away."""
        return None if self._admission.drain.reason is None else self._registry.http_sessions(now)

    def report_on(self, topic: Topic, now: Now) -> SeatReport:
        """Return what this gateway holds and has recorded of the user with this topic."""
        return self._explanations.report(topic, now)

    @property
    def backlog(self) -> int:
        """The number of users in the friend lists that wait for their turn."""
        return self._lists.backlog

    @property
    def ready(self) -> bool:
        """Whether the gateway can take clients: all shards are synced, and it is not draining."""
        return self._upstreams.is_ready and self._admission.drain.reason is None

    @property
    def patience_ms(self) -> int:
        """How long a `hello` may wait: half of the time that a client gives each gateway."""
        gateways = max(1, len(self._admission.gateways))
        return max(HELLO_WAIT_MS_MIN, self._knobs.grace_connection_ms // (4 * gateways))

    # Messages from replicas.

    def _on_message(self, sender: NodeId, message: PeerMessage) -> None:
        now = self._context.now
        match message:
            case BeatAck():
                self._upstreams.note_beat_ack(message, now)
            case Segment():
                changes, done = self._upstreams.receive(sender, message, now)
                self._on_acknowledged(done)
                for upstream, changed in changes:
                    self._on_changed(upstream, changed)
            case Broadcasts():
                self._context.effects.extend(self._broadcaster.receive(sender, message))
            case _:
                pass  # Meant for a worker.

    def _on_changed(self, upstream: Upstream, changed: Changed) -> None:
        upstream.progress.take(changed)
        if changed.reach or changed.erasures or (changed.durable and _concern_all(changed)):
            self._context.agenda.wake()
        changed = self._doubts.screen(self._forgotten.screen(changed))
        self._forgetting.note_reports(upstream.shard, changed.erasures, self._context.now)
        if changed.reach is not None:
            upstream.reach_received_at = upstream.reach_received_at or self._context.now.instant
            self._doubts.is_outdated = True
        if not upstream.attached:
            upstream.attached = True
            for which, vector in enumerate(changed.vectors):
                revocations = self._revocations.rows
                rows = [
                    *self._subscriptions.rows_beyond(upstream.shard, which, vector, revocations)
                ]
                upstream.forward(which, rows)
                if which == PRESENCE:
                    upstream.progress.note_uncovered(rows, vector)
        self._permissions.note_records(changed.durable)
        for view in self._subscriptions.merge(upstream, changed, self._context.now):
            self._apply_records(view)
        self._lists.note_loaded(changed.loaded)
        self._guests.note_loaded(changed.loaded)
        for row in changed.superseding:
            upstream.note_superseded(row)
            session = self._registry.note_superseded(row, self._context.now)
            if session is None or session.connection is None:
                continue
            if session.family is not None:
                self._connections.by_id[session.connection].session = session.key
            else:
                reason = "the session was resumed elsewhere"
                self._connections.close(session.connection, CloseCode.REPLACED, reason)

    def _apply_records(self, view: UserView) -> None:
        self._watchers.note_records(view, self._context.now)
        if view.pins:
            self._guests.note_user(view.topic)
            self._registry.note_intent(view, self._context.now)
            self._connections.close_kicked(view.topic)

    def _on_acknowledged(self, done: list[RequestId]) -> None:
        """Answer the requests that a replica has acknowledged."""
        for request in done:
            waiter = self._pending_acks.take(request)
            if isinstance(waiter, tuple):
                self._context.send(waiter[0], Ok(id=waiter[1]))
            elif waiter is not None:
                self._commands.note_acknowledged(waiter)
                self._context.agenda.wake()

    # HTTP.

    def _on_http(
        self, event: QueryReceived | QueryDropped | ActRequested | BroadcastPosted
    ) -> None:
        match event:
            case QueryReceived():
                # A read of loaded topics is answered at once, so a tick does not limit their rate.
                self._queries.note_query(event, self._context.now)
                self._note_reach()
                self._context.effects.extend(self._queries.run_due(self._context.now))
            case QueryDropped():
                self._queries.drop_query(event.request, self._context.now)
            case ActRequested():
                self._commands.note_command(event, self._context.now)
                self._context.effects.extend(self._commands.run_due(self._context.now))
            case BroadcastPosted():
                self._context.effects.extend(self._broadcaster.post(event, self._context.now))

    # Ticks.

    def _tick(self) -> None:
        context, now = self._context, self._context.now
        is_due = (
            now.instant >= context.agenda.at or self._has_waiters or bool(self._quotas.refusals)
        )
        is_full = is_due or not self._upstreams.is_settled(now)
        outgoing = self._run_timers(now) if is_full else {}
        if self._watchers.held:
            self._permissions.release_held()
        if is_full or self._subscriptions.schedule.at is not None:
            self._publish(now)
        self._lists.run_due()
        if is_full:
            self._answer_waiters(now)
        for worker, segments in self._upstreams.take_segments(now):
            outgoing.setdefault(worker, []).extend(segments)
        if is_full:
            for worker, broadcasts in self._broadcaster.take():
                outgoing.setdefault(worker, []).append(broadcasts)
            context.agenda.at = self._next_timer()
        context.effects.extend(starmap(Send, outgoing.items()))

    def _run_timers(self, now: Now) -> dict[NodeName, list[PeerMessage]]:
        """Run what is due in each part, and return the beats."""
        may_expire = not self._stall_guard.is_active(now.instant)
        if may_expire:
            self._connections.close_expired()
            self._registry.run_due(now)
        self._forgotten.run_due()
        self._guests.run_due()
        self._registry.history.ring.run_due(now)
        outgoing = self._upstreams.take_beats(now, may_leave=may_expire)
        # Otherwise each connection would cause a tick once in its lease.
        self._heartbeats.leases.prune(self._upstreams.next_beat)
        self._attach()
        self._note_reach()
        self._permissions.run_due()
        self._subscription_requests.run_due()
        self._admission.send_away_due()
        self._subscriptions.run_due(now)
        for view in self._subscriptions.sweep(now):
            self._apply_records(view)
        return outgoing

    def _publish(self, now: Now) -> None:
        frames = self._subscriptions.publish(now)
        self._doubts.deliver(frames)
        for stream in self._stream_cursors.take_due(frames, now):
            topics = self._connections.by_id[stream].rooms
            cursor = cursor_of(
                topics, stream, now, subscriptions=self._subscriptions, upstreams=self._upstreams
            )
            mark = mark_for(stream, cursor)
            if mark is not None:
                self._context.effects.append(mark)

    def _answer_waiters(self, now: Now) -> None:
        self._context.effects.extend(self._queries.run_due(now))
        self._context.effects.extend(self._commands.run_due(now))
        self._context.effects.extend(self._forgetting.take_results(now))
        self._context.effects.extend(self._broadcaster.take_answers(now))
        self._context.effects.extend(self._quotas.take_reports())
        waiters = (self._queries, self._commands, self._broadcaster)
        self._has_waiters = earliest_deadline(*waiters) is not None

    def _note_reach(self) -> None:
        now = self._context.now
        for upstream in self._upstreams.take_reach_changes(now):
            self._subscriptions.review_shard(upstream.shard, absent_too=True)
            self._doubts.is_outdated = True
        self._doubts.update()
        self._subscriptions.review(self._upstreams.take_outdated(), now)

    def _attach(self) -> None:
        """Announce this gateway's entries and topics to the new replicas of the next shards."""
        left = WORK_PER_TICK
        for upstream in self._upstreams.take_lost(self._context.now):
            loaded, unloaded = self._subscriptions.topics_of(upstream.shard)
            attach = upstream.attach(self._node, self._registry.rows_of(upstream), loaded, unloaded)
            self._upstreams.announce(upstream, attach)
            left -= len(loaded) + len(unloaded) + TOPIC_WORK * len(attach.rows)
            if left <= 0:
                break
        self._is_attaching = left <= 0


def _concern_all(changed: Changed) -> bool:
    """Return whether a record goes to all gateways: an `invisible`, a revocation or a marker."""
    return any(row.holder == FOR_ALL for row in changed.durable)
