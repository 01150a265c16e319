"""Delivers broadcasts to the current listeners of a room, and never stores them.

The gateway delivers a broadcast to its own listeners, and sends it to the attached replica. The
replica forwards it to its other gateways that watch the room, and to its peers, which forward it to
their gateways. No step waits for a tick, but an overloaded gateway sends them in batches.

Broadcasts use the interest and the links of presence, but have no sequence numbers,
acknowledgements or retries. A listener misses a broadcast if it reads too slowly, or if it is
behind a partition, a full link or a shard without a replica. A gateway also drops broadcasts while
they keep it from its tick. Otherwise a flood would delay its beats, and cause marks everywhere.

A sender gets `ok` as soon as the gateway accepts the broadcast. A listener gets `ok` once the
gateway watches the room at the replica, and from then on receives broadcasts from all gateways.

A broadcast is *named* only if the sender's gateway knows that its user is visible. Otherwise that
of a native client is dropped, and that of a stock client or an HTTP request has no name. Listeners'
gateways drop the named broadcasts of invisible users too, because they may have the intent first.
Neither gateway asks for the intent in a room in which the sender's credentials keep her visible.

In the reliable stream, presence would wait behind broadcasts. They cannot use the bridges between
zones either, since the other replicas do not know which remote one is alive. So each crosses to
another zone once for every replica there.
"""

from collections import Counter
from collections.abc import Iterable, Iterator

import msgspec

from presence_actors.core.effects import PassOn
from presence_actors.core.entries import IntentStatus, entry_ref
from presence_actors.core.events import BroadcastPosted
from presence_actors.core.gateway.clients.connection import Connection
from presence_actors.core.gateway.clients.slow_readers import SlowReaderPolicy
from presence_actors.core.gateway.clients.watchers import Watchers
from presence_actors.core.gateway.sessions.session import Announcement, Session
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.ids import ConnectionId, NodeId, NodeName, ShardId, Topic
from presence_actors.core.instants import Instant
from presence_actors.core.limits import (
    BROADCAST_BYTES_PER_SECOND_MAX,
    BROADCASTS_PER_SECOND_MAX,
    RELAYED_BYTES_PER_SECOND_MAX,
    SUBSCRIPTIONS_PER_CONNECTION_MAX,
)
from presence_actors.core.messages import Broadcasts, Said
from presence_actors.core.shared.lease import Timer
from presence_actors.core.shared.rate_limits import TokenBucket, size_of
from presence_actors.core.vocabulary import Broadcast, Err, ErrorCode, Listen, Speak, Unlisten

_RETRY_MS = 1_000
_NOT_LOADED = Err(
    code=ErrorCode.UNAVAILABLE,
    message="the gateway does not know yet whether the user is invisible; the message was dropped",
    retry_after_ms=_RETRY_MS,
)
_FLOODED = Err(
    code=ErrorCode.UNAVAILABLE,
    message="the gateway gets more messages than it can deliver; the message was dropped",
    retry_after_ms=_RETRY_MS,
)
#: A flood makes a tick this late, with this many broadcasts and deliveries since the last one.
_FLOOD_LATE_MS = 200
_FLOOD_WORK = 5_000


class _Quota:
    """The broadcast rate limits of one client."""

    __slots__ = ("bytes", "count")

    def __init__(self) -> None:
        self.count = TokenBucket(BROADCASTS_PER_SECOND_MAX)
        self.bytes = TokenBucket(BROADCAST_BYTES_PER_SECOND_MAX)


class Broadcaster:
    """Rate-limits broadcasts, delivers them to listeners, and batches them for other gateways."""

    def __init__(
        self, gateway: GatewayState, slow_readers: SlowReaderPolicy, watchers: Watchers
    ) -> None:
        self._gateway = gateway
        self._slow_readers = slow_readers
        self._watchers = watchers
        self._quotas: dict[ConnectionId, _Quota] = {}
        self._outbound_quota = TokenBucket(RELAYED_BYTES_PER_SECOND_MAX)
        self.batches: dict[ShardId, list[Said]] = {}
        #: Unanswered `listen` requests, each with its id and deadline.
        self._waiting: dict[tuple[ConnectionId, Topic], tuple[int | str, Instant]] = {}
        self.timer = Timer(waiters=self._waiting)
        #: The number of broadcasts by outcome.
        self.counts: Counter[str] = Counter()
        self._work = 0
        self.is_flooded = False

    def note_tick(self) -> None:
        """End a flood, if there was one."""
        self._work, self.is_flooded = 0, False

    def note_lateness(self, late_ms: int) -> None:
        """Record how long the tick is overdue. A stall with another cause drops nothing."""
        self.is_flooded = self._work >= _FLOOD_WORK and late_ms >= _FLOOD_LATE_MS

    # Requests from clients.

    def on_listen(self, connection: Connection, message: Listen) -> None:
        """Add a listener to a room. The `ok` waits until the room has loaded."""
        gateway, topic = self._gateway, connection.topic_of(message.topic)
        is_new = topic not in connection.listening
        if is_new and len(connection.listening) >= SUBSCRIPTIONS_PER_CONNECTION_MAX:
            error = f"a connection may listen in {SUBSCRIPTIONS_PER_CONNECTION_MAX} rooms"
            gateway.refuse(connection.id, message.id, ErrorCode.TOO_MANY, error)
            return
        self._end_wait(connection.id, topic)
        connection.listening[topic] = None
        view = gateway.subscriptions.want_room(topic)
        view.subscribers.listeners[connection.id] = None
        if view.loaded and not self._watchers.is_held(connection.id):
            gateway.accept(connection.id, message.id)
        elif message.id is not None:
            until = gateway.after(gateway.knobs.snapshot_wait_ms)
            self._waiting[connection.id, topic] = (message.id, until)

    def on_unlisten(self, connection: Connection, message: Unlisten) -> None:
        """Remove a listener from a room."""
        topic = connection.topic_of(message.topic)
        self._end_wait(connection.id, topic)
        connection.listening.pop(topic, None)
        self._unlisten(topic, connection.id)
        self._gateway.accept(connection.id, message.id)

    def on_broadcast(
        self, connection: Connection, session: Session, message: Speak | Broadcast
    ) -> None:
        """Deliver a client's broadcast, if the limits and its user's visibility allow."""
        if self.is_flooded:
            self.counts["dropped"] += 1
            if message.id is not None:
                self._gateway.send(connection.id, msgspec.structs.replace(_FLOODED, id=message.id))
            return
        topic, user = connection.topic_of(message.topic), connection.identity.user
        is_sure = session.announcement is Announcement.SURE
        stays_visible = self._gateway.revocations.stays_visible(
            connection.credentials, message.topic
        )
        # A stock client's token may turn to another user, whose intent the session does not have.
        is_known = is_sure and user == session.user
        is_named = is_known and (stays_visible or not self._is_invisible(session))
        ref = entry_ref((topic, user, session.session)) if is_named else None
        broadcast = _to_broadcast(topic, message, user, ref=ref, stays_visible=stays_visible)
        err = self._rate_refusal(connection, size_of([broadcast]))
        if err is None and isinstance(message, Speak) and not is_sure:
            err = _NOT_LOADED
        self.counts["said" if err is None else "refused"] += 1
        if err is None:
            if is_named or isinstance(message, Broadcast):
                self._fan_out(broadcast, exclude=None if message.echo else connection.id)
            self._gateway.accept(connection.id, message.id)
        elif message.id is not None:
            self._gateway.send(connection.id, msgspec.structs.replace(err, id=message.id))

    def on_posted(self, event: BroadcastPosted) -> None:
        """Deliver broadcasts that were posted over HTTP."""
        for message in event.broadcasts:
            topic = Topic(f"{event.namespace}/{message.topic}")
            broadcast = _to_broadcast(topic, message, event.sender, ref=None)
            broadcast = msgspec.structs.replace(broadcast, from_backend=event.from_backend)
            self.counts["said"] += 1
            self._fan_out(broadcast, exclude=None)

    def forget(self, connection: Connection) -> None:
        """Remove a closed connection."""
        self._quotas.pop(connection.id, None)
        for topic in connection.listening:
            self._unlisten(topic, connection.id)

    def _is_invisible(self, session: Session) -> bool:
        """Return whether the session's intent, its `hello` or a replica says so."""
        restated = None if session.restated is None else session.restated[0].status
        is_reported = self._gateway.subscriptions.is_invisible(session.namespace, session.user)
        return is_reported or IntentStatus.INVISIBLE in (session.intent, restated)

    def _end_wait(self, connection_id: ConnectionId, topic: Topic) -> None:
        """Answer the `listen` that waits for a room, if any."""
        if (waiting := self._waiting.pop((connection_id, topic), None)) is not None:
            self._gateway.accept(connection_id, waiting[0])

    def _unlisten(self, topic: Topic, connection_id: ConnectionId) -> None:
        self._waiting.pop((connection_id, topic), None)
        view = self._gateway.subscriptions.room(topic)
        if view is not None:
            view.subscribers.listeners.pop(connection_id, None)
            self._gateway.subscriptions.settle(view)

    def _rate_refusal(self, connection: Connection, size: int) -> Err | None:
        """Count a broadcast. Return the error if the connection or its user sends too much."""
        quota = self._quotas.get(connection.id)
        if quota is None:
            quota = self._quotas[connection.id] = _Quota()
        now = self._gateway.now.instant
        if quota.count.take(1, now) and quota.bytes.take(size, now):
            return self._gateway.quotas.broadcast(connection.account, size)
        self._gateway.quotas.note_refusal("connection_broadcasts", connection.identity)
        error = (
            f"a client may send {BROADCASTS_PER_SECOND_MAX} broadcasts a second, with "
            f"{BROADCAST_BYTES_PER_SECOND_MAX} bytes in total; this one was dropped"
        )
        return Err(code=ErrorCode.RATE_LIMITED, message=error, retry_after_ms=_RETRY_MS)

    # Delivery.

    def _fan_out(self, broadcast: Said, *, exclude: ConnectionId | None) -> None:
        upstream = self._gateway.upstreams.of(broadcast.topic)
        now = self._gateway.now.instant
        if upstream.takes_broadcasts and self._outbound_quota.take(size_of([broadcast]), now):
            self.batches.setdefault(upstream.shard, []).append(broadcast)
        else:
            self.counts["kept_here"] += 1
        self._deliver([broadcast], exclude=exclude)

    def on_broadcasts(self, sender: NodeId, message: Broadcasts) -> None:
        """Deliver the broadcasts of other gateways, if they come from the attached replica."""
        upstream = self._gateway.upstreams.at(message.shard)
        if not (
            said := upstream and upstream.heard(sender, message.said, self._gateway.now.instant)
        ):
            return
        self.counts["dropped" if self.is_flooded else "heard"] += len(said)
        if not self.is_flooded:
            self._deliver(said, exclude=None)

    def _deliver(self, batch: Iterable[Said], *, exclude: ConnectionId | None) -> None:
        subscriptions = self._gateway.subscriptions
        for broadcast in batch:
            self._work += 1
            view, namespace = subscriptions.room(broadcast.topic), broadcast.topic.partition("/")[0]
            if view is None or (
                broadcast.is_named
                and not broadcast.stays_visible
                and subscriptions.is_invisible(namespace, broadcast.sender or "")
            ):
                continue
            recipients = [
                listener
                for listener in view.subscribers.listeners
                if listener != exclude
                and not self._slow_readers.is_paused(listener)
                and self._watchers.may_hear(listener, broadcast.sender)
            ]
            if recipients:
                self._work += len(recipients)
                self._gateway.effects.append(PassOn(recipients, broadcast))

    # Deadlines.

    def run_due(self) -> None:
        """Answer each `listen` once its room has loaded or its deadline has passed."""
        now = self._gateway.now
        for (connection_id, topic), (_, until) in list(self._waiting.items()):
            view = self._gateway.subscriptions.room(topic)
            is_loaded = view is not None and view.loaded
            if (is_loaded and not self._watchers.is_held(connection_id)) or now.instant >= until:
                self._end_wait(connection_id, topic)
            else:
                self.timer.wake(until)

    def take(self) -> Iterator[tuple[NodeName, Broadcasts]]:
        """Yield the broadcasts since the last call, with the worker of each shard."""
        batches, self.batches = self.batches, {}
        for shard, batch in batches.items():
            upstream = self._gateway.upstreams.at(shard)
            if upstream and upstream.worker and upstream.takes_broadcasts:
                if upstream.overlap is not None:
                    upstream.overlap.note_own(batch)
                yield upstream.worker, Broadcasts(shard, batch)


def _to_broadcast(
    topic: Topic,
    message: Speak | Broadcast,
    sender: str | None,
    *,
    ref: str | None,
    stays_visible: bool = False,
) -> Said:
    """Return a broadcast, which is named if it has the `ref` of its device."""
    if isinstance(message, Speak):
        payload, binary, whole = msgspec.json.encode(message.payload), False, b""
    else:
        payload, binary, whole = message.payload, message.binary, message.whole
    is_named = ref is not None
    return Said(topic, message.event, payload, binary, sender, whole, is_named, ref, stays_visible)
