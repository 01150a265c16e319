"""What the clients of one gateway watch: topics, ticks, frames.

Topics with news gather until the tick; then each gives at most one frame per kind, encoded once for
all its subscribers. A topic that nobody wants any more is kept for `interest_linger_ms`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

import msgspec

from crdt import Row, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.effects import Deliver
from presence_actors.core.gateway.invisible_users import IntentExpiry, InvisibleUsers
from presence_actors.core.gateway.publish_schedule import PublishSchedule
from presence_actors.core.gateway.resumed_topics import ResumedTopics
from presence_actors.core.gateway.subscriber_frames import (
    diffs_by_cursor,
    filter_diff,
    first_counts,
    frames_for_resumed,
    is_warned,
    view_frames,
    view_frames_for_counts,
)
from presence_actors.core.gateway.topic_subscribers import (
    PendingSubscriber,
    keep_pending,
    take_pending,
)
from presence_actors.core.gateway.topic_view import TopicView
from presence_actors.core.gateway.upstream import Upstream
from presence_actors.core.gateway.upstreams import Upstreams
from presence_actors.core.ids import ConnectionId, NodeId, ShardId, Topic
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import DURABLE, PRESENCE, Changed
from presence_actors.core.shared.cursors import (
    is_stale,
    mark_of_range,
    with_forgotten,
    write_cursor,
)
from presence_actors.core.shared.end_requests import is_end_request
from presence_actors.core.shared.lease import LeaseTable, first_end
from presence_actors.core.shared.user_status import fold_user
from presence_actors.core.vocabulary import Diff, KeyRange, Quality, StatusFrame, ViewFrame

__all__ = ["Subscriptions"]

_COUNT_INTERVAL_MS = 1_000


class Subscriptions:
    """All topics that this gateway wants, and who of its clients watches them."""

    def __init__(self, node: NodeId, upstreams: Upstreams, knobs: Knobs) -> None:
        self._node = node
        self._upstreams = upstreams
        self._knobs = knobs
        self._views: dict[Topic, TopicView] = {}
        self._schedule = PublishSchedule(gather_ms=knobs.flush_ms, rest_ms=knobs.gateway_tick_ms)
        #: {shard: topics with news of which more is to come}: nothing is told before that.
        self._late: dict[ShardId, dict[Topic, bool]] = {}
        #: Topics that had their tick since this was last asked for.
        self._ticked: dict[Topic, None] = {}
        #: Topics that nobody wants, until they are forgotten.
        self._unwanted: LeaseTable[Topic] = LeaseTable()
        self._intent_expiry = IntentExpiry()
        #: Users whom rooms leave out.
        self._invisible = InvisibleUsers()
        self._resumed = ResumedTopics(upstreams, knobs)
        #: Topics whose counts were told less than a second ago.
        self._counting: LeaseTable[Topic] = LeaseTable()
        #: Topics with subscribers that wait for them to load.
        self._loading: LeaseTable[Topic] = LeaseTable()
        self.deliveries = 0
        self.frames = 0

    def __len__(self) -> int:
        return len(self._views)

    @property
    def subscriptions(self) -> int:
        """How many pairs of client and topic there are."""
        return sum(view.subscribers.total for view in self._views.values())

    def get(self, topic: Topic) -> TopicView | None:
        """The view of a topic, if it is wanted or was a moment ago."""
        return self._views.get(topic)

    def topics_of(self, shards: Collection[ShardId]) -> dict[ShardId, list[list[Topic]]]:
        """The topics of each shard: those we know, and those that we have to ask for, anew."""
        topics: dict[ShardId, list[list[Topic]]] = {shard: [[], []] for shard in shards}
        for view in self._views.values():
            if view.shard in topics:
                # A replica that may not vouch for absence, or was behind, has not told all.
                is_partial = self._link(view).progress.is_partial(view.topic)
                view.loaded, view.doubtful = self.is_synced(view) and not is_partial, True
                topics[view.shard][not view.loaded].append(view.topic)
        return topics

    def is_settled(self, view: TopicView) -> bool:
        """Whether what the view shows is what is known."""
        return view.loaded and not self._waits(view)

    def is_synced(self, view: TopicView) -> bool:
        """Whether what the rows do not say is not so."""
        return view.loaded and self._link(view).reach.ready

    def published_vector(self, view: TopicView) -> VersionVector:
        """What of the shard the view shows: less than has come, while news wait for a tick."""
        return (
            view.published.vector
            if self._waits(view)
            else self._link(view).progress.vectors[PRESENCE]
        )

    def _waits(self, view: TopicView) -> bool:
        return view.topic in self._schedule or view.topic in self._late.get(view.shard, ())

    # Who wants what.

    def want(self, topic: Topic, now: Now) -> TopicView:
        """The view of a topic; asks for it if it is new. Call `settle` when done with it."""
        view = self._views.get(topic)
        if view is None:
            link = self._upstreams.of(topic)
            view = TopicView(
                topic,
                link.shard,
                outlasts_ms=self._knobs.outlasts_ms,
                invisible=self._invisible.of(topic.partition("/")[0]),
            )
            self._views[topic] = view
            link.watch(topic, Instant(now.instant + self._knobs.flush_ms))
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
        """The client gets the topic's state on the next tick, and its changes from there on.

        With `counts`, of a room only how many are in it; with `keys`, only these users. With
        `once`, no changes: it is held.
        """
        view = self.want(topic, now)
        until = Instant(now.instant + self._knobs.snapshot_wait_ms)
        waiting = PendingSubscriber(cursor, until, counts=counts, once=once, is_new=is_new)
        waiting.warned = is_warned(view, connection)
        view.drop(connection)
        view.subscribers.pending[connection] = waiting
        if keys is not None and view.user is None:
            view.subscribers.ranges[connection] = keys
        if view.topic not in self._loading:
            self._loading.renew(topic, until)
        if view.loaded:
            self._touch(view, now)

    def pause(self, topic: Topic, connection: ConnectionId, now: Now) -> None:
        """The client is told nothing of the topic until it subscribes again."""
        view = self.want(topic, now)
        warned = is_warned(view, connection)
        view.drop(connection)
        view.subscribers.paused[connection] = None
        if warned:
            view.subscribers.warned[connection] = None

    def refresh_paused(self, topic: Topic, connection: ConnectionId, now: Now) -> None:
        """Who is held gets the topic's state, if that has changed since the last one."""
        view = self.want(topic, now)
        if (
            connection in view.subscribers.paused
            and view.subscribers.paused[connection] != view.published.version
        ):
            self.subscribe(topic, connection, None, now, once=True)

    def unsubscribe(self, topic: Topic, connection: ConnectionId, now: Now) -> None:
        """The client hears no more of the topic."""
        view = self._views.get(topic)
        if view is not None:
            view.drop(connection)
            self.settle(view, now)

    def settle(self, view: TopicView, now: Now) -> None:
        """If nobody wants the topic, its time begins to run out."""
        if not view.is_wanted and view.topic not in self._unwanted:
            self._unwanted.renew(view.topic, Instant(now.instant + self._knobs.interest_linger_ms))

    # News from the replicas.

    def merge(self, link: Upstream, changed: Changed, now: Now) -> list[TopicView]:
        """Takes the rows in; users' topics with other durable records or dismissals, or whole.

        Of what comes in parts nobody is told before the last of them: until then no cursor covers
        it, and who came back with one would be told it again.
        """
        choices: dict[Topic, TopicView] = {}
        self._take_gone(link, changed, now)
        news = self._late.pop(link.shard, {})
        waiting = set(news)
        self._note_hidden(now, link, changed.durable)
        for which, rows in ((PRESENCE, changed.rows), (DURABLE, changed.durable)):
            for row in rows:
                view = self._views.get(Topic(row.key[0]))
                if view is None or not view.merge(which, row):
                    continue
                news[view.topic] = row.live and news.get(view.topic, True)
                if which == DURABLE or is_end_request(row):
                    choices[view.topic] = view
                    self._intent_expiry.note(view, now)
        for topic in changed.loaded:
            view = self._views.get(topic)
            if view is not None:
                link.progress.note_loaded(
                    topic, known=view.loaded and topic not in changed.full_resync
                )
                view.loaded = True
                view.doubtful = True
                news[topic] = False
                if view.user is not None:
                    choices[topic] = view
        self._hold_back(link, news.keys() - waiting)
        if changed.more:
            self._late[link.shard] = news
        else:
            self._touch_all(news, now)
        self._touch_resumed(link.shard, now)
        if changed.reach is not None:
            before = link.reach
            link.note_reach(changed.reach)
            if link.reach != before:
                self.doubt(link.shard, now)
            if link.reach.ready and not before.ready:
                choices.update(
                    (topic, view)
                    for topic, view in self._views.items()
                    if view.shard == link.shard and view.user is not None and view.pins
                )
        return list(choices.values())

    def _note_hidden(
        self, now: Now, link: Upstream | None = None, records: Iterable[Row] = ()
    ) -> None:
        """Shows and leaves out the entries of users who became visible and hidden.

        All their topics wait for a tick as long as after a goodbye.
        """
        for row in records:
            self._invisible.merge(row, now)
        for view in self._invisible.take_changed(self._views, now):
            is_news = link is not None and view.shard == link.shard
            self._touch(view, now, link.progress.before if link and is_news else None)

    def _hold_back(self, link: Upstream, topics: Collection[Topic]) -> None:
        """News of these wait for a tick: until then they show what was known before."""
        for topic in topics:
            if topic not in self._schedule:
                self._views[topic].published.vector = link.progress.before

    def _touch_all(self, news: dict[Topic, bool], now: Now) -> None:
        for topic, all_live in news.items():
            if topic in self._views:
                self._schedule.add(topic, now.instant, soon=all_live)

    def _touch_resumed(self, shard: ShardId, now: Now) -> None:
        for view in self._resumed.take_news(self._views, shard):
            self._touch(view, now)

    def _take_gone(self, link: Upstream, changed: Changed, now: Now) -> None:
        """Rows that went without an end."""
        forgotten = link.progress.take_forgotten(WallMs(now.wall - self._knobs.horizon_ms))
        held = [view for view in self._views.values() if forgotten and view.shard == link.shard]
        lesser = [view for view in held if view.forget_origins(forgotten)]
        for row in changed.gone:
            view = self._views.get(Topic(row.key[0]))
            if view is not None and view.forget(row):
                lesser.append(view)
        for topic in changed.full_resync:
            if topic in self._views:
                self._views[topic].full_resync(
                    link.progress.received_keys, changed.vectors[PRESENCE]
                )
                lesser.append(self._views[topic])
        for view in lesser:
            self._touch(view, now, link.progress.before)

    def rows_beyond(self, shard: ShardId, which: int, seen: VersionVector) -> Iterator[Row]:
        """What we have been shown of a shard that somebody with this vector has not seen.

        Without what we hold: that is announced anyway.
        """
        mine = self._node
        for row in self._invisible.intents if which == DURABLE else ():
            topic = Topic(row.key[0])
            is_here = topic not in self._views and self._upstreams.of(topic).shard == shard
            if is_here and not seen.covers(row.origin, row.stamp):
                yield row
        for view in self._views.values():
            for row in view.rows[which].values() if view.shard == shard else ():
                if not seen.covers(row.origin, row.stamp) and not (row.live and row.holder == mine):
                    yield row

    def doubt(self, shard: ShardId, now: Now) -> None:
        """Other origins or holders of the shard can be heard than before."""
        for view in self._views.values():
            if view.shard == shard:
                view.doubtful = True
                self._touch(view, now)

    def _touch(self, view: TopicView, now: Now, told: VersionVector | None = None) -> None:
        if not self._waits(view):
            view.published.vector = self.published_vector(view) if told is None else told
        self._schedule.add(view.topic, now.instant)

    # Ticks.

    def deadline(self) -> Instant | None:
        """The next tick, or when a table has something."""
        ends = first_end(self._unwanted, self._intent_expiry, self._loading, self._counting)
        others = (self._schedule.at, self._resumed.due, self._invisible.deadline(), ends)
        times = [at for at in others if at is not None]
        return min(times, default=None)

    def take_expired_intents(self, now: Now) -> list[TopicView]:
        """Users' topics whose choice may just have ended by itself, or holds again."""
        self._note_hidden(now)
        ended = self._intent_expiry.take(self._views, now)
        for view in ended:
            self._touch(view, now)
        return ended

    def run_due(self, now: Now) -> list[Deliver]:
        """What subscribers are to be told now."""
        for topic in self._unwanted.take_expired(now.instant):
            view = self._views[topic]
            if not view.is_wanted:
                del self._views[topic]
                self._resumed.drop(topic)
                self._schedule.drop(topic)
                self._intent_expiry.release(topic)
                self._loading.release(topic)
                due = Instant(now.instant + self._knobs.flush_ms)
                self._upstreams.of(topic).unwatch(topic, due)
        self._resumed.ask(self._views, now)
        for topic in self._counting.take_expired(now.instant):
            if topic in self._views:
                self._touch(self._views[topic], now)
        for topic in self._loading.take_expired(now.instant):
            self._schedule.hurry(topic, now.instant)
        topics = self._schedule.take(now.instant)
        self._ticked.update(dict.fromkeys(topics))
        frames = [frame for topic in topics for frame in self._tick(self._views[topic], now)]
        self.frames += len(frames)
        self.deliveries += sum(len(frame.connections) for frame in frames)
        return frames

    def take_ticked(self) -> list[Topic]:
        """Topics that show something else, or are known better, than when this was last asked."""
        ticked, self._ticked = self._ticked, {}
        return list(ticked)

    def _tick(self, view: TopicView, now: Now) -> Iterator[Deliver]:
        return self._tick_room(view, now) if view.user is None else self._tick_user(view, now)

    def _tick_user(self, view: TopicView, now: Now) -> Iterator[Deliver]:
        if not view.subscribers.total:
            view.doubtful = False
            return  # Wanted by the user's own sessions, as most are.
        status = self.status(view, now)
        told = list(view.subscribers.live)
        if told and status != view.published.status:
            yield Deliver(told, status)
        view.published.status = status
        view.doubtful = False
        # A status says by itself how much is known, so nobody waits for longer than this.
        fresh = self._take_waiting(view, all_of_them=view.loaded, now=now)
        if fresh:
            yield Deliver(list(fresh), status)
        view.enter(fresh)

    def _tick_room(self, view: TopicView, now: Now) -> Iterator[Deliver]:
        told = list(view.subscribers.live)
        diff = view.take_diff()
        if told and diff is not None:
            came_or_went = len(diff.joins) + len(diff.leaves)
            self._schedule.note_published(view.topic, came_or_went, now.instant)
        # With each of them: a cursor that is older than what its bearer has seen would have it told
        # again, and of a replica that is behind, in its older state.
        ours = self._link(view).progress.vectors[PRESENCE]
        for group, seen, part in [] if diff is None else diffs_by_cursor(view, told, diff, ours):
            cursor = self._cursor(view, seen, view.subscribers.ranges.get(group[0]))
            yield Deliver(group, msgspec.structs.replace(part, cursor=cursor))
        yield from frames_for_resumed(view, self._link(view), now, self._knobs.unreachable_ms_max)
        if view.doubtful or diff is not None or view.published.view is None:
            frame = self.view_frame(view)
            if frame != view.published.view:
                yield from view_frames(view, told, frame, before=view.published.view)
                yield from view_frames_for_counts(view, frame, before=view.published.view)
            view.published.view = frame
            view.doubtful = False
        yield from self._counts(view, now)
        yield from self._first_frames(view, view.published.view, now)

    def _counts(self, view: TopicView, now: Now) -> Iterator[Deliver]:
        """Those who get counts only hear of a change at most once in a second."""
        if not view.subscribers.counts_only or view.topic in self._counting:
            return
        count = view.count()
        if count != view.published.count:
            view.published.count = count
            self._counting.renew(view.topic, Instant(now.instant + _COUNT_INTERVAL_MS))
            yield Deliver(list(view.subscribers.counts_only), count)

    def _first_frames(self, view: TopicView, judged: ViewFrame, now: Now) -> Iterator[Deliver]:
        """What new subscribers get.

        Whoever resumes takes an entry that is missing from a snapshot for gone. So no snapshot is
        sent before absence means absence: until then they hear that the view is starting. But a new
        subscriber misses nobody, and gets whoever is known to be there.
        """
        is_starting = judged.quality == Quality.STARTING
        fresh = self._take_waiting(view, all_of_them=not is_starting, now=now)
        if is_starting:
            if fresh:
                yield Deliver(list(fresh), judged)
            fresh = keep_pending(view.subscribers.pending, fresh, is_known=self.is_synced(view))
        if view.put_off(fresh):
            self._touch(view, now)
        if not fresh:
            return
        partial = judged.quality != Quality.COMPLETE
        hearers = [connection for connection, waiting in fresh.items() if partial or waiting.warned]
        yield from view_frames(view, hearers, judged)
        newest = WallMs(now.wall + self._knobs.drift_ms_max)
        yield from first_counts(view, fresh)
        plain: list[ConnectionId] = []
        for connection, waiting in fresh.items():
            seen, keys = waiting.cursor, view.subscribers.ranges.get(connection)
            resumed = self.resumption(view, seen, now, checked=True)
            if resumed is None:
                plain.append(connection)
            else:
                news, left = resumed
                news = msgspec.structs.replace(
                    news, leaves=[*news.leaves, *view.invisible_leaves()]
                )
                view.resumed.add(connection, left, newest, news.leaves, knows=seen or left)
                self._resumed.note(view.topic, now)
                after = self._cursor(view, left, keys)
                news = msgspec.structs.replace(filter_diff(news, keys), cursor=after)
                yield Deliver([connection], news)
        for group, keys in view.subscribers.by_range(plain):
            for part in view.snapshot(self._cursor(view, None, keys), keys):
                yield Deliver(group, part)
        view.enter(fresh)

    def resumption(
        self,
        view: TopicView,
        seen: VersionVector | None,
        now: Now,
        *,
        checked: bool,
    ) -> tuple[Diff, VersionVector] | None:
        """What somebody who has seen this lacks, and what it has seen then.

        None if it has no cursor, or one that is too old.
        """
        if seen is None:
            return None
        ours, span_ms = self.published_vector(view), self._knobs.horizon_ms
        seen = with_forgotten(seen, ours, WallMs(now.wall - span_ms))
        if is_stale(seen, ours, wall=now.wall, horizon_ms=span_ms, checked=checked):
            return None
        return view.resumption(seen, ours=ours)

    def _take_waiting(
        self, view: TopicView, *, all_of_them: bool, now: Now
    ) -> dict[ConnectionId, PendingSubscriber]:
        """Subscribers to be told something first: all, or those who have waited long enough."""
        taken = take_pending(view.subscribers.pending, None if all_of_them else now.instant)
        ends = [
            waiting.until
            for waiting in view.subscribers.pending.values()
            if waiting.until is not None
        ]
        if ends:
            self._loading.renew(view.topic, min(ends))
        else:
            self._loading.release(view.topic)
        return taken

    # Judgement.

    def status(self, view: TopicView, now: Now) -> StatusFrame:
        """What the user of the topic shows; when a choice of it ends, we look again."""
        user = view.user
        if user is None:
            raise TypeError(f"{view.topic} is no user's topic")
        self._intent_expiry.note(view, now)
        entries, durable = view.user_rows()
        link = self._link(view)
        return fold_user(
            user,
            entries,
            durable,
            doubt=lambda row: self._doubt(link, row),
            is_synced=view.loaded and link.is_synced and not link.cut_off,
            silent_since=min(link.reach.zones.values(), default=None),
            wall=now.wall,
        )

    def view_frame(self, view: TopicView) -> ViewFrame:
        """How much of a room's truth can be seen from here."""
        link = self._link(view)
        return view.view_frame(
            (lambda row: self._doubt(link, row)) if link.has_doubts else None,
            link.silent(),
            is_synced=link.is_synced,
            silent_since=link.silent_since,
        )

    def _doubt(self, link: Upstream, row: Row) -> WallMs | None:
        return None if row.holder == self._node else link.doubt(row)

    def _link(self, view: TopicView) -> Upstream:
        return self._upstreams.of(view.topic)

    def _cursor(self, view: TopicView, seen: VersionVector | None, keys: KeyRange | None) -> str:
        """Of somebody who has seen what we have, and this elsewhere, of these users."""
        link = self._link(view)
        both = link.progress.vectors[PRESENCE].merge(seen or VersionVector())
        return write_cursor({link.shard: both}, mark=mark_of_range(keys))
