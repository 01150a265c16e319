"""Posts one webhook for each trigger whose user is *back*: in its room, or using a device.

An entry that is in contact proves that, so unlike a leave it needs no wait, and no record of
progress. As with any webhook, each request is decided in the moment in which it starts: if she has
left again by then, the trigger waits for her next arrival. Its acceptance ends the trigger.

An invisible user is never back, except in a room in which she is an ordinary member.
"""

import hashlib
from collections import Counter
from collections.abc import Iterable
from itertools import islice
from typing import Final

from crdt import Key, Row
from presence_actors.core.effects import NotifyGone
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.ids import NodeId, room_name
from presence_actors.core.instants import Instant
from presence_actors.core.replica.context import Context
from presence_actors.core.replica.webhooks.absences import Absences, Target
from presence_actors.core.replica.webhooks.delivery import Deliveries, Stage
from presence_actors.core.replica.webhooks.lanes import Kind, Lanes
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.shared.rules import ALL, Markers, is_on
from presence_actors.core.shared.trigger_records import ended, home_of, names_in, trigger_in
from presence_actors.core.trigger_views import Outcome
from presence_actors.core.values import overdue_since

#: The triggers that one tick looks at.
_STEP: Final = 16
#: The end of a doubt or of a hiding may change no row, so such a trigger is looked at this often.
_RECHECK_MS: Final = 1_000


class Arrivals:
    """Follows one replica's triggers for arrivals, and posts them if it is the sender."""

    def __init__(self, context: Context, lanes: Lanes, markers: Markers) -> None:
        self._context = context
        self._markers = markers
        self._absences = Absences(context.store, markers)
        self.armed: dict[Key, Row] = {}
        self.by_namespace: Counter[str] = Counter()
        self.deliveries = Deliveries[Key, Row](lanes, context.shard, Kind.BACK)
        #: {topic: {user or `ALL`: the keys of the triggers}}. No level is empty.
        self._by_target: dict[str, dict[str, dict[Key, None]]] = {}
        #: The triggers that may be due. They gather until this replica is the sender.
        self._unchecked: dict[Key, None] = {}
        self._rechecks: LeaseTable[Key] = LeaseTable()
        self._others: frozenset[str] = frozenset()
        self._is_sender = False
        self._unwritten: list[Row] = []

    # Changes.

    def follow(self, key: Key) -> None:
        """Bring a trigger of this shard in line with its record."""
        record = self._context.store.durable.get(key)
        if record is None or not is_on(record):
            self._disarm(key)
            return
        self.by_namespace[_namespace_of(key)] += key not in self.armed
        self._by_target.setdefault(home_of(key), {}).setdefault(key[1], {})[key] = None
        self.armed[key], self._unchecked[key] = record, None

    def _disarm(self, key: Key) -> None:
        if self.armed.pop(key, None) is None:
            return
        self.by_namespace[namespace := _namespace_of(key)] -= 1
        if not self.by_namespace[namespace]:
            del self.by_namespace[namespace]
        users = self._by_target[topic := home_of(key)]
        del users[key[1]][key]
        if not users[key[1]]:
            del users[key[1]]
        if not users:
            del self._by_target[topic]
            self._absences.forget(topic)
        self._unchecked.pop(key, None)
        self._rechecks.release(key)
        self.deliveries.drop(key)

    def note_entries(self, rows: Iterable[Row]) -> None:
        """Take changed rows of the presence map."""
        for row in rows if self._by_target else ():
            if (users := self._by_target.get(row.key[0])) is None:
                continue
            self._absences.note(row)
            for user in (row.key[1], ALL) if row.live else ():
                self._unchecked.update(users.get(user, {}))

    def note_zones(self, others: frozenset[str]) -> None:
        """Set the other zones. The triggers of one that is retired become ours."""
        retired, self._others = self._others - others, others
        if retired:
            self._unchecked = dict.fromkeys(self.armed)

    def note_answer(self, answer: NoticeAnswered) -> None:
        """Record a receiver's answer, if it is to one of our webhooks."""
        now = self._context.now
        delivery = self.deliveries.note_answer(answer, now.instant)
        if delivery is None or delivery.stage is not Stage.DONE:
            return
        if self.armed[delivery.key].epoch == delivery.payload.epoch:
            self._unwritten.append(ended(delivery.payload, Outcome.ACCEPTED, now.wall))
            self._disarm(delivery.key)
        else:  # It was set again, perhaps by the handler.
            self._unchecked[delivery.key] = None

    # Ticks.

    def deadline(self) -> Instant | None:
        """Return when the next webhook may be due."""
        if not self.armed:
            return None
        if self._is_sender and self._unchecked:
            return self._context.now.instant
        due = (self._rechecks.deadline(), self.deliveries.deadline())
        return min((at for at in due if at is not None), default=None)

    def run_due(self, *, is_sender: bool) -> None:
        """Post the triggers whose users are back."""
        self._is_sender, now = is_sender, self._context.now.instant
        if not self.armed:
            return
        self.deliveries.run_due(now)
        self._unchecked.update(dict.fromkeys(self._rechecks.take_expired(now)))
        for key in [*islice(self._unchecked, _STEP)] if is_sender else ():
            del self._unchecked[key]
            is_under_way = self.deliveries.get(key) or self.deliveries.is_in_line(key)
            if not is_under_way and self._check(key) and self.deliveries.claim(key):
                self._post(key)

    def take_turn(self, key: Key) -> None:
        """Post a trigger for which there is a place now, if it is still true."""
        is_waiting = self.deliveries.is_in_line(key)
        if self.deliveries.take_turn(key) is None and not is_waiting:
            return
        if self._is_sender and self._check(key):
            self._post(key)
        else:
            self.deliveries.drop(key)
            self._unchecked[key] = None

    def take_records(self) -> list[Row]:
        """Remove and return the ended triggers that are waiting to be written."""
        records, self._unwritten = self._unwritten, []
        return records

    # One trigger.

    def count_alike(self, key: Key) -> int:
        """Return how many triggers are armed with the user and the room of a key."""
        return len(self._by_target.get(home_of(key), {}).get(key[1], ()))

    def is_there(self, key: Key) -> bool:
        """Return whether the user of a trigger is visibly back, by an entry that is in contact."""
        target, reach = _target_of(key), self._context.reach
        if self._absences.is_hidden(target, self._context.now.wall):
            return False
        return not self._markers.erases(self.armed[key]) and any(
            NodeId(row.origin) not in reach.origins
            and NodeId(row.holder) not in reach.holders
            and overdue_since(row.value) is None
            for row in self._absences.arrivals(target)
        )

    def _check(self, key: Key) -> bool:
        """Return whether a trigger is ours to post now. If time alone may tell, look again."""
        if trigger_in(self.armed[key]).zone in self._others:
            return False
        if self.is_there(key):
            return True
        if self._absences.arrivals(_target_of(key)):
            self._rechecks.renew(key, Instant(self._context.now.instant + _RECHECK_MS))
        return False

    def _post(self, key: Key) -> None:
        record, context, (name, user, room) = self.armed[key], self._context, names_in(key)
        identity = "\x00".join((*key, str(record.epoch))).encode()
        notify = NotifyGone(
            shard=context.shard,
            id=hashlib.blake2b(identity, digest_size=16).hexdigest(),
            namespace=_namespace_of(key),
            trigger=name,
            user=user,
            room=room and room_name(room),
            reason=None,
            left_at=None,
            at=context.now.wall,
            is_back=True,
        )
        self.deliveries.send(key, record, notify, context.now.instant)


def _target_of(key: Key) -> Target:
    return home_of(key), key[1]


def _namespace_of(key: Key) -> str:
    return key[0].partition("/")[0]
