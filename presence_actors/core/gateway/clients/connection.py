"""One connection, and the lease that its heartbeats renew."""

from collections.abc import Mapping, Sequence
from itertools import filterfalse
from typing import Final, NamedTuple, cast

from crdt import VersionVector
from presence_actors.core.effects import PingSocket
from presence_actors.core.gateway.access.credentials import Credentials
from presence_actors.core.gateway.sessions.session import SessionKey
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.gateway.topics.views import UserView, is_of_user
from presence_actors.core.grants import GROUP
from presence_actors.core.homes import Home
from presence_actors.core.ids import ConnectionId, Topic, user_topic
from presence_actors.core.instants import Instant, Now
from presence_actors.core.limits import (
    DORMANT_MS_MAX,
    DUE_AT_ONCE,
    REQUESTS_COOLDOWN_MS,
    REQUESTS_PER_SECOND_MAX,
)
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
    Window,
)

#: A browser may run the timers of a hidden page only this often.
_THROTTLED_MS: Final = 60_000
#: A dormant client is prompted at least this often. Only a frame lets it renew its credentials.
_DORMANT_PROMPT_MS: Final = 10_000


class Subscription(NamedTuple):
    """The options of a client's subscription to one topic."""

    #: Whether the client wants the size of the whole room.
    counts: bool
    #: The range of users, or None for all.
    keys: KeyRange | None

    @property
    def counts_only(self) -> bool:
        """Whether the counts replace the entries. Beside a range they do not."""
        return self.counts and self.keys is None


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
        "dormant_since",
        "friends",
        "groups",
        "held",
        "hello_at",
        "holds_counts",
        "home",
        "id",
        "lease_ms",
        "listening",
        "may_be_dormant",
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
        self.home: Home | None = None
        #: Whether the client has announced `DOUBT_CAP`, `STATUSES_CAP`, `OWN_CAP` and `COUNTS_CAP`.
        self.takes_doubt = self.takes_lists = self.takes_own = self.holds_counts = False
        #: Whether it has announced `DORMANT_CAP`, and since when it is dormant.
        self.may_be_dormant = False
        self.dormant_since: Instant | None = None
        #: The subscribed rooms and users.
        self.rooms: dict[Topic, Subscription] = {}
        self.friends = FriendList()
        #: The watched groups with their windows, by the topic that permissions name.
        self.groups: dict[Topic, Sequence[Window]] = {}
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
        """The number of subscribed rooms, users and groups."""
        users = len(self.friends.views) + len(self.friends.queued)
        return len(self.rooms) + users + len(self.groups)

    def topics(self) -> list[Topic]:
        """Return the subscribed rooms, users and groups."""
        users = (one.topic for one in self.friends.views)
        return [*self.rooms, *users, *self.friends.queued, *self.groups]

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

    def groups_in(self, message: Sub | Unsub) -> list[Topic]:
        """Return the topics of the groups in a `sub` or `unsub`."""
        return [self.topic_of(GROUP + name) for name in message.groups]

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

    A client with `DORMANT_CAP` is prompted under any lease, and its socket is pinged too:

    * It is *dormant* from the socket's answer, as behind a dialog, or from a ping that says so, as
      in a phone's background. Both renew the lease, so a socket that dies is noticed as usual.
    * Only an ordinary ping that asks for a `pong` ends that. Other frames do not, since a dormant
      client may still renew its token.
    * It shows as `away` once it has had the time to answer a prompt. The socket of a page that is
      merely hidden answers a moment before the page does, and that must not show.
    * After `DORMANT_MS_MAX`, its connection is closed like a silent one. That time belongs to the
      session. Only the client knows it at every gateway, so each `hello` says how much has passed.

    How leases are stored and batched is free to change. A heartbeat must only move a deadline
    further away, because `GatewayMachine.handle` does not look for new deadlines after one. The
    beginning and the end of dormancy are the exception: they wait for the next beat's tick.
    """

    def __init__(
        self, context: GatewayState, timer: Timer, connections: Mapping[ConnectionId, Connection]
    ) -> None:
        self._context = context
        self._connections = connections
        self._lease_ms = context.knobs.client_lease_ms
        self.leases: LeaseTable[ConnectionId] = LeaseTable(timer)
        #: When to look whether each client needs a prompt.
        self._prompts: LeaseTable[ConnectionId] = LeaseTable(timer)
        #: When each dormant client is to show as `away`, and after that, when its time is over.
        self._dormant: LeaseTable[ConnectionId] = LeaseTable(timer)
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

    def forget(self, connection_id: ConnectionId) -> None:
        """Release all deadlines of a connection."""
        for table in (self.leases, self._prompts, self._dormant):
            table.release(connection_id)

    def begin_prompts(self, connection: Connection, *, dormant_ms: int) -> None:
        """Prompt this client from now on, unless it is only throttled under a long lease."""
        if connection.may_be_dormant and dormant_ms:
            self._begin_dormancy(connection, self._context.after(-dormant_ms))
            if dormant_ms >= self._answer_ms:
                self._show_dormancy(connection)  # Otherwise it would be `online` for a tick.
        if connection.may_be_dormant or self._lease_ms < _THROTTLED_MS:
            self._plan_prompt(connection, self.last_frame_at(connection))

    def _plan_prompt(self, connection: Connection, heard_at: Instant) -> None:
        """Look at a client again when its next heartbeat is overdue."""
        wait_ms = self._lease_ms - self._answer_ms
        if connection.dormant_since is not None:
            wait_ms = min(wait_ms, _DORMANT_PROMPT_MS)
        self._prompts.renew(connection.id, Instant(heard_at + wait_ms))

    def send_prompts(self) -> None:
        """Prompt up to `DUE_AT_ONCE` clients that are dormant, or whose heartbeat is overdue."""
        now = self._context.now
        for connection_id in self._prompts.take_expired(now.instant, at_most=DUE_AT_ONCE):
            expiry = self.leases.expiry_of(connection_id)
            if expiry is None:
                continue
            connection, overdue_at = self._connections[connection_id], expiry - self._answer_ms
            if overdue_at > now.instant and connection.dormant_since is None:
                self._prompts.renew(connection_id, Instant(overdue_at))
                continue
            if connection.may_be_dormant:
                # Before the prompt, so that the program's answer is the later one.
                self._context.effects.append(PingSocket(connection_id))
            self._context.send(connection_id, Pong(t=None, server_ms=now.wall, prompt=True))
            self._plan_prompt(connection, now.instant)

    def review_dormant(self, due_by: Instant) -> list[ConnectionId]:
        """Show the clients that stay dormant as `away`, and return those whose time is over."""
        over: list[ConnectionId] = []
        for connection_id in self._dormant.take_expired(due_by, at_most=DUE_AT_ONCE):
            connection = self._connections[connection_id]
            ends_at = Instant((connection.dormant_since or 0) + DORMANT_MS_MAX)
            if ends_at <= due_by:
                over.append(connection_id)
            else:
                self._dormant.renew(connection_id, ends_at)
                self._show_dormancy(connection)
        return over

    def _begin_dormancy(self, connection: Connection, since: Instant) -> None:
        connection.dormant_since = since
        self._dormant.renew(connection.id, Instant(since + self._answer_ms))
        if session := connection.session and self._context.sessions.get(connection.session):
            self._context.registry.flag_slow(session)

    def _show_dormancy(self, connection: Connection) -> None:
        session = connection.session and self._context.sessions.get(connection.session)
        if session is not None and session.connection == connection.id:
            is_dormant = connection.dormant_since is not None
            self._context.registry.set_dormant(session, is_dormant=is_dormant)

    def _note_dormancy(self, connection: Connection, *, is_dormant: bool) -> None:
        """Note an answer of a client that may be dormant."""
        if is_dormant and connection.dormant_since is None:
            self._begin_dormancy(connection, self._context.now.instant)
        elif not is_dormant and connection.dormant_since is not None:
            connection.dormant_since = None
            self._dormant.release(connection.id)
            self._show_dormancy(connection)
        # Otherwise the look at each punctual client would cause a tick.
        self._plan_prompt(connection, self.last_frame_at(connection))

    def on_socket_answer(self, connection_id: ConnectionId) -> None:
        """Renew the lease of a client that may be dormant."""
        connection = self._connections.get(connection_id)
        if connection is not None and connection.may_be_dormant:
            self.renew(connection)
            self._note_dormancy(connection, is_dormant=True)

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
            if connection.may_be_dormant:
                self._note_dormancy(connection, is_dormant=ping.dormant)
            self._context.send(connection.id, Pong(t=ping.t, server_ms=self._context.now.wall))
