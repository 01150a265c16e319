"""Tracks webhooks until their receiver has accepted them: the stages and the retries.

It knows a webhook only by a key, and by the id of its last attempt. The owner of a key builds each
attempt in the moment in which `lanes` has a place for it, so that it says what is true by then.

A failed attempt is retried with backoff, whatever the answer and for however long. A key has only
one delivery, so their number is bounded by that of the users and triggers.
"""

import enum
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain
from typing import Final

from presence_actors.core.effects import Notify, NotifyGone
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.ids import ShardId
from presence_actors.core.instants import Instant
from presence_actors.core.limits import (
    NOTIFICATION_ANSWER_MS_MAX,
    NOTIFICATION_RETRY_MS_MAX,
    NOTIFICATION_RETRY_MS_MIN,
)
from presence_actors.core.replica.webhooks.lanes import Kind, Lanes, Waiter
from presence_actors.core.shared.lease import LeaseTable

#: Enough to reach the longest backoff.
_DOUBLINGS_MAX: Final = NOTIFICATION_RETRY_MS_MAX.bit_length()
#: A webhook that fails for less than this is no trouble yet.
_FAILING_MS_MIN: Final = 5_000


class Stage(enum.Enum):
    """How far a delivery has come."""

    SENT = enum.auto()
    BACKING_OFF = enum.auto()
    #: Its backoff is over, and it waits for its turn.
    QUEUED = enum.auto()
    #: Its owner must `send` it again, or `drop` it.
    DUE = enum.auto()
    #: The receiver has accepted it.
    DONE = enum.auto()


@dataclass(slots=True)
class Delivery[K: tuple[str, ...], P]:
    """One webhook, with whatever its owner needs to build the next attempt."""

    key: K
    payload: P
    began: Instant
    #: The id of the last attempt, in hexadecimal.
    sent_id: str = ""
    attempts: int = 0
    stage: Stage = Stage.SENT
    #: Why the last failed attempt failed.
    failure: str | None = None


class Deliveries[K: tuple[str, ...], P]:
    """One replica's webhooks of one kind that are under way or wait, at most one per key."""

    def __init__(self, lanes: Lanes, shard: ShardId, kind: Kind) -> None:
        self._lanes, self._shard, self._kind = lanes, shard, kind
        #: The keys that wait for the turn of a first attempt.
        self._in_line: dict[K, None] = {}
        self._by_key: dict[K, Delivery[K, P]] = {}
        self._by_id: dict[str, Delivery[K, P]] = {}
        #: When each delivery ends its backoff or times out.
        self._timers: LeaseTable[K] = LeaseTable()
        self.accepted = self.failed = 0

    def __iter__(self) -> Iterator[K]:
        return chain(self._by_key, self._in_line)

    def get(self, key: K) -> Delivery[K, P] | None:
        """Return the delivery that has a key, if its first attempt has been made."""
        return self._by_key.get(key)

    def is_in_line(self, key: K) -> bool:
        """Return whether a key waits for the turn of a first attempt."""
        return key in self._in_line

    def failure(self, now: Instant) -> str | None:
        """Return for operators why webhooks keep failing, if they do."""
        old = (one for one in self._by_key.values() if now - one.began >= _FAILING_MS_MIN)
        return next(filter(None, (one.failure for one in old)), None)

    def deadline(self) -> Instant | None:
        """Return when `run_due` may next have something to do."""
        return self._timers.deadline()

    def claim(self, key: K) -> bool:
        """Return whether a first attempt may start now. Otherwise its owner gets a turn later."""
        if self._lanes.claim(self._waiter(key)):
            return True
        self._in_line[key] = None
        return False

    def take_turn(self, key: K) -> Delivery[K, P] | None:
        """Return the delivery whose retry has its turn. For a first attempt, return None."""
        self._leave_line(key)
        delivery = self._by_key.get(key)
        if delivery is None or delivery.stage is not Stage.QUEUED:
            return None
        delivery.stage = Stage.DUE
        return delivery

    def send(self, key: K, payload: P, notify: Notify | NotifyGone, now: Instant) -> None:
        """Post a first attempt that has claimed a place, or a retry that is due."""
        self._leave_line(key)
        delivery = self._by_key.setdefault(key, Delivery(key, payload, now))
        self._lanes.start(self._waiter(key), notify, now, is_retry=delivery.attempts > 0)
        self._by_id.pop(delivery.sent_id, None)
        delivery.payload, delivery.sent_id, delivery.stage = payload, notify.id, Stage.SENT
        self._by_id[notify.id] = delivery
        delivery.attempts += 1
        self._timers.renew(key, Instant(now + NOTIFICATION_ANSWER_MS_MAX))

    def drop(self, key: K) -> None:
        """End a delivery that is no longer wanted, if there is one."""
        self._leave_line(key)
        if (delivery := self._by_key.pop(key, None)) is not None:
            del self._by_id[delivery.sent_id]
            self._timers.release(key)
            self._lanes.withdraw(self._waiter(key))

    def note_answer(self, answer: NoticeAnswered, now: Instant) -> Delivery[K, P] | None:
        """Record a receiver's answer, and return its delivery in the new stage, if there is one."""
        delivery = self._by_id.get(answer.id)
        if delivery is not None and answer.taken:
            # A late acceptance counts, because the receiver may be slow or busy.
            self.accepted += 1
            delivery.stage = Stage.DONE
            self.drop(delivery.key)
        elif delivery is not None and delivery.stage is Stage.SENT:
            self._fail(delivery, answer.reason, now, asked_ms=answer.retry_after_ms)
        return delivery

    def run_due(self, now: Instant) -> None:
        """Fail the deliveries that have timed out, and queue those whose backoff is over."""
        for key in self._timers.take_expired(now):
            delivery = self._by_key[key]
            if delivery.stage is Stage.SENT:
                self._fail(delivery, "no answer", now)
            else:
                delivery.stage = Stage.QUEUED
                self._lanes.queue_retry(self._waiter(key), delivery.attempts, now)

    def _waiter(self, key: K) -> Waiter:
        return Waiter(self._shard, self._kind, key)

    def _leave_line(self, key: K) -> None:
        if key in self._in_line:
            del self._in_line[key]
            self._lanes.withdraw(self._waiter(key))

    def _fail(
        self, delivery: Delivery[K, P], reason: str, now: Instant, *, asked_ms: int = 0
    ) -> None:
        self.failed += 1
        delivery.failure, delivery.stage = reason, Stage.BACKING_OFF
        backoff_ms = NOTIFICATION_RETRY_MS_MIN << min(delivery.attempts - 1, _DOUBLINGS_MAX)
        wait_ms = min(max(backoff_ms, asked_ms), NOTIFICATION_RETRY_MS_MAX)
        # The jitter derives from the id, so that runs are deterministic.
        wait_ms += wait_ms * int(delivery.sent_id[:2], 16) // 1_024
        self._timers.renew(delivery.key, Instant(now + wait_ms))
