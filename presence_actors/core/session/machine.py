"""The client's side of a session: connect, beat, notice a loss, come back, say everything again.

A session outlives its connections::

    waiting --dial--> connecting --opened, hello--> greeting --welcome--> standing
       ^                  |                             |                    |
       +------------------+-----------------------------+--- lost or silent -+

A connection whose gateway does not answer stays open as the *fallback* while another gateway is
tried. If it speaks before another connection stands, the session goes on with it.

Rules:

* Each attempt to resume carries a number greater than any before, so that two gateways which both
  believe to hold the session can tell who came later.
* `core.session.reconnect` says which gateway is tried next, and when.
* Clients that are sent away (`goaway`, close 1012) come back when they are told, or spread.
* Close codes 44xx are final; everything else is tried again. `retry_after_ms` is a least wait.
* If the driver can get new tokens, the gateway is shown one before the old one ends, and one that
  ran out nevertheless is not final.
* What was asked but not answered is said again; all of it is idempotent.
"""

from __future__ import annotations

from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.chance import Rng
from presence_actors.core.effects import (
    CloseConnection,
    InterruptionHappened,
    OpenConnection,
    Resolve,
    Say,
    SessionEffect,
    SessionEnded,
    Tell,
    WelcomeHappened,
)
from presence_actors.core.events import (
    AppAsked,
    ConnectFailed,
    ConnectionLost,
    ConnectionOpened,
    DeadlineReached,
    ServerSent,
    SessionEvent,
)
from presence_actors.core.ids import SessionId
from presence_actors.core.instants import Instant, Now
from presence_actors.core.session.handshake import Handshake
from presence_actors.core.session.heartbeat import Heartbeat
from presence_actors.core.session.presence_state import PresenceState
from presence_actors.core.session.public_state import PublicState
from presence_actors.core.session.reconnect import ReconnectPolicy
from presence_actors.core.session.requests import REQUESTS_PENDING_MAX, Requests
from presence_actors.core.session.server_clock import ServerClock
from presence_actors.core.session.token_refresh import TokenRefresh
from presence_actors.core.views import Phase, SessionView
from presence_actors.core.vocabulary import (
    Bye,
    CloseCode,
    Count,
    Diff,
    Err,
    ErrorCode,
    Goaway,
    Hello,
    Intent,
    Lag,
    Ok,
    Patch,
    Ping,
    Pong,
    ServerMessage,
    Set,
    Snap,
    StatusFrame,
    Unset,
    ViewFrame,
    Welcome,
)
from presence_actors.errors import InvariantBroken

__all__ = ["Phase", "SessionMachine"]

#: Who runs so much later than it was to is slow itself: what a gateway said may lie unread.
_LATE_MS: Final = 20
#: A standing order that was refused for now is said again after this, if nothing else was told.
_AGAIN_MS: Final = 1_000

#: Close codes.
_NORMAL: Final = 1000
_TOO_BIG: Final = 1009
_FINAL_FIRST: Final = 4400
_FINAL_END: Final = 4500
#: What this side closes with when it gives a connection up, and comes back.
_GIVEN_UP: Final = 4000

_FATAL: Final = {
    ErrorCode.BAD_VERSION: 4400,
    ErrorCode.UNAUTHORIZED: 4401,
    ErrorCode.TOKEN_EXPIRED: 4401,
}


class SessionMachine(PublicState):
    """Decides for one client; a driver opens the sockets and carries the frames.

    Topics are spelt in full (``room:lobby``). After `CloseConnection` the driver reports nothing
    more of that connection.

    Args:
        urls: The gateways to try, in this order; the welcome adds others.
        token: Who the client is; None if the driver adds a new one to each hello.
        device: What the session runs on.
        knobs: Leases and waits; those of the gateway win where `welcome` tells them.
        rng: Spreads beats and waits.
        status: The status of the device at first.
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
    ) -> None:
        self._gateways = ReconnectPolicy(urls, knobs, rng)
        self._handshake = Handshake(token, device)
        self._clock = ServerClock()
        self._rng = rng
        super().__init__(Requests(status), PresenceState())

        self._phase = Phase.WAITING
        #: Whether a connection is open whose gateway does not answer.
        self._has_fallback = False
        #: When to dial, or to give an attempt up.
        self._next_at = Instant(0)
        #: When to say again what was refused for now.
        self._again_at: Instant | None = None
        self._token_refresh = TokenRefresh(rng, is_possible=token is None)
        self._heartbeat = Heartbeat(knobs.heartbeat_ms, knobs.client_lease_ms, rng)
        #: When the application last said something: nobody else knows whether the device is used.
        self._used_at: Instant | None = None
        #: When to tell that what is known is old, unless a gateway confirms it before.
        self._show_old_at: Instant | None = None

    # --- the door -------------------------------------------------------------------------------

    def handle(self, event: SessionEvent, now: Now) -> list[SessionEffect]:
        """Take one event; return what is to be done."""
        if self._phase is Phase.ENDED:
            return self._after_end(event)
        match event:
            case ConnectionOpened(url=url):
                return self._on_opened(url, now)
            case ConnectFailed(url=url, reason=reason):
                if self._phase is not Phase.CONNECTING or url != self._gateways.url:
                    return []
                return self._lose(now, reason)
            case ConnectionLost():
                return self._on_lost(event, now)
            case ServerSent(message=message):
                before = self._fall_back(now) if self._is_of_fallback(event) else []
                return [*before, *self._on_message(message, now)]
            case AppAsked():
                return self._on_asked(event, now)
            case DeadlineReached():
                return self._on_deadline(now)

    def deadline(self) -> Instant | None:
        """When to wake the machine."""
        if self._phase is Phase.ENDED:
            return None
        due = [self._next_at]
        if self._phase is Phase.STANDING:
            due = [self._heartbeat.deadline(), *filter(None, [self._token_refresh.due_at])]
        return min([*due, *filter(None, (self._again_at, self._show_old_at))])

    def check(self) -> None:
        """Raise if the machine finds itself wrong."""
        if self._requests.pending > REQUESTS_PENDING_MAX:
            raise InvariantBroken(f"{self._requests.pending} requests are pending")
        if self._phase is Phase.STANDING and self._handshake.session is None:
            raise InvariantBroken("a session stands without a name")
        if self._phase is Phase.ENDED and self._requests.pending:
            raise InvariantBroken(
                f"{self._requests.pending} requests wait for a session that ended"
            )
        if self._has_fallback and self._phase in (Phase.STANDING, Phase.ENDED):
            raise InvariantBroken(f"a fallback is open, and the session is {self._phase.value}")

    def inspect(self) -> SessionView:
        """A picture for people and metrics."""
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

    # --- what the application may read ----------------------------------------------------------

    @property
    def phase(self) -> Phase:
        """Where the session is in the life of its connections."""
        return self._phase

    @property
    def session(self) -> SessionId | None:
        """The session's name, once a gateway has given it one."""
        return self._handshake.session

    # --- connections ----------------------------------------------------------------------------

    def _on_opened(self, url: str, now: Now) -> list[SessionEffect]:
        if self._phase is not Phase.CONNECTING or url != self._gateways.url:
            return []
        self._phase = Phase.GREETING
        self._next_at = Instant(now.instant + self._gateways.greeting_ms)
        self._used_at = self._used_at or now.instant
        status, intent = self._requests.status, self._requests.intent(now.instant)
        return [Say(message=self._handshake.hello(status, intent, self._used_at, now.instant))]

    def _is_of_fallback(self, event: ConnectionLost | ServerSent) -> bool:
        # Beside an attempt that has not opened yet it is the only one that can speak.
        return self._has_fallback and (event.fallback or self._phase is not Phase.GREETING)

    def _on_lost(self, lost: ConnectionLost, now: Now) -> list[SessionEffect]:
        if self._is_of_fallback(lost):
            return self._on_fallback_lost(lost, now)
        if self._phase not in (Phase.GREETING, Phase.STANDING):
            return []
        code, error = lost.code, self._gateways.error
        words = (lost.reason if error is None else error.message) or _closed(code)
        if self._is_final(code, stood=self._phase is Phase.STANDING):
            self._phase = Phase.WAITING
            return self._end(code, words)
        effects: list[SessionEffect] = []
        if code == _TOO_BIG:
            # Said again, it would end the next connection, too.
            words = words if error or lost.reason else "a frame was too big for the gateway"
            effects = self._requests.fail_sent(ErrorCode.TOO_BIG, words, self._presence)
        drained = code == CloseCode.DRAIN or self._gateways.goaway is not None
        return [*effects, *self._lose(now, words, drained=drained)]

    def _on_fallback_lost(self, lost: ConnectionLost, now: Now) -> list[SessionEffect]:
        self._has_fallback = False
        if self._is_final(lost.code, stood=True):
            return self._end(lost.code, lost.reason or _closed(lost.code))
        self._lapse()
        if self._phase is Phase.WAITING:
            wait_ms = self._gateways.wait_ms()
            self._next_at = min(self._next_at, Instant(now.instant + wait_ms))
        return []

    def _is_final(self, code: int, *, stood: bool) -> bool:
        """Whether a close code ends the session."""
        # A later attempt of this client may have moved the session to another gateway.
        is_moved = stood and code == CloseCode.REPLACED and self._handshake.has_retried
        is_renewable = stood and code == CloseCode.UNAUTHORIZED and self._handshake.token is None
        return _FINAL_FIRST <= code < _FINAL_END and not (is_moved or is_renewable)

    def _lose(self, now: Now, reason: str, *, drained: bool = False) -> list[SessionEffect]:
        """The connection, or the attempt, is over: arrange for the next one."""
        stood = self._phase is Phase.STANDING
        wait_ms = self._gateways.note_lost(drained=drained)
        self._phase = Phase.WAITING
        self._next_at = Instant(now.instant + wait_ms)
        self._again_at = None
        if self._has_fallback:
            return [Say(message=self._heartbeat.ask(now.instant))]
        self._lapse()
        if not stood:
            return []
        # The application is told at once, but users need not see a short interruption.
        if self._presence.topics:
            self._show_old_at = Instant(now.instant + self._heartbeat.answer_ms)
        return [Tell(event=InterruptionHappened(reason=reason, retry_ms=wait_ms))]

    def _lapse(self) -> None:
        """No connection is left on which anything could be answered."""
        self._requests.lapse()
        self._presence.lapse()
        self._age()

    def _age(self) -> None:
        heard_ms = self._clock.at(self._heartbeat.received_at)
        if heard_ms is not None:
            self._presence.mark_stale(heard_ms, self._handshake.gateway)

    def _doubt(self, now: Now) -> list[SessionEffect]:
        """The gateway does not answer: tell since when, and try another one unless it speaks."""
        answer_ms = self._heartbeat.answer_ms
        reason = f"{self._gateways.url} did not answer within {answer_ms} ms"
        # A busy gateway must not send all its clients to the next one at the same moment.
        wait_ms = answer_ms + int(self._rng.random() * answer_ms)
        self._gateways.advance()
        self._phase, self._has_fallback = Phase.WAITING, True
        self._again_at = None
        self._next_at = Instant(now.instant + wait_ms)
        self._age()
        events = [
            InterruptionHappened(reason=reason, retry_ms=wait_ms),
            *self._presence.stale_view_events(),
        ]
        return [Tell(event=event) for event in events]

    def _fall_back(self, now: Now) -> list[SessionEffect]:
        """The gateway that did not answer speaks: go on with it."""
        effects: list[SessionEffect] = []
        if self._phase is not Phase.WAITING:
            reason = f"{self._handshake.url} answers again"
            effects.append(CloseConnection(code=_GIVEN_UP, reason=reason))
        self._phase, self._has_fallback = Phase.STANDING, False
        self._gateways.note_connected(self._handshake.url)
        events = [
            WelcomeHappened(gateway=self._handshake.gateway, resumed=True),
            *self._presence.renew(),
        ]
        effects.extend(Tell(event=event) for event in events)
        return [*effects, *self._saying(self._requests.send_unsent(), now)]

    def _give_up(self, now: Now, reason: str) -> list[SessionEffect]:
        """Close a connection from which nothing good comes any more, and arrange the next."""
        return [CloseConnection(code=_GIVEN_UP, reason=reason), *self._lose(now, reason)]

    def _end(self, code: int, reason: str, *, said: str = "") -> list[SessionEffect]:
        """Close what is open, and tell everybody who waits."""
        count = (self._phase is not Phase.WAITING) + self._has_fallback
        self._phase, self._has_fallback = Phase.ENDED, False
        ended = SessionEnded(code=code, reason=reason)
        return [
            *[CloseConnection(code=code, reason=said or reason)] * count,
            *self._requests.end(f"the session has ended: {reason}"),
            Tell(event=ended),
        ]

    def _after_end(self, event: SessionEvent) -> list[SessionEffect]:
        if not isinstance(event, AppAsked):
            return []
        error = Err(code=ErrorCode.UNAVAILABLE, message="the session has ended: start a new one")
        return [Resolve(request=event.request, answer=error)]

    def _on_deadline(self, now: Now) -> list[SessionEffect]:
        if self._show_old_at is not None and now.instant >= self._show_old_at:
            self._show_old_at = None
            return [Tell(event=event) for event in self._presence.stale_view_events()]
        if self._phase is Phase.WAITING and now.instant >= self._next_at:
            self._phase = Phase.CONNECTING
            self._gateways.begin()
            self._next_at = Instant(now.instant + self._gateways.greeting_ms)
            return [OpenConnection(url=self._gateways.url)]
        if self._phase in (Phase.CONNECTING, Phase.GREETING) and now.instant >= self._next_at:
            if now.instant - self._next_at > _LATE_MS:
                self._next_at = Instant(now.instant + self._gateways.greeting_ms)
                return []
            return self._give_up(now, f"{self._gateways.url} gave no welcome in time")
        if self._phase is not Phase.STANDING:
            return []
        if self._heartbeat.is_unanswered(now.instant):
            return self._doubt(now)
        effects: list[SessionEffect] = []
        if self._again_at is not None and now.instant >= self._again_at:
            self._again_at = None
            effects.extend(self._requests.send_unsent())
        if self._token_refresh.take_due(now.instant):
            effects.append(Say(message=self._handshake.token_hello()))
        ping = self._heartbeat.take_due(now.instant)
        if ping is not None:
            effects.append(Say(message=ping))
        return self._saying(effects, now)

    def _saying(self, effects: list[SessionEffect], now: Now) -> list[SessionEffect]:
        """These effects; if any is a frame, the next beat has time again."""
        if any(isinstance(effect, Say) for effect in effects):
            self._heartbeat.note_sent(now.instant)
        return effects

    # --- frames ---------------------------------------------------------------------------------

    def _on_message(self, message: ServerMessage, now: Now) -> list[SessionEffect]:
        if self._phase not in (Phase.GREETING, Phase.STANDING):
            return []
        self._heartbeat.note_received(now.instant)
        match message:
            case Welcome():
                return self._on_welcome(message, now)
            case Ok():
                return self._on_answer(message, now)
            case Err():
                return self._on_error(message, now)
            case Goaway():
                self._gateways.goaway = message
                if message.gateways:
                    # The others may be going, too: in one order each has its turn.
                    self._gateways.learn(message.gateways, more=True)
                return []
            case Pong():
                self._clock.note_pong(message, now.instant)
                return []
            case picture:
                return self._on_picture(picture, now)

    def _on_picture(
        self, message: Snap | Diff | Count | Lag | StatusFrame | ViewFrame, now: Now
    ) -> list[SessionEffect]:
        if isinstance(message, Snap) and self._presence.is_torn(message):
            return self._give_up(now, f"{self._gateways.url} left out a part of {message.topic}")
        effects: list[SessionEffect] = [Tell(event=event) for event in self._presence.take(message)]
        if isinstance(message, Diff) and self._presence.is_wrong(message):
            effects.extend(self._requests.resubscribe(message.topic, self._presence))
        return self._saying(effects, now)

    def _on_welcome(self, welcome: Welcome, now: Now) -> list[SessionEffect]:
        self._token_refresh.note(welcome.token_ms, now.instant)
        if self._phase is not Phase.GREETING:
            return []
        closed: list[SessionEffect] = []
        if self._has_fallback:
            self._has_fallback = False
            reason = f"{welcome.gateway} has the session"
            closed.append(CloseConnection(code=_GIVEN_UP, reason=reason, fallback=True))
            self._lapse()
        self._phase = Phase.STANDING
        self._gateways.error = None
        resumed = self._handshake.note_welcome(welcome, self._gateways.url)
        self._heartbeat.heartbeat_ms = welcome.heartbeat_ms
        self._heartbeat.lease_ms = welcome.lease_ms
        self._gateways.grace_ms = welcome.grace_ms
        self._clock.note(welcome.server_ms, now.instant)
        self._gateways.learn(welcome.gateways)
        self._gateways.note_connected(self._handshake.url)
        self._heartbeat.note_sent(now.instant)
        restated = self._requests.restate(
            self._presence,
            resumed=resumed,
            status_told=self._handshake.reported_status(self._used_at),
            now=welcome.server_ms,
            at=now.instant,
            used_at=self._used_at or now.instant,
        )
        told = Tell(event=WelcomeHappened(gateway=welcome.gateway, resumed=resumed))
        return [*closed, told, *self._saying(restated, now)]

    def _on_answer(self, answer: Ok | Err, now: Now) -> list[SessionEffect]:
        effects, again_ms = self._requests.answer(answer, self._presence)
        if again_ms is not None:
            again_at = Instant(now.instant + max(again_ms, _AGAIN_MS))
            self._again_at = min(again_at, self._again_at or again_at)
        return effects

    def _on_error(self, error: Err, now: Now) -> list[SessionEffect]:
        if error.id is not None:
            return self._on_answer(error, now)
        self._gateways.error = error
        code = _FATAL.get(error.code)
        if code is not None and self._is_final(code, stood=self._phase is Phase.STANDING):
            return self._end(code, error.message, said=error.code)
        if self._phase is Phase.GREETING:
            return self._give_up(now, error.message)
        return []

    def _on_asked(self, asked: AppAsked, now: Now) -> list[SessionEffect]:
        if isinstance(asked.message, Set | Patch | Unset | Intent):
            self._used_at = now.instant
        match asked.message:
            case Bye():
                # Also behind a hello: the gateway may have welcomed us already, and others see us.
                is_open = self._phase in (Phase.GREETING, Phase.STANDING) or self._has_fallback
                said: list[SessionEffect] = [Say(message=Bye())] if is_open else []
                answered = Resolve(request=asked.request, answer=Ok(id=0))
                return [*said, answered, *self._end(_NORMAL, "the client left", said="bye")]
            case Hello() | Ping():
                error = Err(
                    code=ErrorCode.BAD_FRAME, message="the session says hello and ping by itself"
                )
                return [Resolve(request=asked.request, answer=error)]
            case order:
                effects = self._requests.take(
                    asked.request,
                    order,
                    self._presence,
                    connected=self._phase is Phase.STANDING
                    or (self._has_fallback and self._phase is not Phase.GREETING),
                    now=self._clock.at(now.instant),
                    at=now.instant,
                )
                return self._saying(effects, now)


def _closed(code: int) -> str:
    return f"closed with {code}"
