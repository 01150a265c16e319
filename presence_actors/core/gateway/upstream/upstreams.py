"""Attaches each shard to a replica, keeps one stream to each worker in use, and fails over.

The gateway leaves a worker that is silent for `peer_silence_ms` only after a second check a moment
later: after a stall, all workers look silent until the input is read. It leaves a restarted worker
at once.

After a failure, the gateway ends the stream and attaches all its shards again. Shards whose replica
still serves move in waves instead, and the stream goes on for the others. It may then carry changes
and acknowledgements of an earlier attachment, which the gateway ignores.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import msgspec

from crdt import Row
from presence_actors.core.events import ClusterChanged
from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.upstream.beats import Beats
from presence_actors.core.gateway.upstream.overlap import Overlap
from presence_actors.core.gateway.upstream.restart import Restart
from presence_actors.core.gateway.upstream.shard import Upstream
from presence_actors.core.gateway.upstream.workers import Workers, WorkerState
from presence_actors.core.gateway.upstream.zone_health import ZoneHealth
from presence_actors.core.ids import NodeId, NodeName, RequestId, ShardId, Topic, is_newer, name_of
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Attach, BeatAck, Changed, PeerMessage, Segment
from presence_actors.core.shared.contact import PeerState
from presence_actors.core.shared.placement import layout_of, shard_of
from presence_actors.core.shared.pulse import Pulse
from presence_actors.core.shared.reliable_stream import Stream
from presence_actors.core.views import AttachmentView

#: Planned moves come with each quick beat. One wave has this fraction of all shards, or one shard.
_WAVES: Final = 16


class Upstreams:
    """Manages one `Upstream` per shard, and the streams that carry their operations."""

    def __init__(
        self,
        context: Context,
        *,
        host: str,
        shards: int,
        replicas: int,
        own_worker: NodeName | None = None,
    ) -> None:
        self._context = context
        self._replicas = replicas
        #: The settings as configured. Those of the context allow for the pulse.
        self._configured = context.knobs
        self._pulse = pulse = Pulse(context.node, context.knobs)
        #: The shards with operations to send, in the order in which they take turns.
        self._queued: dict[ShardId, None] = {}
        self.by_shard = [Upstream(ShardId(one), context.now, self._queued) for one in range(shards)]
        #: The number of the newest stream.
        self._streams = 0
        self.workers = workers = Workers(context, host=host, own=own_worker)
        restart = Restart(context)
        self.beats = Beats(context, self.by_shard, workers, pulse, restart)
        self.health = ZoneHealth(context, self.by_shard, workers, pulse, restart)

    def __iter__(self) -> Iterator[Upstream]:
        return iter(self.by_shard)

    def of(self, topic: Topic) -> Upstream:
        """Return the upstream of the shard that owns the topic."""
        return self.by_shard[shard_of(topic, shards=len(self.by_shard))]

    def at(self, shard: ShardId) -> Upstream | None:
        """Return the upstream of a shard, or None if there is no such shard."""
        return self.by_shard[shard] if 0 <= shard < len(self.by_shard) else None

    def inspect(self) -> list[AttachmentView]:
        """Return a summary of each attachment for operators and metrics."""
        return [
            AttachmentView(
                shard=upstream.shard,
                worker=upstream.worker,
                node=upstream.node,
                number=upstream.number,
                attached=upstream.attached,
                ready=upstream.health.reach.ready,
                since=upstream.reach_received_at,
            )
            for upstream in self.by_shard
        ]

    # Input.

    def note_cluster(self, event: ClusterChanged) -> None:
        """Update the workers, and the candidates of each shard."""
        layout = event.layout or layout_of(event.workers, replicas=self._replicas)
        now = self._context.now
        self.beats.note_cluster(event)
        for upstream in self.by_shard:
            if not upstream.number and not upstream.candidates:
                # No worker was silent so far.
                upstream.health.lost_at = upstream.health.news_at = now.instant
        self.workers.rank_candidates(event, layout, self.by_shard)
        for upstream in self.by_shard:
            if upstream.worker is not None and upstream.worker not in upstream.candidates:
                self._leave(upstream.worker)
        self.workers.note_cluster(event, self.by_shard)
        if self._pulse.note_size(len(layout.hosts), now):
            self._follow_pulse()

    def _follow_pulse(self) -> None:
        """Lengthen the waits that span slots: a load takes two, and a change takes one."""
        knobs, pulse = self._configured, self._pulse
        wait_ms = knobs.snapshot_wait_ms + 2 * pulse.ms
        self._context.knobs = msgspec.structs.replace(knobs, snapshot_wait_ms=wait_ms)
        self.health.set_linger(knobs.peer_silence_ms + pulse.ms)
        for name, state in self.workers.by_name.items():
            if state.stream is not None:
                state.stream.set_pulse(pulse.ms_with(name))

    def note_beat_ack(self, message: BeatAck) -> None:
        """Record a worker's answer to a beat."""
        name = name_of(message.worker)
        state = self.workers.by_name.get(name)
        if state is None:
            return
        late = state.node is not None and is_newer(state.node, message.worker)
        # If the incarnation with the newer id is silent, this is not a delayed message: the worker
        # has restarted on a host with a slow clock.
        if late and not self.workers.is_silent(name):
            return
        ours = self._context.node
        is_lost = state.stream is not None and message.lost == (ours, state.stream.number)
        if is_lost or state.node != message.worker:
            self._leave(name)
        self.workers.note_ack(name, message)
        self.beats.note_ack(state, message)

    def receive(
        self, sender: NodeId, segment: Segment
    ) -> tuple[list[tuple[Upstream, Changed]], list[RequestId]]:
        """Return a segment's changes, in order and only once, and the requests it acknowledges."""
        state = self.workers.by_name.get(name_of(sender))
        if state is None or state.node != sender:
            return [], []
        now = self._context.now
        state.last_message_at, stream = now.instant, state.stream
        ours = self._context.node
        if stream is None or segment.stream != stream.number or segment.receiver != ours:
            return [], []
        done = [
            request
            for body in stream.take_acknowledged(segment.ack, now.instant)
            if self.by_shard[body.shard].queue.awaits(body)
            for request in self.by_shard[body.shard].queue.take_acknowledged()
        ]
        bodies = stream.receive(segment, now)
        changes = [
            (self.by_shard[one.shard], one)
            for one in bodies
            if isinstance(one, Changed) and self._is_current(state, one)
        ]
        for upstream, changed in changes:
            reach = changed.reach
            if not upstream.health.is_current and reach is not None and reach.origins:
                self.beats.due = now.instant  # This replica may lack rules, so relay them at once.
        return changes, done

    def _is_current(self, state: WorkerState, changed: Changed) -> bool:
        """Return whether changes belong to the shard's current attachment."""
        if changed.opens:
            upstream = self.by_shard[changed.shard]
            if (upstream.node, upstream.number) == (state.node, changed.opens):
                state.left.discard(changed.shard)
        return changed.shard not in state.left

    # Ticks.

    def deadline(self) -> Instant:
        """Return when the next beat, slot, retransmission or acknowledgement is due."""
        earliest = min(self.beats.due, self._pulse.deadline or self.beats.due)
        for state in self.workers.by_name.values():
            earliest = min(earliest, (state.stream and state.stream.deadline()) or earliest)
        return earliest

    def is_settled(self) -> bool:
        """Return whether no beat is due, and no shard's reach can change without a message."""
        is_moving = self.health.is_unsettled or self.health.has_silence
        return self._context.now.instant < self.beats.due and not is_moving

    def take_beats(self, *, may_leave: bool) -> dict[NodeName, list[PeerMessage]]:
        """Return the beats that are due. If `may_leave`, first leave silent or worse workers."""
        if self._context.now.instant < self.beats.due:
            return {}
        silent, recheck = self._check_silence() if may_leave else (set(), False)
        recheck |= may_leave and self._move_shards(silent)
        beats = self.beats.take(again_soon=recheck)
        if not may_leave:  # What we have may be as old as the stall, so the check waits no longer.
            self.beats.due = min(self.beats.due, self._context.stall_guard.until)
        return beats

    def _move_shards(self, silent: set[NodeName]) -> bool:
        """Leave failed workers, and the next wave of worse ones. Return whether more follow."""
        planned: list[Upstream] = []
        late: list[Upstream] = []
        for upstream in self.by_shard:
            name = upstream.worker
            if upstream.overlap is not None and self._context.now.instant >= upstream.overlap.until:
                upstream.overlap = None
            if name is not None and (name in silent or self.workers.is_worse(upstream, name)):
                state = self.workers[name]
                if name not in silent and upstream.shard in state.ready:
                    (late if state.contact is PeerState.LATE else planned).append(upstream)
                else:
                    self._leave(name)
        if not (planned or late):
            return False
        attaching = sum(bool(one.worker) and one.reach_received_at is None for one in self.by_shard)
        room = max(0, max(1, len(self.by_shard) // _WAVES) - attaching)
        for upstream in planned[:room]:
            if upstream.attached and upstream.node is not None:
                now, span_ms = self._context.now.instant, self._context.knobs.peer_silence_ms
                upstream.overlap = Overlap(upstream.node, now, span_ms=span_ms)
        for upstream in (*late, *planned[:room]):
            if (name := upstream.worker) is not None:
                self.workers[name].left.add(upstream.shard)
                self._detach(upstream, self.workers[name])
                if all(one.worker != name for one in self.workers[name].upstreams):
                    self._leave(name)
        return len(planned) > room

    def _check_silence(self) -> tuple[set[NodeName], bool]:
        """Return the workers in use that were silent twice in a row, and whether to recheck."""
        silent: set[NodeName] = set()
        recheck = False
        for name in {
            upstream.worker: None for upstream in self.by_shard if upstream.worker is not None
        }:
            state = self.workers[name]
            state.contact = state.contact.after(self.workers.finding(name))
            self.health.is_unsettled |= state.contact is not PeerState.HEARD
            if state.contact is PeerState.SILENT:
                silent.add(name)
            recheck |= state.contact is PeerState.SUSPECT
        return silent, recheck

    def take_lost(self) -> Iterator[Upstream]:
        """Choose a replica for one upstream after the other, and yield those that got one."""
        for upstream in self.by_shard if self.health.is_unsettled else ():
            if upstream.worker is not None:
                continue
            name = self.workers.best(upstream)
            node = None if name is None else self.workers[name].node
            if name is not None and node is not None:
                upstream.choose(name, node)
                self.workers[name].contact = PeerState.HEARD.after(self.workers.finding(name))
                yield upstream

    def announce(
        self, upstream: Upstream, entries: Iterable[Row], topics: list[Topic], unloaded: list[Topic]
    ) -> Attach:
        """Queue and return an announcement to the chosen worker, which may start its stream."""
        assert upstream.worker is not None and upstream.node is not None  # noqa: S101, PT018  # chosen
        state = self.workers[upstream.worker]
        if state.stream is None:
            self._streams += 1
            state.stream = Stream(
                upstream.node,
                self._streams,
                resend_ms=self._context.knobs.resend_ms,
                is_local=upstream.worker == self.workers.own,
                pulse_ms=self._pulse.ms_with(upstream.worker),
            )
        running_ms = self._context.now.instant - self._context.started
        overdue_ms = max(0, min(self.workers.overdue_ms(upstream.worker), running_ms))
        attach = upstream.attach(self._context.node, entries, topics, unloaded, overdue_ms)
        state.stream.release()
        state.stream.queue(attach, is_part=attach.more, urgent=state.stream.pulse_ms > 0)
        return attach

    def take_segments(self) -> Iterator[tuple[NodeName, Sequence[PeerMessage]]]:
        """Yield the segments of this tick for each worker, and the beats whose slot has come."""
        now, pulse = self._context.now, self._pulse
        for name in filter(pulse.serves, self.workers.by_name) if pulse.advance(now) else ():
            state = self.workers[name]
            if state.stream is not None:
                state.stream.release()
            if pulse.ms_with(name) and pulse.serves(name, with_beat=True):
                yield name, [self.beats.beat(name, state, {})]
        if self._queued:
            waiting = [shard for shard in self._queued if self._send(self.by_shard[shard])]
            self._queued.clear()
            # The upstreams take turns at going first, so that a large update starves no other.
            for shard in (*waiting[1:], *waiting[:1]):
                self._queued[shard] = None
        for name, state in self.workers.by_name.items():
            if state.stream is not None and (segments := state.stream.take_segments(now.instant)):
                yield name, segments

    def _send(self, upstream: Upstream) -> bool:
        """Send an upstream's next operations, and return whether it must try again.

        An intent needs the turn of its predecessor, so it waits while its replica has just started
        and may be about to sync with a peer.
        """
        state = None if upstream.worker is None else self.workers[upstream.worker]
        if state is None or state.stream is None:
            return False  # The next announcement queues the upstream again.
        is_synced = upstream.shard in state.ready or upstream.health.is_current
        is_young = self._context.now.instant - state.since < self._context.knobs.startup_grace_ms
        return upstream.queue.send(state.stream, holds_intents=is_young and not is_synced)

    def _leave(self, name: NodeName) -> None:
        """End the stream to a worker, and with it all attachments there."""
        state = self.workers[name]
        state.stream, self.health.is_unsettled = None, True
        state.left = set()
        for upstream in state.upstreams:
            if upstream.worker == name:
                self._detach(upstream, state)

    def _detach(self, upstream: Upstream, state: WorkerState) -> None:
        self.health.note_last_contact(upstream, state)
        upstream.detach(self._context.now)
        self.health.is_unsettled = True
