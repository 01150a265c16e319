"""Users who chose to be invisible, as one gateway knows them.

The replica of each shard tells every attached gateway of these choices, whatever the gateway
watches. Only its holder ends an entry, and a holder that is dead or behind a cut does not hear of
the choice. So rooms leave out the entries of hidden users, whoever holds them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from crdt import Row
from presence_actors.core.gateway.topic_view import TopicView
from presence_actors.core.ids import Namespace, Topic, UserId, user_topic
from presence_actors.core.instants import Instant, Now, WallClock
from presence_actors.core.messages import DURABLE
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.shared.user_status import has_expiry, intent_expiry, intent_of
from presence_actors.core.values import (
    FOR_ALL,
    IntentStatus,
)

__all__ = ["IntentExpiry", "InvisibleUsers"]

#: To find the entries of users, a gateway looks through all that it has. So there is a rest between
#: two searches.
_REST_MS: Final = 250


class InvisibleUsers:
    """The hidden users of each namespace."""

    __slots__ = ("_changed", "_choices", "_clock", "_ends", "_rests_until", "_users")

    def __init__(self) -> None:
        #: {user's topic: the newest choice}, of users who are or were invisible.
        self._choices: dict[str, Row] = {}
        self._users: dict[str, dict[str, None]] = {}
        #: Choices that end by themselves.
        self._ends: LeaseTable[str] = LeaseTable()
        self._clock = WallClock()
        #: {namespace: users who became hidden or visible since this was last asked for}.
        self._changed: dict[str, dict[str, None]] = {}
        self._rests_until = Instant(0)

    def of(self, namespace: str) -> Mapping[str, None]:
        """The hidden users of a namespace; the mapping changes with them."""
        return self._users.setdefault(namespace, {})

    def merge(self, row: Row, now: Now) -> None:
        """Takes in a durable record, if it is such a choice and newer than the known one."""
        known = self._choices.get(row.key[0])
        if row.holder == FOR_ALL and (known is None or known.order < row.order):
            self._choices[row.key[0]] = row
            self._judge(row, now)

    @property
    def intents(self) -> Iterable[Row]:
        """The newest choices of users who are or were invisible."""
        return self._choices.values()

    def deadline(self) -> Instant | None:
        """When the first choice ends by itself, or the next search is due."""
        ends = self._ends.deadline()
        if not self._changed:
            return ends
        return self._rests_until if ends is None else min(ends, self._rests_until)

    def take_changed(self, views: Mapping[Topic, TopicView], now: Now) -> Iterator[TopicView]:
        """Topics that have to show or leave out users who became visible or hidden.

        First the users' own, as when they come and go.
        """
        ended = self._ends.take_expired(now.instant)
        for topic in self._choices if self._clock.was_set(now) else ended:
            self._judge(self._choices[topic], now)
        if not self._changed or now.instant < self._rests_until:
            return
        self._rests_until = Instant(now.instant + _REST_MS)
        changed, self._changed = self._changed, {}
        for namespace, users in changed.items():
            own = (user_topic(Namespace(namespace), UserId(user)) for user in users)
            yield from (views[topic] for topic in own if topic in views)
            for view in views.values():
                is_room = view.user is None and view.topic.startswith(f"{namespace}/")
                if is_room and view.mark_users(users):
                    yield view

    def _judge(self, row: Row, now: Now) -> None:
        topic, user, _ = row.key
        namespace = topic.partition("/")[0]
        users = self._users.setdefault(namespace, {})
        intent = intent_of([row], now.wall)
        if intent.until is None:
            self._ends.release(topic)
        else:
            self._ends.renew(topic, Instant(now.instant + max(1, intent.until - now.wall)))
        hides = intent.status == IntentStatus.INVISIBLE
        if hides == (user in users):
            return
        if hides:
            users[user] = None
        else:
            del users[user]
        self._changed.setdefault(namespace, {})[user] = None


class IntentExpiry:
    """When to look again at watched users whose choice ends by itself."""

    __slots__ = ("_clock", "_ends")

    def __init__(self) -> None:
        self._ends: LeaseTable[Topic] = LeaseTable()
        self._clock = WallClock()

    def note(self, view: TopicView, now: Now) -> None:
        """If the choice that holds now ends by itself, the topic is due then.

        Note it at once: by the next tick the choice may be over, and its user would stay hidden.
        Note it again when it was due: ends belong to the wall clock, which may have been set back.
        """
        until = intent_expiry(view.rows[DURABLE].values(), now.wall)
        if until is not None:
            self._ends.renew(view.topic, Instant(now.instant + until - now.wall))

    def release(self, topic: Topic) -> None:
        """Nobody watches the topic any more."""
        self._ends.release(topic)

    def deadline(self) -> Instant | None:
        """When the first topic is due."""
        return self._ends.deadline()

    def take(self, views: Mapping[Topic, TopicView], now: Now) -> list[TopicView]:
        """Topics whose choice may just have ended, or holds again since the clock was set."""
        ended = [views[topic] for topic in self._ends.take_expired(now.instant)]
        if self._clock.was_set(now):
            ended = [view for view in views.values() if has_expiry(view.rows[DURABLE].values())]
        for view in ended:
            self.note(view, now)
        return ended
