"""Merges the changes from replicas into topic views, and publishes them to subscribers.

Changes accumulate until a tick on which their topic is due (`schedule`). That tick produces at most
one frame of each kind, encoded once for all subscribers. A change that concerns many topics, such
as a silence, reaches them in slices (`Sweeps`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from functools import reduce

import msgspec

from crdt import Row, VersionVector
from presence_actors.core import limits
from presence_actors.core.effects import Deliver, Mark
from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.scheduler import Sweeps
from presence_actors.core.gateway.topics.room_frames import (
    COUNT_INTERVAL_MS,
    MaskedTick,
    ResumedTopics,
    diffs_by_cursor,
    filter_diff,
    first_counts,
    is_warned,
    leaves_for_waiting,
    mask_subscriber,
    new_mask,
    view_frames,
    view_frames_for_counts,
)
from presence_actors.core.gateway.topics.rooms import RoomView
from presence_actors.core.gateway.topics.schedule import (
    TOPIC_WORK,
    ChangeDelays,
    PublishSchedule,
)
from presence_actors.core.gateway.topics.statuses import Audiences, remove_watcher, set_apart
from presence_actors.core.gateway.topics.subscribers import (
    PendingSubscriber,
    keep_pending,
    take_pending,
)
from presence_actors.core.gateway.topics.table import ROWS_PER_WORK, TopicTable, View
from presence_actors.core.gateway.topics.views import NO_BLOCKS, Blocks, TopicView, UserView
from presence_actors.core.gateway.upstream.shard import Upstream
from presence_actors.core.gateway.upstream.upstreams import Upstreams
from presence_actors.core.ids import (
    ConnectionId,
    ShardId,
    Topic,
    started_wall,
    zone_of,
)
from presence_actors.core.instants import Instant, WallClock, WallMs
from presence_actors.core.limits import EVENT_ID_CHARACTERS_MAX
from presence_actors.core.messages import DURABLE, PRESENCE, Changed, Reach
from presence_actors.core.shared.cursors import write_cursor
from presence_actors.core.shared.end_requests import is_end_request
from presence_actors.core.shared.lease import LeaseTable, Timer
from presence_actors.core.shared.rules import Markers
from presence_actors.core.values import FOR_ALL, LAST_SEEN_KEY
from presence_actors.core.vocabulary import Diff, KeyRange, Quality, ViewFrame

__all__ = ["StreamCursors", "Subscriptions"]


class Subscriptions(TopicTable):
    """Keeps the views of the table up to date, and their subscribers."""

    def __init__(self, context: Context, upstreams: Upstreams) -> None:
        super().__init__(context, upstreams)
        #: Sweeps over the topics with entries, and after those, over all users.
        self.sweeps = Sweeps(context.scheduler, Timer())
        self._later_sweeps = Sweeps(context.scheduler, self.intent_expiry.timer)
        #: The users that wait for a tick only because the first kind of sweep has visited them.
        self._early: set[Topic] = set()
        self._clock = WallClock()
        #: The users with sessions here whose records may apply differently since the last tick.
        self._reviewed: list[UserView] = []
        self.schedule = PublishSchedule(context)
        #: Per shard, the changed topics that are withheld until the last part of a batch arrives.
        self._withheld: dict[ShardId, dict[Topic, bool]] = {}
        #: The forgotten users. `ForgottenUsers` keeps their rows out of the views.
        self.markers = Markers()
        self._resumed = ResumedTopics(context, upstreams, self.timer)
        #: Topics that published a count less than a second ago.
        self._counting: LeaseTable[Topic] = LeaseTable(self.timer)
        #: Topics with a count that waits for one masked subscriber.
        self._masked_counts: LeaseTable[Topic] = LeaseTable(self.timer)
        #: Topics with subscribers that wait for them to load.
        self._loading: LeaseTable[Topic] = LeaseTable(self.timer)
        #: The blocks of all and only the connections of users that ever had one.
        self.blocks: dict[ConnectionId, Blocks] = {}
        self.audiences = Audiences(self.reporter, self.blocks)
        self.deliveries = 0
        self.frames = 0
        self.delays = ChangeDelays(zone_of(context.node))

    @property
    def is_sweeping(self) -> bool:
        """Whether a change has yet to reach some of the topics that it concerns."""
        return self.sweeps.is_due or self._later_sweeps.is_due

    def is_settled(self, view: TopicView) -> bool:
        """Return whether the view is loaded and has no unpublished changes."""
        return view.loaded and not self._awaits_tick(view)

    def published_vector(self, view: RoomView) -> VersionVector:
        """Return the shard's vector without the view's unpublished changes."""
        return view.before_held(
            view.published.vector
            if self._awaits_tick(view)
            else self._upstream(view).progress.vectors[PRESENCE]
        )

    def _awaits_tick(self, view: TopicView) -> bool:
        return view.topic in self.schedule or view.topic in self._withheld.get(view.shard, ())

    # Subscribers.

    def subscribe(
        self,
        topic: Topic,
        connection: ConnectionId,
        cursor: VersionVector | None,
        *,
        counts: bool = False,
        once: bool = False,
        keys: KeyRange | None = None,
        is_new: bool = False,
    ) -> None:
        """Send a client a room's state when it is next published, and then its changes.

        `counts` limits a room to its counts, and `keys` to a range of users. With `once`, the
        subscriber is paused after it has been sent the state.
        """
        view = self.want_room(topic)
        until = self._context.after(self._context.knobs.snapshot_wait_ms)
        now = self._context.now
        if cursor:
            health, grace = self._upstream(view).health, self._upstreams.restart_grace
            started = WallMs(min(map(started_wall, cursor.origins())))
            # In a new cluster, one shard can be much older than another without any restart.
            if started < health.began or not health.reach.ready:
                grace.note_start(started)
            if health.cut_off or not health.reach.ready or grace.are_expected(health.began):
                until = now.instant  # The client takes its room as complete until it is warned.
        pending = PendingSubscriber(cursor, until, counts=counts, once=once, is_new=is_new)
        pending.warned = is_warned(view, connection)
        view.drop(connection)
        view.subscribers.pending[connection] = pending
        if keys is not None:
            view.subscribers.ranges[connection] = keys
        hidden = self.blocks.get(connection, NO_BLOCKS).hidden
        if hidden:
            view.subscribers.masks[connection] = new_mask(view, hidden, is_warned=pending.warned)
        if until < (self._loading.expiry_of(topic) or until + 1):
            self._loading.renew(topic, until)
        view.reach_changed |= self.is_sweeping
        if view.loaded:
            self._touch(view)

    def set_blocks(
        self,
        connection: ConnectionId,
        blocks: Blocks,
        users: Iterable[UserView],
        rooms: Iterable[Topic],
    ) -> None:
        """Hide users from a client in the topics that it has subscribed to, from the next tick."""
        self.blocks.pop(connection, None)
        if blocks is not NO_BLOCKS:
            self.blocks[connection] = blocks
        for user in users:
            is_affected = user.user in blocks.hidden or connection in (user.apart or ())
            if is_affected and (sent := remove_watcher(user, connection)) is not None:
                set_apart(user, connection, sent)
                self._touch(user)
        for room in map(self.want_room, rooms):
            if mask_subscriber(room, connection, blocks.hidden):
                self._touch(room)

    def pause(self, topic: Topic, connection: ConnectionId) -> None:
        """Stop sending a topic to a client until it subscribes again."""
        view = self.want_room(topic)
        warned = is_warned(view, connection)
        view.drop(connection)
        view.subscribers.paused[connection] = None
        if warned:
            view.subscribers.warned[connection] = None

    def refresh_paused(self, topic: Topic, connection: ConnectionId) -> None:
        """Send a paused subscriber a snapshot, if the topic has changed since its last one.

        One with blocks always gets it. Otherwise it would learn that a hidden user has changed.
        """
        view = self.want_room(topic)
        if connection in view.subscribers.paused and (
            view.subscribers.paused[connection] != view.published.version
            or self.blocks.get(connection, NO_BLOCKS).hidden
        ):
            self.subscribe(topic, connection, None, once=True)

    def unsubscribe(self, topic: Topic, connection: ConnectionId) -> None:
        """Remove a subscriber from a room."""
        view = self.room(topic)
        if view is not None:
            view.drop(connection)
            self.settle(view)

    # Changes from replicas.

    def merge(self, upstream: Upstream, changed: Changed) -> list[UserView]:
        """Merge rows. Return the users that got records or end requests, or loaded while pinned.

        A batch is published only after its last part, because no cursor covers it until then.
        Otherwise a client that resumes would receive the rows twice.
        """
        user_views: dict[Topic, UserView] = {}
        if changed.gone or changed.full_resync or upstream.progress.has_lapsed:
            self._take_gone(upstream, changed)
        if changed.durable or changed.settled_before:
            self._take_intents(upstream.shard, changed)
        #: {changed topic: whether it had only joins and updates}.
        dirty = self._withheld.pop(upstream.shard, None) or {}
        for which, rows in ((PRESENCE, changed.rows), (DURABLE, changed.durable)):
            for row in rows:
                view = self._views.get(Topic(row.key[0]))
                if view is None or not view.merge(which, row):
                    continue
                self._hold_back(upstream, view, dirty, is_live=row.status > 0)
                if upstream.health.reach.ready:  # A replica that is syncing sends old rows.
                    self.delays.note_merged(view, row)
                if isinstance(view, UserView) and self._note_user_row(view, which, row):
                    user_views[view.topic] = view
        for view in self._take_loaded(upstream, changed) if changed.loaded else ():
            self._hold_back(upstream, view, dirty, is_live=False)
            if isinstance(view, UserView) and view.pins:
                user_views[view.topic] = view
        self._schedule_all(upstream.shard, dirty, is_complete=not changed.more)
        if changed.reach is not None:
            self._take_reach(upstream, changed.reach)
        return list(user_views.values())

    def _take_intents(self, shard: ShardId, changed: Changed) -> None:
        for row in changed.durable:
            self.invisible.merge(shard, row)
        if any(row.holder == FOR_ALL for row in changed.durable):
            self.update_visibility()
        if changed.settled_before:
            self._note_settled(shard, changed.settled_before)

    def _note_user_row(self, view: UserView, which: int, row: Row) -> bool:
        """Record a new row of a user, and return whether it may concern the user's sessions."""
        if which == PRESENCE:
            self._shards[view.shard].with_entries[view.topic] = view
            return is_end_request(row)
        if row.key[2] == LAST_SEEN_KEY:
            return False
        self.intent_expiry.note(view)
        return True

    def _take_loaded(self, upstream: Upstream, changed: Changed) -> Iterator[View]:
        """Mark topics as loaded, and yield those for which that may change anything."""
        resynced = set(changed.full_resync)
        for view in self._existing(changed.loaded):
            incremental = view.loaded and view.topic not in resynced
            upstream.progress.note_loaded(view.topic, incremental=incremental)
            view.loaded = True
            if isinstance(view, RoomView):
                view.reach_changed = True
                yield view
            elif view.pins or (not incremental and (view.watchers or view.apart)):
                yield view

    def _schedule_all(self, shard: ShardId, dirty: dict[Topic, bool], *, is_complete: bool) -> None:
        if not is_complete:
            self._withheld[shard] = dirty
        for topic, all_live in dirty.items() if is_complete else ():
            if topic in self._views:
                self.schedule.add(self._views[topic], soon=all_live)
        self._resumed.note_vectors(shard)

    def _take_reach(self, upstream: Upstream, reach: Reach) -> None:
        before = upstream.health.reach
        if reach.ready and not upstream.health.was_synced:
            self.review_rooms()  # Their entries of this shard's users may have been withheld.
        upstream.note_reach(reach)
        # Subscribers see nothing of the members, and a move changes them in all shards at once.
        if reach != msgspec.structs.replace(before, members=reach.members):
            self.review_shard(upstream.shard, absent_too=before.ready != reach.ready)

    def update_visibility(self) -> None:
        """Schedule the topics of users that became visible or invisible.

        All these topics wait as long for their tick as they would after a real leave.
        """
        for topic in self.invisible.take_changed():
            self.review([topic])
            found = [(self.want_room(Topic(k[0])), k) for k in self.invisible.entries_of(topic)]
            # Real leaves arrive shard by shard, so the order of the joins would be a trace.
            for room, key in sorted(found, key=lambda pair: pair[0].shard):
                room.mark(key)
                self._touch(room)
        for topic in self.invisible.take_doubted():
            self.settle(self.want(topic))

    def _hold_back(
        self, upstream: Upstream, view: View, dirty: dict[Topic, bool], *, is_live: bool
    ) -> None:
        """Add a topic to `dirty`, and keep its published vector as it was until its tick."""
        if isinstance(view, UserView):
            if not (view.watchers or view.apart or view.pins):
                return
            self._note_outdated(view)
        elif view.topic not in dirty and view.topic not in self.schedule:
            view.published.vector = upstream.progress.before
        dirty[view.topic] = is_live and dirty.get(view.topic, True)

    def _take_gone(self, upstream: Upstream, changed: Changed) -> None:
        """Remove the rows that are gone without a tombstone."""
        horizon = WallMs(self._context.now.wall - self._context.knobs.horizon_ms)
        forgotten = upstream.progress.take_forgotten(horizon)
        candidates = self._shards[upstream.shard].with_entries.values() if forgotten else ()
        affected = [view for view in candidates if view.forget_origins(forgotten)]
        for row in changed.gone:
            view = self._views.get(Topic(row.key[0]))
            if view is not None and view.forget(row):
                affected.append(view)
        for topic in changed.full_resync:
            if topic in self._views:
                self._views[topic].full_resync(
                    upstream.progress.received_keys, changed.vectors[PRESENCE]
                )
                affected.append(self._views[topic])
        for view in affected:
            self._touch(view, upstream.progress.before)

    def merge_late(self, row: Row) -> None:
        """Merge a row of the presence map that was held back, and publish the result."""
        if (view := self.room(Topic(row.key[0]))) is not None:
            if view.merge(PRESENCE, row):
                self._touch(view)
            view.held.pop(row, None)  # Not earlier, since `_touch` keeps the published vector.

    def drop_rows(self, view: View, which: int, rows: list[Row]) -> None:
        """Remove stored rows of a topic without tombstones, and publish the result."""
        for row in rows:
            view.forget(row, which)
        if rows:
            self._touch(view)

    def drop_erased_intents(self) -> None:
        """Stop treating forgotten users as invisible."""
        for row in [*filter(self.markers.erases, self.invisible.intents)]:
            self.invisible.drop(self._upstreams.of(Topic(row.key[0])).shard, row)

    # Changes of reach.

    def review_shard(self, shard: ShardId, *, absent_too: bool) -> None:
        """Publish the topics of a shard again: those with entries, or all."""
        views = self._shards[shard]
        self.sweeps.add(("entries", shard), views.with_entries.values(), self._review_early)
        if absent_too:
            self._later_sweeps.add(shard, views.users.values(), self._review_user)

    def review_rooms(self) -> None:
        """Publish all rooms again."""
        for shard, views in enumerate(self._shards):
            self.sweeps.add(("rooms", shard), views.rooms.values(), self._review)

    def review(self, topics: Iterable[Topic]) -> None:
        """Publish those of these topics again that are in use."""
        for view in self._existing(topics):
            self._review(view)

    def _review(self, view: View) -> int:
        self._touch(view)
        if isinstance(view, RoomView):
            view.reach_changed = True
        return TOPIC_WORK + len(view.rows[PRESENCE]) // ROWS_PER_WORK

    def _review_early(self, view: View) -> int:
        if view.topic in self._early:
            return 1
        is_early = isinstance(view, UserView) and not view.is_outdated
        work = self._review(view)
        if is_early and self._views.get(view.topic) is view:
            self._early.add(view.topic)
        return work

    def _note_outdated(self, view: UserView) -> None:
        view.is_outdated = True
        if view.topic in self._early:
            self._early.remove(view.topic)
            self.schedule.drop(view.topic)  # It takes its turn like any other user.

    def _review_user(self, view: UserView) -> int:
        self._touch(view)
        if not view.pins:
            return TOPIC_WORK
        self.intent_expiry.note(view)
        self._reviewed.append(view)
        return 2 * TOPIC_WORK

    def _touch(self, view: View, vector: VersionVector | None = None) -> None:
        if self._views.get(view.topic) is not view:
            return  # It was closed after a sweep began.
        if isinstance(view, UserView):
            self._note_outdated(view)
        elif not self._awaits_tick(view):
            view.published.vector = self.published_vector(view) if vector is None else vector
        self.schedule.add(view)

    # Timers.

    def keep_up(self) -> None:
        """Also look for a step of the wall clock, after which intents may expire or apply again."""
        self.update_visibility()
        for upstream in self._upstreams if self._clock.was_set(self._context.now) else ():
            self.review_shard(upstream.shard, absent_too=True)
        super().keep_up()

    def run_due(self) -> None:
        """Close the next unused topics, schedule those that have waited, and do chores."""
        now, limit = self._context.now, limits.WORK_PER_TICK // TOPIC_WORK
        for topic in self._unwanted.take_expired(now.instant, at_most=limit):
            if not self._views[topic].is_wanted:
                self._close(self._views[topic])
                self.delays.drop(topic)
                self._early.discard(topic)
                self.schedule.drop(topic)
                self._loading.release(topic)
        for shard, rooms in self._resumed.take_due():
            self._chores.add(("resumed", shard), rooms, self._look_at_resumed)
        for counts in (self._counting, self._masked_counts):
            for view in self._existing(counts.take_expired(now.instant)):
                self._touch(view)
        for topic in self._loading.take_expired(now.instant):
            self.schedule.hurry(topic)
        self._chores.run()

    def _look_at_resumed(self, view: RoomView) -> int:
        if self._resumed.is_still_ahead(view):
            self._touch(view)
        return 4 * TOPIC_WORK

    def review_users(self) -> list[UserView]:
        """Visit the next users. Return the pinned ones whose records may now apply differently."""
        for topic in self.intent_expiry.take():
            self._review_user(self.want_user(topic))
        if not self.sweeps.is_due:
            self._later_sweeps.run()
        elif self._later_sweeps.is_due:
            self._later_sweeps.timer.wake()
        reviewed, self._reviewed = self._reviewed, []
        return reviewed

    # Publishing.

    def publish(self) -> tuple[list[Topic], list[Deliver]]:
        """Run the ticks of the topics that are due, and return them and their frames.

        Statuses go first. Otherwise the order would tell a user who hides from one who leaves.
        """
        statuses: list[Deliver] = []
        others: list[Deliver] = []
        ticked: list[Topic] = []
        scheduler = self._context.scheduler
        for topic in self.schedule.take():
            view = self._views[topic]
            ticked.append(topic)
            for frame in self._tick(view):
                (statuses if isinstance(view, UserView) else others).append(frame)
                self.deliveries += len(frame.connections)
                scheduler.work -= TOPIC_WORK + len(frame.connections)
            self.delays.note_ticked(view, self._context.now.wall)
            if scheduler.work <= 0:
                break
        self.frames += len(statuses) + len(others)
        return ticked, statuses + others

    def _tick(self, view: View) -> Iterable[Deliver]:
        if isinstance(view, UserView):
            is_early = view.topic in self._early
            self._early.discard(view.topic)
            return self.audiences.publish(view, is_early=is_early)
        if not view.subscribers.masks:
            return self._tick_room(view)
        may_count, floor = view.topic not in self._counting, self.cursor_floor()
        now = self._context.now
        tick = MaskedTick(view, self.reporter, now.instant, floor, may_count=may_count)
        frames = tick.apply(self._tick_room(view))
        if tick.waiting_counts:
            self._masked_counts.renew(view.topic, min(tick.waiting_counts.values()))
        return frames

    def _tick_room(self, view: RoomView) -> Iterator[Deliver]:
        live, upstream = list(view.subscribers.live), self._upstream(view)
        # A session that resumes at another gateway causes no diff, but may end its doubt.
        view.reach_changed |= upstream.health.has_unreachable and view.has_news
        diff = view.take_diff()
        if live and diff is not None:
            self.schedule.note_published(view, diff)
        # Every diff carries a cursor. With an older cursor, a client that resumes would receive
        # entries again, and from a lagging replica in an older state.
        ours = upstream.progress.vectors[PRESENCE]
        if diff is not None and view.has_only_diffs:
            if live:
                cursor = self.reporter.cursor(view, None, None)
                yield Deliver(live, msgspec.structs.replace(diff, cursor=cursor))
            return
        for group, theirs, part in [] if diff is None else diffs_by_cursor(view, live, diff, ours):
            cursor = self.reporter.cursor(view, theirs, view.subscribers.ranges.get(group[0]))
            yield Deliver(group, msgspec.structs.replace(part, cursor=cursor))
        yield from self._resumed.frames(view, upstream)
        if view.reach_changed or diff is not None or view.published.view is None:
            frame = self.reporter.view_frame(view)
            if frame != view.published.view:
                yield from view_frames(view, live, frame, before=view.published.view)
                yield from view_frames_for_counts(view, frame, before=view.published.view)
            view.published.view = frame
            view.reach_changed = False
        yield from self._counts(view)
        if view.subscribers.pending:
            yield from self._first_frames(view, view.published.view)
        if view.subscribers.pending and self.is_authoritative(view):
            yield from leaves_for_waiting(view, diff)

    def _counts(self, view: RoomView) -> Iterator[Deliver]:
        """Yield a changed count for counts-only subscribers, at most once per second."""
        if not view.subscribers.counts_only or view.topic in self._counting:
            return
        count = view.count()
        if count != view.published.count:
            view.published.count = count
            self._counting.renew(view.topic, self._context.after(COUNT_INTERVAL_MS))
            yield Deliver(list(view.subscribers.counts_only), count)

    def _first_frames(self, view: RoomView, frame: ViewFrame) -> Iterator[Deliver]:
        """Yield the first frames for pending subscribers.

        A client that resumes treats an entry that a snapshot lacks as gone. Until the upstream is
        synced, it therefore gets only a `starting` view frame. A new subscriber has no entries to
        lose, and gets those that are present so far.
        """
        is_starting = frame.quality == Quality.STARTING
        fresh = self._take_pending(view, all_of_them=not is_starting)
        if is_starting:
            if fresh:
                yield Deliver(list(fresh), frame)
            fresh = keep_pending(
                view.subscribers.pending, fresh, is_synced=self.is_authoritative(view)
            )
        if view.defer_excess_ranges(fresh):
            self._touch(view)
        if not fresh:
            return
        is_partial = frame.quality != Quality.COMPLETE
        recipients = [one for one, pending in fresh.items() if is_partial or pending.warned]
        yield from view_frames(view, recipients, frame)
        yield from first_counts(view, fresh)
        need_snapshot: list[ConnectionId] = []
        for connection, pending in fresh.items():
            diff = self._resume(view, connection, pending)
            if diff is None:
                need_snapshot.append(connection)
            else:
                yield Deliver([connection], diff)
        for group, keys in view.subscribers.by_range(need_snapshot):
            for part in view.snapshot(self.reporter.cursor(view, None, keys), keys):
                yield Deliver(group, part)
        view.enter(fresh)

    def _resume(
        self, view: RoomView, connection: ConnectionId, pending: PendingSubscriber
    ) -> Diff | None:
        """Resume a subscriber from its cursor and return its diff, unless it needs a snapshot."""
        theirs, keys = pending.cursor, view.subscribers.ranges.get(connection)
        blocks = self.blocks.get(connection, NO_BLOCKS)
        resumed = self.resumption(view, theirs, blocks.hidden, checked=True)
        if resumed is None or not blocks.may_resume(theirs or VersionVector()):
            return None
        diff, advanced = resumed
        diff = msgspec.structs.replace(diff, leaves=[*diff.leaves, *view.invisible_leaves()])
        newest = WallMs(self._context.now.wall + self._context.knobs.drift_ms_max)
        view.resumed.add(connection, advanced, newest, diff.leaves, covered=theirs or advanced)
        self._resumed.note(view)
        after = self.reporter.cursor(view, advanced, keys)
        return msgspec.structs.replace(filter_diff(diff, keys), cursor=after)

    def resumption(
        self,
        view: RoomView,
        theirs: VersionVector | None,
        hidden: Collection[str],
        *,
        checked: bool,
    ) -> tuple[Diff, VersionVector] | None:
        """Return the diff for a client that resumes from `theirs`, and its vector afterwards.

        Return None if the client has no cursor, or the cursor is too old.
        """
        ours = self.published_vector(view)
        theirs = self._resumed.usable(theirs, ours, checked=checked)
        return None if theirs is None else view.resumption(theirs, ours=ours, hidden=hidden)

    def _take_pending(
        self, view: RoomView, *, all_of_them: bool
    ) -> dict[ConnectionId, PendingSubscriber]:
        """Remove and return pending subscribers: all, or those that have waited long enough."""
        now = self._context.now
        taken = take_pending(view.subscribers.pending, None if all_of_them else now.instant)
        ends = [one.until for one in view.subscribers.pending.values() if one.until is not None]
        if ends:
            self._loading.renew(view.topic, min(ends))
        else:
            self._loading.release(view.topic)
        return taken


#: The minimum time between two marks on a stream. Resuming from an older mark repeats more changes.
MARK_INTERVAL_MS = 1_000


class StreamCursors:
    """Sends marks: the cursors from which event streams resume.

    A stream carries many topics, but its client remembers only one event id. A mark therefore
    covers all of the stream's topics, and is sent after the frames of a tick, never between them.
    """

    def __init__(
        self, context: Context, upstreams: Upstreams, subscriptions: Subscriptions
    ) -> None:
        self._context = context
        self._upstreams = upstreams
        self._subscriptions = subscriptions
        self._sent_at: dict[ConnectionId, Instant | None] = {}

    def add_stream(self, connection: ConnectionId) -> None:
        """Add an event stream."""
        self._sent_at[connection] = None

    def forget(self, connection: ConnectionId) -> None:
        """Remove a connection, if it is an event stream."""
        self._sent_at.pop(connection, None)

    def take_due(self, frames: Iterable[Deliver]) -> list[ConnectionId]:
        """Return the streams that need a mark after these frames, and record it as sent."""
        if not self._sent_at:
            return []
        due: dict[ConnectionId, None] = {}
        now = self._context.now
        for frame in frames:
            for connection in frame.connections:
                if connection not in self._sent_at:
                    continue
                at = self._sent_at[connection]
                if at is None or now.instant - at >= MARK_INTERVAL_MS:
                    due[connection] = None
        self._sent_at.update(dict.fromkeys(due, now.instant))
        return list(due)

    def send_mark(self, connection: ConnectionId, topics: Iterable[Topic]) -> None:
        """Send a stream the cursor of its topics, unless that is too long for an event id."""
        cursor = self._cursor(connection, topics)
        if len(cursor) <= EVENT_ID_CHARACTERS_MAX:
            self._context.effects.append(Mark(connection, cursor))

    def _cursor(self, connection: ConnectionId, topics: Iterable[Topic]) -> str:
        """Return a cursor for all that a subscriber has been sent, including this tick's frames.

        A shard with a pending topic keeps the vector that the subscriber arrived with.
        """
        sent: dict[ShardId, VersionVector] = {}
        beyond: dict[ShardId, VersionVector] = {}
        initial: dict[ShardId, VersionVector] = {}
        rooms: dict[ShardId, list[RoomView]] = {}
        for topic in topics:
            shard, view = self._upstreams.of(topic).shard, self._subscriptions.room(topic)
            if view is None or connection not in view.subscribers.live:
                pending = None if view is None else view.subscribers.pending.get(connection)
                cursor = None if pending is None else pending.cursor
                if cursor is None or shard not in initial:
                    initial[shard] = cursor or VersionVector()
                continue
            rooms.setdefault(shard, []).append(view)
            ((_, elsewhere),) = view.resumed.by_cursor([connection])
            vector, before = self._subscriptions.published_vector(view), sent.get(shard)
            sent[shard] = vector if before is None or before is vector else before.meet(vector)
            if elsewhere is not None:
                beyond[shard] = beyond.get(shard, elsewhere).merge(elsewhere)
        sent.update({shard: sent[shard].merge(vector) for shard, vector in beyond.items()})
        if hidden := self._subscriptions.blocks.get(connection, NO_BLOCKS).hidden:
            floor = self._subscriptions.cursor_floor()
            for shard, views in rooms.items():
                masked = [view.masked(sent[shard], hidden, floor) for view in views]
                sent[shard] = reduce(VersionVector.merge, masked)
        vectors = {shard: vector for shard, vector in (sent | initial).items() if vector}
        return write_cursor(vectors)
