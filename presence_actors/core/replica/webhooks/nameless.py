"""Posts the triggers of forgotten users, which `records.erasure` has made *nameless*.

Her sessions are ended and her tokens revoked, so such a trigger waits neither for its `after` nor
for the end of a doubt. Like any other, it stays a record until its webhook is accepted.
"""

import hashlib
from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple

from crdt import Key, Row
from presence_actors.core.effects import NotifyGone
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.instants import Instant
from presence_actors.core.replica.context import Context
from presence_actors.core.replica.webhooks.delivery import Deliveries, Stage
from presence_actors.core.replica.webhooks.lanes import Kind, Lanes
from presence_actors.core.shared.rules import is_on
from presence_actors.core.shared.trigger_records import NamelessValue, ended, nameless_in
from presence_actors.core.trigger_views import Outcome
from presence_actors.core.values import LeaveReason

#: The triggers that one tick posts, or puts in line.
_STEP: Final = 16


class Nameless(NamedTuple):
    """An armed trigger of a forgotten user."""

    namespace: str
    value: NamelessValue
    #: When this replica has learnt of it.
    since: Instant
    record: Row


class NamelessTriggers:
    """Follows the nameless triggers of one replica, and posts them if it is the sender."""

    def __init__(self, context: Context, lanes: Lanes) -> None:
        self._context = context
        self.armed: dict[Key, Nameless] = {}
        self.deliveries = Deliveries[Key, Row](lanes, context.shard, Kind.NAMELESS)
        #: Those without a delivery, except the ones that are known to be another zone's to post.
        self._unsent: dict[Key, None] = {}
        self._others: frozenset[str] = frozenset()
        self._is_sender = False
        self._unwritten: list[Row] = []

    def follow(self, key: Key) -> None:
        """Bring a trigger in line with its record."""
        record, known = self._context.store.durable.get(key), self.armed.get(key)
        if record is not None and known is not None and record.epoch == known.record.epoch:
            return
        self._disarm(key)
        if record is not None and is_on(record):
            namespace, now = key[0].partition("/")[0], self._context.now.instant
            self.armed[key] = Nameless(namespace, nameless_in(record), now, record)
            self._unsent[key] = None

    def note_zones(self, others: frozenset[str]) -> None:
        """Set the other zones. The triggers of one that is retired become ours."""
        retired, self._others = self._others - others, others
        for key, one in self.armed.items() if retired else ():
            if one.value.zone in retired and self.deliveries.get(key) is None:
                self._unsent[key] = None

    def note_answer(self, answer: NoticeAnswered) -> None:
        """Record a receiver's answer, if it is to one of our webhooks."""
        now = self._context.now
        delivery = self.deliveries.note_answer(answer, now.instant)
        if delivery is not None and delivery.stage is Stage.DONE:
            self._unwritten.append(ended(delivery.payload, Outcome.ACCEPTED, now.wall))
            self._disarm(delivery.key)

    def deadline(self) -> Instant | None:
        """Return when the next webhook may be due."""
        has_more = self._is_sender and self._unsent
        return self._context.now.instant if has_more else self.deliveries.deadline()

    def run_due(self, *, is_sender: bool) -> None:
        """Post the triggers that wait."""
        self._is_sender, now = is_sender, self._context.now.instant
        if not self.armed:
            return
        self.deliveries.run_due(now)
        for key in [*islice(self._unsent, _STEP)] if is_sender else ():
            del self._unsent[key]
            if self.armed[key].value.zone not in self._others and self.deliveries.claim(key):
                self._post(key)

    def take_turn(self, key: Key) -> None:
        """Post a trigger for which there is a place now, if this is still the sender."""
        is_waiting = self.deliveries.is_in_line(key)
        if self.deliveries.take_turn(key) is None and not is_waiting:
            return
        if self._is_sender:
            self._post(key)
        else:
            self.deliveries.drop(key)
            self._unsent[key] = None

    def take_records(self) -> list[Row]:
        """Remove and return the ended triggers that are waiting to be written."""
        records, self._unwritten = self._unwritten, []
        return records

    def of_namespace(self, namespace: str) -> Iterator[NamelessValue]:
        """Yield the armed triggers of a namespace."""
        return (one.value for one in self.armed.values() if one.namespace == namespace)

    def _disarm(self, key: Key) -> None:
        self.armed.pop(key, None)
        self._unsent.pop(key, None)
        self.deliveries.drop(key)

    def _post(self, key: Key) -> None:
        namespace, value, _, record = self.armed[key]
        identity = "\x00".join((*key, str(record.epoch))).encode()
        notify = NotifyGone(
            shard=self._context.shard,
            id=hashlib.blake2b(identity, digest_size=16).hexdigest(),
            namespace=namespace,
            trigger=value.id,
            user=None,
            room=None,
            reason=LeaveReason.ERASED,
            left_at=None,
            at=value.set_at,
        )
        self.deliveries.send(key, record, notify, self._context.now.instant)
