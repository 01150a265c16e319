"""The client's state machine: connects, detects a loss, reconnects, and restores its session.

A session outlives its connections::

    waiting --dial--> connecting --opened, hello--> greeting --welcome--> standing
       ^                  |                             |                    |
       +------------------+-----------------------------+--- lost or silent -+

A connection to an unresponsive gateway stays open as the *fallback* while another gateway is
tried. If a frame arrives on the fallback before the next welcome, the session continues there.

From each phase the application can move to `suspended`, in which nothing is sent, and from there
to `waiting`. The gateway keeps the session for the grace period; after that a new one begins.
In any other phase, a return of the application is a *wake-up*, which ends the present wait.

Rules:

* Each attempt to resume carries a greater number than the last. If two gateways hold the session,
  the number decides which of them keeps it.
* `ReconnectPolicy` decides whether a close is final, and chooses the gateway and the delay.
* After a drain (`goaway`, close 1012) the client reconnects at the given time, or at a random one.
* If the driver can get new tokens, the client refreshes its token before expiry.
* A session belongs to one user. It ends when the tokens turn to another user, or to none.
* What is forbidden while its permit function fails is kept, and requested with the next permit.
* Unanswered requests are sent again, after the permits. All of them are idempotent.
  Messages are not, and so are sent at most once.
"""

from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.contract import DeadlineReached, Rng
from presence_actors.core.entries import Meta
from presence_actors.core.ids import RequestId, SessionId, UserId
from presence_actors.core.instants import Instant, Now
from presence_actors.core.session.activities import ACTIVITY_ID, DeviceActivities
from presence_actors.core.session.certainty import Certainty, Link
from presence_actors.core.session.connection import (
    PROBE_MS,
    Handshake,
    Heartbeat,
    Reaction,
    ReconnectPolicy,
)
from presence_actors.core.session.credentials import Permits, ServerClock, TokenRefresh
from presence_actors.core.session.groups import GROUP_ID_PREFIX, Groups
from presence_actors.core.session.interface import (
    AppAsked,
    AppMoved,
    CloseConnection,
    ConnectDelayed,
    ConnectFailed,
    ConnectionLost,
    ConnectionOpened,
    InterruptionHappened,
    LeaveHappened,
    LogoutReported,
    OpenConnection,
    PermitFetched,
    PermitOffered,
    PermitsReleased,
    Phase,
    RefreshAsked,
    RefreshFailed,
    Resolve,
    Say,
    ServerSent,
    SessionEffect,
    SessionEnded,
    SessionEvent,
    SessionView,
    Tell,
    WelcomeHappened,
)
from presence_actors.core.session.messages import ID_PREFIX, Messages
from presence_actors.core.session.presence_state import PresenceState
from presence_actors.core.session.requests import REQUESTS_PENDING_MAX, Requests
from presence_actors.core.vocabulary import (
    OTHER_USER,
    Activity,
    Amend,
    Bye,
    CloseCode,
    Count,
    Diff,
    Doubt,
    Entry,
    Err,
    ErrorCode,
    Goaway,
    GroupCounts,
    Hello,
    Intent,
    Lag,
    Listen,
    Members,
    MessageFrame,
    Ok,
    OwnIntent,
    Patch,
    Ping,
    Pong,
    ServerMessage,
    Set,
    ShowPermit,
    Snap,
    Speak,
    Statuses,
    StatusFrame,
    Sub,
    Unlisten,
    Unset,
    Unsub,
    ViewFrame,
    Welcome,
    Window,
    typing_in,
)
from presence_actors.errors import InvariantBroken

#: A deadline handled later than this means that the client stalled, and may have unread frames.
_LATE_MS: Final = 20
#: The minimum delay before a temporarily refused request is sent again.
_RETRY_MS_MIN: Final = 1_000

#: Close codes.
_NORMAL: Final = 1000
_TOO_BIG: Final = 1009
#: Sent when the client abandons a connection but keeps the session.
_GIVEN_UP: Final = 4000

#: The close code that follows each of these errors in reply to the first `hello`.
_CLOSES: Final = {
    ErrorCode.BAD_VERSION: 4400,
    ErrorCode.UNAUTHORIZED: 4401,
    ErrorCode.TOKEN_EXPIRED: 4401,
}
#: The errors with which a gateway can refuse a newer token.
_OF_A_TOKEN: Final = (
    ErrorCode.UNAUTHORIZED,
    ErrorCode.TOKEN_EXPIRED,
    ErrorCode.UNAVAILABLE,
    ErrorCode.RATE_LIMITED,
)


class SessionMachine:
    """Manages the session of one client. A driver opens the sockets and transfers the frames.

    Topics include their prefix (``room:lobby``). After `CloseConnection` the driver reports no more
    events for that connection.

    Args:
        urls: The gateways to try, in this order. The welcome adds others.
        token: The client's token; None if the driver adds a new one to each hello.
        device: The kind of device that the session runs on.
        knobs: Leases and delays. Values in the gateway's `welcome` override them.
        rng: The source of jitter for heartbeats and delays.
        status: The initial status of the device.
        follows_intent: Whether to ask gateways for the user's own intent. `Amend` needs it.
        home: The name under which clients meet at one gateway.
    """

    def __init__(
        self,
        urls: list[str],
        token: str | None,
        *,
        device: str,
        knobs: Knobs,
        rng: Rng,
        status: str = "online",
        follows_intent: bool = False,
        home: str = "",
    ) -> None:
        self._gateways = ReconnectPolicy(urls, knobs, rng)
        self._handshake = Handshake(token, device, home, follows_intent=follows_intent)
        self._clock = ServerClock()
        self._rng = rng
        self._presence = PresenceState()
        self._permits = Permits(self._clock, knobs, rng, self._is_in_use)
        self._requests = Requests(status, self._presence, self._permits.is_awaited)
        self._messages = Messages(self._permits.is_awaited)
        self._groups = Groups(self._permits.is_awaited)
        self._activities = DeviceActivities()

        self._phase = Phase.WAITING
        #: Whether a connection to an unresponsive gateway is still open.
        self._has_fallback = False
        #: When to dial, when the current attempt times out, or when a suspended session ends.
        self._next_at = Instant(0)
        #: When to resend temporarily refused requests.
        self._retry_at: Instant | None = None
        self._token_refresh = TokenRefresh(rng, is_possible=token is None)
        self._heartbeat = Heartbeat(knobs.heartbeat_ms, knobs.client_lease_ms, rng)
        #: When the application last made a change. Only the client can track this use.
        self._used_at: Instant | None = None
        self._certainty = Certainty(
            self._presence, self._groups, self._handshake, self._heartbeat, self._clock
        )
        #: Whether the application itself has ended the session.
        self._is_closed = False

    # --- machine interface ------------------------------------------------------------------------

    def handle(self, event: SessionEvent, now: Now) -> list[SessionEffect]:
        """Handle one event and return its effects."""
        if self._phase is Phase.ENDED:
            return self._after_end(event)
        has_slept = self._heartbeat.has_lapsed(now.instant) and not isinstance(
            event, ConnectionLost
        )
        effects = [*(self._probe(now) if has_slept else ()), *self._handle(event, now)]
        # `SessionEnded` stays the last event.
        at = len(effects) - (self.phase is Phase.ENDED)
        effects[at:at] = self._follow_link(now)
        return effects

    def stop(self, now: Now) -> None:
        """Record that the driver passes no more events."""
        self._is_closed = True
        self._hang_up(Phase.ENDED, _NORMAL, "")
        self._follow_link(now)

    def _follow_link(self, now: Now) -> list[SessionEffect]:
        if self._phase is Phase.STANDING:
            link = Link.LIVE if self._heartbeat.woke_at is None else Link.SUSPECT
        elif self._phase is Phase.ENDED:
            link = Link.CLOSED if self._is_closed else Link.ENDED
        else:
            link = Link.SUSPECT if self._has_fallback else Link.DOWN
        return self._certainty.follow(link, now.instant)

    def _handle(self, event: SessionEvent, now: Now) -> list[SessionEffect]:  # noqa: C901, PLR0911  # one for each event
        match event:
            case ConnectionOpened(url=url):
                return self._on_opened(url, now)
            case ConnectDelayed(within_ms=within_ms):
                return self._on_delayed(within_ms, now)
            case ConnectFailed(url=url, reason=reason):
                if self._phase is not Phase.CONNECTING or url != self._gateways.url:
                    return []
                return self._schedule_reconnect(now, reason)
            case ConnectionLost():
                return self._on_lost(event, now)
            case LogoutReported(reason=reason):
                return self._leave(CloseCode.UNAUTHORIZED, reason)
            case ServerSent(message=message):
                before = self._fall_back(now) if self._is_from_fallback(event) else []
                return [*before, *self._on_message(message, now)]
            case AppAsked():
                return self._on_asked(event, now)
            case AppMoved(to_background=to_background):
                return self._suspend(now) if to_background else self._wake(now)
            case RefreshAsked(request=request):
                return self._token_refresh.ask(request, now.instant)
            case RefreshFailed(reason=reason):
                return self._token_refresh.answer(Err(code=ErrorCode.UNAVAILABLE, message=reason))
            case PermitOffered() | PermitsReleased() | PermitFetched():
                self._permits.take(event, now.instant)
                return self._advance_permits(now)
            case DeadlineReached():
                return [*self._advance_queues(now), *self._on_deadline(now)]

    def deadline(self) -> Instant | None:
        """Return when to wake the machine."""
        if self._phase is Phase.ENDED:
            return None
        due = [] if self._phase is Phase.SUSPENDED else [self._next_at]
        if self._phase is Phase.STANDING:
            sends = [
                self._token_refresh.due_at,
                self._permits.deadline(),
                self._activities.retry_at,
                self._groups.retry_at,
            ]
            due = [self._heartbeat.deadline(), *filter(None, sends)]
        others = (self._retry_at, self._certainty.due_at, self._messages.deadline())
        return min([*due, *filter(None, others)], default=None)

    def check(self) -> None:
        """Raise `InvariantBroken` if the state is inconsistent."""
        if self._requests.pending > REQUESTS_PENDING_MAX:
            raise InvariantBroken(f"{self._requests.pending} requests are pending")
        if self._phase is Phase.STANDING and self._handshake.session is None:
            raise InvariantBroken("an established session has no id")
        if self._phase is Phase.ENDED and self._requests.pending:
            raise InvariantBroken(
                f"{self._requests.pending} requests wait for a session that ended"
            )
        if self._has_fallback and self._phase in (Phase.STANDING, Phase.SUSPENDED, Phase.ENDED):
            raise InvariantBroken(f"a fallback is open, and the session is {self._phase.value}")

    def inspect(self) -> SessionView:
        """Return a read-only view for diagnostics and metrics."""
        return SessionView(
            phase=self._phase,
            url=self._gateways.url,
            urls=self._gateways.urls,
            session=self._handshake.session,
            user=self._handshake.user,
            resume=self._handshake.resume,
            attempts=self._gateways.attempts,
            rooms=self._requests.rooms,
            topics=len(self._presence.topics),
            users=len(self._presence.users),
            entries=self._presence.entries_count(),
            pending=self._requests.pending,
            rtt_ms=self._clock.rtt_ms,
        )

    # --- state that the application can read, even while disconnected -----------------------------

    @property
    def phase(self) -> Phase:
        """The connection state of the session."""
        return self._phase

    @property
    def session(self) -> SessionId | None:
        """The session id, once a gateway has assigned one."""
        return self._handshake.session

    @property
    def token_refusal(self) -> str | None:
        """Why the last token was refused, unless a gateway has accepted one since."""
        return next(reversed(self._gateways.refusals), None)

    @property
    def permit_offers(self) -> list[RequestId]:
        """The offers for which the machine may still ask with `FetchPermit`."""
        return self._permits.offers

    @property
    def needed_offers(self) -> list[RequestId]:
        """Those of `permit_offers` whose topics are joined or watched."""
        return self._permits.needed

    @property
    def rooms(self) -> list[str]:
        """The rooms that the session has joined or is joining."""
        return self._requests.rooms

    @property
    def intent(self) -> OwnIntent | None:
        """The own user's intent as a gateway last told it, or None if it is unknown."""
        return self._requests.own

    def who(self, topic: str) -> dict[UserId, list[Entry]]:
        """Return the users in a watched room, each with their devices."""
        return self._presence.who(topic)

    def entries(self, topic: str) -> dict[str, Entry]:
        """Return the entries of a watched room by ref."""
        return self._presence.entries(topic)

    @property
    def statuses(self) -> dict[str, StatusFrame]:
        """The statuses of the watched users, where known."""
        return self._presence.statuses

    def status(self, user: str) -> StatusFrame | None:
        """Return the status of one watched user, if it is known."""
        return self._presence.status(user)

    def view(self, topic: str) -> ViewFrame:
        """Return how complete a watched room is and, if it is stale, since when."""
        return self._presence.view(topic)

    def is_synced(self, topic: str) -> bool:
        """Return whether a watched room was confirmed on the current connection."""
        return self._presence.is_synced(topic)

    def count(self, topic: str) -> Count | None:
        """Return the size of the whole of a watched room, if it is known."""
        return self._presence.count(topic)

    def size(self, topic: str) -> Count | None:
        """Return the size of the entries of a watched room, which may be those of a range."""
        return self._presence.size(topic)

    def subscription(self, topic: str) -> Sub | None:
        """Return what is asked for of a room, or None if it is not watched."""
        presence = self._presence
        if not presence.watches(topic):
            return None
        return Sub(topics=[topic], counts=presence.wants_counts(topic), keys=presence.keys(topic))

    def group(self, name: str, window: Window | None = None) -> GroupCounts | Members | None:
        """Return the counts of a watched group, or one of its windows, if that has loaded."""
        return self._groups.part(name, window)

    def typists(self, topic: str) -> list[UserId]:
        """Return the other users that are typing in a room in which the session listens."""
        return self._messages.typists.of(topic)

    def meta(self, topic: str) -> Meta | None:
        """Return this session's meta in a room, or None if it has not joined the room."""
        return self._requests.meta(topic)

    # --- connections ----------------------------------------------------------------------------

    def _on_delayed(self, within_ms: int, now: Now) -> list[SessionEffect]:
        """Keep the time that the application's backend takes from counting against a gateway."""
        if self._phase is Phase.CONNECTING:
            self._next_at = Instant(now.instant + within_ms + self._gateways.greeting_ms)
        return []

    def _on_opened(self, url: str, now: Now) -> list[SessionEffect]:
        if self._phase is not Phase.CONNECTING or url != self._gateways.url:
            return []
        self._phase = Phase.GREETING
        self._next_at = Instant(now.instant + self._gateways.greeting_ms)
        self._used_at = self._used_at or now.instant
        status, intent = self._requests.status, self._requests.intent(now.instant)
        activities = self._activities.for_hello()
        hello = self._handshake.hello(
            status, intent, activities, self._used_at, now.instant, via=self._gateways.sent_via
        )
        return [Say(hello)]

    def _is_from_fallback(self, event: ConnectionLost | ServerSent) -> bool:
        # Until the new connection opens, only the fallback can produce events.
        return self._has_fallback and (event.fallback or self._phase is not Phase.GREETING)

    def _on_lost(self, lost: ConnectionLost, now: Now) -> list[SessionEffect]:
        if self._is_from_fallback(lost):
            return self._on_fallback_lost(lost, now)
        if self._phase not in (Phase.GREETING, Phase.STANDING):
            return []
        code, error = lost.code, self._gateways.error
        reason = (lost.reason if error is None else error.message) or _closed(code)
        reaction = self._reaction_to(code, was_established=self._phase is Phase.STANDING)
        if reaction is Reaction.ASK_AGAIN:
            return self._schedule_reconnect(now, reason, refused=True)
        if reaction is Reaction.END:
            self._phase = Phase.WAITING
            return self._end(code, reason)
        effects: list[SessionEffect] = []
        if code == _TOO_BIG:
            # Resending the frame would close the next connection too.
            reason = reason if error or lost.reason else "a frame was too big for the gateway"
            effects = self._requests.fail_sent(ErrorCode.TOO_BIG, reason)
            effects += self._permits.end(ErrorCode.TOO_BIG, reason)
        drained = code == CloseCode.DRAIN or self._gateways.goaway is not None
        return [*effects, *self._schedule_reconnect(now, reason, drained=drained)]

    def _on_fallback_lost(self, lost: ConnectionLost, now: Now) -> list[SessionEffect]:
        self._has_fallback = False
        if self._reaction_to(lost.code, was_established=True) is Reaction.END:
            return self._end(lost.code, lost.reason or _closed(lost.code))
        if self._phase is Phase.WAITING:
            wait_ms = self._gateways.wait_ms(now.instant, None, None)
            self._next_at = min(self._next_at, Instant(now.instant + wait_ms))
        return self._note_disconnected(now)

    def _reaction_to(self, code: int, *, was_established: bool) -> Reaction:
        return self._gateways.reaction_to(
            code,
            can_ask=self._handshake.token is None,
            may_have_moved=was_established and self._handshake.has_retried,
        )

    def _schedule_reconnect(
        self, now: Now, reason: str, *, drained: bool = False, refused: bool = False
    ) -> list[SessionEffect]:
        """Schedule the next attempt after a lost connection or a failed attempt."""
        was_established = self._phase is Phase.STANDING
        if refused:
            wait_ms = self._gateways.note_refused(reason)
            self._gateways.paused_until = Instant(now.instant + wait_ms)
        else:
            wait_ms = self._gateways.note_lost(now.instant, drained=drained)
        self._phase = Phase.WAITING
        self._next_at = Instant(now.instant + wait_ms)
        self._retry_at = None
        if self._has_fallback:
            return [Say(message=self._heartbeat.ask(now.instant))]
        failed = self._note_disconnected(now)
        if not (was_established or refused):
            return failed
        return [*failed, Tell(event=InterruptionHappened(reason=reason, retry_ms=wait_ms))]

    def _note_disconnected(self, now: Now) -> list[SessionEffect]:
        """Record that no connection is left on which an answer could arrive."""
        events = self._follow_link(now)
        self._requests.note_disconnected()
        self._presence.note_disconnected()
        self._groups.note_disconnected()
        self._activities.requeue()
        return [*events, *self._messages.note_disconnected()]

    def _on_unresponsive(self, now: Now) -> list[SessionEffect]:
        """Keep the connection as the fallback, and schedule an attempt."""
        is_probe = self._heartbeat.probed_at is not None
        answer_ms = PROBE_MS if is_probe else self._heartbeat.answer_ms
        reason = f"{self._gateways.url} did not answer within {answer_ms} ms"
        if is_probe:
            wait_ms = self._gateways.wake(now.instant) - now.instant
        else:
            # Add jitter. Otherwise all clients of a busy gateway would move at the same moment.
            wait_ms = answer_ms + int(self._rng.random() * answer_ms)
            self._gateways.advance()
        self._phase, self._has_fallback = Phase.WAITING, True
        self._retry_at = None
        self._next_at = Instant(now.instant + wait_ms)
        return [Tell(InterruptionHappened(reason=reason, retry_ms=wait_ms))]

    def _fall_back(self, now: Now) -> list[SessionEffect]:
        """Continue on the fallback, because its gateway has responded."""
        effects: list[SessionEffect] = []
        if self._phase is not Phase.WAITING:
            reason = f"{self._handshake.url} answers again"
            effects.append(CloseConnection(code=_GIVEN_UP, reason=reason))
        self._phase, self._has_fallback = Phase.STANDING, False
        self._heartbeat.probed_at = None
        if self._heartbeat.woke_at is not None:
            effects += self._track_sent([Say(self._heartbeat.ask(now.instant))], now)
        self._gateways.note_connected(self._handshake.url)
        effects.append(Tell(WelcomeHappened(gateway=self._handshake.gateway, resumed=True)))
        effects += [*self._follow_link(now), *self._advance_permits(now)]
        return [*effects, *self._track_sent(self._requests.send_unsent(), now)]

    def _give_up(self, now: Now, reason: str, *, refused: bool = False) -> list[SessionEffect]:
        """Close an unusable connection and schedule the next attempt."""
        return [
            CloseConnection(code=_GIVEN_UP, reason=reason),
            *self._schedule_reconnect(now, reason, refused=refused),
        ]

    def _suspend(self, now: Now) -> list[SessionEffect]:
        """Disconnect with a `bye` that leaves the grace period for a return."""
        if self._phase is Phase.SUSPENDED:
            return []
        reason, grace_ms = "the client is suspended", self._gateways.grace_ms
        effects: list[SessionEffect] = []
        if self._has_greeted and self._handshake.session and self._requests.status == "online":
            # The device stays visible meanwhile, and must not keep a push from its user.
            effects.append(Say(Set(status="away")))
        if self._phase is Phase.STANDING:
            effects.append(Tell(InterruptionHappened(reason, retry_ms=0)))
        effects += self._bye(linger_ms=grace_ms if self._handshake.session else 0)
        effects += self._hang_up(Phase.SUSPENDED, _NORMAL, "bye")
        self._next_at, self._retry_at = Instant(now.instant + grace_ms), None
        return [*effects, *self._note_disconnected(now)]

    def _wake(self, now: Now) -> list[SessionEffect]:
        """End every wait, because the application or its network is back."""
        self._permits.wake(now.instant)
        effects = self._probe(now)
        if self._phase is Phase.STANDING:
            return effects
        if self._phase is Phase.SUSPENDED:
            if now.instant >= self._next_at:
                self._handshake.start_anew()
            self._used_at = now.instant
        elif self._phase is not Phase.WAITING:
            if now.instant < self._next_at - self._gateways.greeting_ms + PROBE_MS:
                return []  # The attempt has just made a step, or waits for its token.
            effects = [*self._bye_if_new(), CloseConnection(code=_GIVEN_UP, reason="woken up")]
            self._gateways.advance()
        self._phase, self._next_at = Phase.WAITING, self._gateways.wake(now.instant)
        return effects

    def _probe(self, now: Now) -> list[SessionEffect]:
        """Ask whether the connection still works. Nothing is certain until the answer."""
        heartbeat = self._heartbeat
        if heartbeat.probed_at is not None and not heartbeat.is_unanswered(now.instant):
            return []
        heartbeat.woke_at = now.instant
        if self._phase is not Phase.STANDING:
            return []
        heartbeat.probed_at = now.instant
        return [*self._track_sent([Say(Ping(t=now.instant))], now), *self._follow_link(now)]

    def _on_pong(self, pong: Pong, now: Now) -> list[SessionEffect]:
        self._clock.note_pong(pong, now.instant)
        self._heartbeat.note_pong(pong.t)
        return []

    def _bye_if_new(self) -> list[SessionEffect]:
        """End the session that a slow gateway may yet open for a first hello. Nobody knows it."""
        is_first = self._phase is Phase.GREETING and self._handshake.session is None
        return [Say(message=Bye())] if is_first else []

    def _bye(self, *, linger_ms: int = 0) -> list[SessionEffect]:
        return [Say(Bye(linger_ms=linger_ms))] if self._has_greeted else []

    @property
    def _has_greeted(self) -> bool:
        """Whether a hello is out, after which the session may be visible without a welcome."""
        return self._phase in (Phase.GREETING, Phase.STANDING) or self._has_fallback

    def _hang_up(self, phase: Phase, code: int, reason: str) -> list[SessionEffect]:
        """Close all connections, and enter a phase that has none."""
        count = (self._phase not in (Phase.WAITING, Phase.SUSPENDED)) + self._has_fallback
        self._phase, self._has_fallback = phase, False
        return [CloseConnection(code=code, reason=reason)] * count

    def _leave(self, code: int, reason: str, *answers: Resolve) -> list[SessionEffect]:
        """End the session, and tell the gateway."""
        return [*self._bye(), *answers, *self._end(code, reason, close_reason="bye")]

    def _end(self, code: int, reason: str, *, close_reason: str = "") -> list[SessionEffect]:
        """End the session: close its connections and fail its pending requests."""
        error = Err(code=ErrorCode.UNAVAILABLE, message=f"the session has ended: {reason}")
        return [
            *self._hang_up(Phase.ENDED, code, close_reason or reason),
            *self._requests.end(error.message),
            *self._messages.end(error.message),
            *self._permits.end(error.code, error.message),
            *self._activities.end(error),
            *self._groups.end(error),
            *self._token_refresh.end(error),
            Tell(event=SessionEnded(code=code, reason=reason)),
        ]

    def _after_end(self, event: SessionEvent) -> list[SessionEffect]:
        if not isinstance(event, AppAsked | RefreshAsked | PermitOffered):
            return []
        error = Err(code=ErrorCode.UNAVAILABLE, message="the session has ended: start a new one")
        return [Resolve(request=event.request, answer=error)]

    def _on_deadline(self, now: Now) -> list[SessionEffect]:
        if self._phase is Phase.WAITING and now.instant >= self._next_at:
            self._phase = Phase.CONNECTING
            self._gateways.begin(now.instant)
            self._next_at = Instant(now.instant + self._gateways.greeting_ms)
            return [OpenConnection(url=self._gateways.url, via=self._gateways.via)]
        if self._phase in (Phase.CONNECTING, Phase.GREETING) and now.instant >= self._next_at:
            if now.instant - self._next_at > _LATE_MS:
                self._next_at = Instant(now.instant + self._gateways.greeting_ms)
                return []
            bye = self._bye_if_new()
            return [*bye, *self._give_up(now, f"{self._gateways.url} gave no welcome in time")]
        if self._phase is not Phase.STANDING:
            return []
        if self._heartbeat.is_unanswered(now.instant):
            return self._on_unresponsive(now)
        effects = self._advance_permits(now)
        if self._retry_at is not None and now.instant >= self._retry_at:
            self._retry_at = None
            effects.extend(self._requests.send_unsent())
        if self._token_refresh.take_due(now.instant):
            effects.append(Say(message=self._handshake.token_hello()))
        ping = self._heartbeat.take_due(now.instant)
        if ping is not None:
            effects.append(Say(message=ping))
        return self._track_sent(effects, now)

    def _advance_permits(self, now: Now) -> list[SessionEffect]:
        """Show and renew permits, and send the requests that have waited for them."""
        if self._phase is not Phase.STANDING:
            return []
        effects = self._permits.advance(now.instant)
        if self._requests.awaits_permits and not self._permits.is_holding:
            self._requests.awaits_permits = False
            effects += self._requests.send_unsent()
        effects += self._requests.reopen()
        return [*self._track_sent(effects, now), *self._advance_queues(now)]

    def _advance_queues(self, now: Now) -> list[SessionEffect]:
        """Send what the messages, the groups and the activities have queued."""
        effects = self._messages.advance(now.instant, is_ready=self._is_ready)
        effects += self._groups.advance(now.instant, is_ready=self._is_ready)
        if self._phase is Phase.STANDING:
            effects += self._activities.advance(now.instant)
        return self._track_sent(effects, now)

    @property
    def _is_ready(self) -> bool:
        return self._phase is Phase.STANDING and not self._requests.awaits_permits

    def _is_in_use(self, topic: str) -> bool:
        return (
            self._requests.is_in_use(topic)
            or self._messages.listens_in(topic)
            or self._groups.watches(topic)
        )

    def _track_sent(self, effects: list[SessionEffect], now: Now) -> list[SessionEffect]:
        """Return `effects`, and postpone the next heartbeat if one of them sends a frame."""
        if any(isinstance(effect, Say) for effect in effects):
            self._heartbeat.note_sent(now.instant)
        return effects

    # --- frames ---------------------------------------------------------------------------------

    def _on_message(self, message: ServerMessage, now: Now) -> list[SessionEffect]:  # noqa: PLR0911  # one for each frame
        if self._phase not in (Phase.GREETING, Phase.STANDING):
            return []
        self._heartbeat.note_received(now.instant)
        match message:
            case Welcome():
                return [*self._on_welcome(message, now), *self._token_refresh.answer(Ok(id=0))]
            case Ok():
                return self._on_answer(message, now)
            case Err():
                return self._on_error(message, now)
            case Goaway():
                self._gateways.goaway = message
                self._gateways.paused_until = Instant(now.instant + message.retry_in_ms)
                if message.gateways:
                    # Those gateways may be stopping too. A stable order ensures each is tried.
                    self._gateways.learn(message.gateways, more=True)
                return []
            case Pong():
                return self._on_pong(message, now)
            case MessageFrame():
                return self._messages.take(message, now.instant)
            case GroupCounts() | Members():
                return self._groups.take_part(message)
            case OwnIntent():
                return self._track_sent(self._requests.take_own(message), now)
            case frame:
                return self._on_presence(frame, now)

    def _on_presence(
        self,
        message: Snap | Diff | Count | Lag | StatusFrame | Statuses | Doubt | ViewFrame,
        now: Now,
    ) -> list[SessionEffect]:
        if isinstance(message, Doubt):
            return [Tell(event=event) for event in self._presence.take_doubt(message)]
        if isinstance(message, Statuses):
            return [Tell(event=e) for frame in message.frames() for e in self._presence.take(frame)]
        if isinstance(message, Snap) and self._presence.has_gap(message):
            return self._give_up(now, f"{self._gateways.url} left out a part of {message.topic}")
        events, typists = self._presence.take(message), self._messages.typists
        for leave in [event for event in events if isinstance(event, LeaveHappened)]:
            topic, user = leave.topic, leave.entry.key
            if user in typists.of(topic) and not self._presence.has_user(topic, user):
                events += typists.forget(topic, user)
        effects: list[SessionEffect] = [Tell(event=event) for event in events]
        if isinstance(message, Diff) and self._presence.fails_checksum(message):
            effects.extend(self._requests.resubscribe(message.topic))
        return self._track_sent(effects, now)

    def _on_welcome(self, welcome: Welcome, now: Now) -> list[SessionEffect]:
        self._token_refresh.note(welcome.token_ms, now.instant)
        if self._phase is not Phase.GREETING:
            return []
        closed: list[SessionEffect] = []
        if self._has_fallback:
            self._has_fallback = False
            reason = f"{welcome.gateway} has the session"
            closed.append(CloseConnection(code=_GIVEN_UP, reason=reason, fallback=True))
            closed += self._note_disconnected(now)
        self._phase = Phase.STANDING
        self._gateways.error = self._heartbeat.probed_at = self._heartbeat.woke_at = None
        resumed = self._handshake.note_welcome(welcome, self._gateways.url)
        self._heartbeat.heartbeat_ms = welcome.heartbeat_ms
        self._heartbeat.lease_ms = welcome.lease_ms
        self._clock.note(welcome.server_ms, now.instant)
        self._gateways.follow(welcome)
        self._gateways.note_connected(self._handshake.url)
        self._heartbeat.note_sent(now.instant)
        restated = self._permits.restate(now.instant)
        self._requests.awaits_permits = self._permits.is_holding
        restated += self._requests.restate(
            resumed=resumed,
            reported_status=self._handshake.reported_status(self._used_at),
            now=welcome.server_ms,
            at=now.instant,
            used_at=self._used_at or now.instant,
        )
        welcomed = Tell(event=WelcomeHappened(gateway=welcome.gateway, resumed=resumed))
        self._messages.note_welcome(welcome)
        return [*closed, welcomed, *self._track_sent(restated, now), *self._advance_queues(now)]

    def _on_answer(self, answer: Ok | Err, now: Now) -> list[SessionEffect]:
        if answer.id == ACTIVITY_ID:
            return [*self._activities.answer(answer, now.instant), *self._advance_queues(now)]
        if isinstance(answer.id, str) and answer.id.startswith(ID_PREFIX):
            return self._messages.answer(answer, now.instant)
        if isinstance(answer.id, str) and answer.id.startswith(GROUP_ID_PREFIX):
            return [*self._groups.answer(answer, now.instant), *self._advance_queues(now)]
        if isinstance(answer.id, str):
            return [*self._permits.answer(answer, now.instant), *self._advance_permits(now)]
        effects, retry_ms = self._requests.answer(answer)
        if retry_ms is not None:
            retry_at = Instant(now.instant + max(retry_ms, _RETRY_MS_MIN))
            self._retry_at = min(retry_at, self._retry_at or retry_at)
        return effects

    def _on_error(self, error: Err, now: Now) -> list[SessionEffect]:
        if error.id is not None:
            return self._on_answer(error, now)
        if error.topic is not None:
            # After a sleep, this frame can overtake the timer that renews the permit.
            renewals = self._advance_permits(now) if self._permits.offers else []
            unheard = self._messages.lose_permission(error, error.topic)
            unheard += self._groups.lose_permission(error, error.topic)
            return [*renewals, *unheard, *self._requests.lose_permission(error, error.topic)]
        is_established = self._phase is Phase.STANDING
        if error.code is ErrorCode.FORBIDDEN and is_established:
            # Of the frames without an id, only the renewal of a token can be forbidden.
            return self._leave(CloseCode.KICKED, OTHER_USER)
        self._gateways.error = error
        self._gateways.paused_until = Instant(now.instant + (error.retry_after_ms or 0))
        code = _CLOSES.get(error.code, _GIVEN_UP)
        reaction = self._reaction_to(code, was_established=is_established)
        if reaction is Reaction.END:
            return self._end(code, error.message, close_reason=error.code)
        if is_established:
            return self._token_refresh.answer(error) if error.code in _OF_A_TOKEN else []
        return self._give_up(now, error.message, refused=reaction is Reaction.ASK_AGAIN)

    def _on_asked(self, asked: AppAsked, now: Now) -> list[SessionEffect]:
        is_keystroke = isinstance(asked.message, Speak) and typing_in(asked.message)
        if is_keystroke or isinstance(asked.message, Set | Patch | Unset | Intent | Amend):
            self._used_at = now.instant
        match asked.message:
            case Bye():
                self._is_closed = True
                answered = Resolve(request=asked.request, answer=Ok(id=0))
                return self._leave(_NORMAL, "the client left", answered)
            case Hello() | Ping() | ShowPermit():
                error = Err(
                    code=ErrorCode.BAD_FRAME,
                    message="the session sends hello, ping and permit itself",
                )
                return [Resolve(request=asked.request, answer=error)]
            case Listen(topic=topic):
                return [*self._messages.listen(asked.request, topic), *self._advance_queues(now)]
            case Unlisten(topic=topic):
                effects = self._messages.unlisten(asked.request, topic)
                return [*effects, *self._advance_queues(now)]
            case Sub(groups=[_, *_]) | Unsub(groups=[_, *_]) as change:
                return [*self._groups.take(asked.request, change), *self._advance_queues(now)]
            case Activity() as activity:
                return [*self._activities.take(asked.request, activity), *self._advance_queues(now)]
            case Speak() as speak:
                effects = self._messages.speak(
                    asked.request, speak, asked.throttle_ms, now.instant, is_ready=self._is_ready
                )
                return self._track_sent(effects, now)
            case message:
                effects = self._requests.take(
                    asked.request,
                    message,
                    connected=self._phase is Phase.STANDING
                    or (self._has_fallback and self._phase is not Phase.GREETING),
                    now=self._clock.at(now.instant),
                    at=now.instant,
                )
                return self._track_sent(effects, now)


def _closed(code: int) -> str:
    return f"closed with {code}"
