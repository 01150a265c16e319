"""Writes a gateway's beats, and reads in their answers the clocks, the leases and the relays.

Beats go to every worker, attached or not, so that live candidates are known in advance. With a
pulse, a beat waits for its worker's slot, unless the worker is silent or is to relay rules.
"""

from collections.abc import Sequence
from typing import Final

from crdt import VersionVector
from presence_actors.core.events import ClusterChanged
from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.upstream.cluster_clock import ClusterClock
from presence_actors.core.gateway.upstream.restart import Restart
from presence_actors.core.gateway.upstream.shard import Upstream
from presence_actors.core.gateway.upstream.workers import Workers, WorkerState
from presence_actors.core.ids import NodeName, ShardId, started_wall
from presence_actors.core.instants import JITTER_MS, Instant
from presence_actors.core.messages import Beat, BeatAck, PeerMessage
from presence_actors.core.shared.clocks import PeerClocks
from presence_actors.core.shared.contact import PeerState
from presence_actors.core.shared.doubt_lease import HeldLease, Tally
from presence_actors.core.shared.pulse import Pulse

#: A silent worker is checked again after the beat interval divided by this.
_CHECKS_PER_BEAT: Final = 4

_Relays = dict[ShardId, tuple[VersionVector, int]]


class Beats:
    """The beats of one gateway, and all that it learns by their round trips."""

    def __init__(
        self,
        context: Context,
        upstreams: Sequence[Upstream],
        workers: Workers,
        pulse: Pulse,
        restart: Restart,
    ) -> None:
        self._context = context
        self._upstreams = upstreams
        #: The shards without a synced replica, as of the last round of beats.
        self._lacks: tuple[ShardId, ...] = ()
        self._workers = workers
        self._pulse = pulse
        self._restart = restart
        self.clock = ClusterClock(context)
        self.clocks = PeerClocks(context.node, context.knobs, context.now)
        self.lease = HeldLease(context.node, context.knobs)
        self.tally = Tally(context.knobs)
        #: When the next beats are due.
        self.due = context.now.instant

    def note_cluster(self, event: ClusterChanged) -> None:
        """Take a new directory, and have its workers sent a beat at once."""
        self.clocks.note_cluster(event.workers, event.gateways, event.roster)
        self.lease.note_roster(event.roster)
        self.tally.note_roster(event.roster, self._context.now.instant)
        self.due = self._context.now.instant

    @property
    def awaits_time(self) -> bool:
        """Whether the zone may be about to outvote the clock of this new gateway."""
        context = self._context
        is_new = context.now.instant - context.started < context.knobs.peer_silence_ms
        return is_new and self.clocks.awaits_votes

    def note_ack(self, state: WorkerState, ack: BeatAck) -> None:
        """Take the answer of a worker's present incarnation."""
        if ack.wall is not None:  # Otherwise it answers a segment.
            self._note_round_trip(state, ack)
        self._context.returns.note_refusals(ack.awaits_ms, self._context.now)
        self._restart.note_worker(ack.worker, ack.runs_ms)
        for shard, relayed in ack.relayed.items():
            self._upstreams[shard].relay(ack.worker, *relayed)

    def _note_round_trip(self, state: WorkerState, ack: BeatAck) -> None:
        self.clock.note(ack)
        if self.clocks.note(ack.worker, ack.timing) >= self._context.knobs.stall_ms:
            self.lease.note_lost_time()
        # Links go by name, so the answer may be to a beat of our predecessor or our successor.
        is_ours = ack.timing is None or ack.timing.life in (0, started_wall(self._context.node))
        if is_ours and self._context.started <= ack.beat_sent <= self._context.now.instant:
            if ack.beat_sent > state.answered:
                state.answered = ack.beat_sent
                state.round_trip_ms = self._context.now.instant - ack.beat_sent
                self.tally.note(ack.worker, ack.beat_sent, ack.refusals)
            if not ack.is_removed:
                self.lease.note_vouched(ack.worker, ack.beat_sent, ack.machine)

    def take(self, *, again_soon: bool) -> dict[NodeName, list[PeerMessage]]:
        """Return the beats that wait for no slot, and schedule the next ones."""
        now, beat_ms = self._context.now, self._context.knobs.gateway_beat_ms
        self.due = (
            Instant(now.instant + beat_ms // _CHECKS_PER_BEAT)
            if again_soon
            else now.next_multiple(beat_ms, after_ms=JITTER_MS)
        )
        self.tally.count(now.instant)
        serving = () if self.lease.has_ended else self._upstreams
        self._lacks = tuple(
            one.shard for one in serving if not (one.health.is_current and one.health.reach.ready)
        )
        beats: dict[NodeName, list[PeerMessage]] = {}
        for name, state in self._workers.by_name.items():
            relays = self._relay_requests(state)
            if relays or not self._pulse.ms_with(name) or self._workers.is_silent(name):
                beats[name] = [self.beat(name, state, relays)]
        return beats

    def beat(self, name: NodeName, state: WorkerState, relays: _Relays) -> Beat:
        """Return a beat. New sessions wait for answers, so overdue ones make it count as late."""
        context, overdue_ms, lapsed = (
            self._context,
            self._workers.overdue_ms(name),
            self.tally.lapsed,
        )
        is_late = state.stream is not None and state.contact is PeerState.LATE
        awaits_ms, closed_ms = context.returns.report(context.now)
        return Beat(
            stream=0 if state.stream is None else state.stream.number,
            shards=[one.shard for one in state.upstreams if one.worker == name and one.attached],
            sent=context.now.instant,
            relays=relays,
            awaits_ms=awaits_ms,
            timing=self.clocks.timing_for(name, age_ms=max(0, overdue_ms) if is_late else 0),
            is_unanswered=overdue_ms > context.knobs.gateway_beat_ms // 2,
            lapsed=(*lapsed, context.node) if self.lease.is_ending else lapsed,
            closed_ms=closed_ms,
            runs_ms=context.now.instant - context.started,
            restarted_ms=self._restart.restarted_ms(),
            lacks=self._lacks,
            flags_slow=True,
        )

    def _relay_requests(self, state: WorkerState) -> _Relays:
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
