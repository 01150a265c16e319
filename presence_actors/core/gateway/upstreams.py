"""Chooses a replica for each shard, monitors the workers, and fails over.

Beats go to every worker, attached or not, so that live candidates are known in advance. The gateway
leaves a worker that is silent for `peer_silence_ms` only after a second check a moment later: after
a stall, all workers look silent until the input is read. It leaves a restarted worker at once.

Synced replicas are preferred, then those on the same host. Among equals, each gateway starts at a
different worker and uses it for as many shards as possible. This spreads the load, and packs the
traffic into few frames.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.effects import Send
from presence_actors.core.events import ClusterChanged
from presence_actors.core.gateway.cluster_clock import ClusterClock
from presence_actors.core.gateway.restart_grace import RestartGrace
from presence_actors.core.gateway.upstream import Alarm, Upstream
from presence_actors.core.ids import (
    NodeId,
    NodeName,
    ShardId,
    Topic,
    ZoneId,
    is_newer,
    name_of,
)
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import Attached, Beat, BeatAck, Detached, PeerMessage
from presence_actors.core.shared.placement import replicas_of, shard_of
from presence_actors.core.views import AttachmentView, ZoneView

__all__ = ["Upstreams"]

#: A silent worker is checked again after the beat interval divided by this.
_CHECKS_PER_BEAT: Final = 4


class _WorkerState:
    """The last reported state of a worker."""

    __slots__ = ("last_message_at", "node", "ready", "silent_before", "zones")

    def __init__(self) -> None:
        self.node: NodeId | None = None
        self.last_message_at: Instant | None = None
        #: Whether the worker was silent at the previous check.
        self.silent_before = False
        self.ready: frozenset[ShardId] = frozenset()
        #: The worker's last contact with each other zone.
        self.zones: dict[ZoneId, Instant | None] = {}


class Upstreams:
    """Manages one `Upstream` per shard, and the workers that they can attach to."""

    def __init__(
        self,
        node: NodeId,
        *,
        host: str,
        shards: int,
        replicas: int,
        knobs: Knobs,
        now: Now,
        ended: WallMs | None = None,
    ) -> None:
        self._node = node
        self._host = host
        self._replicas = replicas
        self._knobs = knobs
        self._alarm = Alarm()
        self.clock = ClusterClock()
        #: No segment goes out before this time, so under load all shards batch for one tick.
        self._paused_until = now.instant
        self._by_shard = [Upstream(ShardId(index), now, self._alarm) for index in range(shards)]
        self._workers: dict[NodeName, _WorkerState] = {}
        #: When the next beats are due.
        self.next_beat = now.instant
        self.restart_grace = RestartGrace(now, knobs, ended=ended)
        #: Until this time, wait for the preferred replica. Otherwise all gateways would attach to
        #: the first one that answers.
        self._await_preferred_until = now.instant

    def __iter__(self) -> Iterator[Upstream]:
        return iter(self._by_shard)

    def of(self, topic: Topic) -> Upstream:
        """Return the upstream of the shard that owns the topic."""
        return self._by_shard[shard_of(topic, shards=len(self._by_shard))]

    def at(self, shard: ShardId) -> Upstream | None:
        """Return the upstream of a shard, or None if there is no such shard."""
        return self._by_shard[shard] if 0 <= shard < len(self._by_shard) else None

    @property
    def is_settled(self) -> bool:
        """Whether no upstream is lost or cut off, so that nothing is due before `deadline`."""
        for upstream in self._by_shard:  # Runs on every event, and `all` is three times slower.
            if upstream.lost_at is not None or upstream.cut_off:
                return False
        return True

    @property
    def is_ready(self) -> bool:
        """Whether every shard is attached to a synced replica."""
        return all(upstream.lost_at is None and upstream.reach.ready for upstream in self._by_shard)

    def inspect(self) -> list[AttachmentView]:
        """Return a summary of each attachment for operators and metrics."""
        return [
            AttachmentView(
                shard=upstream.shard,
                worker=upstream.worker,
                node=upstream.node,
                number=upstream.number,
                attached=upstream.attached,
                ready=upstream.reach.ready,
                since=upstream.reach_received_at,
            )
            for upstream in self._by_shard
        ]

    def zones(self, now: Now) -> list[ZoneView]:
        """Return the other zones, each with the worst lag that a live worker reports."""
        oldest: dict[ZoneId, Instant | None] = {}
        for name, state in self._workers.items():
            if self._is_silent(name, now):
                continue
            for zone, contact in state.zones.items():
                before = oldest.get(zone, contact)
                oldest[zone] = None if contact is None or before is None else min(contact, before)
        return [self._zone_view(zone, contact, now) for zone, contact in sorted(oldest.items())]

    def _zone_view(self, zone: ZoneId, contact: Instant | None, now: Now) -> ZoneView:
        if contact is None:
            return ZoneView(zone, lag_ms=None, heard=None, silent=True)
        lag_ms = now.instant - contact
        return ZoneView(
            zone,
            lag_ms=lag_ms,
            heard=WallMs(now.wall - lag_ms),
            silent=lag_ms >= self._knobs.unreachable_after_ms,
        )

    # Input.

    def note_cluster(self, event: ClusterChanged, now: Now) -> None:
        """Update the workers, and the candidates of each shard."""
        for upstream in self._by_shard:
            self._note_contact(upstream, now)
        hosts = {worker.name: worker.host for worker in event.workers}
        self._workers = {name: self._workers.get(name) or _WorkerState() for name in sorted(hosts)}
        ranks = self._rank_workers(event)
        for upstream in self._by_shard:
            names = replicas_of(upstream.shard, event.workers, replicas=self._replicas)
            upstream.candidates = sorted(
                names, key=lambda name: (hosts[name] != (self._host or None), ranks[name])
            )
            if upstream.worker is not None and upstream.worker not in names:
                upstream.detach(now)
        self.next_beat = now.instant
        self._await_preferred_until = Instant(now.instant + self._knobs.peer_silence_ms)

    def _rank_workers(self, event: ClusterChanged) -> dict[NodeName, int]:
        """Rank the workers; lower is better. Each gateway starts at a different worker."""
        names = sorted(worker.name for worker in event.workers)
        gateways = sorted(event.gateways)
        mine = name_of(self._node)
        start = gateways.index(mine) if mine in gateways else 0
        return {name: (place - start) % len(names) for place, name in enumerate(names)}

    def note_beat_ack(self, message: BeatAck, now: Now) -> None:
        """Record a worker's answer to a beat."""
        name = name_of(message.worker)
        state = self._workers.get(name)
        if state is None:
            return
        late = state.node is not None and is_newer(state.node, message.worker)
        # If the incarnation with the newer id is silent, this is not a delayed message: the worker
        # has restarted on a host with a slow clock.
        if late and not self._is_silent(name, now):
            return
        if state.node != message.worker:
            self._note_incarnation(name, message.worker, now)
        state.last_message_at = now.instant
        state.ready = frozenset(message.ready)
        self.clock.note(message, now)
        state.zones = {
            zone: None if lag_ms is None else Instant(now.instant - lag_ms)
            for zone, lag_ms in message.lags.items()
        }

    def _note_incarnation(self, name: NodeName, node: NodeId, now: Now) -> None:
        """Record a worker's new incarnation, and drop the attachments to the previous one."""
        self._workers[name].node = node
        for upstream in self._by_shard:
            if upstream.worker == name and upstream.node != node:
                self._leave(upstream, now)

    def note_message(self, node: NodeId, now: Now) -> None:
        """Record that a message other than a `BeatAck` arrived from a worker."""
        state = self._workers.get(name_of(node))
        if state is not None and state.node == node:
            state.last_message_at = now.instant

    def note_attached(self, message: Attached, now: Now) -> Upstream | None:
        """Record an accepted announcement. Return its upstream, if the attempt is current."""
        upstream = self.at(message.shard)
        if upstream is None or message.gateway != self._node:
            return None
        if upstream.node != message.worker or upstream.number != message.number:
            return None
        upstream.note_attached(now)
        return upstream

    def note_detached(self, message: Detached, now: Now) -> None:
        """Handle a replica's report that it has no such attachment."""
        state = self._workers.get(name_of(message.worker))
        if state is not None and state.node and is_newer(message.worker, state.node):
            # A new incarnation counts as unsynced until it reports otherwise.
            state.ready = frozenset()
            self._note_incarnation(name_of(message.worker), message.worker, now)
        upstream = self.at(message.shard)
        if upstream is None or message.gateway != self._node:
            return
        if upstream.worker is not None and upstream.number == message.number:
            self._leave(upstream, now)

    # Deadlines.

    def deadline(self) -> Instant:
        """Return an instant at or before the next beat or message of any upstream."""
        alarm = self._alarm.at
        return (
            self.next_beat if alarm is None else min(self.next_beat, max(alarm, self._paused_until))
        )

    def take_beats(self, now: Now, *, may_leave: bool) -> list[Send]:
        """Return the beats that are due. If `may_leave`, first detach from silent workers."""
        if now.instant < self.next_beat:
            return []
        silent, recheck = self._check_silence(now) if may_leave else (set(), False)
        span_ms = self._knobs.gateway_beat_ms // (_CHECKS_PER_BEAT if recheck else 1)
        self.next_beat = Instant(now.instant + span_ms)
        numbers: dict[NodeName, dict[ShardId, int]] = {name: {} for name in self._workers}
        for upstream in self._by_shard:
            if upstream.worker is None:
                continue
            if may_leave and (upstream.worker in silent or self._is_worse(upstream, now)):
                self._leave(upstream, now)
            elif upstream.attached:
                numbers[upstream.worker][upstream.shard] = upstream.number
        return [
            Send(name, [Beat(self._node, state.node or NodeId(""), numbers[name], now.instant)])
            for name, state in self._workers.items()
        ]

    def _check_silence(self, now: Now) -> tuple[set[NodeName], bool]:
        """Return the workers in use that were silent twice in a row, and whether to recheck."""
        silent: set[NodeName] = set()
        recheck = False
        for name in {
            upstream.worker: None for upstream in self._by_shard if upstream.worker is not None
        }:
            state = self._workers[name]
            was_silent, state.silent_before = state.silent_before, self._is_silent(name, now)
            if state.silent_before and was_silent:
                silent.add(name)
            recheck = recheck or (state.silent_before and not was_silent)
        return silent, recheck

    def take_lost(self, now: Now) -> list[Upstream]:
        """Choose a replica for each upstream without one, and return those that got one."""
        chosen: list[Upstream] = []
        for upstream in self._by_shard:
            if upstream.worker is not None:
                self._note_contact(upstream, now)
                continue
            name = self._best(upstream, now)
            node = None if name is None else self._workers[name].node
            if name is not None and node is not None:
                upstream.choose(name, node)
                self._workers[name].silent_before = False
                chosen.append(upstream)
        return chosen

    def take_reach_changes(self, now: Now) -> list[Upstream]:
        """Update `cut_off` and `in_restart_grace`, and return the upstreams that changed."""
        changed: list[Upstream] = []
        for upstream in self._by_shard:
            lost = (
                upstream.lost_at is not None
                and now.instant - upstream.lost_at >= self._knobs.unreachable_after_ms
            )
            in_grace = self.restart_grace.are_expected(upstream.began, now)
            if (lost, in_grace) != (upstream.cut_off, upstream.in_restart_grace):
                upstream.cut_off, upstream.in_restart_grace = lost, in_grace
                changed.append(upstream)
        return changed

    def take_messages(self, now: Now) -> dict[NodeName, list[PeerMessage]]:
        """Return the segments and repeated announcements that are due, by worker."""
        messages: dict[NodeName, list[PeerMessage]] = {}
        if self._alarm.at is None or now.instant < max(self._alarm.at, self._paused_until):
            return messages
        self._alarm.at = None
        for upstream in self._by_shard:
            due = upstream.deadline()
            if due is None:
                continue
            if now.instant < due or upstream.worker is None:
                self._alarm.set(due)
                continue
            repeat_at = Instant(now.instant + self._knobs.resend_ms)
            attach = upstream.take_repeated_attach(now.instant, repeat_at=repeat_at)
            found = messages.setdefault(upstream.worker, [])
            if attach is not None:
                found.append(attach)
            found.extend(
                upstream.take_segments(self._node, now.instant, repeat_ms=self._knobs.resend_ms)
            )
            due = upstream.deadline()
            if due is not None:
                self._alarm.set(due)
        outgoing = {worker: found for worker, found in messages.items() if found}
        if outgoing:
            self._paused_until = Instant(now.instant + self._knobs.gateway_tick_ms)
        return outgoing

    def _best(self, upstream: Upstream, now: Now) -> NodeName | None:
        if (
            upstream.candidates
            and now.instant < self._await_preferred_until
            and self._workers[upstream.candidates[0]].last_message_at is None
        ):
            return None
        alive = [name for name in upstream.candidates if not self._is_silent(name, now)]
        ready = [name for name in alive if upstream.shard in self._workers[name].ready]
        return next(iter(ready or alive), None)

    def _is_worse(self, upstream: Upstream, now: Now) -> bool:
        """Return whether the current replica is unsynced while another one is synced."""
        best = self._best(upstream, now)
        return (
            upstream.worker is not None
            and best is not None
            and upstream.shard not in self._workers[upstream.worker].ready
            and upstream.shard in self._workers[best].ready
        )

    def _is_silent(self, name: NodeName, now: Now) -> bool:
        contact = self._workers[name].last_message_at
        return contact is None or now.instant - contact >= self._knobs.peer_silence_ms

    def _leave(self, upstream: Upstream, now: Now) -> None:
        self._note_contact(upstream, now)
        upstream.detach(now)

    def _note_contact(self, upstream: Upstream, now: Now) -> None:
        state = None if upstream.worker is None else self._workers.get(upstream.worker)
        if state is not None and state.last_message_at is not None:
            upstream.last_contact_wall = WallMs(now.wall - (now.instant - state.last_message_at))
