"""Keeps an index of each group that is watched or read at this gateway.

The gateway follows the members like the users of a friend list, so a group has their statuses and
their doubts, and replicas know nothing of it but its records. An unused index is kept for
`interest_linger_ms`. After that, the group costs nothing.

Rejected designs: with an index at the group's replica, each status would travel to all shards of
the user's groups, also if nobody watched, and blocks and doubts would need a second implementation.
Sending the moves within a window would save a few kB a second, for a protocol that must resume.

The price: each gateway with a watcher holds the whole group, and its first watcher waits for that.
"""

from functools import partial
from itertools import islice
from typing import cast

from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.scheduler import Sweeps
from presence_actors.core.gateway.topics.group_index import Doubted, GroupIndex, Person, Shown
from presence_actors.core.gateway.topics.subscriptions import Subscriptions
from presence_actors.core.gateway.topics.views import GroupView, UserView
from presence_actors.core.gateway.upstream.upstreams import Upstreams
from presence_actors.core.ids import Topic, user_topic
from presence_actors.core.messages import PRESENCE
from presence_actors.core.shared.lease import LeaseTable, Timer


class Groups:
    """Opens and closes the indexes, and takes the changes of their members."""

    def __init__(self, context: Context, upstreams: Upstreams, topics: Subscriptions) -> None:
        self._context, self._upstreams, self._topics = context, upstreams, topics
        self.timer = Timer(waiters=topics.regrouped, slices=4)
        self.by_topic: dict[Topic, GroupIndex] = {}
        self._people: dict[UserView, Person] = {}
        self._unused: LeaseTable[Topic] = LeaseTable(self.timer)
        self._closing = Sweeps(context.scheduler, self.timer)
        #: The indexes that may show something else than when `GroupWatchers` last took these.
        self.changed: dict[GroupIndex, None] = {}
        self.doubted = Doubted()
        self._silent: list[str] = []

    def open(self, topic: Topic) -> GroupIndex:
        """Return the index of a group, and keep it until `release`."""
        if (index := self.by_topic.get(topic)) is None:
            if not self.by_topic:
                self.doubted = self._doubt()
            view = cast("GroupView", self._topics.pin(topic))
            index = self.by_topic[topic] = GroupIndex(view, len(self._topics.shards))
            view.is_indexed, view.changed = True, dict.fromkeys(view.members)
            self._topics.regrouped[view] = None
            self.timer.wake()
        index.uses += 1
        self._unused.release(topic)
        return index

    def release(self, index: GroupIndex) -> None:
        """Undo one `open`."""
        index.uses -= 1
        if not index.uses:
            linger_ms = self._context.knobs.interest_linger_ms
            self._unused.renew(index.view.topic, self._context.after(linger_ms))

    def _doubt(self) -> Doubted:
        is_wide = self._upstreams.health.mark.since is not None
        unknown = frozenset(one.shard for one in self._upstreams if not one.health.knows_absence)
        marked = (one.shard for one in self._upstreams if is_wide or one.health.mark is not None)
        return Doubted(unknown.union(marked), unknown)

    def review_doubt(self) -> bool:
        """Take the health of the shards, and return whether the doubt or the silence has grown.

        A doubt ends only when the indexes have all the changes that it covered.
        """
        if not self.by_topic:
            return False
        before, doubted = self.doubted, self._doubt()
        silent, self._silent = self._silent, [*self._upstreams.health.silence.names]
        grown = Doubted(before.shards | doubted.shards, before.unknown | doubted.unknown)
        self.doubted = grown if self._topics.is_sweeping or self._topics.regrouped else doubted
        if self.doubted != before:
            self.changed.update(dict.fromkeys(self.by_topic.values()))
            self.timer.wake()
        return grown != before or any(name not in silent for name in self._silent)

    def update(self) -> None:
        """Take the next changes of members and of their statuses, and close unused indexes."""
        scheduler, views = self._context.scheduler, self._topics.regrouped
        for view in [*islice(views, scheduler.work)]:
            if isinstance(view, GroupView):
                self._take_members(view)
            else:
                del views[view]
                self._take_status(view)
            if scheduler.work <= 0:
                break
        if views:
            self.timer.wake()
        for topic in self._unused.take_expired(self._context.now.instant):
            self._close(self.by_topic.pop(topic))
        self._closing.run()

    def _take_members(self, view: GroupView) -> None:
        index, scheduler = self.by_topic[view.topic], self._context.scheduler
        prefix = user_topic(view.topic.partition("/")[0], "")
        users = [view.changed.popitem()[0] for _ in range(min(len(view.changed), scheduler.work))]
        scheduler.work -= 1 + len(users)
        for user in users:
            if (person := index.people.get(user)) is not None:
                index.remove(person)
                self._unfollow(index, person)
        users = [user for user in users if user in view.members]
        for member in self._topics.list_users([Topic(prefix + user) for user in users]):
            if (person := self._people.get(member)) is None:
                is_loaded = self._topics.is_authoritative(member)
                person = Person(member, self._shown(member), is_loaded=is_loaded)
                self._people[member], member.is_indexed = person, True
            person.indexes.append(index)
            index.add(person, view.members[member.user])
        del self._topics.regrouped[view]
        if view.changed:
            self._topics.regrouped[view] = None  # After the changes of statuses.
        index.is_loaded |= not view.changed and self._topics.is_authoritative(view)
        self.changed[index] = None

    def _take_status(self, view: UserView) -> None:
        self._context.scheduler.work -= 1
        if (person := self._people.get(view)) is None:
            return
        shown, is_loaded = self._shown(view), self._topics.is_authoritative(view)
        if shown == person.shown and is_loaded == person.is_loaded:
            return
        self._context.scheduler.work -= len(person.indexes) // 4
        for index in person.indexes:
            index.leave(person)
        person.shown, person.is_loaded = shown, is_loaded
        for index in person.indexes:
            index.enter(person)
            self.changed[index] = None

    def _shown(self, view: UserView) -> Shown | None:
        if not view.rows[PRESENCE]:
            return None
        status = self._topics.reporter.status(view)
        return (status.status, status.text, status.emoji) if status.devices else None

    def _close(self, index: GroupIndex) -> None:
        view = index.view
        view.is_indexed, view.changed = False, {}
        self._topics.regrouped.pop(view, None)
        self._topics.unpin(view.topic)
        self._closing.add(index, index.people.values(), partial(self._unfollow, index))

    def _unfollow(self, index: GroupIndex, person: Person) -> int:
        view = person.view
        person.indexes.remove(index)
        view.lists -= 1
        if not person.indexes:
            del self._people[view]
            view.is_indexed = False
            self._topics.settle(view)
        return 1
