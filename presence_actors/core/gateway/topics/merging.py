"""Merges the changes from replicas into the views of topics, and schedules these."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from crdt import Row
from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.topics.rooms import RoomView
from presence_actors.core.gateway.topics.subscriptions import Subscriptions
from presence_actors.core.gateway.topics.table import View
from presence_actors.core.gateway.topics.views import UserView
from presence_actors.core.gateway.upstream.shard import Upstream
from presence_actors.core.gateway.upstream.zone_health import ZoneHealth
from presence_actors.core.ids import ShardId, Topic
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import DURABLE, PRESENCE, Changed, Reach
from presence_actors.core.shared.end_requests import is_end_request
from presence_actors.core.values import FOR_ALL, LAST_SEEN_KEY

__all__ = ["Merger"]


class Merger:
    """Takes each `Changed` of a replica."""

    def __init__(self, context: Context, topics: Subscriptions, health: ZoneHealth) -> None:
        self._context = context
        self._health = health
        self._topics = topics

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
        dirty = self._topics.withheld.pop(upstream.shard, None) or {}
        for which, rows in ((PRESENCE, changed.rows), (DURABLE, changed.durable)):
            for row in rows:
                view = self._topics.by_topic.get(Topic(row.key[0]))
                if view is None or not view.merge(which, row):
                    continue
                self._hold_back(upstream, view, dirty, is_live=row.status > 0)
                if upstream.health.reach.ready:  # A replica that is syncing sends old rows.
                    self._topics.delays.note_merged(view, row)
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
            self._topics.invisible.merge(shard, row)
        if any(row.holder == FOR_ALL for row in changed.durable):
            self._topics.update_visibility()
        if changed.settled_before:
            self._topics.note_settled(shard, changed.settled_before)

    def _note_user_row(self, view: UserView, which: int, row: Row) -> bool:
        """Record a new row of a user, and return whether it may concern the user's sessions."""
        if which == PRESENCE:
            self._topics.shards[view.shard].with_entries[view.topic] = view
            return is_end_request(row)
        if row.key[2] == LAST_SEEN_KEY:
            return False
        self._topics.intent_expiry.note(view.topic, [row])
        return True

    def _take_loaded(self, upstream: Upstream, changed: Changed) -> Iterator[View]:
        """Mark topics as loaded, and yield those for which that may change anything."""
        resynced = set(changed.full_resync)
        for view in self._topics.existing(changed.loaded):
            incremental = view.loaded and view.topic not in resynced
            upstream.progress.note_loaded(view.topic, incremental=incremental)
            view.loaded, view.is_resuming = True, False
            if isinstance(view, RoomView):
                view.reach_changed = True
                yield view
            elif view.pins or (not incremental and (view.watchers or view.apart)):
                yield view

    def _schedule_all(self, shard: ShardId, dirty: dict[Topic, bool], *, is_complete: bool) -> None:
        if not is_complete:
            self._topics.withheld[shard] = dirty
        for topic, all_live in dirty.items() if is_complete else ():
            if topic in self._topics.by_topic:
                self._topics.schedule.add(self._topics.by_topic[topic], soon=all_live)
        self._topics.resumed.note_vectors(shard)

    def _take_reach(self, upstream: Upstream, reach: Reach) -> None:
        before = upstream.health.reach
        if reach.ready and not upstream.health.was_synced:
            self._topics.review_rooms()  # Entries of this shard's users may have been withheld.
        self._health.note_reach(upstream, reach)
        if reach.ready != before.ready:
            self._topics.review_shard(upstream.shard)
        # Subscribers see nothing of the members, and a move changes them in all shards at once.
        elif reach != msgspec.structs.replace(before, members=reach.members, memory=reach.memory):
            silent = frozenset([*before.origins, *before.holders, *reach.origins, *reach.holders])
            self._topics.review_servers(upstream.shard, silent)

    def _hold_back(
        self, upstream: Upstream, view: View, dirty: dict[Topic, bool], *, is_live: bool
    ) -> None:
        """Add a topic to `dirty`, and keep its published vector as it was until its tick."""
        if isinstance(view, UserView):
            if not (view.watchers or view.apart or view.pins):
                return
            self._topics.note_outdated(view)
        elif view.topic not in dirty and view.topic not in self._topics.schedule:
            view.published.vector = upstream.progress.before
        dirty[view.topic] = is_live and dirty.get(view.topic, True)

    def _take_gone(self, upstream: Upstream, changed: Changed) -> None:
        """Remove the rows that are gone without a tombstone."""
        horizon = WallMs(self._context.now.wall - self._context.knobs.horizon_ms)
        forgotten = upstream.progress.take_forgotten(horizon)
        candidates = self._topics.shards[upstream.shard].with_entries.values() if forgotten else ()
        affected = [view for view in candidates if view.forget_origins(forgotten)]
        for row in changed.gone:
            view = self._topics.by_topic.get(Topic(row.key[0]))
            if view is not None and view.forget(row):
                affected.append(view)
        for view in self._topics.existing(changed.full_resync):
            view.full_resync(upstream.progress.received_keys, changed.vectors[PRESENCE])
            affected.append(view)
        for view in affected:
            self._topics.touch(view, upstream.progress.before)
