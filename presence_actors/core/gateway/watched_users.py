"""Counts the different users that each user watches in a day, to stop the scraping of statuses."""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Iterable
from functools import partial
from typing import Final, NamedTuple
from zlib import crc32

from presence_actors.core.instants import Instant
from presence_actors.core.limits import WATCH_HISTORY_BYTES_MAX

__all__ = ["DAY_MS", "WatchedUsers"]

DAY_MS: Final = 24 * 3_600_000
_HASH_BYTES: Final = 4
_STEPS_PER_SEARCH: Final = 10
#: The approximate memory of a watcher beside its hashes.
_WATCHER_BYTES: Final = 400


class _Day(NamedTuple):
    ends: Instant
    #: The sorted hashes of the watched users. A set of names would take twenty times the memory.
    #: A scraper cannot choose the names of its targets, so a checksum is hash enough.
    hashes: array[int]


class WatchedUsers:
    """Limits each watcher to a number of different users. A watcher's day starts with its first.

    >>> watched = WatchedUsers(2)
    >>> [watched.wait_ms("eve", names, Instant(0)) for names in (["a", "b"], ["c"], ["b"])]
    [0, 86400000, 0]

    Args:
        per_day: The limit.
        day_ms: The length of a day.
        bytes_max: The memory for all watchers. Beyond: the oldest day ends early.
    """

    def __init__(
        self, per_day: int, *, day_ms: int = DAY_MS, bytes_max: int = WATCH_HISTORY_BYTES_MAX
    ) -> None:
        self._per_day = per_day
        self._day_ms = day_ms
        self._bytes_max = bytes_max
        #: The running day of each watcher, oldest first.
        self._days: OrderedDict[str, _Day] = OrderedDict()
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._days)

    def wait_ms(self, watcher: str, users: Iterable[str], now: Instant) -> int:
        """Count all these users and return 0, or count none and return the rest of the day."""
        while self._days and next(iter(self._days.values())).ends <= now:
            self._drop_oldest()
        day = self._days.get(watcher) or _Day(Instant(now + self._day_ms), array("I"))
        hashes = day.hashes
        fresh = set(map(crc32, map(str.encode, users)))
        # One pass in C is faster than a search for each name, unless the names are few.
        is_bulk = _STEPS_PER_SEARCH * len(fresh) > len(hashes)
        fresh.difference_update(
            hashes if is_bulk else [*filter(partial(_contains, hashes), sorted(fresh))]
        )
        if len(hashes) + len(fresh) > self._per_day:
            return day.ends - now
        if fresh and watcher not in self._days:
            self._days[watcher] = day
            self._bytes += _WATCHER_BYTES
        if is_bulk:
            hashes[:] = array("I", sorted(fresh.union(hashes)))
        else:
            for one in sorted(fresh):
                hashes.insert(bisect_left(hashes, one), one)
        self._bytes += _HASH_BYTES * len(fresh)
        while self._bytes > self._bytes_max:
            self._drop_oldest()
        return 0

    def _drop_oldest(self) -> None:
        _, day = self._days.popitem(last=False)
        self._bytes -= _WATCHER_BYTES + _HASH_BYTES * len(day.hashes)


def _contains(hashes: array[int], one: int) -> bool:
    index = bisect_left(hashes, one)
    return index < len(hashes) and hashes[index] == one
