"""One connection, and the lease that its heartbeats renew."""

from __future__ import annotations

from itertools import filterfalse
from typing import Final, NamedTuple, cast

from crdt import VersionVector
from presence_actors.core.gateway.access.credentials import Credentials
from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.sessions.session import SessionKey
from presence_actors.core.gateway.topics.views import UserView, is_of_user
from presence_actors.core.ids import ConnectionId, Topic, user_topic
from presence_actors.core.instants import Instant, Now
from presence_actors.core.limits import DUE_AT_ONCE, REQUESTS_COOLDOWN_MS, REQUESTS_PER_SECOND_MAX
from presence_actors.core.shared.lease import LeaseTable, Timer
from presence_actors.core.shared.rate_limits import TokenBucket
from presence_actors.core.vocabulary import (
    Amend,
    ErrorCode,
    Identity,
    Intent,
    KeyRange,
    Ping,
    Pong,
    Set,
    Sub,
    Unsub,
)

__all__ = ["Connection", "Heartbeats", "Subscription"]

#: A browser may run the timers of a hidden page only this often.
_THROTTLED_MS: Final = 60_000


class Subscription(NamedTuple):
    """The options of a client's subscription to one topic."""

    #: Whether the client wants only counts.
    counts: bool
    #: The range of users, or None for all.
    keys: KeyRange | None


class FriendList:
    """The users that one connection watches. Each is in `queued` or in `views`."""

    __slots__ = ("owed", "queued", "views")

    def __init__(self) -> None:
        #: The users that wait for the list's turn, each with whether it was sent as `unknown`.
        self.queued: dict[Topic, bool] = {}
        #: A table by topic would be four times as large, and lists seldom change.
        self.views: list[UserView] = []
        #: Those of `views` whose first status is unsent, each with when it stops waiting to load.
        self.owed: dict[UserView, Instant] = {}


class Connection:
    """An authenticated client connection."""

    __slots__ = (
        "_intent_made",
        "_requests",
        "account",
        "bad_frames",
        "credentials",
        "friends",
        "held",
        "hello_at",
        "id",
        "is_first",
        "lease_ms",
        "listening",
        "rooms",
        "session",
        "supports_counts",
        "takes_doubt",
        "takes_lists",
        "takes_own",
    )

    def __init__(
        self,
        connection_id: ConnectionId,
        credentials: Credentials,
        *,
        lease_ms: int | None,
        supports_counts: bool = True,
        account: str | None = None,
    ) -> None:
        self.id = connection_id
        self.credentials = credentials
        #: The account in `UserQuotas`, if limits per user apply.
        self.account = account
        #: Whether the client's protocol has count frames.
        self.supports_counts = supports_counts
        #: How long the client may be silent. None for an event stream, which cannot send frames.
        self.lease_ms = lease_ms
        #: The key of the session, once the client has sent `hello`.
        self.session: SessionKey | None = None
        #: When the `hello` arrived.
        self.hello_at: Now | None = None
        #: Whether the session began on this connection, so that it has no entry to restate.
        self.is_first = False
        #: Whether the client has announced `DOUBT_CAP`, `STATUSES_CAP` and `OWN_CAP`.
        self.takes_doubt = self.takes_lists = self.takes_own = False
        #: The subscribed rooms and users.
        self.rooms: dict[Topic, Subscription] = {}
        self.friends = FriendList()
        #: While the connection is held: each subscription's cursor, and whether it is new.
        self.held: dict[Topic, tuple[VersionVector | None, bool]] | None = None
        #: The rooms in which the client listens to broadcasts.
        self.listening: dict[Topic, None] = {}
        self.bad_frames = 0
        self._intent_made: Instant | None = None
        #: The request rate limit. Created on first use, since most clients send few requests.
        self._requests: TokenBucket | None = None

    @property
    def identity(self) -> Identity:
        """The identity in the newest token."""
        return self.credentials.identity

    @property
    def subscriptions(self) -> int:
        """The number of subscribed rooms and users."""
        return len(self.rooms) + len(self.friends.views) + len(self.friends.queued)

    def topics(self) -> list[Topic]:
        """Return the subscribed rooms and users."""
        return [*self.rooms, *(one.topic for one in self.friends.views), *self.friends.queued]

    def allow_request(self, now: Instant, *, count: int = 1) -> bool:
        """Count a request, and return whether it is within the rate limit."""
        if self._requests is None:
            self._requests = TokenBucket(REQUESTS_PER_SECOND_MAX, rest_ms=REQUESTS_COOLDOWN_MS)
        return self._requests.take(count, now)

    def is_restatement(self, message: object, now: Now, *, drift_ms_max: int) -> bool:
        """Return whether a `set` only restates an existing entry, as after a reconnect.

        The `since` of a new entry is within `drift_ms_max` of our wall clock: either as it reads
        now, or as projected from the `hello`, in case the clock was set in between. A `since` that
        is further ahead comes from another gateway's clock, and also marks a restatement.
        """
        if not isinstance(message, Set) or message.since is None or self.hello_at is None:
            return False
        since, projected = message.since, self.hello_at.wall + (now.instant - self.hello_at.instant)
        return min(abs(now.wall - since), abs(projected - since)) > drift_ms_max

    def date_intent(self, intent: Intent, now: Now, unread_since: Instant) -> Instant:
        """Return when the user made an intent; later than the connection's previous intent.

        The frame arrived between `unread_since` and now, which differ only after a stall. The
        client's `made` picks a time within these bounds. Without it the earliest counts.
        """
        arrived = (
            unread_since if self.hello_at is None else max(unread_since, self.hello_at.instant)
        )
        made = arrived - intent.age_ms
        if intent.made is not None:
            made = max(made, now.instant - max(intent.age_ms, now.wall - intent.made))
        if self._intent_made is not None:
            made = max(made, self._intent_made + 1)
        self._intent_made = Instant(made)
        return self._intent_made

    def age_of_amendment(self, amend: Amend, now: Now) -> int:
        """Return the age of an amendment from before this connection, and 0 for a new one.

        Like an intent, it is later than the connection's previous one.
        """
        made = now.instant - amend.age_ms
        if self.hello_at is None or made >= self.hello_at.instant:
            return 0
        if self._intent_made is not None:
            made = max(made, self._intent_made + 1)
        self._intent_made = Instant(made)
        return max(0, now.instant - made)

    def topic_of(self, name: str) -> Topic:
        """Return a topic in the client's namespace."""
        return Topic(f"{self.identity.namespace}/{name}")

    def named(self, message: Sub | Unsub) -> tuple[list[Topic], list[Topic]]:
        """Return the topics of the rooms and of the users in a `sub` or `unsub`."""
        namespace = self.identity.namespace
        topics = [Topic(f"{namespace}/{name}") for name in message.topics]
        prefix = user_topic(namespace, "")
        users = cast("list[Topic]", [prefix + user for user in message.users])
        return [*filterfalse(is_of_user, topics)], [*filter(is_of_user, topics), *users]


class Heartbeats:
    """The leases of all connections that can send frames.

    A heartbeat renews one lease and goes no further: replicas never see it. Any other frame renews
    the lease, too. The driver delivers heartbeats that need no `pong` in batches, and the others
    singly. `Connections.close_expired` closes silent connections. A session without a socket sends
    its heartbeats as HTTP commands, which `core.gateway.http.commands` handles.

    A hidden page gets its frames at once, however late its timers are. So under a short lease, a
    client with `PROMPT_CAP` is *prompted* for a heartbeat that is overdue.

    How leases are stored and batched is free to change. A heartbeat must only move a deadline
    further away, because `GatewayMachine.handle` does not look for new deadlines after one.
    """

    def __init__(self, context: Context, timer: Timer) -> None:
        self._context = context
        self._lease_ms = context.knobs.client_lease_ms
        self.leases: LeaseTable[ConnectionId] = LeaseTable(timer)
        #: When to look whether each client needs a prompt. Heartbeats do not touch this table, and
        #: a closed connection leaves it at the next look.
        self._prompts: LeaseTable[ConnectionId] = LeaseTable(timer)
        #: The time that a client has to answer a prompt. A punctual heartbeat comes well before.
        self._answer_ms = (self._lease_ms - context.knobs.heartbeat_ms) * 2 // 3
        #: Heartbeats received so far, for metrics.
        self.count = 0

    def renew(self, connection: Connection) -> None:
        """Grant or renew the lease of a connection. Event streams have none."""
        if connection.lease_ms is not None:
            self.leases.renew(connection.id, self._expiry(connection.lease_ms))

    def _expiry(self, lease_ms: int) -> Instant:
        """Count from the start of a stall, since the device may have vanished during it."""
        now = self._context.now.instant
        return Instant(now + lease_ms - self._context.stall_guard.input_age_ms(now))

    def last_frame_at(self, connection: Connection) -> Instant:
        """Return when a connection last renewed its lease, which may have expired just now."""
        expiry = self.leases.expiry_of(connection.id) or self._context.now.instant
        return Instant(expiry - (connection.lease_ms or 0))

    def begin_prompts(self, connection_id: ConnectionId) -> None:
        """Prompt this client from now on, unless its lease outlasts a throttled timer."""
        if self._lease_ms < _THROTTLED_MS:
            self._prompts.renew(connection_id, self._context.now.instant)

    def send_prompts(self) -> None:
        """Prompt up to `DUE_AT_ONCE` clients whose heartbeat is overdue."""
        now = self._context.now
        for connection_id in self._prompts.take_expired(now.instant, at_most=DUE_AT_ONCE):
            expiry = self.leases.expiry_of(connection_id)
            if expiry is None:
                continue
            if expiry - self._answer_ms <= now.instant:
                self._context.send(connection_id, Pong(t=None, server_ms=now.wall, prompt=True))
                expiry = Instant(now.instant + self._lease_ms)  # The least after an answer.
            self._prompts.renew(connection_id, Instant(expiry - self._answer_ms))

    def on_batch(self, connections: list[ConnectionId]) -> None:
        """Renew leases for heartbeats that need no answer.

        Only clients of our own protocol are batched, and all of those have the default lease.
        """
        self.leases.prolong(connections, self._expiry(self._lease_ms))
        self.count += len(connections)

    def on_ping(self, connection: Connection, ping: Ping) -> None:
        """Renew one lease, and send a `pong` unless the heartbeat is quiet."""
        self.renew(connection)
        if connection.session is None:
            self._context.refuse(connection.id, None, ErrorCode.BAD_FRAME, "send hello first")
            return
        self.count += 1
        if not ping.quiet:
            self._context.send(connection.id, Pong(t=ping.t, server_ms=self._context.now.wall))
