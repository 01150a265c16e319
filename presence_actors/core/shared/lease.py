"""Tracks when leases expire, and when their expiry must wait.

A `LeaseTable` stores one expiry per key. Renewing is one dictionary write, because it happens on
every heartbeat. A heap stores *some* instant at or before each key's expiry, and is corrected
only when that instant is reached. The cost of sorting therefore depends on the number of keys and
their lease time, not on the number of heartbeats.
"""

import heapq
import sys
from collections.abc import Iterable, Sized
from operator import itemgetter
from typing import Protocol

from presence_actors.core.instants import Instant
from presence_actors.core.limits import BRIEF_STALL_MS

#: Fewer stale items are not worth rebuilding the heap.
_STALE_ITEMS = 64
_AT_ONCE = Instant(-sys.maxsize)
NEVER = Instant(sys.maxsize)


class _Table(Protocol):
    def deadline(self) -> Instant | None: ...
    def prune(self, until: Instant) -> None: ...


class Timer:
    """Says when a job is due: when it was woken for, or when a lease in its tables expires.

    While there are `waiters`, the job also runs on every tick, but causes none. A job that
    `expires` leases waits for the `StallGuard`.
    """

    __slots__ = ("at", "expires", "slices", "tables", "waiters", "woken")

    def __init__(
        self, *, waiters: Sized | None = None, expires: bool = False, slices: int = 1
    ) -> None:
        self.waiters, self.expires, self.slices = waiters, expires, slices
        self.tables: list[_Table] = []
        self.at = self.woken = NEVER

    def wake(self, at: Instant | None = _AT_ONCE) -> None:
        """Have the job run by this time, if any. Each run forgets the earlier calls."""
        if at is not None and at < self.woken:
            self.woken, self.at = at, min(at, self.at)

    def rearm(self) -> Instant:
        """Compute `at` anew, and return it."""
        self.at = self.woken
        for table in self.tables:
            if (at := table.deadline()) is not None and at < self.at:
                self.at = at
        return self.at


class LeaseTable[K: int | str | tuple[object, ...]]:
    """All live leases, by key. A `timer` is told of each expiry that may come first.

    >>> table: LeaseTable[str] = LeaseTable()
    >>> table.renew("alice", Instant(100))
    >>> table.renew("alice", Instant(200))
    >>> table.take_expired(Instant(150)), table.take_expired(Instant(200))
    ([], ['alice'])
    """

    __slots__ = ("_ends", "_heap", "_timer")

    def __init__(self, timer: Timer | None = None) -> None:
        self._timer = timer
        if timer is not None:
            timer.tables.append(self)
        #: {key: expiry}. All and only live leases.
        self._ends: dict[K, Instant] = {}
        #: At least one item per live key, at or before its expiry. Other items are stale.
        self._heap: list[tuple[Instant, K]] = []

    def __len__(self) -> int:
        return len(self._ends)

    def __contains__(self, key: K) -> bool:
        return key in self._ends

    def keys(self) -> list[K]:
        """Return the keys that have a lease."""
        return list(self._ends)

    def expiry_of(self, key: K) -> Instant | None:
        """Return when the lease of `key` expires, or None if it has none."""
        return self._ends.get(key)

    def latest(self) -> tuple[K, Instant]:
        """Return the key whose lease expires last, and when. The table must not be empty."""
        return max(self._ends.items(), key=itemgetter(1))

    def renew(self, key: K, until: Instant) -> None:
        """Grant a lease, or change its expiry."""
        previous = self._ends.get(key)
        self._ends[key] = until
        if previous is None or until < previous:
            heapq.heappush(self._heap, (until, key))
            if self._timer is not None and until < self._timer.at:
                self._timer.at = until

    def prolong(self, keys: Iterable[K], until: Instant) -> None:
        """Extend these keys' existing leases to `until`, which must not shorten any of them."""
        self._ends.update(dict.fromkeys(filter(self._ends.__contains__, keys), until))

    def release(self, key: K) -> None:
        """Remove a lease without reporting it as expired."""
        self._ends.pop(key, None)
        if len(self._heap) > 2 * len(self._ends) + _STALE_ITEMS:
            self._heap = [(end, key) for key, end in self._ends.items()]
            heapq.heapify(self._heap)

    def take_expired(self, now: Instant, *, at_most: int = sys.maxsize) -> list[K]:
        """Remove and return the keys of expired leases, earliest first.

        Leases beyond `at_most` stay in the table and remain due.
        """
        expired: list[K] = []
        # Fast path: usually nothing is due.
        if not self._heap or self._heap[0][0] > now:
            return expired
        while self._heap and self._heap[0][0] <= now and len(expired) < at_most:
            scheduled, key = heapq.heappop(self._heap)
            end = self._ends.get(key)
            if end is None:
                continue
            if end > scheduled:
                # Requeue even an expired lease, to keep the result in order of expiry.
                heapq.heappush(self._heap, (end, key))
            else:
                del self._ends[key]
                expired.append(key)
        return expired

    def prune(self, until: Instant) -> None:
        """Correct stale heap items up to `until`, so that they cause no early wake-up."""
        heap = self._heap
        while heap and heap[0][0] <= until:
            scheduled, key = heap[0]
            end = self._ends.get(key)
            if end is None:
                heapq.heappop(heap)
            elif end > scheduled:
                heapq.heapreplace(heap, (end, key))
            else:
                return

    def deadline(self) -> Instant | None:
        """Return an instant at or before the next expiry, or None if there is no lease."""
        heap = self._heap
        while heap and heap[0][1] not in self._ends:
            heapq.heappop(heap)
        return heap[0][0] if heap else None


class StallGuard:
    """Keeps a machine from expiring leases right after a stall.

    After a process was suspended or its event loop blocked, every lease looks expired while the
    heartbeats that would renew it are still unread. So a machine that runs `stall_ms` late expires
    nothing for `span_ms`. It still handles input and sends.

    >>> guard = StallGuard(Instant(0), stall_ms=1_000, span_ms=500)
    >>> guard.note(due=Instant(100), now=Instant(1_100))
    >>> guard.is_active(Instant(1_599)), guard.is_active(Instant(1_600))
    (True, False)
    """

    __slots__ = ("_ran_at", "_slept_ms", "_span_ms", "_stall_ms", "stalled_at", "until")

    def __init__(self, now: Instant, *, stall_ms: int, span_ms: int) -> None:
        self._stall_ms = stall_ms
        self._span_ms = span_ms
        #: Nothing expires before this instant.
        self.until = now
        #: When the machine last ran, and when it last ran before the latest stall.
        self._ran_at = self.stalled_at = now
        #: The length of that stall. A row of stalls with input between them does not add up.
        self._slept_ms = 0

    def note(self, *, due: Instant | None, now: Instant) -> None:
        """Record that the machine runs at `now` and was scheduled for `due`."""
        if due is not None and now - due >= self._stall_ms:
            # A machine stays late for each input until its next tick, which is still one stall.
            self.stalled_at = self.stalled_at if self.is_active(now) else self._ran_at
            if now - self._ran_at >= self._stall_ms or not self.is_active(now):
                self._slept_ms = now - self._ran_at
            self.until = Instant(now + self._span_ms)
        self._ran_at = now

    def unread_since(self, now: Instant) -> Instant:
        """Return the earliest time at which input that is read now can have arrived."""
        return self.stalled_at if self.is_active(now) else now

    def input_age_ms(self, now: Instant) -> int:
        """Return how long input that is read now may have waited, beyond `BRIEF_STALL_MS`."""
        return max(0, self._slept_ms - BRIEF_STALL_MS) if now < self.until else 0

    def is_waking(self, now: Instant, *, after_ms: int) -> bool:
        """Return whether a stall of at least `after_ms` has ended within twice the span."""
        woke_at = self.until - self._span_ms
        return woke_at - self.stalled_at >= after_ms and now < woke_at + 2 * self._span_ms

    def last_stall(self, now: Instant) -> tuple[int, int] | None:
        """Return the begin and the end of a stall that has just ended."""
        is_fresh = self.is_waking(now, after_ms=1)
        return (self.stalled_at, self.until - self._span_ms) if is_fresh else None

    def is_active(self, now: Instant) -> bool:
        """Return whether expiry is suspended."""
        return now < self.until
