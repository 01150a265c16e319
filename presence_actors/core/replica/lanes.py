"""Decides when a webhook's request may start. The replicas of a worker share one `Lanes`.

A driver posts each webhook at once, so nothing that it says can become untrue in a queue. What
waits here is only a key. When its turn comes, its replica decides what to post, if anything.

* Each kind of webhook and each namespace has a *lane* with a few places for requests. So a handler
  that hangs for one tenant, or for statuses, holds up no others.
* A webhook that waits for its retry holds no place. Retries leave half of a lane to first attempts,
  and those with the fewest attempts go first. So a receiver that refuses some users delays no
  others.
* A lane in which nothing is accepted gets few retries. First attempts go on, since they are no more
  than the receiver gets while it is well.
* The receiver can pause all lanes, or say that it is gone for good.
"""

from __future__ import annotations

import enum
import heapq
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
    NOTIFICATION_SPAN_MS_MAX,
    NOTIFICATIONS_IN_FLIGHT_MAX,
    NOTIFICATIONS_PER_LANE_MAX,
)
from presence_actors.core.shared.lease import LeaseTable

__all__ = ["Kind", "Lanes", "Waiter"]

#: The turns of one event. Many in a row may find that there is nothing to post.
_STEP: Final = 200


class Kind(enum.IntEnum):
    """What a webhook reports."""

    STATUS = enum.auto()
    TRIGGER = enum.auto()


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


@dataclass(slots=True)
class _Lane:
    #: The requests that are under way, and how many of them are retries.
    under_way: int = 0
    retrying: int = 0
    #: The first attempts in their order, and a heap of the retries with their earlier attempts.
    line: OrderedDict[Waiter, None] = field(default_factory=OrderedDict)
    retries: list[tuple[int, Waiter]] = field(default_factory=list)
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
        #: The end of a pause that the receiver has requested.
        self._paused_until = Instant(0)
        #: The answer with which the receiver has said that it is gone for good.
        self.why_gone: str | None = None

    # For a replica.

    def claim(self, waiter: Waiter, now: Instant) -> bool:
        """Return whether a first attempt may start now. Otherwise it gets a turn later."""
        name = waiter.lane
        lane = self._lanes.get(name)
        is_open = now >= self._paused_until and self.why_gone is None
        if is_open and (lane is None or self._has_place(lane)):
            return True
        self._lane(name).line[waiter] = None
        if not is_open:
            self._due.renew(name, self._paused_until)
        return False

    def queue_retry(self, waiter: Waiter, attempts: int, now: Instant) -> None:
        """Give a webhook whose backoff is over a turn."""
        heapq.heappush(self._lane(waiter.lane).retries, (attempts, waiter))
        self._due.renew(waiter.lane, now)

    def withdraw(self, waiter: Waiter) -> None:
        """Take a first attempt out of its line, if it is there."""
        if (lane := self._lanes.get(waiter.lane)) is not None:
            lane.line.pop(waiter, None)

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
        """Free the place of a request, and record what the receiver asks for."""
        if answer.is_gone:
            self.why_gone = answer.reason
        if answer.retry_after_ms:
            span_ms = min(answer.retry_after_ms, NOTIFICATION_SPAN_MS_MAX)
            self._paused_until = max(self._paused_until, Instant(now + span_ms))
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
        """Return when somebody in the lane has a turn, unless that needs an answer.

        If the receiver is gone, only retries get one, in which their replicas abandon them.
        """
        due = 0 if lane.line and self.why_gone is None else self._retry_at(lane)
        if due is None or not self._has_place(lane):
            return None
        return Instant(max(due, self._paused_until))

    def _take_next(self, lane: _Lane, now: Instant) -> Waiter | None:
        """Remove and return the waiter whose turn it is, if any."""
        if (due := self._next_turn(lane)) is None or now < due:
            return None
        retry_at = self._retry_at(lane)
        has_firsts = bool(lane.line) and self.why_gone is None
        may_retry = retry_at is not None and retry_at <= now
        if may_retry and (2 * lane.retrying < lane.under_way or not has_firsts):
            return heapq.heappop(lane.retries)[1]
        return lane.line.popitem(last=False)[0]
