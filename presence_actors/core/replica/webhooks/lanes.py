"""Decides when a webhook's request may start. The replicas of a worker share one `Lanes`.

A driver posts each webhook at once, so nothing that it says can become untrue in a queue. What
waits here is only a key. When its turn comes, its replica decides what to post, if anything.

* Each kind of webhook and each namespace has a *lane* with a few places for requests. So a handler
  that hangs for one tenant, or for statuses, holds up no others.
* A webhook that waits for its retry holds no place. Retries take turns with first attempts, and
  leave them half of a lane. So a receiver that refuses some users delays no others.
* Every second retry is one with the fewest attempts, so that a brief failure is soon made good. The
  others go in the order in which they fell due, so that no number of failing users starves one.
* A lane in which nothing is accepted gets few retries. First attempts go on, since they are no more
  than the receiver gets while it is well.
"""

import enum
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from presence_actors.core.effects import Notify, NotifyGone
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.ids import ShardId
from presence_actors.core.instants import Instant
from presence_actors.core.limits import (
    NOTIFICATION_ANSWER_MS_MAX,
    NOTIFICATION_PROBE_MS,
    NOTIFICATION_RETRIES_IN_A_ROW_MAX,
    NOTIFICATIONS_IN_FLIGHT_MAX,
    NOTIFICATIONS_PER_LANE_MAX,
)
from presence_actors.core.shared.lease import LeaseTable

#: The turns of one event. Many in a row may find that there is nothing to post.
_STEP: Final = 200
#: Retries after this many attempts or more rank alike.
_RANK_MAX: Final = 16


class Kind(enum.IntEnum):
    """What a webhook reports."""

    STATUS = enum.auto()
    TRIGGER = enum.auto()
    #: The trigger of a forgotten user.
    NAMELESS = enum.auto()
    #: A trigger that waits for an arrival.
    BACK = enum.auto()


_LaneName = tuple[Kind, str]


class Waiter(NamedTuple):
    """A user or a trigger that may need a webhook. Its key begins with a topic."""

    shard: ShardId
    kind: Kind
    key: tuple[str, ...]

    @property
    def lane(self) -> _LaneName:
        """Its kind and its namespace."""
        return self.kind, self.key[0].partition("/")[0]


class _Retries:
    """The webhooks of one lane whose backoff is over."""

    def __init__(self) -> None:
        #: {waiter: its rank}, and the waiters of each rank. All are in the order of their arrival.
        self._ranks: OrderedDict[Waiter, int] = OrderedDict()
        self._by_rank: dict[int, OrderedDict[Waiter, None]] = {}
        self._takes_oldest = True

    def __bool__(self) -> bool:
        return bool(self._ranks)

    def add(self, waiter: Waiter, attempts: int) -> None:
        self.discard(waiter)
        rank = self._ranks[waiter] = min(attempts, _RANK_MAX)
        self._by_rank.setdefault(rank, OrderedDict())[waiter] = None

    def discard(self, waiter: Waiter) -> None:
        if (rank := self._ranks.pop(waiter, None)) is not None:
            del self._by_rank[rank][waiter]
            if not self._by_rank[rank]:
                del self._by_rank[rank]

    def take(self) -> Waiter:
        self._takes_oldest = not self._takes_oldest
        waiters = self._ranks if self._takes_oldest else self._by_rank[min(self._by_rank)]
        self.discard(waiter := next(iter(waiters)))
        return waiter


@dataclass(slots=True)
class _Lane:
    #: The requests that are under way, and how many of them are retries.
    under_way: int = 0
    retrying: int = 0
    #: The first attempts in their order, the retries, and which of them had the last turn.
    line: OrderedDict[Waiter, None] = field(default_factory=OrderedDict)
    retries: _Retries = field(default_factory=_Retries)
    was_retry: bool = False
    #: The retries since the last acceptance, and when the last was made.
    in_a_row: int = 0
    retried_at: int = 0


class Lanes:
    """The requests of one worker that are under way, and the webhooks that wait for a place."""

    def __init__(self) -> None:
        self._lanes: dict[_LaneName, _Lane] = {}
        #: When to look at each lane again. One that waits for an answer is not listed.
        self._due: LeaseTable[_LaneName] = LeaseTable()
        #: {id: its lane, whether it is a retry, and its webhook}. A request keeps its place until
        #: it is answered or times out, even if its trigger is cancelled or its shard moves away.
        self._requests: dict[str, tuple[_LaneName, bool, Notify | NotifyGone]] = {}
        self._timeouts: LeaseTable[str] = LeaseTable()
        self._started: list[Notify | NotifyGone] = []

    # For a replica.

    def claim(self, waiter: Waiter) -> bool:
        """Return whether a first attempt may start now. Otherwise it gets a turn later."""
        lane = self._lanes.get(waiter.lane)
        if lane is None or self._has_place(lane):
            return True
        lane.line[waiter] = None
        return False

    def queue_retry(self, waiter: Waiter, attempts: int, now: Instant) -> None:
        """Give a webhook whose backoff is over a turn."""
        self._lane(waiter.lane).retries.add(waiter, attempts)
        self._due.renew(waiter.lane, now)

    def withdraw(self, waiter: Waiter) -> None:
        """Give a webhook no turn, if it waits for one."""
        if (lane := self._lanes.get(waiter.lane)) is not None:
            lane.line.pop(waiter, None)
            lane.retries.discard(waiter)

    def start(
        self, waiter: Waiter, notify: Notify | NotifyGone, now: Instant, *, is_retry: bool
    ) -> None:
        """Post a webhook, after a successful `claim` or in its turn."""
        self._end(notify.id, now)  # A repeat takes the place of its earlier request.
        lane = self._lane(name := waiter.lane)
        lane.under_way += 1
        if is_retry:
            lane.retrying += 1
            lane.in_a_row, lane.retried_at = lane.in_a_row + 1, now
        self._requests[notify.id] = name, is_retry, notify
        self._timeouts.renew(notify.id, Instant(now + NOTIFICATION_ANSWER_MS_MAX))
        self._started.append(notify)

    # For the worker.

    def answered_by(self, answer: NoticeAnswered) -> Notify | NotifyGone | None:
        """Return the webhook of an answer, if its request is still under way."""
        request = self._requests.get(answer.id)
        return None if request is None else request[2]

    def is_running_low(self, answer: NoticeAnswered) -> bool:
        """Return whether an answer leaves half of its lane free. Turns cost less in batches."""
        request = self._requests.get(answer.id)
        under_way = 0 if request is None else self._lanes[request[0]].under_way
        return 2 * (under_way - 1) <= NOTIFICATIONS_PER_LANE_MAX

    def note_answer(self, answer: NoticeAnswered, now: Instant) -> None:
        """Free the place of a request."""
        if (lane := self._end(answer.id, now)) is not None and answer.taken:
            lane.in_a_row = 0

    def deadline(self) -> Instant | None:
        """Return when the next turn may be due. The replicas' idle rounds drive the timeouts."""
        return self._due.deadline()

    def run_due(self, now: Instant, take_turn: Callable[[Waiter], None]) -> None:
        """Give the free places to those who wait."""
        if not self._lanes:
            return
        for request in self._timeouts.take_expired(now):
            self._end(request, now)
        turns = _STEP
        for name in self._due.take_expired(now, at_most=_STEP):
            lane = self._lane(name)
            while turns and (waiter := self._take_next(lane, now)) is not None:
                turns -= 1
                take_turn(waiter)
            if (due := self._next_turn(lane)) is not None:
                self._due.renew(name, max(due, now))
            elif not (lane.under_way or lane.line or lane.retries or lane.in_a_row):
                del self._lanes[name]

    def take_started(self) -> list[Notify | NotifyGone]:
        """Remove and return the webhooks to post."""
        started, self._started = self._started, []
        return started

    # One lane.

    def _lane(self, name: _LaneName) -> _Lane:
        if (lane := self._lanes.get(name)) is None:
            lane = self._lanes[name] = _Lane()
        return lane

    def _end(self, request: str, now: Instant) -> _Lane | None:
        """Free the place of a request, and return its lane if it had one."""
        if request not in self._requests:
            return None
        name, is_retry, _ = self._requests.pop(request)
        self._timeouts.release(request)
        self._due.renew(name, now)
        lane = self._lanes[name]
        lane.under_way -= 1
        lane.retrying -= is_retry
        return lane

    def _has_place(self, lane: _Lane) -> bool:
        is_crowded = len(self._requests) >= NOTIFICATIONS_IN_FLIGHT_MAX
        return lane.under_way < (1 if is_crowded else NOTIFICATIONS_PER_LANE_MAX)

    def _retry_at(self, lane: _Lane) -> int | None:
        """Return when the lane's next retry may start, unless that needs an answer."""
        if not lane.retries or 2 * lane.retrying >= NOTIFICATIONS_PER_LANE_MAX:
            return None
        is_down = lane.in_a_row >= NOTIFICATION_RETRIES_IN_A_ROW_MAX
        return lane.retried_at + is_down * NOTIFICATION_PROBE_MS

    def _next_turn(self, lane: _Lane) -> Instant | None:
        """Return when somebody in the lane has a turn, unless that needs an answer."""
        due = 0 if lane.line else self._retry_at(lane)
        return Instant(due) if due is not None and self._has_place(lane) else None

    def _take_next(self, lane: _Lane, now: Instant) -> Waiter | None:
        """Remove and return the waiter whose turn it is, if any."""
        if (due := self._next_turn(lane)) is None or now < due:
            return None
        retry_at = self._retry_at(lane)
        may_retry = retry_at is not None and retry_at <= now
        lane.was_retry = may_retry and not (lane.was_retry and lane.line)
        return lane.retries.take() if lane.was_retry else lane.line.popitem(last=False)[0]
