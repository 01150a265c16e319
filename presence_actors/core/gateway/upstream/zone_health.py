"""Decides what a gateway can vouch for over all shards: the marks, the waits and its readiness.

Doubt is as wide as its cause. A silent gateway may have any user, so it marks every `offline`. A
shard that is *out*, because it has no timely replica or lacks sessions, marks only its own users.
Any room may lack those, since a new session appears nowhere before its user has loaded. A session
times out by the news of its user's shard alone, where each resume shows.
"""

from collections.abc import Callable, Iterator, Sequence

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
        relapse_ms = context.knobs.relapse_ms
        #: The doubt of rooms and lists, from any cause, and the mark that every `offline` has.
        self.silence, self.mark = (
            Silence(
                context.knobs, relapse_ms=relapse_ms, meets_until=context.after(relapse_ms // 3)
            )
            for _ in range(2)
        )
        #: Those of each shard. They decide timeouts, so they lack the rule against blinking.
        self._by_shard = [Silence(context.knobs) for _ in upstreams]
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

    def note_last_contact(self, upstream: Upstream, state: WorkerState) -> None:
        """Record how far the news of a shard's replica reaches, as it is late or is being left."""
        now, health = self._context.now, upstream.health
        if health.state is ShardState.CURRENT:
            health.last_contact_wall = WallMs(now.wall - now.instant + state.answered)
            # An answer outside the slot leaves older changes behind.
            health.news_at = Instant(state.news_at(upstream.shard) - self._pulse.ms)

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
                self.note_last_contact(upstream, state)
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

    def set_linger(self, linger_ms: int) -> None:
        """Set how long each silence outlasts its cause."""
        for one in (self.silence, self.mark, *self._by_shard):
            one.linger_ms = linger_ms

    def note_silences(
        self, *, may_end: bool = True, has_revocations: Callable[[ShardId], bool] = lambda _: True
    ) -> list[ShardId]:
        """Update the silences, and return the shards whose own mark has changed.

        Args:
            may_end: Whether the changes that a mark covers have all been published.
            has_revocations: Says whether we have those of a shard. Without them, no user of their
                namespaces gets in.
        """
        now, changed = self._context.now, list[ShardId]()
        lapses = {(one.shard, node) for one in self._upstreams for node in one.health.reach.lapsed}
        if lapses - self._lapses:
            self.silence.note_lapse()
            self.mark.note_lapse()
        self._lapses = lapses
        every, wide = list[tuple[str, WallMs]](), list[tuple[str, WallMs]]()
        found = [*map(self._silences_of, self._upstreams)]
        # If most are out, the cause is common, and one frame tells each client sooner.
        is_common = 2 * sum(is_out for _, is_out in found) > len(found)
        for upstream, (own, is_out) in zip(self._upstreams, found, strict=True):
            health, silence = upstream.health, self._by_shard[upstream.shard]
            is_barring = health.state is ShardState.UNSEEN and not has_revocations(upstream.shard)
            is_apart = is_out and not (is_common or is_barring)
            every += own
            wide += () if is_apart else own
            silence.note(own, now)
            mark = silence.since if is_apart or health.mark else None
            if mark != health.mark:
                health.mark = mark
                changed.append(upstream.shard)
        self.silence.note(every, now, may_end=may_end)
        self.mark.note(wide, now, may_end=may_end)
        return changed

    def _silences_of(self, upstream: Upstream) -> tuple[list[tuple[str, WallMs]], bool]:
        """Return a shard's silent servers, and whether it is out.

        A change of replica ends no silence, and widens no mark to the users of other shards.
        """
        health, names = upstream.health, upstream.candidates
        own = health.reach.silences()
        if health.cut_off or (self._by_shard[upstream.shard].since and not health.is_current):
            is_out = health.cut_off or health.mark is not None
            return own + [(name, health.last_contact_wall) for name in names], is_out
        if health.awaits_clients and not health.is_starting:
            return own + [(name, health.began) for name in names], True
        return own, False

    @property
    def has_silence(self) -> bool:
        """Whether any silence has yet to end. Against blinking, each may outlast the other."""
        return bool(self.silence.since or self.mark.since)

    @property
    def lacks_contact(self) -> bool:
        """Whether a server is silent. A silence also lasts while a shard only awaits clients."""
        shards = (one.health for one in self._upstreams)
        return any(one.reach.silences() or not one.is_current for one in shards)

    @property
    def ends_at(self) -> Instant | None:
        """When the next silence ends by the clock."""
        silences = (self.silence, self.mark, *self._by_shard)
        return min((one.ends_at for one in silences if one.ends_at), default=None)

    def take_outdated(self) -> Iterator[Topic]:
        """Yield the topics in which our own rows have become outdated, or current again."""
        for upstream in self._upstreams if self.is_unsettled else ():
            yield from upstream.take_outdated()

    # Answers.

    def news(self, upstream: Upstream) -> News:
        """Return what is known of the servers at which a shard's lost client may have resumed."""
        now, health = self._context.now, upstream.health
        dead_at = max(one.health.reach.lost_at for one in self._upstreams)
        found_dead_at = now.instant - now.wall + dead_at if dead_at else LONG_AGO
        if self._by_shard[upstream.shard].since is not None:
            return News(LONG_AGO, found_dead_at)
        if upstream.worker is None or not health.is_current:
            return News(health.news_at, found_dead_at)
        return News(self._workers[upstream.worker].news_at(upstream.shard), found_dead_at)

    def silent_for(self, upstream: Upstream) -> list[str]:
        """Return the silent servers that put the users of a shard in doubt."""
        return sorted({*self.mark.names, *self._by_shard[upstream.shard].names})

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
    def awaits_clients(self) -> bool:
        """Whether some shard lacks sessions whose clients may yet return."""
        return any(one.health.awaits_clients for one in self._upstreams)

    @property
    def uncertain_share(self) -> float:
        """The share of shards whose absent users get a marked `offline`, or `unknown`."""
        if self.mark.since is not None:
            return 1.0
        shards = [one.health for one in self._upstreams]
        return sum(one.mark is not None or not one.knows_absence for one in shards) / len(shards)

    @property
    def shards_missing(self) -> int:
        """The number of shards without a synced replica, except those that await their records."""
        return sum(not one.is_current for one in self._open_shards())

    @property
    def shards_moving(self) -> int:
        """The number of missing shards that have just begun a planned change of replica."""
        moved = [one.health for one in self._upstreams if one.overlap is not None]
        return sum(not (one.is_current or one.reach.awaits_records) for one in moved)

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
