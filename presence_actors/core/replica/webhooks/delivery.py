"""Tracks webhooks until their receiver has accepted them: the limits, the retries, and the dead.

It knows a webhook only by a key, and by the id of its last attempt. The owner of a key builds each
attempt anew, so that a retry says what is true by then.

* A failed attempt is retried with backoff. After `NOTIFICATION_SPAN_MS_MAX` the webhook is dead,
  and is kept for operators to inspect.
* One that waits for its retry holds no place, so a receiver that refuses some users or tenants
  delays no others. For the same reason, retries leave half of the places to first attempts, and
  those with the fewest attempts go first.
* A receiver that accepts nothing gets few retries. First attempts go on, since they are no more
  than it gets while it is well.
* The receiver can pause all attempts, or say that it is gone for good.
"""

from __future__ import annotations

import enum
import heapq
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from presence_actors.core.events import NoticeAnswered
from presence_actors.core.instants import Instant
from presence_actors.core.limits import (
    DEAD_NOTIFICATIONS_MAX,
    NOTIFICATION_ANSWER_MS_MAX,
    NOTIFICATION_PROBE_MS,
    NOTIFICATION_RETRIES_IN_A_ROW_MAX,
    NOTIFICATION_RETRY_MS_MAX,
    NOTIFICATION_RETRY_MS_MIN,
    NOTIFICATION_SPAN_MS_MAX,
    NOTIFICATIONS_IN_FLIGHT_MAX,
)
from presence_actors.core.shared.lease import LeaseTable

__all__ = ["Deliveries", "Delivery", "Stage"]

K = TypeVar("K", bound=tuple[object, ...])
P = TypeVar("P")

#: Enough to reach the longest backoff.
_DOUBLINGS_MAX: Final = NOTIFICATION_RETRY_MS_MAX.bit_length()
#: A webhook that fails for less than this is no trouble yet.
_FAILING_MS_MIN: Final = 5_000
#: The retries of one tick.
_STEP: Final = 50


class Stage(enum.Enum):
    """How far a delivery has come."""

    SENT = enum.auto()
    BACKING_OFF = enum.auto()
    #: Its backoff is over, and it waits for its turn.
    QUEUED = enum.auto()
    #: Its owner must `send` it again, or `drop` it.
    DUE = enum.auto()
    #: The receiver has accepted it, or it has failed for so long that it counts as delivered.
    DONE = enum.auto()
    #: The receiver is gone. A later incarnation may have one that works.
    ABANDONED = enum.auto()


@dataclass(slots=True)
class Delivery(Generic[K, P]):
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


class Deliveries(Generic[K, P]):
    """The webhooks of one replica that are in flight or wait for a retry, at most one per key."""

    def __init__(self) -> None:
        self._by_key: dict[K, Delivery[K, P]] = {}
        self._by_id: dict[str, Delivery[K, P]] = {}
        self._in_flight: set[K] = set()
        #: A heap of the attempts and the key of each queued delivery. Other items are stale.
        self._queue: list[tuple[int, K]] = []
        #: The retries since the last acceptance, and when the last was made.
        self._retries, self._retried_at = 0, Instant(0)
        #: When each delivery ends its backoff or times out.
        self._timers: LeaseTable[K] = LeaseTable()
        #: The end of a pause that the receiver requested.
        self._paused_until = Instant(0)
        #: The answer with which the receiver has said that it is gone for good.
        self._why_gone: str | None = None
        self.dead: deque[Delivery[K, P]] = deque(maxlen=DEAD_NOTIFICATIONS_MAX)
        self.accepted = self.failed = self.dead_total = 0

    def __iter__(self) -> Iterator[K]:
        return iter(self._by_key)

    def get(self, key: K) -> Delivery[K, P] | None:
        """Return the delivery that has a key, if any."""
        return self._by_key.get(key)

    @property
    def is_receiver_gone(self) -> bool:
        """Whether nothing more may be sent."""
        return self._why_gone is not None

    def room(self, now: Instant) -> int:
        """Return how many further deliveries may begin now."""
        is_open = now >= self._paused_until and not self.is_receiver_gone
        return NOTIFICATIONS_IN_FLIGHT_MAX - len(self._in_flight) if is_open else 0

    def failure(self, now: Instant) -> str | None:
        """Return for operators why webhooks keep failing, if they do."""
        old = (one for one in self._by_key.values() if now - one.began >= _FAILING_MS_MIN)
        return self._why_gone or next(filter(None, (one.failure for one in old)), None)

    def deadline(self) -> Instant | None:
        """Return when `take_due` may next have something."""
        due = (self._timers.deadline(), self._next_turn())
        return min((at for at in due if at is not None), default=None)

    def _next_turn(self) -> Instant | None:
        """Return when the next queued delivery may be retried, unless that needs an answer."""
        if not self._queue or 2 * len(self._in_flight) >= NOTIFICATIONS_IN_FLIGHT_MAX:
            return None
        is_down = self._retries >= NOTIFICATION_RETRIES_IN_A_ROW_MAX
        return Instant(max(self._paused_until, self._retried_at + is_down * NOTIFICATION_PROBE_MS))

    def send(self, key: K, payload: P, sent_id: str, now: Instant) -> None:
        """Record an attempt: a first one if there is `room`, or a retry that is due."""
        delivery = self._by_key.setdefault(key, Delivery(key, payload, now))
        if delivery.attempts:
            del self._by_id[delivery.sent_id]
            self._retries, self._retried_at = self._retries + 1, now
        delivery.payload, delivery.sent_id, delivery.stage = payload, sent_id, Stage.SENT
        self._by_id[sent_id] = delivery
        self._in_flight.add(key)
        delivery.attempts += 1
        self._timers.renew(key, Instant(now + NOTIFICATION_ANSWER_MS_MAX))

    def drop(self, key: K) -> None:
        """End a delivery that is no longer wanted, if there is one."""
        if (delivery := self._by_key.pop(key, None)) is not None:
            del self._by_id[delivery.sent_id]
        self._in_flight.discard(key)
        self._timers.release(key)

    def erase(self, key: K) -> None:
        """Like `drop`, and leave no trace of the key among the dead."""
        self.drop(key)
        self.dead = deque((one for one in self.dead if one.key != key), maxlen=self.dead.maxlen)

    def note_answer(self, answer: NoticeAnswered, now: Instant) -> Delivery[K, P] | None:
        """Record a receiver's answer, and return its delivery in the new stage, if there is one."""
        if answer.is_gone:
            self._why_gone = answer.reason
        if answer.retry_after_ms:
            span_ms = min(answer.retry_after_ms, NOTIFICATION_SPAN_MS_MAX)
            self._paused_until = max(self._paused_until, Instant(now + span_ms))
        delivery = self._by_id.get(answer.id)
        self._retries = 0 if answer.taken else self._retries
        if delivery is not None and answer.taken:
            # A late acceptance counts, because the receiver may be slow or busy.
            self.accepted += 1
            self._end(delivery, Stage.DONE)
        elif delivery is not None and delivery.stage is Stage.SENT:
            self._fail(delivery, answer.reason, now)
        return delivery

    def take_due(self, now: Instant) -> Iterator[Delivery[K, P]]:
        """Yield the deliveries that have timed out or finished a backoff, in their new stages."""
        for key in self._timers.take_expired(now):
            delivery = self._by_key[key]
            if delivery.stage is Stage.SENT:
                self._fail(delivery, "no answer", now)
                yield delivery
            elif now < self._paused_until:
                self._back_off(delivery, now)
            else:
                delivery.stage = Stage.QUEUED
                heapq.heappush(self._queue, (delivery.attempts, key))
        for _ in range(_STEP if self._queue else 0):
            if (turn := self._next_turn()) is None or now < turn:
                return
            queued = self._by_key.get(heapq.heappop(self._queue)[1])
            if queued is not None and queued.stage is Stage.QUEUED:
                queued.stage = Stage.DUE
                if self.is_receiver_gone:
                    self._end(queued, Stage.ABANDONED)
                yield queued

    def _fail(self, delivery: Delivery[K, P], reason: str, now: Instant) -> None:
        self.failed += 1
        delivery.failure = reason
        self._in_flight.discard(delivery.key)
        if now - delivery.began < NOTIFICATION_SPAN_MS_MAX and not self.is_receiver_gone:
            self._back_off(delivery, now)
            return
        self.dead_total += 1
        self.dead.append(delivery)
        self._end(delivery, Stage.ABANDONED if self.is_receiver_gone else Stage.DONE)

    def _back_off(self, delivery: Delivery[K, P], now: Instant) -> None:
        delivery.stage = Stage.BACKING_OFF
        doublings = min(delivery.attempts - 1, _DOUBLINGS_MAX)
        wait_ms = min(NOTIFICATION_RETRY_MS_MIN << doublings, NOTIFICATION_RETRY_MS_MAX)
        # The jitter derives from the id, so that runs are deterministic.
        wait_ms += wait_ms * int(delivery.sent_id[:2], 16) // 1_024
        self._timers.renew(delivery.key, Instant(max(now, self._paused_until) + wait_ms))

    def _end(self, delivery: Delivery[K, P], stage: Stage) -> None:
        delivery.stage = stage
        self.drop(delivery.key)
