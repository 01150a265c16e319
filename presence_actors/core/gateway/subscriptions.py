"""Merges the changes from replicas into topic views, and publishes them to subscribers.

Changes accumulate until a tick on which their topic is due (`publish_schedule`). That tick produces
at most one frame of each kind, encoded once for all subscribers. An unused topic is kept for
`interest_linger_ms`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from functools import partial

import msgspec

from crdt import Row, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.effects import Deliver
from presence_actors.core.gateway.blocks import NO_BLOCKS, Blocks
from presence_actors.core.gateway.change_delays import ChangeDelays
from presence_actors.core.gateway.intent_expiry import IntentExpiry
from presence_actors.core.gateway.invisible_users import InvisibleUsers
from presence_actors.core.gateway.masks import MaskedTick, mask_subscriber, new_mask
from presence_actors.core.gateway.publish_schedule import PublishSchedule
from presence_actors.core.gateway.resumed_topics import ResumedTopics
from presence_actors.core.gateway.subscriber_frames import (
    diffs_by_cursor,
    filter_diff,
    first_counts,
    frames_for_resumed,
    is_warned,
    leaves_for_waiting,
    view_frames,
    view_frames_for_counts,
)
from presence_actors.core.gateway.topic_reporter import TopicReporter
from presence_actors.core.gateway.topic_subscribers import (
    PendingSubscriber,
    keep_pending,
    take_pending,
)
from presence_actors.core.gateway.topic_view import TopicView
from presence_actors.core.gateway.upstream import Upstream
from presence_actors.core.gateway.upstreams import Upstreams
from presence_actors.core.ids import ConnectionId, NodeId, ShardId, Topic, started_wall, zone_of
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.markers import Markers
from presence_actors.core.messages import DURABLE, PRESENCE, Changed, Reach
from presence_actors.core.shared.cursors import write_shard_cursor
from presence_actors.core.shared.end_requests import is_end_request
from presence_actors.core.shared.lease import LeaseTable, earliest_deadline
from presence_actors.core.vocabulary import Count, Diff, KeyRange, Quality, ViewFrame

__all__ = ["Subscriptions"]

_COUNT_INTERVAL_MS = 1_000


class Subscriptions:
    """Tracks the topics that this gateway watches, and their subscribers."""

    def __init__(self, node: NodeId, upstreams: Upstreams, knobs: Knobs) -> None:
        self._node = node
        self._upstreams = upstreams
        self._knobs = knobs
        self._views: dict[Topic, TopicView] = {}
        self._schedule = PublishSchedule(delay_ms=knobs.gateway_tick_ms)
        #: Per shard, the changed topics that are withheld until the last part of a batch arrives.
        self._withheld: dict[ShardId, dict[Topic, bool]] = {}
        #: Topics that have ticked since the last `take_ticked`.
        self._ticked: dict[Topic, None] = {}
        #: Unused topics, and when each is dropped.
        self._unwanted: LeaseTable[Topic] = LeaseTable()
        self._intent_expiry = IntentExpiry()
        self.reporter = TopicReporter(node, upstreams, self._intent_expiry)
        self._invisible = InvisibleUsers()
        #: The forgotten users. `ForgottenUsers` keeps their rows out of the views.
        self.markers = Markers()
        self._resumed = ResumedTopics(upstreams, knobs)
        #: Topics that published a count less than a second ago.
        self._counting: LeaseTable[Topic] = LeaseTable()
        #: Topics with subscribers that wait for them to load.
        self._loading: LeaseTable[Topic] = LeaseTable()
        #: The blocks of all and only the connections of users that ever had one.
        self.blocks: dict[ConnectionId, Blocks] = {}
        self.deliveries = 0
        self.frames = 0
        self.delays = ChangeDelays(zone_of(node))

    def __len__(self) -> int:
        return len(self._views)

    @property
    def subscriptions(self) -> int:
        """The number of subscriptions over all topics."""
        return sum(view.subscribers.total for view in self._views.values())

    def get(self, topic: Topic) -> TopicView | None:
        """Return the view of a topic, if it is in use or was recently."""
        return self._views.get(topic)

    def views(self) -> list[TopicView]:
        """Return the views of all topics."""
        return list(self._views.values())

    def topics_of(self, shards: Collection[ShardId]) -> dict[ShardId, list[list[Topic]]]:
        """Prepare views for a new attachment. Return each shard's loaded and unloaded topics."""
        topics: dict[ShardId, list[list[Topic]]] = {shard: [[], []] for shard in shards}
        for view in self._views.values():
            if view.shard in topics:
                # A replica that was unsynced or behind may not have sent all rows.
                is_partial = self._upstream(view).progress.is_partial(view.topic)
                view.loaded = self.is_authoritative(view) and not is_partial
                view.reach_changed = True
                topics[view.shard][not view.loaded].append(view.topic)
        return topics

    def is_settled(self, view: TopicView) -> bool:
        """Return whether the view is loaded and has no unpublished changes."""
        return view.loaded and not self._awaits_tick(view)

    def is_authoritative(self, view: TopicView) -> bool:
        """Return whether the view is loaded and its replica synced.

        Unlike `Upstream.is_synced`, this ignores the restart grace period.
        """
        return view.loaded and self._upstream(view).reach.ready

    def published_vector(self, view: TopicView) -> VersionVector:
        """Return the shard's vector without the view's unpublished changes."""
        return (
            view.published.vector
            if self._awaits_tick(view)
            else self._upstream(view).progress.vectors[PRESENCE]
        )

    def _awaits_tick(self, view: TopicView) -> bool:
        return view.topic in self._schedule or view.topic in self._withheld.get(view.shard, ())

    # Interest.

    def want(self, topic: Topic) -> TopicView:
        """Return the view of a topic, and request it if it is new. Call `settle` when done."""
        view = self._views.get(topic)
        if view is None:
            upstream = self._upstreams.of(topic)
            view = TopicView(
                topic,
                upstream.shard,
                outlasts_ms=self._knobs.outlasts_ms,
                invisible=self._invisible.of(topic.partition("/")[0]),
            )
            view.withholds = partial(self.reporter.withholds, upstream)
            self._views[topic] = view
            upstream.watch(topic)
        self._unwanted.release(topic)
        return view

    def subscribe(
        self,
        topic: Topic,
        connection: ConnectionId,
        cursor: VersionVector | None,
        now: Now,
        *,
        counts: bool = False,
        once: bool = False,
        keys: KeyRange | None = None,
        is_new: bool = False,
    ) -> None:
        """Send a client the topic's state when it is next published, and then its changes.

        `counts` limits a room to its counts, and `keys` to a range of users. With `once`, the
        subscriber is paused after it has been sent the state.
        """
        view = self.want(topic)
        until = Instant(now.instant + self._knobs.snapshot_wait_ms)
        if cursor:
            upstream, grace = self._upstream(view), self._upstreams.restart_grace
            grace.note_start(WallMs(min(map(started_wall, cursor.origins()))))
            if (
                upstream.cut_off
                or not upstream.reach.ready
                or grace.are_expected(upstream.began, now)
            ):
                until = now.instant  # The client takes its room as complete until it is warned.
        pending = PendingSubscriber(cursor, until, counts=counts, once=once, is_new=is_new)
        pending.warned = is_warned(view, connection)
        view.drop(connection)
        view.subscribers.pending[connection] = pending
        if keys is not None and view.user is None:
            view.subscribers.ranges[connection] = keys
        hidden = self.blocks.get(connection, NO_BLOCKS).hidden
        if view.hides(hidden):
            view.subscribers.masks[connection] = new_mask(view, hidden, is_warned=pending.warned)
        if until < (self._loading.expiry_of(topic) or until + 1):
            self._loading.renew(topic, until)
        if view.loaded:
            self._touch(view, now)

    def set_blocks(
        self, connection: ConnectionId, blocks: Blocks, topics: Iterable[Topic], now: Now
    ) -> None:
        """Hide users from a client in the topics that it has subscribed to, from the next tick."""
        self.blocks.pop(connection, None)
        if blocks is not NO_BLOCKS:
            self.blocks[connection] = blocks
        # Users go first, as they do when a user disconnects.
        for view in sorted(map(self.want, topics), key=lambda view: view.user is None):
            if mask_subscriber(view, connection, blocks.hidden):
                self._touch(view, now)

    def pause(self, topic: Topic, connection: ConnectionId) -> None:
        """Stop sending a topic to a client until it subscribes again."""
        view = self.want(topic)
        warned = is_warned(view, connection)
        view.drop(connection)
        view.subscribers.paused[connection] = None
        if warned:
            view.subscribers.warned[connection] = None

    def refresh_paused(self, topic: Topic, connection: ConnectionId, now: Now) -> None:
        """Send a paused subscriber a snapshot, if the topic has changed since its last one."""
        view = self.want(topic)
        if (
            connection in view.subscribers.paused
            and view.subscribers.paused[connection] != view.published.version
        ):
            self.subscribe(topic, connection, None, now, once=True)

    def unsubscribe(self, topic: Topic, connection: ConnectionId, now: Now) -> None:
        """Remove a subscriber from a topic."""
        view = self._views.get(topic)
        if view is not None:
            view.drop(connection)
            self.settle(view, now)

    def settle(self, view: TopicView, now: Now) -> None:
        """Schedule the topic to be dropped, if it is unused."""
        if not view.is_wanted and view.topic not in self._unwanted:
            self._unwanted.renew(view.topic, Instant(now.instant + self._knobs.interest_linger_ms))

    # Changes from replicas.

    def merge(self, upstream: Upstream, changed: Changed, now: Now) -> list[TopicView]:
        """Merge rows. Return the user topics that loaded, or got durable records or end requests.

        A batch is published only after its last part, because no cursor covers it until then.
        Otherwise a client that resumes would receive the rows twice.
        """
        user_views: dict[Topic, TopicView] = {}
        if changed.gone or changed.full_resync or upstream.progress.has_lapsed:
            self._take_gone(upstream, changed, now)
        if changed.durable:
            self._update_visibility(now, upstream, changed.durable)
        #: {changed topic: whether it had only joins and updates}.
        dirty = self._withheld.pop(upstream.shard, None) or {}
        for which, rows in ((PRESENCE, changed.rows), (DURABLE, changed.durable)):
            for row in rows:
                view = self._views.get(Topic(row.key[0]))
                if view is None or not view.merge(which, row):
                    continue
                self._hold_back(upstream, view, dirty, is_live=row.status > 0)
                if upstream.reach.ready:  # A replica that is syncing sends old rows.
                    self.delays.note_merged(view, row)
                if which == DURABLE or is_end_request(row):
                    user_views[view.topic] = view
                    self._intent_expiry.note(view, now)
        for view in self._take_loaded(upstream, changed) if changed.loaded else ():
            self._hold_back(upstream, view, dirty, is_live=False)
            if view.user is not None:
                user_views[view.topic] = view
        self._schedule_all(upstream.shard, dirty, now, is_complete=not changed.more)
        if changed.reach is not None:
            user_views.update(self._take_reach(upstream, changed.reach, now))
        return list(user_views.values())

    def _take_loaded(self, upstream: Upstream, changed: Changed) -> Iterator[TopicView]:
        for view in filter(None, map(self._views.get, changed.loaded)):
            incremental = view.loaded and view.topic not in changed.full_resync
            upstream.progress.note_loaded(view.topic, incremental=incremental)
            view.loaded = view.reach_changed = True
            yield view

    def _schedule_all(
        self, shard: ShardId, dirty: dict[Topic, bool], now: Now, *, is_complete: bool
    ) -> None:
        if not is_complete:
            self._withheld[shard] = dirty
        for topic, all_live in dirty.items() if is_complete else ():
            if topic in self._views:
                self._schedule.add(self._views[topic], now.instant, soon=all_live)
        if self._resumed.topics:
            for view in self._resumed.still_ahead(self._views, shard):
                self._touch(view, now)

    def _take_reach(self, upstream: Upstream, reach: Reach, now: Now) -> dict[Topic, TopicView]:
        """Record a replica's reach. If it has just synced, return the user topics in use."""
        before = upstream.reach
        for view in self._views.values() if reach.ready and not upstream.was_synced else ():
            self._touch(view, now)  # Its entries of this shard's users may have been withheld.
        upstream.note_reach(reach)
        # Subscribers see nothing of the members, and a move changes them in all shards at once.
        if reach != msgspec.structs.replace(before, members=reach.members):
            self.note_reach_changed(upstream.shard, now)
        if before.ready or not reach.ready:
            return {}
        return {
            topic: view
            for topic, view in self._views.items()
            if view.shard == upstream.shard and view.user is not None and view.pins
        }

    def _update_visibility(
        self, now: Now, upstream: Upstream | None = None, records: Iterable[Row] = ()
    ) -> None:
        """Schedule the topics of users that became visible or invisible.

        All these topics wait as long for their tick as they would after a real leave.
        """
        for row in records:
            self._invisible.merge(row, now)
        for view in self._invisible.take_changed(self._views, now):
            in_shard = upstream is not None and view.shard == upstream.shard
            self._touch(view, now, upstream.progress.before if upstream and in_shard else None)

    def _hold_back(
        self, upstream: Upstream, view: TopicView, dirty: dict[Topic, bool], *, is_live: bool
    ) -> None:
        """Add a topic to `dirty`, and keep its published vector as it was until its tick."""
        if view.topic not in dirty and view.topic not in self._schedule:
            view.published.vector = upstream.progress.before
        dirty[view.topic] = is_live and dirty.get(view.topic, True)

    def _take_gone(self, upstream: Upstream, changed: Changed, now: Now) -> None:
        """Remove the rows that are gone without a tombstone."""
        forgotten = upstream.progress.take_forgotten(WallMs(now.wall - self._knobs.horizon_ms))
        affected = [
            view
            for view in (self._views.values() if forgotten else ())
            if view.shard == upstream.shard and view.forget_origins(forgotten)
        ]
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
            self._touch(view, now, upstream.progress.before)

    def merge_late(self, row: Row, now: Now) -> None:
        """Merge a row of the presence map that was held back, and publish the result."""
        view = self._views.get(Topic(row.key[0]))
        if view is not None and view.merge(PRESENCE, row):
            self._touch(view, now)

    def drop_rows(self, view: TopicView, which: int, rows: list[Row], now: Now) -> None:
        """Remove stored rows of a topic without tombstones, and publish the result."""
        for row in rows:
            view.forget(row, which)
        if rows:
            self._touch(view, now)

    def drop_erased_intents(self, now: Now) -> None:
        """Stop treating forgotten users as invisible."""
        for row in [*filter(self.markers.erases, self._invisible.intents)]:
            self._invisible.drop(row, now)

    def rows_beyond(
        self, shard: ShardId, which: int, theirs: VersionVector, revocations: Iterable[Row] = ()
    ) -> Iterator[Row]:
        """Yield the stored rows of a shard that the vector `theirs` does not cover.

        Skips this gateway's own live entries, which are announced anyway.
        """
        mine = self._node
        for view in self._views.values():
            for row in view.rows[which].values() if view.shard == shard else ():
                if not theirs.covers(row.origin, row.stamp) and not (
                    row.live and row.holder == mine
                ):
                    yield row
        # These go last, because a view that was opened later may have an older intent, or none.
        for row in (*self._invisible.intents, *revocations) if which == DURABLE else ():
            is_here = self._upstreams.of(Topic(row.key[0])).shard == shard
            if is_here and not theirs.covers(row.origin, row.stamp):
                yield row

    def note_reach_changed(self, shard: ShardId, now: Now) -> None:
        """Schedule all topics of a shard, after the reachability of origins or holders changed."""
        for view in self._views.values():
            if view.shard == shard:
                view.reach_changed = True
                self._touch(view, now)

    def note_doubt_changed(self, topics: Iterable[Topic], now: Now) -> None:
        """Schedule those of these topics that are in use, after a change to their doubts alone."""
        for view in filter(None, map(self._views.get, topics)):
            view.reach_changed = True
            self._touch(view, now)

    def _touch(self, view: TopicView, now: Now, vector: VersionVector | None = None) -> None:
        if not self._awaits_tick(view):
            view.published.vector = self.published_vector(view) if vector is None else vector
        self._schedule.add(view, now.instant)

    # Ticks.

    def deadline(self) -> Instant | None:
        """Return the time of the next tick or other deadline."""
        ends = earliest_deadline(self._unwanted, self._intent_expiry, self._loading, self._counting)
        others = (self._schedule.at, self._resumed.due, self._invisible.deadline(), ends)
        times = [at for at in others if at is not None]
        return min(times, default=None)

    def take_expired_intents(self, now: Now) -> list[TopicView]:
        """Return the user topics where an intent may have just expired, or applies again."""
        self._update_visibility(now)
        ended = self._intent_expiry.take(self._views, now)
        for view in ended:
            self._touch(view, now)
        return ended

    def run_due(self, now: Now) -> list[Deliver]:
        """Handle due deadlines and ticks, and return the frames for subscribers."""
        for topic in self._unwanted.take_expired(now.instant):
            view = self._views[topic]
            if not view.is_wanted:
                del self._views[topic]
                self._resumed.drop(topic)
                self.delays.drop(topic)
                self._schedule.drop(topic)
                self._intent_expiry.release(topic)
                self._loading.release(topic)
                self._upstreams.of(topic).unwatch(topic)
        self._resumed.poll(self._views, now)
        for topic in self._counting.take_expired(now.instant):
            if topic in self._views:
                self._touch(self._views[topic], now)
        for topic in self._loading.take_expired(now.instant):
            self._schedule.hurry(topic, now.instant)
        topics = self._schedule.take(now.instant)
        self._ticked.update(dict.fromkeys(topics))
        frames = [frame for topic in topics for frame in self._tick(self._views[topic], now)]
        for topic in topics:
            self.delays.note_ticked(self._views[topic], now.wall)
        self.frames += len(frames)
        self.deliveries += sum(len(frame.connections) for frame in frames)
        return frames

    def wake_queries(self, topic: Topic) -> None:
        """Have the queries that wait for a topic evaluated again, as after its tick."""
        self._ticked[topic] = None

    def take_ticked(self) -> list[Topic]:
        """Return the topics that have ticked since the last call."""
        ticked, self._ticked = self._ticked, {}
        return list(ticked)

    def _tick(self, view: TopicView, now: Now) -> Iterable[Deliver]:
        tick = self._tick_room if view.user is None else self._tick_user
        if not view.subscribers.masks:
            return tick(view, now)
        may_count = view.topic not in self._counting
        frames = MaskedTick(view, self.reporter, now, may_count=may_count).apply(tick(view, now))
        if may_count and any(isinstance(frame.message, Count) for frame in frames):
            self._counting.renew(view.topic, Instant(now.instant + _COUNT_INTERVAL_MS))
        return frames

    def _tick_user(self, view: TopicView, now: Now) -> Iterator[Deliver]:
        if not view.subscribers.total:
            view.reach_changed = False
            return  # Most user topics are needed only by the user's own sessions.
        status = self.reporter.status(view, now)
        live = list(view.subscribers.live)
        if live and status != view.published.status:
            yield Deliver(live, status)
        view.published.status = status
        view.reach_changed = False
        # A status can be `unknown`, so no subscriber has to wait beyond its deadline.
        fresh = self._take_pending(view, all_of_them=view.loaded, now=now)
        if fresh:
            yield Deliver(list(fresh), status)
        view.enter(fresh)

    def _tick_room(self, view: TopicView, now: Now) -> Iterator[Deliver]:
        live, upstream = list(view.subscribers.live), self._upstream(view)
        diff = view.take_diff()
        if live and diff is not None:
            self._schedule.note_published(view, diff, now.instant)
        # Every diff carries a cursor. With an older cursor, a client that resumes would receive
        # entries again, and from a lagging replica in an older state.
        ours = upstream.progress.vectors[PRESENCE]
        if diff is not None and view.has_only_diffs and not upstream.has_unreachable:
            if live:
                cursor = write_shard_cursor(view.shard, ours)
                yield Deliver(live, msgspec.structs.replace(diff, cursor=cursor))
            return
        for group, theirs, part in [] if diff is None else diffs_by_cursor(view, live, diff, ours):
            cursor = self.reporter.cursor(view, theirs, view.subscribers.ranges.get(group[0]))
            yield Deliver(group, msgspec.structs.replace(part, cursor=cursor))
        yield from frames_for_resumed(view, upstream, now, *self._resumed.waits_ms())
        if view.reach_changed or diff is not None or view.published.view is None:
            frame = self.reporter.view_frame(view)
            if frame != view.published.view:
                yield from view_frames(view, live, frame, before=view.published.view)
                yield from view_frames_for_counts(view, frame, before=view.published.view)
            view.published.view = frame
            view.reach_changed = False
        yield from self._counts(view, now)
        yield from self._first_frames(view, view.published.view, now)
        if view.subscribers.pending and self.is_authoritative(view):
            yield from leaves_for_waiting(view, diff)

    def _counts(self, view: TopicView, now: Now) -> Iterator[Deliver]:
        """Yield a changed count for counts-only subscribers, at most once per second."""
        if not view.subscribers.counts_only or view.topic in self._counting:
            return
        count = view.count()
        if count != view.published.count:
            view.published.count = count
            self._counting.renew(view.topic, Instant(now.instant + _COUNT_INTERVAL_MS))
            yield Deliver(list(view.subscribers.counts_only), count)

    def _first_frames(self, view: TopicView, frame: ViewFrame, now: Now) -> Iterator[Deliver]:
        """Yield the first frames for pending subscribers.

        A client that resumes treats an entry that a snapshot lacks as gone. Until the upstream is
        synced, it therefore gets only a `starting` view frame. A new subscriber has no entries to
        lose, and gets those that are present so far.
        """
        is_starting = frame.quality == Quality.STARTING
        fresh = self._take_pending(view, all_of_them=not is_starting, now=now)
        if is_starting:
            if fresh:
                yield Deliver(list(fresh), frame)
            fresh = keep_pending(
                view.subscribers.pending, fresh, is_synced=self.is_authoritative(view)
            )
        if view.defer_excess_ranges(fresh):
            self._touch(view, now)
        if not fresh:
            return
        is_partial = frame.quality != Quality.COMPLETE
        recipients = [one for one, pending in fresh.items() if is_partial or pending.warned]
        yield from view_frames(view, recipients, frame)
        newest = WallMs(now.wall + self._knobs.drift_ms_max)
        yield from first_counts(view, fresh)
        need_snapshot: list[ConnectionId] = []
        for connection, pending in fresh.items():
            theirs, keys = pending.cursor, view.subscribers.ranges.get(connection)
            resumed = self.resumption(view, theirs, now, checked=True)
            blocks = self.blocks.get(connection, NO_BLOCKS)
            if resumed is None or not blocks.may_resume(theirs or VersionVector()):
                need_snapshot.append(connection)
            else:
                diff, advanced = resumed
                diff = msgspec.structs.replace(
                    diff, leaves=[*diff.leaves, *view.invisible_leaves()]
                )
                view.resumed.add(
                    connection, advanced, newest, diff.leaves, covered=theirs or advanced
                )
                self._resumed.note(view.topic, now)
                after = self.reporter.cursor(view, advanced, keys)
                diff = msgspec.structs.replace(filter_diff(diff, keys), cursor=after)
                yield Deliver([connection], diff)
        for group, keys in view.subscribers.by_range(need_snapshot):
            for part in view.snapshot(self.reporter.cursor(view, None, keys), keys):
                yield Deliver(group, part)
        view.enter(fresh)

    def resumption(
        self,
        view: TopicView,
        theirs: VersionVector | None,
        now: Now,
        *,
        checked: bool,
    ) -> tuple[Diff, VersionVector] | None:
        """Return the diff for a client that resumes from `theirs`, and its vector afterwards.

        Return None if the client has no cursor, or the cursor is too old.
        """
        ours = self.published_vector(view)
        theirs = self._resumed.usable(theirs, ours, now, checked=checked)
        return None if theirs is None else view.resumption(theirs, ours=ours)

    def _take_pending(
        self, view: TopicView, *, all_of_them: bool, now: Now
    ) -> dict[ConnectionId, PendingSubscriber]:
        """Remove and return pending subscribers: all, or those that have waited long enough."""
        taken = take_pending(view.subscribers.pending, None if all_of_them else now.instant)
        ends = [one.until for one in view.subscribers.pending.values() if one.until is not None]
        if ends:
            self._loading.renew(view.topic, min(ends))
        else:
            self._loading.release(view.topic)
        return taken

    def _upstream(self, view: TopicView) -> Upstream:
        return self._upstreams.by_shard[view.shard]
