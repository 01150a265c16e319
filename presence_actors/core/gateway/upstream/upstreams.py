"""Chooses a replica for each shard, keeps one stream to each worker in use, and fails over.

Beats go to every worker, attached or not, so that live candidates are known in advance. The gateway
leaves a worker that is silent for `peer_silence_ms` only after a second check a moment later: after
a stall, all workers look silent until the input is read. It leaves a restarted worker at once.

Contact is as old as the newest answered beat. A worker that answers late is left for a timely one.
If there is none the gateway stays, since attaching again would only add to the load, and doubts
what it has from there.

With a pulse, a beat waits for its worker's slot, unless the worker is silent or is to relay rules.

After a failure, the gateway ends the stream and attaches all its shards again. Shards whose replica
still serves move in waves instead, and the stream goes on for the others. It may then carry changes
and acknowledgements of an earlier attachment, which the gateway ignores.

Synced replicas are preferred, then the worker in the same process, then those on the same host.
Among equals, each gateway starts at a different worker and uses it for as many shards as possible.
This spreads the load, and packs the traffic into few frames. A leaving or resting replica comes
last, and the gateway changes over as soon as another one is synced.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import msgspec

from crdt import Row, VersionVector
from presence_actors.core.events import ClusterChanged
from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.upstream.health import RestartGrace, ShardHealth
from presence_actors.core.gateway.upstream.shard import Upstream
from presence_actors.core.ids import (
    NodeId,
    NodeName,
    RequestId,
    ShardId,
    Topic,
    ZoneId,
    is_newer,
    name_of,
    started_wall,
)
from presence_actors.core.instants import JITTER_MS, Instant, WallMs
from presence_actors.core.messages import (
    Attach,
    Beat,
    BeatAck,
    Changed,
    PeerMessage,
    Roster,
    Segment,
)
from presence_actors.core.shared.clocks import PeerClocks
from presence_actors.core.shared.contact import Finding, PeerState, ShardState
from presence_actors.core.shared.doubt_lease import HeldLease, Tally
from presence_actors.core.shared.lease import AwaitedClients
from presence_actors.core.shared.placement import layout_of, members_of, retiring_from, shard_of
from presence_actors.core.shared.pulse import Pulse
from presence_actors.core.shared.reliable_stream import Stream
from presence_actors.core.shared.silence import Silence
from presence_actors.core.views import AttachmentView, Unready, ZoneView

__all__ = ["Upstreams"]


#: A silent worker is checked again after the beat interval divided by this.
_CHECKS_PER_BEAT: Final = 4
#: Planned moves come at the same interval. One wave has this fraction of all shards, or one shard.
_WAVES: Final = 16

_Relays = dict[ShardId, tuple[VersionVector, int]]


class _WorkerState:
    """The last reported state of a worker, and the stream to it."""

    def __init__(self) -> None:
        self.node: NodeId | None = None
        #: When this incarnation first answered.
        self.since = Instant(0)
        #: The shards that have the worker among their candidates. Only these can be attached to it.
        self.upstreams: list[Upstream] = []
        #: None unless a shard is attached to the worker.
        self.stream: Stream | None = None
        #: Whether the worker has set `Changed.opens` in this stream. Only then can a shard leave.
        self.marks_openings = False
        #: The shards that have left this stream, until a new attachment opens in it.
        self.left: set[ShardId] = set()
        self.last_message_at: Instant | None = None
        #: When we sent the newest beat that it has answered, and how long the answer took.
        self.answered, self.round_trip_ms = Instant(0), 0
        #: As of the last check while the worker was in use.
        self.contact = PeerState.HEARD
        self.ready: frozenset[ShardId] = frozenset()
        #: These fields of the worker's last `BeatAck`.
        self.layout = self.lag_ms = 0
        self.finds_us_unsteady = False
        #: The worker's last contact with each other zone.
        self.zones: dict[ZoneId, Instant | None] = {}


class Upstreams:
    """Manages one `Upstream` per shard, and the workers that they can attach to."""

    def __init__(
        self,
        context: Context,
        *,
        host: str,
        shards: int,
        replicas: int,
        ended: WallMs | None = None,
        own_worker: NodeName | None = None,
    ) -> None:
        now = context.now
        self._context = context
        self._own_worker = own_worker
        self._host, self._started = host, now.instant
        self._replicas = replicas
        #: The settings as configured. Those of the context allow for the pulse.
        self._configured = context.knobs
        self._pulse = Pulse(context.node, context.knobs)
        self.clock = ClusterClock(context)
        self.clocks = PeerClocks(context.node, context.knobs, now)
        self.lease = HeldLease(context.node, context.knobs)
        self.tally = Tally(context.knobs)
        #: The clients that this gateway has turned away, and those that any gateway has.
        self._turned_away, self.awaited = AwaitedClients(), AwaitedClients()
        #: The silent servers of all shards, since a room's entries depend on their users' shards.
        self.silence = Silence(
            context.knobs,
            relapse_ms=context.knobs.relapse_ms,
            meets_until=context.after(context.knobs.relapse_ms // 3),
        )
        #: The lapses that `silence` has been told of. Each shard learns of one in its own time.
        self._lapses: set[tuple[ShardId, NodeId]] = set()
        #: The shards with operations to send, in the order in which they take turns.
        self._queued: dict[ShardId, None] = {}
        self.by_shard = [Upstream(ShardId(index), now, self._queued) for index in range(shards)]
        #: The version of our layout.
        self._layout = 0
        #: The number of the newest stream.
        self._streams = 0
        #: Set when the gateway leaves a worker. Cleared by `take_reach_changes` once every shard
        #: has a replica again, and no delayed writes.
        self._is_unsettled = True
        self._workers: dict[NodeName, _WorkerState] = {}
        #: When the next beats are due.
        self.next_beat = now.instant
        self.restart_grace = RestartGrace(context, ended=ended)
        #: Until this time, wait for the preferred replica. Otherwise all gateways would attach to
        #: the first one that answers.
        self._await_preferred_until = now.instant

    def __iter__(self) -> Iterator[Upstream]:
        return iter(self.by_shard)

    def of(self, topic: Topic) -> Upstream:
        """Return the upstream of the shard that owns the topic."""
        return self.by_shard[shard_of(topic, shards=len(self.by_shard))]

    def at(self, shard: ShardId) -> Upstream | None:
        """Return the upstream of a shard, or None if there is no such shard."""
        return self.by_shard[shard] if 0 <= shard < len(self.by_shard) else None

    def timely_workers(self) -> list[NodeName]:
        """Return the workers that have answered a beat of the last `unreachable_after_ms`."""
        oldest = self._context.now.instant - self._context.knobs.unreachable_after_ms
        return [name for name, one in self._workers.items() if one.node and one.answered > oldest]

    def _open_shards(self) -> list[ShardHealth]:
        return [one.health for one in self.by_shard if not one.health.reach.awaits_records]

    @property
    def shards_missing(self) -> int:
        """The number of shards without a synced replica, except those that await their records."""
        return sum(not one.is_current for one in self._open_shards())

    @property
    def unready(self) -> Unready | None:
        """Why clients are better off at another gateway, or None.

        A lost shard is missing at every gateway, and must not empty the load balancer. So half of
        the shards are enough, unless the gateway is on the smaller side of a partition.
        """
        shards, timely = self._open_shards(), self.timely_workers()
        others = [self._workers[name] for name in timely if name != self._own_worker]
        if 2 * sum(one.finds_us_unsteady for one in others) > len(others):
            return "unsteady"
        if not shards or any(one.state is ShardState.NEW for one in shards):
            return "starting"
        lost = sum(one.cut_off and one.state is not ShardState.RETURNING for one in shards)
        is_useful = 2 * lost <= len(shards) and 2 * len(timely) >= len(self._workers)
        return None if is_useful or not lost else "starting"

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

    def awaits_clients_until(self, topic: Topic | None = None) -> WallMs | None:
        """Return the end of the restart's grace, if it holds up a topic's shard, or any shard."""
        upstreams, grace = self.by_shard if topic is None else [self.of(topic)], self.restart_grace
        waits = any(
            one.health.reach.ready and grace.are_expected(one.health.began) for one in upstreams
        )
        return grace.ends_at() if waits else None

    def zones(self) -> list[ZoneView]:
        """Return the other zones, each with the worst lag that a live worker reports."""
        oldest: dict[ZoneId, Instant | None] = {}
        for name, state in self._workers.items():
            if self._is_silent(name):
                continue
            for zone, contact in state.zones.items():
                before = oldest.get(zone, contact)
                oldest[zone] = None if contact is None or before is None else min(contact, before)
        return [self._zone_view(zone, contact) for zone, contact in sorted(oldest.items())]

    def _zone_view(self, zone: ZoneId, contact: Instant | None) -> ZoneView:
        if contact is None:
            return ZoneView(zone, lag_ms=None, heard=None, silent=True)
        now = self._context.now
        lag_ms = now.instant - contact
        return ZoneView(
            zone,
            lag_ms=lag_ms,
            heard=WallMs(now.wall - lag_ms),
            silent=lag_ms >= self._context.knobs.unreachable_after_ms,
        )

    # Input.

    def note_cluster(self, event: ClusterChanged) -> None:
        """Update the workers, and the candidates of each shard."""
        hosts = {worker.name: worker.host for worker in event.workers}
        self.clocks.note_cluster(event.workers, event.gateways, event.roster)
        self.lease.note_roster(event.roster)
        self.tally.note_roster(event.roster)
        self.restart_grace.note_roster(event.roster or Roster())
        ranks = self._rank_workers(event)
        layout = event.layout or layout_of(event.workers, replicas=self._replicas)
        self._layout = layout.version
        now = self._context.now
        for upstream in self.by_shard:
            if not upstream.number and not upstream.candidates:
                # No worker was silent so far.
                upstream.health.lost_at = upstream.health.news_at = now.instant
            names = [name for name in members_of(upstream.shard, layout) if name in hosts]
            upstream.retiring = retiring_from(upstream.shard, layout)
            upstream.candidates = sorted(
                names,
                key=lambda name: (
                    name in upstream.retiring,
                    name != self._own_worker,
                    hosts[name] != (self._host or None),
                    ranks[name],
                ),
            )
            if upstream.worker is not None and upstream.worker not in names:
                self._leave(upstream.worker)
        self._workers = {name: self._workers.get(name) or _WorkerState() for name in sorted(hosts)}
        for state in self._workers.values():
            state.upstreams = []
        for upstream in self.by_shard:
            for name in upstream.candidates:
                self._workers[name].upstreams.append(upstream)
        if self._pulse.note_size(len(layout.hosts), now):
            self._follow_pulse()
        self.next_beat = now.instant
        self._await_preferred_until = self._context.after(self._context.knobs.peer_silence_ms)

    def _follow_pulse(self) -> None:
        """Lengthen the waits that span slots: a load takes two, and a change takes one."""
        knobs, pulse = self._configured, self._pulse
        wait_ms = knobs.snapshot_wait_ms + 2 * pulse.ms
        self._context.knobs = msgspec.structs.replace(knobs, snapshot_wait_ms=wait_ms)
        self.silence.linger_ms = knobs.peer_silence_ms + pulse.ms
        for name, state in self._workers.items():
            if state.stream is not None:
                state.stream.set_pulse(pulse.ms_with(name))

    def _rank_workers(self, event: ClusterChanged) -> dict[NodeName, int]:
        """Rank the workers; lower is better. Each gateway starts at a different worker."""
        names = sorted(worker.name for worker in event.workers)
        gateways = sorted(event.gateways)
        mine = name_of(self._context.node)
        start = gateways.index(mine) if mine in gateways else 0
        return {name: (place - start) % len(names) for place, name in enumerate(names)}

    def note_turned_away(self, retry_after_ms: int) -> None:
        """Await a refused client for its retry delay, its longest backoff and a grace period."""
        knobs = self._context.knobs
        within_ms = retry_after_ms + knobs.reconnect_ms_max + knobs.grace_connection_ms
        now = self._context.now
        self._turned_away.note(within_ms, now.instant)
        self.awaited.note(within_ms, now.instant)
        self.restart_grace.prolong(within_ms)

    def note_return(self, started: WallMs | None) -> None:
        """Record the start of a session that was resumed here, but began elsewhere.

        A crowd that arrives as the wait after a restart runs out shows a queue before the gateway,
        such as in a proxy. Those who are still in it are awaited like refused clients.
        """
        if self.restart_grace.count_return(started):
            self.note_turned_away(0)

    def await_own_clients(self) -> None:
        """Await clients as `note_turned_away` does, but keep no other gateway waiting."""
        knobs = self._context.knobs
        within_ms = knobs.reconnect_ms_max + knobs.grace_connection_ms
        self.awaited.note(within_ms, self._context.now.instant)

    def is_wait_open_ended(self) -> bool:
        """Return whether a silent server or an overload still prolongs the wait for clients."""
        knobs, left_ms = self._context.knobs, self.awaited.left_ms(self._context.now.instant)
        renewed_ms_ago = knobs.reconnect_ms_max + knobs.grace_connection_ms - left_ms
        is_renewed = left_ms > 0 and renewed_ms_ago < knobs.unreachable_after_ms
        # `silence` also has the wait for the clients of a restarted shard, which ends by the clock.
        return is_renewed or any(one.health.reach.silences() for one in self.by_shard)

    def may_have_died_with(self, lost_at: int) -> bool:
        """Return whether a client that was lost then may be returning from a gateway that died."""
        now = self._context.now
        dead_ms = now.wall - max(one.health.reach.lost_at for one in self.by_shard)
        return dead_ms <= min(now.instant - lost_at, self._context.knobs.lost_grace_ms)

    def news_at(self) -> int:
        """Return a time at which all servers were still in contact, unless there is a `silence`."""
        used = (one for one in self._workers.values() if one.stream is not None)
        lost = (one.health.news_at for one in self.by_shard if not one.health.is_current)
        return min([*(one.answered - one.lag_ms for one in used), *lost])

    def note_beat_ack(self, message: BeatAck) -> None:
        """Record a worker's answer to a beat."""
        name = name_of(message.worker)
        state = self._workers.get(name)
        if state is None:
            return
        late = state.node is not None and is_newer(state.node, message.worker)
        # If the incarnation with the newer id is silent, this is not a delayed message: the worker
        # has restarted on a host with a slow clock.
        if late and not self._is_silent(name):
            return
        ours = self._context.node
        is_lost = state.stream is not None and message.lost == (ours, state.stream.number)
        if is_lost or state.node != message.worker:
            self._leave(name)
        now = self._context.now
        # The first answer may have been late, and so have understated the worker's age.
        if state.node != message.worker or (message.runs_ms and self.restart_grace.is_possible()):
            self.restart_grace.note_worker(started_wall(message.worker), message.runs_ms)
        if state.node != message.worker:
            state.node, state.since = message.worker, now.instant
        state.last_message_at, state.lag_ms = now.instant, message.lag_ms
        state.ready, state.layout = frozenset(message.ready), message.layout
        state.finds_us_unsteady = message.is_unsteady
        if message.wall is not None:  # Otherwise it answers a segment.
            self._note_round_trip(state, message)
        self.awaited.note(message.awaits_ms, now.instant)
        self.restart_grace.prolong(message.awaits_ms)
        for shard, relayed in message.relayed.items():
            self.by_shard[shard].relay(message.worker, *relayed)
        state.zones = {
            zone: None if lag_ms is None else Instant(now.instant - lag_ms)
            for zone, lag_ms in message.lags.items()
        }

    def _note_round_trip(self, state: _WorkerState, ack: BeatAck) -> None:
        self.clock.note(ack)
        if self.clocks.note(ack.worker, ack.timing) >= self._context.knobs.stall_ms:
            self.lease.note_lost_time()
        # A beat of our predecessor may have the time of another machine.
        if self._started <= ack.beat_sent <= self._context.now.instant:
            if ack.beat_sent > state.answered:
                state.answered = ack.beat_sent
                state.round_trip_ms = self._context.now.instant - ack.beat_sent
                self.tally.note(ack.worker, ack.beat_sent, ack.refusals)
            if not ack.is_removed:
                self.lease.note_vouched(ack.worker, ack.beat_sent)

    def receive(
        self, sender: NodeId, segment: Segment
    ) -> tuple[list[tuple[Upstream, Changed]], list[RequestId]]:
        """Return a segment's changes, in order and only once, and the requests it acknowledges."""
        state = self._workers.get(name_of(sender))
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
                self.next_beat = now.instant  # This replica may lack rules, so relay them at once.
        return changes, done

    def _is_current(self, state: _WorkerState, changed: Changed) -> bool:
        """Return whether changes belong to the shard's current attachment."""
        if changed.opens:
            state.marks_openings, upstream = True, self.by_shard[changed.shard]
            if (upstream.node, upstream.number) == (state.node, changed.opens):
                state.left.discard(changed.shard)
        return changed.shard not in state.left

    # Ticks.

    def deadline(self) -> Instant:
        """Return when the next beat, slot, retransmission or acknowledgement is due."""
        earliest = min(self.next_beat, self._pulse.deadline or self.next_beat)
        for state in self._workers.values():
            earliest = min(earliest, (state.stream and state.stream.deadline()) or earliest)
        return earliest

    def is_settled(self) -> bool:
        """Return whether no beat is due, and no shard's reach can change without a message."""
        is_moving = self._is_unsettled or self.silence.since or self.restart_grace.is_possible()
        return self._context.now.instant < self.next_beat and not is_moving

    def take_beats(self, *, may_leave: bool) -> dict[NodeName, list[PeerMessage]]:
        """Return the beats that are due. If `may_leave`, first leave silent or worse workers."""
        now = self._context.now
        if now.instant < self.next_beat:
            return {}
        silent, recheck = self._check_silence() if may_leave else (set(), False)
        recheck |= may_leave and self._move_shards(silent)
        beat_ms = self._context.knobs.gateway_beat_ms
        self.next_beat = (
            Instant(now.instant + beat_ms // _CHECKS_PER_BEAT)
            if recheck
            else now.next_multiple(beat_ms, after_ms=JITTER_MS)
        )
        self.tally.count(now.instant)
        beats: dict[NodeName, list[PeerMessage]] = {}
        for name, state in self._workers.items():
            relays = self._relay_requests(state)
            if relays or not self._pulse.ms_with(name) or self._is_silent(name):
                beats[name] = [self._beat(name, state, relays)]
        return beats

    def _beat(self, name: NodeName, state: _WorkerState, relays: _Relays) -> Beat:
        """Return a beat. New sessions wait for answers, so overdue ones make it count as late."""
        now = self._context.now
        is_late = state.stream is not None and state.contact is PeerState.LATE
        return Beat(
            0 if state.stream is None else state.stream.number,
            [one.shard for one in state.upstreams if one.worker == name and one.attached],
            now.instant,
            relays,
            self._turned_away.left_ms(now.instant),
            self.clocks.timing_for(name, age_ms=max(0, self._overdue_ms(name)) if is_late else 0),
            self._overdue_ms(name) > self._context.knobs.gateway_beat_ms // 2,
            (*self.tally.lapsed, self._context.node) if self.lease.is_ending else self.tally.lapsed,
        )

    def _move_shards(self, silent: set[NodeName]) -> bool:
        """Leave failed workers, and the next wave of worse ones. Return whether more follow."""
        planned: list[Upstream] = []
        late: list[Upstream] = []
        for upstream in self.by_shard:
            name = upstream.worker
            if name is not None and (name in silent or self._is_worse(upstream, name)):
                state = self._workers[name]
                if name not in silent and state.marks_openings and upstream.shard in state.ready:
                    (late if state.contact is PeerState.LATE else planned).append(upstream)
                else:
                    self._leave(name)
        if not (planned or late):
            return False
        attaching = sum(bool(one.worker) and one.reach_received_at is None for one in self.by_shard)
        room = max(0, max(1, len(self.by_shard) // _WAVES) - attaching)
        for upstream in (*late, *planned[:room]):
            if (name := upstream.worker) is not None:
                self._workers[name].left.add(upstream.shard)
                self._detach(upstream, self._workers[name])
                if all(one.worker != name for one in self._workers[name].upstreams):
                    self._leave(name)
        return len(planned) > room

    def _relay_requests(self, state: _WorkerState) -> _Relays:
        now, knobs = self._context.now, self._context.knobs
        oldest = now.instant - knobs.unreachable_after_ms - 2 * knobs.gossip_idle_ms
        requests: _Relays = {}
        for one in state.upstreams:
            is_new = one.worker is not None and self._workers[one.worker].since > oldest
            if state.node is None or not (is_new or one.health.reach.origins):
                continue
            if (request := one.relay_request(state.node, is_new=is_new)) is not None:
                requests[one.shard] = request
        return requests

    def _check_silence(self) -> tuple[set[NodeName], bool]:
        """Return the workers in use that were silent twice in a row, and whether to recheck."""
        silent: set[NodeName] = set()
        recheck = False
        for name in {
            upstream.worker: None for upstream in self.by_shard if upstream.worker is not None
        }:
            state = self._workers[name]
            state.contact = state.contact.after(self._finding(name))
            self._is_unsettled |= state.contact is not PeerState.HEARD
            if state.contact is PeerState.SILENT:
                silent.add(name)
            recheck |= state.contact is PeerState.SUSPECT
        return silent, recheck

    def take_lost(self) -> Iterator[Upstream]:
        """Choose a replica for one upstream after the other, and yield those that got one."""
        for upstream in self.by_shard if self._is_unsettled else ():
            if upstream.worker is not None:
                continue
            name = self._best(upstream)
            node = None if name is None else self._workers[name].node
            if name is not None and node is not None:
                upstream.choose(name, node)
                self._workers[name].contact = PeerState.HEARD.after(self._finding(name))
                yield upstream

    def take_reach_changes(self) -> list[Upstream]:
        """Update `cut_off` and `in_restart_grace`, and return the upstreams that changed."""
        changed: list[Upstream] = []
        if not (self._is_unsettled or self.restart_grace.is_possible()):
            return changed
        self._is_unsettled = False
        for upstream in self.by_shard:
            health = upstream.health
            before = health.cut_off, health.in_restart_grace
            state = None if upstream.worker is None else self._workers[upstream.worker]
            is_late = state is not None and state.contact is not PeerState.HEARD
            if state is not None and is_late:
                self._note_last_contact(health, state)
            health.note_time(self._context.now.instant, self._context.knobs, is_late=is_late)
            health.in_restart_grace = self.restart_grace.are_expected(health.began)
            self._is_unsettled |= health.in_restart_grace or is_late or not health.is_current
            if before != (health.cut_off, health.in_restart_grace):
                changed.append(upstream)
                if health.cut_off:
                    upstream.queue.note_cut_off()
            self._is_unsettled |= bool(health.delayed.statuses)
        return changed

    def note_silences(self, *, may_end: bool = True) -> None:
        """Update `silence`. It does not end while any shard lacks a synced replica."""
        silences = [one for upstream in self.by_shard for one in upstream.health.reach.silences()]
        for upstream in self.by_shard:
            health = upstream.health
            if health.cut_off or (self.silence.since and not health.is_current):
                silences += [(name, health.last_contact_wall) for name in upstream.candidates]
            elif not health.in_restart_grace and self.restart_grace.has_lost_entries(health.began):
                silences += [(name, health.began) for name in upstream.candidates]
        lapses = {(one.shard, node) for one in self.by_shard for node in one.health.reach.lapsed}
        if lapses - self._lapses:
            self.silence.note_lapse()
        self._lapses = lapses
        self.silence.note(silences, self._context.now, may_end=may_end)

    def take_outdated(self) -> Iterator[Topic]:
        """Yield the topics in which our own rows have become outdated, or current again."""
        for upstream in self.by_shard if self._is_unsettled else ():
            yield from upstream.take_outdated()

    def announce(
        self, upstream: Upstream, entries: Iterable[Row], topics: list[Topic], unloaded: list[Topic]
    ) -> Attach:
        """Queue and return an announcement to the chosen worker, which may start its stream."""
        assert upstream.worker is not None and upstream.node is not None  # noqa: S101, PT018  # chosen
        state = self._workers[upstream.worker]
        if state.stream is None:
            self._streams += 1
            state.stream = Stream(
                upstream.node,
                self._streams,
                resend_ms=self._context.knobs.resend_ms,
                is_local=upstream.worker == self._own_worker,
                pulse_ms=self._pulse.ms_with(upstream.worker),
            )
        running_ms = self._context.now.instant - self._started
        overdue_ms = max(0, min(self._overdue_ms(upstream.worker), running_ms))
        attach = upstream.attach(self._context.node, entries, topics, unloaded, overdue_ms)
        state.stream.release()
        state.stream.queue(attach, is_part=attach.more, urgent=state.stream.pulse_ms > 0)
        return attach

    def take_segments(self) -> Iterator[tuple[NodeName, Sequence[PeerMessage]]]:
        """Yield the segments of this tick for each worker, and the beats whose slot has come."""
        now, pulse = self._context.now, self._pulse
        for name in filter(pulse.serves, self._workers) if pulse.advance(now) else ():
            state = self._workers[name]
            if state.stream is not None:
                state.stream.release()
            if pulse.ms_with(name) and pulse.serves(name, with_beat=True):
                yield name, [self._beat(name, state, {})]
        if self._queued:
            waiting = [shard for shard in self._queued if self._send(self.by_shard[shard])]
            self._queued.clear()
            # The upstreams take turns at going first, so that a large update starves no other.
            for shard in (*waiting[1:], *waiting[:1]):
                self._queued[shard] = None
        for name, state in self._workers.items():
            if state.stream is not None and (segments := state.stream.take_segments(now.instant)):
                yield name, segments

    def _send(self, upstream: Upstream) -> bool:
        """Send an upstream's next operations, and return whether it must try again.

        An intent needs the turn of its predecessor, so it waits while its replica has just started
        and may be about to sync with a peer.
        """
        state = None if upstream.worker is None else self._workers[upstream.worker]
        if state is None or state.stream is None:
            return False  # The next announcement queues the upstream again.
        is_synced = upstream.shard in state.ready or upstream.health.is_current
        is_young = self._context.now.instant - state.since < self._context.knobs.startup_grace_ms
        return upstream.queue.send(state.stream, holds_intents=is_young and not is_synced)

    def _best(self, upstream: Upstream) -> NodeName | None:
        now = self._context.now
        if (
            upstream.candidates
            and not upstream.number
            and now.instant < self._await_preferred_until
            and self._workers[upstream.candidates[0]].last_message_at is None
        ):
            return None
        alive = [name for name in upstream.candidates if not self._is_silent(name)]
        alive.sort(key=lambda name: self._finding(name) is Finding.LATE)
        ready = [name for name in alive if upstream.shard in self._workers[name].ready]
        # Other workers may refuse the shard, which would end the stream for all shards.
        willing = (
            name
            for name in alive
            if name not in upstream.retiring and self._workers[name].layout == self._layout
        )
        return next(iter(ready or willing), None)

    def _is_worse(self, upstream: Upstream, current: NodeName) -> bool:
        """Return whether another replica is synced, and is our own, or ours is not to be used."""
        is_synced = upstream.shard in self._workers[current].ready
        if self._workers[current].contact is PeerState.LATE and is_synced:
            best = self._best(upstream)
            return best is not None and self._finding(best) is Finding.IN_TIME
        if current in upstream.retiring:
            best = self._best(upstream)
            is_better = not is_synced or best not in upstream.retiring
            return best is not None and is_better and upstream.shard in self._workers[best].ready
        if is_synced and (
            current == self._own_worker or self._own_worker not in upstream.candidates
        ):
            return False
        best = self._best(upstream)
        is_better = not is_synced or best == self._own_worker
        return best is not None and is_better and upstream.shard in self._workers[best].ready

    def _finding(self, name: NodeName) -> Finding:
        if self._is_silent(name):
            return Finding.MISSED
        # With a pulse, each check may come just after an answer, when none is overdue.
        is_slow = self._workers[name].round_trip_ms > self._context.knobs.peer_silence_ms
        return Finding.LATE if is_slow or self._overdue_ms(name) >= 0 else Finding.IN_TIME

    def _overdue_ms(self, name: NodeName) -> int:
        knobs, now = self._context.knobs, self._context.now.instant
        return now - self._workers[name].answered - knobs.peer_silence_ms - knobs.gateway_beat_ms

    def _is_silent(self, name: NodeName) -> bool:
        contact = self._workers[name].last_message_at
        now = self._context.now
        return contact is None or now.instant - contact >= self._context.knobs.peer_silence_ms

    def _leave(self, name: NodeName) -> None:
        """End the stream to a worker, and with it all attachments there."""
        state = self._workers[name]
        state.stream, self._is_unsettled = None, True
        state.left, state.marks_openings = set(), False
        for upstream in state.upstreams:
            if upstream.worker == name:
                self._detach(upstream, state)

    def _note_last_contact(self, health: ShardHealth, state: _WorkerState) -> None:
        now = self._context.now
        if health.state is ShardState.CURRENT:
            health.last_contact_wall = WallMs(now.wall - now.instant + state.answered)
            # An answer outside the slot leaves older changes behind.
            health.news_at = Instant(state.answered - state.lag_ms - self._pulse.ms)

    def _detach(self, upstream: Upstream, state: _WorkerState) -> None:
        self._note_last_contact(upstream.health, state)
        upstream.detach(self._context.now)
        self._is_unsettled = True


class ClusterClock:
    """Corrects the gateway's wall clock by the clocks of the workers.

    The round trip of a beat bounds each worker's clock. A delay only widens the bounds.

    Intents are ordered by their time. Replicas stop writing when their clock is wrong, and gateways
    do not. Without the correction, every intent through a gateway with a slow clock would lose.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        #: Per worker that can write, the least and greatest offset of its clock from our instants.
        self._offsets: dict[NodeName, tuple[int, int]] = {}

    def note(self, ack: BeatAck) -> None:
        """Record the time in a worker's answer to a beat."""
        now = self._context.now
        if ack.ready and ack.wall is not None and ack.beat_sent <= now.instant:
            self._offsets[name_of(ack.worker)] = (ack.wall - now.instant, ack.wall - ack.beat_sent)

    def wall(self) -> WallMs:
        """Return our wall time, clamped between the slowest and the fastest worker's."""
        now = self._context.now
        if not self._offsets:
            return now.wall
        earliest = now.instant + min(least for least, _ in self._offsets.values())
        latest = now.instant + max(greatest for _, greatest in self._offsets.values())
        return WallMs(max(earliest, min(now.wall, latest)))
