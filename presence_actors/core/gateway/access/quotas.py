"""Limits what one user does at this gateway, over all connections and HTTP requests together.

The limits count per *account*, which is `NAMESPACE/USER`. App servers have no account. A token
that all visitors of an app share has one account for each address.
"""

from array import array
from bisect import bisect_left
from collections import Counter, OrderedDict
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple
from zlib import crc32

import msgspec

from presence_actors.config import AbuseLimits
from presence_actors.core.effects import LimitReached
from presence_actors.core.gateway.access.credentials import Credentials
from presence_actors.core.gateway.context import Context
from presence_actors.core.instants import Instant
from presence_actors.core.limits import REQUESTS_COOLDOWN_MS, WATCH_HISTORY_BYTES_MAX
from presence_actors.core.shared.rate_limits import FULL_RETRY_MS, MinuteQuota, OverLimit
from presence_actors.core.vocabulary import Err, ErrorCode, Identity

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
    """Limits the different users that each watcher sees in a day, to stop scraping.

    A watcher's day starts with its first user.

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
        if is_bulk and fresh:
            hashes[:] = array("I", sorted(fresh.union(hashes) if hashes else fresh))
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


#: A broadcast counts once more for each of these, so that its quota bounds the bytes too.
_BROADCAST_BYTES: Final = 10_000
#: Separates a user from an address. No user id contains a control character.
_AT: Final = "\n"
#: Ends the account of an ephemeral user.
_EPHEMERAL: Final = f"{_AT}ephemeral"


def account_of(identity: Identity | None, shared_at: str | None = None) -> str | None:
    """Return the account of a token, or None if no limits per user apply.

    Args:
        identity: The token's identity. An anonymous reader at a gateway without a key has no user.
        shared_at: For a shared token, the client's address; empty if no limits apply to that.
    """
    if identity is None or identity.scopes or not identity.user or shared_at == "":
        return None
    account = f"{identity.namespace}/{identity.user}"
    if shared_at is not None:
        return f"{account}{_AT}{shared_at}"
    return account + _EPHEMERAL if identity.ephemeral else account


class UserQuotas:
    """Decides whether an account is within its limits, and collects the refusals for the log.

    Each check counts the use and returns None, or returns the error for the client. The users
    that an ephemeral user has watched count for `horizon_ms` at most, in place of a day.
    """

    def __init__(self, context: Context, limits: AbuseLimits) -> None:
        self._context = context
        self._limits = limits
        #: The open connections and waiting queries of all and only the accounts that have any.
        self._open: Counter[str] = Counter()
        self._connects = MinuteQuota(limits.user_connects)
        self._requests = MinuteQuota(limits.user_requests)
        #: For connected accounts that exceeded that quota: the end of their latest rest.
        self._rests_until: dict[str, Instant] = {}
        self._reads = MinuteQuota(limits.user_reads)
        self._broadcasts = MinuteQuota(limits.user_broadcasts)
        self._watched = WatchedUsers(limits.user_watched or 0)
        self._watched_by_ephemeral = WatchedUsers(
            limits.user_watched or 0, day_ms=min(context.knobs.horizon_ms, DAY_MS)
        )
        #: The refusals since the last tick, by limit and user.
        self.refusals: Counter[tuple[str, str]] = Counter()

    def __len__(self) -> int:
        return len(self._open)

    def connect(self, account: str | None) -> Err | None:
        """Check a new connection."""
        if account is None:
            return None
        now = self._context.now.instant
        return self._check_open(account) or self._refusal(
            "user_connects", account, self._connects.wait_ms(account, now)
        )

    def read(self, account: str | None, count: int = 1) -> Err | None:
        """Check a query as `count` reads. It counts as a connection while it waits."""
        if account is None:
            return None
        now = self._context.now.instant
        return self._check_open(account) or self._refusal(
            "user_reads", account, self._reads.wait_ms(account, now, count=count)
        )

    def opened(self, account: str | None) -> None:
        """Count an open connection or a waiting query."""
        if account is not None:
            self._open[account] += 1

    def closed(self, account: str | None) -> None:
        """Stop counting a connection or a query."""
        if account is not None:
            self._open[account] -= 1
            if not self._open[account]:
                del self._open[account]
                self._rests_until.pop(account, None)

    def request(self, account: str | None, count: int = 1) -> Err | None:
        """Check a frame on a socket as `count` requests.

        After a refusal, all requests are refused for a while, so that their retries keep the order.
        """
        if account is None:
            return None
        now = self._context.now.instant
        wait_ms = self._rests_until.get(account, now) - now
        if wait_ms <= 0:
            wait_ms = self._requests.wait_ms(account, now, count=count)
            if not wait_ms:
                return None
            wait_ms = max(wait_ms, REQUESTS_COOLDOWN_MS)
            self._rests_until[account] = Instant(now + wait_ms)
        return self._refusal("user_requests", account, wait_ms)

    def command(self, account: str | None) -> Err | None:
        """Check a request over HTTP that shares the quota of those on a socket."""
        if account is None:
            return None
        now = self._context.now.instant
        return self._refusal("user_requests", account, self._requests.wait_ms(account, now))

    def broadcast(self, account: str | None, size: int) -> Err | None:
        """Check a broadcast of `size` bytes."""
        if account is None:
            return None
        now = self._context.now.instant
        wait_ms = self._broadcasts.wait_ms(account, now, count=1 + size // _BROADCAST_BYTES)
        return self._refusal("user_broadcasts", account, wait_ms)

    def watch(
        self, account: str | None, users: Sequence[str], credentials: Credentials | None
    ) -> Err | None:
        """Check a query of these users. Those whom the backend names in a permit do not count."""
        if account is None or not users or self._limits.user_watched is None:
            return None
        if credentials is not None and credentials.latest_permits():
            users = [user for user in users if not credentials.permits_for(f"user:{user}")]
        watched = self._watched_by_ephemeral if account.endswith(_EPHEMERAL) else self._watched
        now = self._context.now.instant
        return self._refusal("user_watched", account, watched.wait_ms(account, users, now))

    def subscribe(
        self, account: str | None, users: Sequence[str], credentials: Credentials
    ) -> Err | None:
        """Check a subscription to these users.

        The code is `too_many`. After `rate_limited`, a client would hold back all its requests.
        """
        err = self.watch(account, users, credentials)
        return None if err is None else msgspec.structs.replace(err, code=ErrorCode.TOO_MANY)

    def note_refusal(self, limit: str, identity: Identity) -> None:
        """Report that a connection has exceeded one of its own limits."""
        self.refusals[limit, f"{identity.namespace}/{identity.user}"] += 1

    def report_refusals(self) -> None:
        """Report the refusals since the last call."""
        self._context.effects.extend(
            LimitReached(*key, count) for key, count in self.refusals.items()
        )
        self.refusals.clear()

    def _check_open(self, account: str) -> Err | None:
        connections_max = self._limits.user_connections
        is_full = connections_max is not None and self._open[account] >= connections_max
        return self._refusal("user_connections", account, FULL_RETRY_MS if is_full else 0)

    def _refusal(self, limit: str, account: str, wait_ms: int) -> Err | None:
        if not wait_ms:
            return None
        self.refusals[limit, account.partition(_AT)[0]] += 1
        return OverLimit.of(self._limits, limit, wait_ms).err
