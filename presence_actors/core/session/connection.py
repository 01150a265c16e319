"""The life of a client's connection: when to dial, how to greet, and when to give it up."""

import enum
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.contract import Rng
from presence_actors.core.entries import Activities
from presence_actors.core.ids import SessionId, UserId
from presence_actors.core.instants import Instant
from presence_actors.core.limits import GRACE_ATTEMPTS_MAX, RESUME_MAX
from presence_actors.core.session.credentials import AGAIN_MS, again_jitter_ms
from presence_actors.core.vocabulary import (
    CONFIRMED_CAP,
    COUNTS_CAP,
    DOUBT_CAP,
    HOMES_CAP,
    OWN_CAP,
    STATUSES_CAP,
    CloseCode,
    Err,
    ErrorCode,
    Goaway,
    Hello,
    Intent,
    Ping,
    Welcome,
)

#: The maximum first wait after a loss, unless a tenth of the grace period is shorter.
_QUICK_MS_MAX: Final = 1_000
#: The timeout for a welcome. It doubles with each round through all gateways, because gateways are
#: slow in a reconnect storm, and giving up early would add to the load.
_GREETING_MS_MAX: Final = 5_000
_GREETING_MS_LIMIT: Final = 20_000
#: The maximum number of learnt gateways. Further ones are ignored.
_GATEWAYS_MAX: Final = 64
#: So many refused tokens in a row, over about three minutes, end the session.
_REFUSALS_MAX: Final = 12
_FINAL_CODES: Final = range(4400, 4500)
#: The timeout for a pong, unless a quarter of the lease is shorter.
_ANSWER_MS_MAX: Final = 5_000
#: How long a connection from before a wake-up has to show that it works.
PROBE_MS: Final = 1_000
#: After so many wake-ups in a row, each waits for its turn.
_WAKES_AT_ONCE: Final = 10
_WAKE_MS: Final = 2_000


class Reaction(enum.Enum):
    """What a client does after a close; see "Retry, ask again or end" in docs/protocol.md."""

    RETRY = enum.auto()
    ASK_AGAIN = enum.auto()
    END = enum.auto()


class ReconnectPolicy:
    """Decides whether a client dials again, which gateway, and when.

    A *round* tries each known gateway once. The first round, up to `GRACE_ATTEMPTS_MAX` attempts,
    fits into the grace period, so that subscribers do not notice the interruption. The backoff lies
    between rounds, so that a dead gateway costs none. All waits use full jitter. Otherwise the
    clients of a lost gateway would all reconnect at the same moment. A gateway that names a retry
    delay is alive, and ends the backoff.

    A client with a home first tries the way there. That attempt costs no wait if it fails.

    Args:
        urls: The gateways to try, in this order. Others are learnt later.
        knobs: The waits, and the grace period until a gateway sends its own.
        rng: The source of jitter.
    """

    def __init__(self, urls: list[str], knobs: Knobs, rng: Rng) -> None:
        self._given = list(urls)
        self._learnt: list[str] = []
        self._knobs = knobs
        self._rng = rng
        #: The gateway that is in use, or is tried next.
        self.url = urls[0]
        #: Attempts since the last established connection. A retry delay leaves at most a round.
        self.attempts = 0
        #: When the first of them began, and when the current round began.
        self._first_at = self._round_at = Instant(0)
        #: Why gateways have refused tokens since the last established connection.
        self.refusals: list[str] = []
        self.grace_ms = knobs.grace_connection_ms
        #: The last welcome's limit on the backoff, and on one attempt. Servers wait no longer.
        self._backoff_ms: int | None = None
        #: How long the current attempt may take until the welcome.
        self.greeting_ms = 0
        #: What the gateway sent before it closes. `note_lost` clears both, a welcome the error.
        self.goaway: Goaway | None = None
        self.error: Err | None = None
        #: The end of the pause that a gateway has asked for. No wake-up shortens it.
        self.paused_until = Instant(0)
        #: When the wake-ups so far are paid for, at one in `_WAKE_MS`.
        self._rested_at = Instant(0)
        #: Whether the next attempt is that of a wake-up.
        self._is_woken = False
        #: The query that leads to the client's home at `url`. It serves until an attempt fails.
        self.via = ""
        #: The one with which a gateway has sent the client on, until the next welcome.
        self.sent_via = ""
        #: That gateway, which takes the client if the other cannot be reached.
        self._sender: str | None = None

    @property
    def urls(self) -> list[str]:
        """All known gateways, in the order in which they are tried."""
        return list(dict.fromkeys([*self._given, *self._learnt, self.url]))

    @property
    def _share_ms(self) -> int:
        """What the grace period leaves for an attempt of the first round, and for its wait."""
        return self.grace_ms // (2 * min(len(self.urls), GRACE_ATTEMPTS_MAX))

    def learn(self, gateways: list[str], *, more: bool = False) -> None:
        """Replace the gateways learnt so far or, with `more`, add to them."""
        # Never downgrade to an unencrypted connection, which would expose the token.
        is_secure = self._given[0].startswith("wss:")
        urls = [_with_path(url) for url in gateways if url.startswith("wss:") or not is_secure]
        learnt = [*self._learnt, *urls] if more else urls
        self._learnt = list(dict.fromkeys(learnt))[:_GATEWAYS_MAX]

    def advance(self) -> None:
        """Go on to the next gateway."""
        urls = self.urls
        self.url = self._sender or urls[(urls.index(self.url) + 1) % len(urls)]
        self.via, self._sender = "", None

    def follow(self, welcome: Welcome) -> None:
        """Take over a gateway's times, and the gateways that it names."""
        self.grace_ms, self._backoff_ms = welcome.grace_ms, welcome.backoff_ms
        self.via = welcome.via
        self.learn(welcome.gateways)

    def note_connected(self, url: str) -> None:
        """Record an established connection to this gateway, and reset the backoff."""
        self.url, self.attempts, self.refusals = url, 0, []
        self.paused_until, self.sent_via, self._sender = Instant(0), "", None

    def wake(self, now: Instant) -> Instant:
        """Forget the backoff and the last gateway's warnings, and return when to dial."""
        self.attempts, self.goaway, self.error = 0, None, None
        self._is_woken = True
        turn = self._rested_at - (_WAKES_AT_ONCE - 1) * _WAKE_MS
        return Instant(max(now, turn, self.paused_until))

    def reaction_to(self, code: int, *, can_ask: bool, may_have_moved: bool) -> Reaction:
        """Return the reaction to a close code.

        Args:
            code: The close code.
            can_ask: Whether the application has a function for new tokens.
            may_have_moved: Whether a later attempt of this client may have taken the session.
        """
        if code == CloseCode.UNAUTHORIZED and can_ask and len(self.refusals) + 1 < _REFUSALS_MAX:
            return Reaction.ASK_AGAIN
        if code == CloseCode.REPLACED and may_have_moved:
            return Reaction.RETRY
        return Reaction.END if code in _FINAL_CODES else Reaction.RETRY

    def note_refused(self, reason: str) -> int:
        """Move on after a refused token, and return the wait in ms before asking for another."""
        has_expired = self.error is not None and self.error.code is ErrorCode.TOKEN_EXPIRED
        min_ms = 0 if has_expired and not self.refusals else AGAIN_MS
        self.refusals.append(reason)
        self.goaway = self.error = None
        self.advance()
        return min_ms + again_jitter_ms(len(self.refusals), self._knobs, self._rng)

    def begin(self, now: Instant) -> None:
        """Count an attempt, and set its `greeting_ms`."""
        if self._is_woken:
            self._is_woken, self._rested_at = False, Instant(max(self._rested_at, now) + _WAKE_MS)
        count = len(self.urls)
        rounds, tried = divmod(self.attempts, count)
        if not tried:
            self._first_at, self._round_at = self._first_at if rounds else now, now
        self.attempts += 1
        greeting_ms = max(100, min(_GREETING_MS_MAX, self._share_ms))
        limit_ms = self._backoff_ms or _GREETING_MS_LIMIT
        self.greeting_ms = min(greeting_ms << min(rounds, 10), limit_ms)

    def note_lost(self, now: Instant, *, drained: bool) -> int:
        """Move on after a lost connection or a failed attempt, and return the wait in ms."""
        if self.goaway is not None and self.goaway.via and not self.sent_via:
            return self._go_home(self.goaway)
        wait_ms = self.wait_ms(now, self.goaway, self.error, drained=drained)
        if self.via and not (drained or self.error):
            if not self.attempts:
                return wait_ms  # More often it is the connection that broke, and not the gateway.
            self.attempts -= 1
            self.advance()
            return 0
        if self.error is not None and self.error.retry_after_ms:
            # The second round begins anew, since the first has too little patience for a storm.
            self.attempts, self._first_at = min(self.attempts, len(self.urls)), now
        named = self.goaway.gateways[:1] if self.goaway is not None else []
        self.goaway = self.error = None
        # Only a gateway that was in use chooses the next. Otherwise two that drain would send the
        # client back and forth.
        if named and not self.attempts and _with_path(named[0]) in self.urls:
            self.url, self.via = _with_path(named[0]), ""
        elif self.attempts == len(self.urls) > 1 and not self.via:
            # Begin later rounds anywhere. Otherwise all clients would return to the same gateway.
            self.url = self.urls[int(self._rng.random() * self.attempts)]
        else:
            self.advance()
        return wait_ms

    def _go_home(self, goaway: Goaway) -> int:
        """Follow a gateway's directions at once. It has answered, so no attempt has failed."""
        self.goaway = self.error = None
        self._sender, self.attempts = self.url, 0
        self.via = self.sent_via = goaway.via
        named = [url for url in map(_with_path, goaway.gateways[:1]) if url in self.urls]
        self.url = named[0] if named else self.url
        return 0

    def wait_ms(
        self, now: Instant, goaway: Goaway | None, error: Err | None, *, drained: bool = False
    ) -> int:
        """Return the wait before the next attempt, given what the gateway sent before it closed."""
        count = len(self.urls)
        quick_ms = max(1, min(_QUICK_MS_MAX, self.grace_ms // 10, self._share_ms))
        min_ms = (error.retry_after_ms or 0) if error is not None else 0
        rounds, tried = divmod(self.attempts, count)
        if drained:
            bound_ms = min(self._knobs.reconnect_jitter_ms, self.grace_ms * 2 // 3)
            if goaway is not None:
                min_ms = max(min_ms, goaway.retry_in_ms)
                bound_ms = min(bound_ms, goaway.jitter_ms)
        elif min_ms:
            bound_ms = quick_ms
        elif rounds and tried:
            return 0  # The backoff before this round has spread the clients.
        else:
            # Rounds begin at most this far apart, which `Knobs.returns_ms` relies on.
            period_ms = self._knobs.reconnect_jitter_ms + 2 * (self._round_at - self._first_at)
            period_ms = min(period_ms, self._knobs.reconnect_ms_max, self._backoff_ms or period_ms)
            left_ms = period_ms - (now - self._round_at)
            bound_ms = min(quick_ms << min(rounds, 30), left_ms)
            if count == 1 and now - self._first_at < self.grace_ms:
                # It may be a balancer, whose next choice of a gateway can still save the session.
                bound_ms = min(bound_ms, self.grace_ms // 3)
        return min_ms + int(self._rng.random() * max(bound_ms, quick_ms))


def _with_path(url: str) -> str:
    """Add the default path to a URL. Otherwise one gateway could be listed under two URLs.

    >>> _with_path("ws://127.0.0.1:4000"), _with_path("wss://presence.example/eu")
    ('ws://127.0.0.1:4000/ws', 'wss://presence.example/eu')
    """
    scheme, _, rest = url.partition("://")
    host, _, path = rest.partition("/")
    return url if path else f"{scheme}://{host}/ws"


class Handshake:
    """Builds each `hello`, and keeps what the last `welcome` assigned to the session."""

    def __init__(self, token: str | None, device: str, home: str, *, follows_intent: bool) -> None:
        self.token = token
        self._device, self._home = device, home
        self._caps = [
            DOUBT_CAP,
            STATUSES_CAP,
            CONFIRMED_CAP,
            COUNTS_CAP,
            HOMES_CAP,
            *([OWN_CAP] if follows_intent else []),
        ]
        self.session: SessionId | None = None
        self.user: UserId | None = None
        #: Grows with each attempt to resume.
        self.resume = 0
        #: The gateway that sent the last welcome, its address, and the attempt that it answered.
        self.gateway = self.url = ""
        self._welcomed_resume = 0
        #: The status, and the time of the last use, in the last hello.
        self._reported: tuple[str, Instant | None] = ("", None)

    @property
    def has_retried(self) -> bool:
        """Whether another hello was sent after the last welcome."""
        return self.resume > self._welcomed_resume

    def hello(
        self,
        status: str,
        intent: Intent | None,
        activities: Activities,
        used_at: Instant,
        now: Instant,
        *,
        via: str,
    ) -> Hello:
        """Count an attempt and return its hello."""
        self._reported = (status, used_at)
        if self.resume >= RESUME_MAX:
            self.start_anew()
        if self.session is not None:
            self.resume += 1
        return Hello(
            token=self.token,
            session=self.session,
            resume=self.resume,
            device=self._device,
            status=status,
            idle_ms=now - used_at,
            intent=intent,
            caps=self._caps,
            activities=activities,
            home=self._home,
            via=via,
        )

    def start_anew(self) -> None:
        """Let the next hello ask for a new session."""
        self.session, self.resume = None, 0

    def token_hello(self) -> Hello:
        """Return the hello in which the driver sends a new token on an open connection."""
        return Hello(session=self.session, resume=self.resume)

    def note_welcome(self, welcome: Welcome, url: str) -> bool:
        """Record a welcome, and return whether it resumed the session."""
        resumed = self.session == welcome.session
        self.session, self.user = welcome.session, welcome.user
        self.gateway, self.url = welcome.gateway, url
        self.resume = max(self.resume, welcome.resume) if resumed else welcome.resume
        self._welcomed_resume = self.resume
        return resumed

    def reported_status(self, used_at: Instant | None) -> str:
        """Return the status in the last hello, or "" if the device was used after that hello.

        The empty status makes the client send its status again, which reports the use.
        """
        status, reported_use = self._reported
        return status if used_at == reported_use else ""


class Heartbeat:
    """Times the heartbeats of a session, and detects an unresponsive gateway.

    Any frame proves liveness, in both directions. A client sends a heartbeat when it has sent
    nothing or received nothing for about one interval. The heartbeat requests a pong unless a frame
    arrived within the last half interval, so a busy connection needs no pongs.

    Only an unanswered ping marks a gateway as unresponsive. Silence alone proves nothing, because
    the client may have been suspended.

    Args:
        heartbeat_ms: The interval within which a frame should be sent, and one received.
        lease_ms: How long the gateway keeps a silent client.
        rng: The source of jitter.
    """

    def __init__(self, heartbeat_ms: int, lease_ms: int, rng: Rng) -> None:
        self.heartbeat_ms = heartbeat_ms
        self.lease_ms = lease_ms
        self._rng = rng
        #: When the last frame arrived.
        self.received_at = Instant(0)
        self._sent_at = Instant(0)
        self._wait_ms = heartbeat_ms
        #: Set by a ping that requests a pong, cleared by the next frame from the gateway.
        self._pinged_at: Instant | None = None
        #: Set by a wake-up, and cleared only by the answer to a later ping. Other frames may have
        #: waited in a connection that is dead by now.
        self.woke_at: Instant | None = None
        #: Set by the ping of a wake-up, which has little time.
        self.probed_at: Instant | None = None

    @property
    def answer_ms(self) -> int:
        """The time that the gateway has to answer."""
        return min(_ANSWER_MS_MAX, self.lease_ms // 4)

    def note_received(self, now: Instant) -> None:
        """Record that a frame arrived from the gateway."""
        self.received_at, self._pinged_at = now, None

    def note_pong(self, sent_at: object) -> None:
        """Record the answer to a ping."""
        if isinstance(sent_at, int) and sent_at >= (self.woke_at or 0):
            self.woke_at = self.probed_at = None

    def note_sent(self, now: Instant) -> None:
        """Record that the client sent a frame."""
        self._sent_at = now
        self._wait_ms = max(1, int(self.heartbeat_ms * (0.8 + 0.2 * self._rng.random())))

    def deadline(self) -> Instant:
        """Return when the next heartbeat or an awaited pong is due."""
        if self.probed_at is not None:
            return Instant(self.probed_at + PROBE_MS)
        if self._pinged_at is None:
            return self._beat_at
        return min(self._beat_at, Instant(self._pinged_at + self.answer_ms))

    @property
    def _beat_at(self) -> Instant:
        silent_since = self.received_at if self._pinged_at is None else self._sent_at
        return Instant(min(self._sent_at, silent_since) + self._wait_ms)

    def has_lapsed(self, now: Instant) -> bool:
        """Return whether the client has not run for so long that its gateway has given it up."""
        return now - self._sent_at > self.lease_ms

    def is_unanswered(self, now: Instant) -> bool:
        """Return whether a ping has timed out."""
        if self.probed_at is not None:
            return now >= self.probed_at + PROBE_MS
        return self._pinged_at is not None and now >= self._pinged_at + self.answer_ms

    def take_due(self, now: Instant) -> Ping | None:
        """Return the heartbeat that is due, if any."""
        if now < self._beat_at:
            return None
        if now - self.received_at < self.heartbeat_ms // 2:
            return Ping(quiet=True)
        return self.ask(now)

    def ask(self, now: Instant) -> Ping:
        """Return a ping that requests a pong, and start the timeout unless it is running."""
        if self._pinged_at is None:
            self._pinged_at = now
        return Ping(t=now)
