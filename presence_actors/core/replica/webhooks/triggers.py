"""Posts one webhook for each trigger whose user has certainly been gone for its `after`.

Every synced replica follows the armed triggers of its shard, so that any can take over. Each goes
through these steps, and any change of her rows in that topic puts it back to the first:

1. It *counts* `after`, on the monotonic clock. If she is there at the end, it rests.
2. It is *ripe*, until she has had her chance to return (`core.shared.returns`). If she was not
   seen to leave, she may have been joining at a gateway that is found dead, so she gets as long as
   its clients. A gateway without her own shard writes her to no room, so she is awaited then too.
3. The sender posts it. Each retry checks again, and the acceptance ends the trigger.
"""

from __future__ import annotations

import hashlib
import heapq
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import asdict

from crdt import Key, Row
from presence_actors.core.effects import NotifyGone
from presence_actors.core.events import ClusterChanged, NoticeAnswered
from presence_actors.core.ids import Topic, UserId, room_name, shown_topic
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.limits import (
    SCANNED_ROWS_MAX,
    TRIGGER_STUCK_MS,
    TRIGGERS_EXPLAINED_MAX,
)
from presence_actors.core.messages import Memory
from presence_actors.core.replica.context import Context
from presence_actors.core.replica.webhooks.absences import Absence, Absences, Target
from presence_actors.core.replica.webhooks.delivery import Deliveries, Delivery, Stage
from presence_actors.core.replica.webhooks.log_reader import LogReader
from presence_actors.core.replica.webhooks.user_rows import UserRows
from presence_actors.core.shared.end_requests import is_end_request
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.shared.placement import shard_of
from presence_actors.core.shared.returns import LONG_AGO, News
from presence_actors.core.shared.rules import ALL, Markers, is_on, is_trigger
from presence_actors.core.shared.triggers import (
    Outcome,
    TriggerValue,
    ended,
    home_of,
    names_in,
    trigger_in,
)
from presence_actors.core.triggers import (
    ExplainedTrigger,
    ListedTrigger,
    TriggerQuestion,
    TriggerSlice,
    Wait,
)
from presence_actors.core.values import INTENT_KEY
from presence_actors.core.views import DeadNotice, StuckTrigger, TriggersView

__all__ = ["Triggers"]

#: The triggers that one tick takes through each step. All shards of a worker share that tick.
_STEP: Final = 16
_RECORDS_STEP: Final = 200
_STUCK_NAMED: Final = 3


@dataclass(slots=True)
class _Armed:
    epoch: int
    value: TriggerValue
    target: Target
    #: When its count last began.
    since: Instant
    #: For a trigger without a room: whether its user was invisible then.
    is_hidden: bool = False

    @property
    def due(self) -> Instant:
        return Instant(self.since + self.value.after_ms)


class _Posted(NamedTuple):
    notify: NotifyGone
    epoch: int


class Triggers:
    """The armed triggers of one replica.

    Args:
        context: The replica's state.
        users: Reads a user's own topic.
        markers: The forgotten users.
        news: Returns what is known of the gateways. During any doubt, none counts as heard.
    """

    def __init__(
        self, context: Context, users: UserRows, markers: Markers, news: Callable[[], News]
    ) -> None:
        self._context = context
        self._users = users
        self._markers = markers
        self._news = news
        self._absences = Absences(context.store, users, markers)
        self._unread = LogReader(context.store.durable, step=_RECORDS_STEP)
        self._armed: dict[Key, _Armed] = {}
        #: The same, as {topic: {user or `ALL`: keys}}. No level is empty.
        self._by_target: dict[str, dict[str, dict[Key, None]]] = {}
        self._by_namespace: Counter[str] = Counter()
        #: A trigger is in at most one of these two, unless it rests or is being posted.
        self._counting: LeaseTable[Key] = LeaseTable()
        self._ripe: LeaseTable[Key] = LeaseTable()
        self.deliveries: Deliveries[Key, _Posted] = Deliveries()
        #: The other zones, each of which posts its own triggers.
        self._others: frozenset[str] = frozenset()
        self._is_sender = self._has_more = False
        self._unwritten: list[Row] = []

    # Changes.

    def note_all(self) -> None:
        """Find the stored triggers, after this replica has synced."""
        self._unread.begin()

    def note_cluster(self, event: ClusterChanged) -> None:
        """Set the other zones. The triggers of one that is retired become ours."""
        before, self._others = self._others, frozenset(event.zones)
        for key, one in self._armed.items() if before - self._others else ():
            if one.value.zone in before:
                self._counting.renew(key, one.due)

    def note_entries(self, rows: Iterable[Row]) -> None:
        """Count again after any change of her rows, even the tombstone of an unseen visit."""
        for row in rows if self._armed else ():
            users = self._by_target.get(shown_topic(row.key[0]))
            if users is not None and not is_end_request(row):
                self._absences.note(row)
                for key in (*users.get(row.key[1], ()), *users.get(ALL, ())):
                    self._count_again(key)

    def note_records(self, records: Iterable[Row]) -> None:
        """Take durable records that have changed, or were dropped."""
        for row in records:
            if is_trigger(row):
                self._follow(row.key)
                if self._markers.erases(row):
                    self.deliveries.erase(row.key)
            elif row.key[2] == INTENT_KEY:
                for key in self._by_target.get(row.key[0], {}).get(row.key[1], ()):
                    self._count_again(key)

    def note_answer(self, answer: NoticeAnswered) -> None:
        """Record a receiver's answer, if it is to one of our webhooks."""
        if (delivery := self.deliveries.note_answer(answer, self._context.now.instant)) is not None:
            self._note_stage(delivery, Outcome.ACCEPTED if answer.taken else Outcome.GIVEN_UP)

    def _follow(self, key: Key) -> None:
        """Bring a trigger in line with its record. Setting it again keeps its count."""
        context, one = self._context, self._armed.get(key)
        record = context.store.durable.get(key)
        value = trigger_in(record) if record is not None and is_on(record) else None
        if one is not None and (value is None or value.set_at != one.value.set_at):
            self._disarm(key)
        if record is None or value is None:
            return
        if one is not None and key in self._armed:
            one.epoch, one.value = record.epoch, value
            self._ripe.release(key)
            self._counting.renew(key, one.due)
        # An earlier release hands a trigger over to its user's shard, where every room seems empty.
        elif shard_of(home := home_of(key), shards=context.shards) == context.shard:
            self._armed[key] = _Armed(record.epoch, value, (home, key[1]), context.now.instant)
            self._by_target.setdefault(home, {}).setdefault(key[1], {})[key] = None
            self._by_namespace[_namespace_of(key)] += 1
            self._count_again(key)

    def _disarm(self, key: Key) -> None:
        home, user = self._armed.pop(key).target
        users, namespace = self._by_target[home], _namespace_of(key)
        del users[user][key]
        if not users[user]:
            del users[user]
        if not users:
            del self._by_target[home]
            self._absences.forget(home)
        self._by_namespace[namespace] -= 1
        if not self._by_namespace[namespace]:
            del self._by_namespace[namespace]
        self._counting.release(key)
        self._ripe.release(key)
        self.deliveries.drop(key)

    def _count_again(self, key: Key) -> None:
        one, now = self._armed[key], self._context.now
        was_hidden = one.is_hidden
        one.is_hidden = one.target[0] == key[0] and self._users.is_hidden(one.target, now.wall)
        if not (was_hidden and one.is_hidden):  # The time must not tell of hidden sessions.
            one.since = now.instant
        self._ripe.release(key)
        self._counting.renew(key, one.due)

    # Ticks.

    def deadline(self) -> Instant | None:
        """Return when the next count or retry is due. Idle rounds drive the ripe triggers."""
        if self._has_more or not self._unread.is_done:
            return self._context.now.instant
        due = (self._counting.deadline(), self.deliveries.deadline())
        return min((at for at in due if at is not None), default=None)

    def run_due(self, *, is_sender: bool) -> None:
        """Post the triggers that are due."""
        self._is_sender, self._has_more = is_sender, False
        if not self._unread.is_done:
            self.note_records(row for row in self._unread.take() if row.key not in self._armed)
        if not self._armed:
            return
        now = self._context.now.instant
        for key in self._counting.take_expired(now, at_most=_STEP):
            if self._armed[key].value.zone not in self._others and self._absence(key) is not None:
                self._ripe.renew(key, self._armed[key].due)
        for delivery in self.deliveries.take_due(now):
            if self._note_stage(delivery, Outcome.GIVEN_UP):
                self._retry(delivery.key)
        if is_sender and self._ripe:
            self._post_ripe()

    def take_records(self) -> list[Row]:
        """Remove and return the ended triggers that are waiting to be written."""
        records, self._unwritten = self._unwritten, []
        return records

    def _post_ripe(self) -> None:
        """Post them in the order of their times, up to the first that the whole zone holds up."""
        now, news = self._context.now.instant, self._news()
        for _ in range(_STEP):
            due = self._ripe.deadline()
            if due is None or not self.deliveries.room(now) or self._zone_wait(due, news):
                return
            for key in self._ripe.take_expired(due, at_most=1):
                absence = self._absence(key)
                if absence is None or self.deliveries.get(key) is not None:
                    continue  # It counts again after the next change, or after that delivery.
                if (until := max(self._own_waits(key, absence, news))) > news.heard_at:
                    self._ripe.renew(key, Instant(until))
                else:
                    self._post(key, absence)
        self._has_more = True

    def _retry(self, key: Key) -> None:
        absence = self._absence(key)
        if absence is not None and self._wait(key, absence, self._news()) is Wait.RECEIVER:
            self._post(key, absence)
        else:
            self.deliveries.drop(key)
            self._counting.renew(key, self._armed[key].due)

    def _post(self, key: Key, absence: Absence) -> None:
        one, context, (name, user, room) = self._armed[key], self._context, names_in(key)
        identity = "\x00".join((*key, str(one.epoch))).encode()
        notify = NotifyGone(
            shard=context.shard,
            id=hashlib.blake2b(identity, digest_size=16).hexdigest(),
            namespace=_namespace_of(key),
            trigger=name,
            user=user,
            room=room and room_name(room),
            reason=absence.reason,
            left_at=absence.left_at,
            at=WallMs((absence.left_at or one.value.set_at) + one.value.after_ms),
        )
        self.deliveries.send(key, _Posted(notify, one.epoch), notify.id, context.now.instant)
        context.effects.append(notify)

    def _note_stage(self, delivery: Delivery[Key, _Posted], outcome: Outcome) -> bool:
        """End the trigger of a finished delivery. Return whether a delivery is due for a retry."""
        key, (notify, epoch) = delivery.key, delivery.payload
        record = self._context.store.durable.get(key)
        if delivery.stage is Stage.DONE and record is not None and record.epoch == epoch:
            wall = self._context.now.wall
            self._unwritten.append(ended(record, outcome, wall, notify.reason, notify.left_at))
            self._disarm(key)
        elif delivery.stage is Stage.DONE:
            self._count_again(key)  # It was set again, perhaps by the handler.
        elif delivery.stage is Stage.ABANDONED:
            self._ripe.renew(key, self._armed[key].due)
        return delivery.stage is Stage.DUE

    # One trigger.

    def _absence(self, key: Key) -> Absence | None:
        """Return how her last leave went, or None if she is there or is being forgotten."""
        one = self._armed[key]
        if (self._markers.latest_of(key) or -1) >= one.epoch >> 1:
            return None
        if one.target[0] == key[0]:
            return self._absences.of_user(one.target, one.value.set_at, self._context.now.wall)
        return self._absences.in_room(one.target, one.value.set_at)

    def _zone_wait(self, due: Instant, news: News) -> Wait | None:
        """Return what holds up all triggers whose counts end at this time or later."""
        context = self._context
        if news.heard_at == LONG_AGO:
            return Wait.CONTACT
        is_whole = context.reach.memory is not Memory.LACKING
        if is_whole and context.returns.has_had_chance(due, 0, News(news.heard_at), context.now):
            return None
        return Wait.RETURNS

    def _own_waits(self, key: Key, absence: Absence, news: News) -> tuple[int, int]:
        """Return how long to wait for a join at a dead gateway, and for one that is withheld."""
        context = self._context
        dead_at = LONG_AGO if absence.is_traced else news.found_dead_at
        own = None if key[1] == ALL else shard_of(Topic(key[0]), shards=context.shards)
        return dead_at + context.knobs.lost_grace_ms, context.returns.withheld_until(own)

    def _wait(self, key: Key, absence: Absence | None, news: News) -> Wait:
        one = self._armed[key]
        if absence is None:
            return Wait.LEAVE
        if self._context.now.instant < one.due:
            return Wait.AFTER
        if wait := self._zone_wait(one.due, news):
            return wait
        dead_until, withheld_until = self._own_waits(key, absence, news)
        if max(dead_until, withheld_until) > news.heard_at:
            return Wait.RETURNS if dead_until > news.heard_at else Wait.SHARD
        is_ours = self._is_sender and one.value.zone not in self._others
        return Wait.RECEIVER if is_ours else Wait.SENDER

    # Questions.

    def count_of(self, key: Key) -> tuple[int, int]:
        """Return how many other triggers are armed with a key's target, and in its namespace."""
        alike = self._by_target.get(home_of(key), {}).get(key[1], ())
        own = key in self._armed
        return len(alike) - own, self._by_namespace.get(_namespace_of(key), 0) - own

    def scan(self, question: TriggerQuestion) -> TriggerSlice:
        """Return a slice of the armed triggers."""
        reach, after = self._context.reach, question.after or question.start
        if not (reach.ready and self._unread.is_done):
            return TriggerSlice(is_synced=False)
        wanted, start = (question.id, question.user, question.room), f"{question.namespace}/"
        keys: Iterable[Key] = (k for k in self._armed if k[1:] > after and k[0].startswith(start))
        if any(wanted):
            keys = (k for k in keys if all(map(_matches, wanted, names_in(k))))
        taken, news = heapq.nsmallest(SCANNED_ROWS_MAX, keys), self._news()
        return TriggerSlice(
            is_synced=True,
            triggers=[self._listed(key, news) for key in taken],
            next=taken[-1][1:] if len(taken) == SCANNED_ROWS_MAX else None,
            silences=reach.silences(),
        )

    def explain(self, own: Topic) -> Iterator[ExplainedTrigger]:
        """Yield the newest triggers of the user with this topic, also those that have ended."""
        records = [*filter(is_trigger, self._context.store.durable.topic_rows(own))]
        for row in heapq.nlargest(TRIGGERS_EXPLAINED_MAX + 1, records, key=lambda one: one.epoch):
            if self._markers.erases(row):
                continue
            if row.key in self._armed:
                yield ExplainedTrigger(**asdict(self._listed(row.key, self._news())))
            elif not is_on(row):
                value = trigger_in(row)
                listed = _listed(row.key, value, "", Absence(value.reason, value.left_at))
                yield ExplainedTrigger(
                    **asdict(listed), outcome=value.outcome, ended_at=value.ended_at
                )

    def _listed(self, key: Key, news: News) -> ListedTrigger:
        absence = self._absence(key)
        wait = self._wait(key, absence, news)
        return _listed(key, self._armed[key].value, wait, absence or Absence())

    def inspect(self) -> TriggersView:
        """Return a view for operators. Only the sender counts, so that the replicas add up."""
        if not self._is_sender:
            return TriggersView(fired=self.deliveries.accepted)
        due, now = dict.fromkeys([*self._ripe.keys(), *self.deliveries]), self._context.now
        stuck = [key for key in due if now.instant - self._armed[key].due >= TRIGGER_STUCK_MS]
        named = (self._listed(key, self._news()) for key in islice(stuck, _STUCK_NAMED))
        return TriggersView(
            fired=self.deliveries.accepted,
            armed=len(self._armed),
            due=len(due),
            stuck=len(stuck),
            named=[
                StuckTrigger(_namespace_of(key), one.id, one.waits_for)
                for key, one in zip(stuck, named, strict=False)
            ],
        )

    def dead(self) -> Iterator[DeadNotice]:
        """Yield the latest triggers whose webhooks were given up."""
        for delivery in self.deliveries.dead:
            notify = delivery.payload.notify
            yield DeadNotice(
                id=notify.id,
                namespace=notify.namespace,
                user=notify.user or UserId(""),
                status="gone",
                at=notify.at,
                reason=delivery.failure or "",
                trigger=notify.trigger,
            )


def _namespace_of(key: Key) -> str:
    return key[0].partition("/")[0]


def _matches(wanted: str | None, name: str | None) -> bool:
    return wanted in (None, name)


def _listed(key: Key, value: TriggerValue, wait: str, absence: Absence) -> ListedTrigger:
    name, user, room = names_in(key)
    return ListedTrigger(
        id=name,
        user=user,
        room=room and room_name(room),
        after_ms=value.after_ms,
        set_at=value.set_at,
        zone=value.zone,
        waits_for=wait,
        reason=absence.reason,
        left_at=absence.left_at,
    )
