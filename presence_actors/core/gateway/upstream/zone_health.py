"""Decides what a gateway can vouch for over all shards: the marks, the waits and its readiness."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.upstream.health import ShardHealth
from presence_actors.core.gateway.upstream.restart import Restart
from presence_actors.core.gateway.upstream.shard import Upstream
from presence_actors.core.gateway.upstream.workers import Workers, WorkerState
from presence_actors.core.ids import NodeId, ShardId, Topic
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.messages import Reach
from presence_actors.core.shared.contact import PeerState, ShardState
from presence_actors.core.shared.pulse import Pulse
from presence_actors.core.shared.returns import LONG_AGO, News
from presence_actors.core.shared.silence import Silence
from presence_actors.core.views import Unready

__all__ = ["ZoneHealth"]


class ZoneHealth:
    """Keeps the `ShardHealth` of all shards up to date, and sums them up."""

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
        self._workers = workers
        self._pulse = pulse
        self.restart = restart
        #: The silent servers of all shards, since a room's entries depend on their users' shards.
        self.silence = Silence(
            context.knobs,
            relapse_ms=context.knobs.relapse_ms,
            meets_until=context.after(context.knobs.relapse_ms // 3),
        )
        #: The lapses that `silence` has been told of. Each shard learns of one in its own time.
        self._lapses: set[tuple[ShardId, NodeId]] = set()
        #: Set when a shard's health may change without a message. `take_changes` clears it once
        #: every shard has a timely replica, no delayed writes, and no clients to await.
        self.is_unsettled = True

    # Input.

    def note_reach(self, upstream: Upstream, reach: Reach) -> None:
        """Record what a shard's replica says of the other servers, and of itself."""
        before = upstream.health.reach
        upstream.note_reach(reach)
        if reach.ready:
            self.restart.note_began(upstream.health.began)
        self.is_unsettled |= (reach.ready, reach.memory) != (before.ready, before.memory)

    def note_client(self, started: WallMs) -> None:
        """Record the start of a session that began elsewhere, or of a replica in a cursor."""
        self.is_unsettled |= self.restart.note_client(started)

    def note_last_contact(self, health: ShardHealth, state: WorkerState) -> None:
        """Record how far the news of a shard's replica reaches, as it is late or is being left."""
        now = self._context.now
        if health.state is ShardState.CURRENT:
            health.last_contact_wall = WallMs(now.wall - now.instant + state.answered)
            # An answer outside the slot leaves older changes behind.
            health.news_at = Instant(state.answered - state.lag_ms - self._pulse.ms)

    # Ticks.

    def take_changes(self) -> list[Upstream]:
        """Update the health of each shard, and return those for which watchers may see that."""
        if not self.is_unsettled:
            return []
        self.is_unsettled, changed = False, []
        awaiting = [self.restart.awaits_clients(one.health) for one in self._upstreams]
        ready = sum(one.health.reach.ready for one in self._upstreams)
        is_unknown = self.restart.shows_unknown(
            has_whole=ready > sum(awaiting), has_awaiting=any(awaiting)
        )
        for upstream, awaits_clients in zip(self._upstreams, awaiting, strict=True):
            health = upstream.health
            before = health.cut_off, health.awaits_clients, health.is_starting
            state = None if upstream.worker is None else self._workers[upstream.worker]
            is_late = state is not None and state.contact is not PeerState.HEARD
            if state is not None and is_late:
                self.note_last_contact(health, state)
            health.note_time(self._context.now.instant, self._context.knobs, is_late=is_late)
            health.awaits_clients, health.is_starting = (
                awaits_clients,
                awaits_clients and is_unknown,
            )
            if before != (health.cut_off, health.awaits_clients, health.is_starting):
                changed.append(upstream)
                if health.cut_off:
                    upstream.queue.note_cut_off()
            is_calm = health.is_current and not (is_late or awaits_clients)
            self.is_unsettled |= bool(health.delayed.statuses) or not is_calm
        return changed

    def note_silences(self, *, may_end: bool = True) -> None:
        """Update `silence`. It does not end while any shard lacks a synced replica."""
        upstreams = self._upstreams
        silences = [one for upstream in upstreams for one in upstream.health.reach.silences()]
        for upstream in upstreams:
            health = upstream.health
            if health.cut_off or (self.silence.since and not health.is_current):
                silences += [(name, health.last_contact_wall) for name in upstream.candidates]
            elif health.awaits_clients and not health.is_starting:
                silences += [(name, health.began) for name in upstream.candidates]
        lapses = {(one.shard, node) for one in upstreams for node in one.health.reach.lapsed}
        if lapses - self._lapses:
            self.silence.note_lapse()
        self._lapses = lapses
        self.silence.note(silences, self._context.now, may_end=may_end)

    def take_outdated(self) -> Iterator[Topic]:
        """Yield the topics in which our own rows have become outdated, or current again."""
        for upstream in self._upstreams if self.is_unsettled else ():
            yield from upstream.take_outdated()

    # Answers.

    def news(self) -> News:
        """Return what the gateway knows of the servers at which a lost client may have resumed."""
        now, shards = self._context.now, [one.health for one in self._upstreams]
        dead_at = max(one.reach.lost_at for one in shards)
        found_dead_at = now.instant - now.wall + dead_at if dead_at else LONG_AGO
        if self.silence.since is not None:
            return News(LONG_AGO, found_dead_at)
        used = (one for one in self._workers.by_name.values() if one.stream is not None)
        lost = (one.news_at for one in shards if not one.is_current)
        return News(min([*(one.answered - one.lag_ms for one in used), *lost]), found_dead_at)

    def is_wait_open_ended(self) -> bool:
        """Return whether a silent server or a hindrance still prolongs the wait for clients."""
        # `silence` also has the shards that await clients, whose wait ends by the clock.
        is_silent = any(one.health.reach.silences() for one in self._upstreams)
        return is_silent or self._context.returns.is_keeping_out(self._context.now)

    def awaits_clients_until(self, upstream: Upstream | None = None) -> WallMs | None:
        """Return the end of the wait after a restart, if it holds up this shard, or any shard."""
        upstreams = self._upstreams if upstream is None else [upstream]
        return self.restart.ends_at() if any(one.health.is_starting for one in upstreams) else None

    def _open_shards(self) -> list[ShardHealth]:
        return [one.health for one in self._upstreams if not one.health.reach.awaits_records]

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
        shards, timely = self._open_shards(), self._workers.timely()
        others = [self._workers[name] for name in timely if name != self._workers.own]
        if 2 * sum(one.finds_us_unsteady for one in others) > len(others):
            return "unsteady"
        if not shards or any(one.state is ShardState.NEW for one in shards):
            return "starting"
        lost = sum(one.cut_off and one.state is not ShardState.RETURNING for one in shards)
        is_useful = 2 * lost <= len(shards) and 2 * len(timely) >= len(self._workers.by_name)
        return None if is_useful or not lost else "starting"
