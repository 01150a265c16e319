"""Sends and receives the messages of rooms, each at most once.

Listening is *standing*: it is restated on each connection. A message is never queued for a later
connection or sent again. A plain one is answered by the gateway. Throttled ones and typing are
answered at once, and dropped silently without a connection, since a later one replaces them.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import count
from typing import Final

from msgspec.structs import replace

from presence_actors.core.grants import Action
from presence_actors.core.ids import RequestId, UserId
from presence_actors.core.instants import Instant
from presence_actors.core.session.interface import (
    LISTEN,
    MessageCame,
    Presence,
    RefusalHappened,
    Resolve,
    Say,
    SessionEffect,
    Tell,
)
from presence_actors.core.session.requests import REQUESTS_PENDING_MAX
from presence_actors.core.session.typists import Keystrokes, Typists
from presence_actors.core.vocabulary import (
    Err,
    ErrorCode,
    Listen,
    MessageFrame,
    Ok,
    Speak,
    Unlisten,
    Welcome,
    typing_in,
)

#: Begins the id of each frame of this module.
ID_PREFIX: Final = "m"

_RETRY_MS_MIN: Final = 1_000
_TEMPORARY: Final = (ErrorCode.UNAVAILABLE, ErrorCode.RATE_LIMITED)
_DONE: Final = Ok(id=0)
_NOT_SENT: Final = Err(
    code=ErrorCode.UNAVAILABLE, message="the client is reconnecting, so the message was not sent"
)
_UNANSWERED: Final = Err(
    code=ErrorCode.UNAVAILABLE,
    message="the connection was lost, so the message may not have arrived; it is not sent again",
)
_TOO_MANY: Final = Err(
    code=ErrorCode.TOO_MANY,
    message=f"{REQUESTS_PENDING_MAX} messages wait for an answer: wait for some first",
)


@dataclass(slots=True)
class _Listening:
    """A room in which the application wants to listen."""

    #: The requests that wait for the gateway's answer.
    requests: list[RequestId]
    #: Whether any gateway has accepted it.
    is_standing: bool = False


@dataclass(slots=True)
class _Throttle:
    """The period after a throttled message, and the latest message of that period."""

    until: Instant
    span_ms: int
    latest: Speak | None = None


class Messages:
    """Tracks the rooms in which a session listens, its unanswered messages, and typing.

    `is_ready` says whether frames can go out: the session is established and its permits are shown.
    `is_awaited` returns whether a permit for a room is on its way.
    """

    def __init__(self, is_awaited: Callable[[str], bool]) -> None:
        self._is_awaited = is_awaited
        self.typists = Typists()
        self._keystrokes = Keystrokes()
        self._user: UserId | None = None
        self._ids = map(f"{ID_PREFIX}{{}}".format, count(1))
        self._wanted: dict[str, _Listening] = {}
        #: The rooms with a `listen` on the current connection, each with its id until the answer.
        self._sent: dict[str, str | None] = {}
        #: The rooms in which `_wanted` and `_sent` may differ.
        self._changed: dict[str, None] = {}
        #: The forbidden rooms in which to listen again with the next permit.
        self._suspended: dict[str, None] = {}
        #: When to repeat a `listen` after a temporary refusal.
        self._retry_at: Instant | None = None
        self._unanswered: dict[str, RequestId] = {}
        #: By room and event.
        self._throttles: dict[tuple[str, str], _Throttle] = {}

    def listens_in(self, topic: str) -> bool:
        """Return whether the application wants the messages of a room."""
        return topic in self._wanted

    # --- requests of the application --------------------------------------------------------------

    def listen(self, request: RequestId, topic: str) -> list[SessionEffect]:
        """Start listening. `advance` sends the frame."""
        self._wanted.setdefault(topic, _Listening([])).requests.append(request)
        if topic in self._sent and self._sent[topic] is None:
            return self._settle(topic, _DONE)
        self._changed[topic] = None
        return []

    def unlisten(self, request: RequestId, topic: str) -> list[SessionEffect]:
        """Stop listening at once. `advance` tells the gateway."""
        return [*self._drop(topic, _DONE), Resolve(request, _DONE)]

    def speak(
        self, request: RequestId, message: Speak, throttle_ms: int, now: Instant, *, is_ready: bool
    ) -> list[SessionEffect]:
        """Send a message, keep it as the latest of its period, or drop it."""
        is_typing, key = typing_in(message), (message.topic, message.event)
        is_plain = is_typing is None and not throttle_ms
        if not is_ready:
            return [Resolve(request, _NOT_SENT if is_plain else _DONE)]
        if is_plain:
            if len(self._unanswered) >= REQUESTS_PENDING_MAX:
                return [Resolve(request, _TOO_MANY)]
            self._throttles.pop(key, None)  # Its message is older, and must not follow this one.
            self._unanswered[frame := next(self._ids)] = request
            return [Say(replace(message, id=frame))]
        if is_typing is not None:
            is_due = self._keystrokes.take(message.topic, now, is_typing=is_typing)
        elif is_due := key not in self._throttles or now >= self._throttles[key].until:
            self._throttles[key] = _Throttle(Instant(now + throttle_ms), throttle_ms)
        else:
            self._throttles[key].latest = message
        return [Say(message), Resolve(request, _DONE)] if is_due else [Resolve(request, _DONE)]

    # --- frames of the gateway --------------------------------------------------------------------

    def take(self, frame: MessageFrame, now: Instant) -> list[SessionEffect]:
        """Pass a message on, or apply it to the typists."""
        is_typing = typing_in(frame)
        if frame.topic not in self._wanted:
            return []
        if is_typing is None:
            return [Tell(MessageCame(frame))]
        if frame.user is None or frame.user == self._user:
            return []
        if is_typing:
            return _told(self.typists.renew(frame.topic, frame.user, now))
        return _told(self.typists.forget(frame.topic, frame.user))

    def answer(self, answer: Ok | Err, now: Instant) -> list[SessionEffect]:
        """Apply the answer to a message or to a `listen`."""
        if (request := self._unanswered.pop(str(answer.id), None)) is not None:
            return [Resolve(request, answer)]
        topic = next((topic for topic, frame in self._sent.items() if frame == answer.id), None)
        if topic is None:
            return []
        if isinstance(answer, Ok):
            self._sent[topic] = None
            return self._settle(topic, answer)
        del self._sent[topic]
        if answer.code is ErrorCode.FORBIDDEN and self._suspend(topic):
            return self._settle(topic, answer)
        if answer.code not in _TEMPORARY:
            return [*self._report(topic, answer), *self._drop(topic, answer)]
        self._changed[topic] = None
        self._retry_at = Instant(now + max(answer.retry_after_ms or 0, _RETRY_MS_MIN))
        return []

    def lose_permission(self, error: Err, topic: str) -> list[SessionEffect]:
        """Report a forbidden message that had no id, or drop what the gateway has ended."""
        if error.action is Action.SAY:
            return [Tell(RefusalHappened(topic, error.code, error.message, error.action))]
        # An unanswered `listen` comes after the end, and its answer decides.
        if error.action is not Action.WATCH or self._sent.get(topic, "") is not None:
            return []
        del self._sent[topic]
        return [] if self._suspend(topic) else self._drop(topic, error)

    def _suspend(self, topic: str) -> bool:
        """Keep a forbidden room if the next permit may open it again, and say so."""
        is_standing = topic in self._wanted and self._wanted[topic].is_standing
        if is_kept := is_standing and self._is_awaited(topic):
            self._suspended[topic] = None
        return is_kept

    # --- connections and time ---------------------------------------------------------------------

    def note_welcome(self, welcome: Welcome) -> None:
        """Record a new connection, on which `advance` listens again."""
        self._user = welcome.user
        self._changed = dict.fromkeys(self._wanted)

    def note_disconnected(self, error: Err = _UNANSWERED) -> list[SessionEffect]:
        """Fail the unanswered messages, and drop the throttled ones."""
        requests, self._unanswered = self._unanswered.values(), {}
        self._sent, self._throttles, self._retry_at = {}, {}, None
        return [Resolve(request, error) for request in requests]

    def end(self, message: str) -> list[SessionEffect]:
        """Fail all pending requests and forget all typists, because the session has ended."""
        error = Err(code=ErrorCode.UNAVAILABLE, message=message)
        dropped = [effect for topic in list(self._wanted) for effect in self._drop(topic, error)]
        return [*self.note_disconnected(error), *dropped]

    def deadline(self) -> Instant | None:
        """Return when to call `advance`."""
        periods = (throttle.until for throttle in self._throttles.values())
        return min(filter(None, (self.typists.deadline(), self._retry_at, *periods)), default=None)

    def advance(self, now: Instant, *, is_ready: bool) -> list[SessionEffect]:
        """Forget silent typists, end the periods that are over, and update where to listen."""
        effects = _told(self.typists.take_expired(now))
        for key, throttle in list(self._throttles.items()):
            if now < throttle.until:
                continue
            if throttle.latest is not None and is_ready:
                effects.append(Say(throttle.latest))
                throttle.until, throttle.latest = Instant(now + throttle.span_ms), None
            else:
                del self._throttles[key]
        if self._retry_at is not None and now >= self._retry_at:
            self._retry_at = None
        for topic in [one for one in self._suspended if not self._is_awaited(one)]:
            self._changed[topic] = self._suspended.pop(topic)
        if is_ready and self._retry_at is None:
            for topic in list(self._changed):
                effects += self._update(topic)
            self._changed.clear()
        return effects

    def _update(self, topic: str) -> list[SessionEffect]:
        """Make the gateway listen in a room if and only if the application wants it."""
        if (topic in self._wanted) == (topic in self._sent):
            return []
        if topic in self._sent:
            del self._sent[topic]
            return [Say(Unlisten(topic=topic))]
        self._sent[topic] = frame = next(self._ids)
        return [Say(Listen(topic=topic, id=frame))]

    def _settle(self, topic: str, answer: Ok | Err) -> list[SessionEffect]:
        """Answer the requests to listen in a room."""
        listening = self._wanted.get(topic) or _Listening([])
        listening.is_standing |= isinstance(answer, Ok)
        requests, listening.requests = listening.requests, []
        return [Resolve(request, answer) for request in requests]

    def _report(self, topic: str, error: Err) -> list[SessionEffect]:
        """Tell the application that a room in which it was listening sends no messages."""
        if topic not in self._wanted or not self._wanted[topic].is_standing:
            return []
        return [Tell(RefusalHappened(topic, error.code, error.message, LISTEN))]

    def _drop(self, topic: str, answer: Ok | Err) -> list[SessionEffect]:
        answers = self._settle(topic, answer)
        if self._wanted.pop(topic, None) is not None:
            self._changed[topic] = None
        return [*answers, *_told(self.typists.forget(topic, *self.typists.of(topic)))]


def _told(events: Iterable[Presence]) -> list[SessionEffect]:
    return [Tell(event) for event in events]
