"""Tracks the desired state of a session, and the requests that wait for an answer.

Joined rooms, the device's status and subscriptions are *standing*: they apply until revoked, and
are restated on each new connection. After a loss, unanswered requests are merged into the
restatement. The gateway thus receives only the final state, and each request still gets exactly one
answer.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

import msgspec

from presence_actors.core.entries import IntentStatus, Meta, merge_patch
from presence_actors.core.grants import Action
from presence_actors.core.ids import RequestId
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.limits import ROOMS_PER_SESSION_MAX
from presence_actors.core.session.interface import (
    Presence,
    RefusalHappened,
    Resolve,
    Say,
    SessionEffect,
    Tell,
    TellIntent,
)
from presence_actors.core.session.presence_state import PresenceState
from presence_actors.core.vocabulary import (
    Amend,
    Err,
    ErrorCode,
    Intent,
    KeyRange,
    Ok,
    OwnIntent,
    Patch,
    Set,
    Sub,
    Unset,
    Unsub,
)

Request = Set | Patch | Unset | Sub | Unsub | Intent | Amend

#: The maximum number of unanswered requests. Further ones fail at once with `too_many`.
REQUESTS_PENDING_MAX: Final = 1_000
TOO_MANY_PENDING: Final = Err(
    code=ErrorCode.TOO_MANY,
    message=f"{REQUESTS_PENDING_MAX} requests wait for an answer: wait for some first",
)

#: Names in one repeated `sub`: with the longest names and cursor it stays below the frame limit.
NAMES_PER_SUB_MAX: Final = 50

#: Temporary refusals, after which a standing request is retried.
_TEMPORARY: Final = frozenset({ErrorCode.UNAVAILABLE, ErrorCode.RATE_LIMITED})

_START: Final = Instant(0)


@dataclass(slots=True)
class _InFlight:
    """A message that has no answer yet."""

    message: Request
    requests: list[RequestId]
    #: Whether the message was sent on the current connection.
    sent: bool = False
    #: Whether it was sent on an earlier connection, so that a gateway may have applied it.
    repeated: bool = False
    #: Whether it restates a request that was accepted before.
    standing: bool = False
    #: The subscriptions that this message added.
    new_topics: list[str] = field(default_factory=list)
    new_users: list[str] = field(default_factory=list)
    #: For an `unset`: the state of the room before it.
    left: _Room | None = None
    #: When the application made the request.
    at: Instant = _START


@dataclass(slots=True)
class _Room:
    """A room that the session has joined or is joining."""

    #: The last meta that the gateway accepted; None before the first.
    meta: Meta | None = None
    #: When the entry began. A resuming session sends it again.
    since: WallMs | None = None


class Requests:
    """Tracks the standing and the pending requests of one session.

    Args:
        status: The initial status of the device.
        presence: Has the subscriptions, with the cursors from which a gateway can resume them.
        is_awaited: Returns whether a permit for a topic is on its way.
    """

    def __init__(
        self,
        status: str,
        presence: PresenceState,
        is_awaited: Callable[[str], bool] = lambda _topic: False,
    ) -> None:
        self._is_awaited = is_awaited
        self._presence = presence
        self._rooms: dict[str, _Room] = {}
        self._status = status
        #: Keyed by frame id, in request order.
        self._flights: dict[int, _InFlight] = {}
        self._next_id = 1
        #: Set by a temporary refusal, cleared by `send_unsent`. New requests wait meanwhile.
        #: Otherwise the retry of an older request could overwrite a newer one.
        self._awaits_retry = False
        #: Set while the permits of a new connection are unanswered. No request is sent meanwhile.
        self.awaits_permits = False
        #: What the current connection has forbidden, and is requested again with the next permit.
        self._suspended: dict[tuple[str, Action], None] = {}
        #: The last intent that has taken effect, and its time. A restart may leave it only here.
        self._intent: tuple[Intent, Instant] | None = None
        #: The user's intent as a gateway last told it. It may be outdated, so it is never sent.
        self.own: OwnIntent | None = None
        #: Whether the current connection has told it. Until then, an `Amend` waits.
        self._is_own_told = False

    @property
    def rooms(self) -> list[str]:
        """The rooms that the session has joined or is joining."""
        return list(self._rooms)

    @property
    def status(self) -> str:
        """The device status that was requested last, with or without a room."""
        statuses = [
            flight.message.status
            for flight in self._flights.values()
            if isinstance(flight.message, Set)
        ]
        return next((status for status in reversed(statuses) if status), self._status)

    def intent(self, now: Instant) -> Intent | None:
        """Return the intent for a hello: the latest if it hides, else the last accepted one."""
        chosen = self._intent
        for flight in self._flights.values():
            if isinstance(flight.message, Intent) and not flight.message.keeps_hiding:
                chosen = (flight.message, flight.at) if _hides(flight.message) else self._intent
        if chosen is None:
            return None
        message, at = chosen
        return msgspec.structs.replace(message, id=None, age_ms=now - at)

    @property
    def pending(self) -> int:
        """The number of requests that wait for an answer."""
        return sum(len(flight.requests) for flight in self._flights.values())

    def meta(self, topic: str) -> Meta | None:
        """Return the desired meta in a room, or None if the session has not joined the room."""
        room = self._rooms.get(topic)
        return None if room is None else self._desired_meta(topic, room, self._flights)

    def take(
        self,
        request: RequestId,
        message: Request,
        *,
        connected: bool,
        now: WallMs | None = None,
        at: Instant = _START,
    ) -> list[SessionEffect]:
        """Send a request, or queue it while disconnected or while a retry is pending.

        A join carries the server time, if known. Otherwise a join that is resent after a lost
        answer would get a later `since`.
        """
        refusal = self._refusal(message)
        if refusal is not None:
            return [Resolve(request=request, answer=refusal)]
        flight = _InFlight(message, [request], at=at)
        match message:
            case Set(topic=str(topic)) if topic not in self._rooms:
                self._rooms[topic] = _Room(since=now)
                flight.message = msgspec.structs.replace(message, since=now)
            case Intent():
                flight.message = msgspec.structs.replace(message, made=now)
                # One that waits would follow this intent, and overwrite its newer text.
                flight.requests[:0] = self._take_unsent_amends()
            case Unset(topic=topic):
                flight.left = self._rooms.pop(topic)
                flight.repeated = (topic, Action.JOIN) in self._suspended  # The entry is gone.
            case Sub(topics=topics, users=users):
                flight.new_topics, flight.new_users = self._presence.add(topics, users)
                asked = self._next_id if connected else None
                self._presence.set_options(
                    topics, request=asked, counts=message.counts, keys=message.keys
                )
            case Unsub(topics=topics, users=users):
                self._presence.drop(topics, users)
            case _:
                pass
        identifier = self._enqueue(flight)
        is_held = self._awaits_retry or self.awaits_permits or self._awaits_own(flight)
        return [self._send(identifier, flight)] if connected and not is_held else []

    def answer(self, answer: Ok | Err) -> tuple[list[SessionEffect], int | None]:
        """Apply an answer. Return its effects and, after a temporary refusal, a delay in ms."""
        flight = self._flights.get(answer.id) if isinstance(answer.id, int) else None
        if flight is None or not flight.sent:
            return [], None
        message = flight.message
        if isinstance(message, Sub) and self._still_watched(message) is None:
            answer = Ok(id=answer.id or 0)  # Unsubscribed before the answer arrived.
        if isinstance(answer, Err):
            # Retry a `sub`: a room that is already watched ignores frames until it is accepted.
            is_sub = isinstance(flight.message, Sub) and answer.code is ErrorCode.RATE_LIMITED
            if is_sub or (flight.standing and answer.code in _TEMPORARY):
                flight.sent, self._awaits_retry = False, True
                return [], answer.retry_after_ms or 0
            if (
                flight.repeated
                and isinstance(flight.message, Unset)
                and answer.code is ErrorCode.NOT_JOINED
            ):
                # The first attempt succeeded, and only its answer was lost.
                answer = Ok(id=answer.id or 0)
        self._flights = {key: kept for key, kept in self._flights.items() if kept is not flight}
        if isinstance(flight.message, Sub) and isinstance(answer.id, int):
            self._presence.note_answer(flight.message.topics, answer.id)
        if isinstance(answer, Err) and flight.standing and answer.topic is not None:
            return self._restatement_forbidden(flight, answer, answer.topic), None
        if isinstance(answer, Err) and flight.standing and flight.requests:
            again = self._fall_back(flight)
            return [*self._resolve(flight, answer), *again], None
        events = self._settle(flight, answer)
        tells: list[SessionEffect] = [Tell(event=event) for event in events]
        return [*self._resolve(flight, answer), *tells], None

    def take_own(self, own: OwnIntent) -> list[SessionEffect]:
        """Record the user's intent, and send the requests that have waited for it."""
        told: list[SessionEffect] = [] if own == self.own else [TellIntent(own)]
        self.own, self._is_own_told = own, True
        return told if self._awaits_retry else [*told, *self.send_unsent()]

    def _awaits_own(self, flight: _InFlight) -> bool:
        return isinstance(flight.message, Amend) and not self._is_own_told

    def _take_unsent_amends(self) -> list[RequestId]:
        flights = self._flights.items()
        keys = [key for key, one in flights if isinstance(one.message, Amend) and not one.sent]
        return [request for key in keys for request in self._flights.pop(key).requests]

    def lose_permission(self, error: Err, topic: str) -> list[SessionEffect]:
        """Drop the entry or the subscription that the gateway has ended, or suspend it."""
        is_kept = self._is_awaited(topic)
        events: list[Presence] = []
        if error.action is Action.JOIN and topic in self._rooms:
            # An unanswered `set` may still succeed, and its answer decides.
            sets = self._pending_sets(topic)
            if any(one.standing for one in sets):
                return []
            if is_kept:
                self._suspended[topic, Action.JOIN] = None
            elif sets:
                self._rooms[topic].meta = None
            else:
                del self._rooms[topic]
        elif error.action is Action.WATCH and self._presence.watches(topic):
            if is_kept:
                self._suspended[topic, Action.WATCH] = None
                events = self._presence.suspend(topic, error.code.value)
            else:
                self._presence.drop_topic(topic)
        else:
            return []
        refusal = RefusalHappened(topic, error.code, error.message, error.action, is_kept)
        return [Tell(event=event) for event in (refusal, *events)]

    def reopen(self) -> list[SessionEffect]:
        """Request again what was suspended, where its permit function has answered."""
        due = [key for key in self._suspended if not self._is_awaited(key[0])]
        if not due:
            return []
        watched: set[str] = set()
        for topic, action in due:
            del self._suspended[topic, action]
            if action is Action.WATCH:
                watched.add(topic)
            elif topic in self._rooms:
                message = Set(topic=topic, meta=self.meta(topic), since=self._rooms[topic].since)
                self._enqueue(_InFlight(message, [], standing=True))
        self._enqueue_subs(
            watched, {one for one in self._presence.users if f"user:{one}" in watched}
        )
        return [] if self._awaits_retry else self.send_unsent()

    def _restatement_forbidden(
        self, flight: _InFlight, error: Err, topic: str
    ) -> list[SessionEffect]:
        """Drop the forbidden topic. It has failed a whole `sub`, so ask again for the others."""
        effects = [*self._resolve(flight, error), *self.lose_permission(error, topic)]
        message = flight.message
        rest = self._still_watched(message, but=topic) if isinstance(message, Sub) else None
        if isinstance(message, Sub) and rest is not None:
            again = _InFlight(
                msgspec.structs.replace(rest, cursor=message.cursor), [], standing=True
            )
            effects.append(self._send(self._enqueue(again), again))
        return effects

    def is_in_use(self, topic: str) -> bool:
        """Return whether the session is in a room, is leaving it, or watches the topic."""
        leaves = (flight.message for flight in self._flights.values() if flight.left)
        return (
            topic in self._rooms
            or self._presence.watches(topic)
            or any(isinstance(one, Unset) and one.topic == topic for one in leaves)
        )

    def _fall_back(self, flight: _InFlight) -> list[SessionEffect]:
        """Restate a room's previous meta after a change made while disconnected was refused."""
        match flight.message:
            case Set(topic=str(topic)) if topic in self._rooms:
                room = self._rooms[topic]
                message = Set(topic=topic, meta=self.meta(topic), since=room.since)
                again = _InFlight(message, [], standing=True)
                return [self._send(self._enqueue(again), again)]
            case _:
                return []

    def send_unsent(self) -> list[SessionEffect]:
        """Send all queued messages."""
        if self.awaits_permits:
            return []
        self._awaits_retry = False
        return [
            self._send(key, flight)
            for key, flight in self._flights.items()
            if not (flight.sent or self._awaits_own(flight))
        ]

    def resubscribe(self, topic: str) -> list[SessionEffect]:
        """Subscribe to a room again without a cursor, to get a snapshot."""
        flight = _InFlight(Sub(topics=[topic], keys=self._presence.keys(topic)), [], standing=True)
        return [self._send(self._enqueue(flight), flight)]

    def note_disconnected(self) -> None:
        """Record that the connection was lost, along with all answers in flight."""
        self._is_own_told = False
        self._suspended.clear()
        for flight in self._flights.values():
            flight.repeated = flight.repeated or flight.sent
            flight.sent = False

    def restate(
        self,
        *,
        resumed: bool,
        reported_status: str,
        now: WallMs,
        at: Instant = _START,
        used_at: Instant = _START,
    ) -> list[SessionEffect]:
        """Resend the status, rooms, subscriptions and pending intent on a new connection.

        Args:
            resumed: Whether the session was resumed. The entries of a new session begin at `now`.
            reported_status: The status that the hello has already reported.
            now: The server time.
            at: The local time, which gives the age of an intent.
            used_at: When the application last made a change. Restating does not count as a use.
        """
        status = self.status
        before, self._flights = self._flights, {}
        resolves: list[SessionEffect] = []
        for flight in before.values():
            done = self._done_by_restating(flight)
            if done is not None:
                resolves.extend(self._resolve(flight, done))
        idle_ms = at - used_at
        self._restate_status(before, Set(status=status, age_ms=idle_ms), reported_status)
        # Send leaves first. Otherwise the joins could exceed the limit on rooms.
        for flight in before.values():
            if isinstance(flight.message, Unset) and flight.message.topic not in self._rooms:
                unset = msgspec.structs.replace(flight.message, age_ms=idle_ms)
                self._restate_unset(flight, unset, resumed=resumed)
        repeated = {
            one.message.topic
            for one in before.values()
            if one.repeated and isinstance(one.message, Set)
        }
        for topic, room in self._rooms.items():
            is_new = not resumed or (room.meta is None and topic not in repeated)
            if is_new:
                room.since = now
            self._restate_room(topic, room, before, is_new=is_new)
        self._restate_subs(before)
        self._restate_intent(before, now, at)
        return [*resolves, *self.send_unsent()]

    def fail_sent(self, code: ErrorCode, message: str) -> list[SessionEffect]:
        """Fail the sent but unanswered requests, because one of them closed the connection."""
        effects: list[SessionEffect] = []
        for key, flight in list(self._flights.items()):
            if flight.sent and not flight.standing:
                error = Err(id=key, code=code, message=message)
                # Discard the events, since each request gets the error anyway.
                self._settle(flight, error)
                effects.extend(self._resolve(flight, error))
                del self._flights[key]
        return effects

    def end(self, message: str) -> list[SessionEffect]:
        """Fail all pending requests, because the session has ended."""
        effects = [
            effect
            for key, flight in self._flights.items()
            for effect in self._resolve(
                flight, Err(id=key, code=ErrorCode.UNAVAILABLE, message=message)
            )
        ]
        self._flights = {}
        return effects

    # --- applying answers -------------------------------------------------------------------------

    def _settle(self, flight: _InFlight, answer: Ok | Err) -> list[Presence]:
        message = flight.message
        if isinstance(message, Set) and isinstance(answer, Ok):
            self._status = message.status or self._status
        # An unsaved `invisible` is in force, and after a restart only this client may have it.
        is_unsaved = isinstance(answer, Err) and answer.code is ErrorCode.UNAVAILABLE
        if isinstance(message, Intent | Amend) and (
            isinstance(answer, Ok) or (is_unsaved and _hides(message))
        ):
            self._remember_intent(message, flight.at)
        match message:
            case Set(topic=str(topic)) | Patch(topic=topic) if topic in self._rooms:
                return self._settle_room(topic, flight, answer)
            case Sub() if isinstance(answer, Err):
                topics = message.topics if flight.standing else flight.new_topics
                users = message.users if flight.standing else flight.new_users
                self._presence.drop(topics, users)
                if flight.standing:
                    names = [*topics, *(f"user:{user}" for user in users)]
                    return [RefusalHappened(name, answer.code, answer.message) for name in names]
            case _:
                pass
        return []

    def _remember_intent(self, accepted: Intent | Amend, at: Instant) -> None:
        """Record what the next hello restates. A text does not displace `invisible`."""
        before, chosen_at = self._intent or (None, at)
        if isinstance(accepted, Intent) and not (_hides(before) and accepted.keeps_hiding):
            self._intent = (accepted, at)
        elif before is not None:
            self._intent = (msgspec.structs.replace(before, **accepted.changes), chosen_at)

    def _settle_room(self, topic: str, flight: _InFlight, answer: Ok | Err) -> list[Presence]:
        room = self._rooms[topic]
        message = flight.message
        if isinstance(answer, Ok):
            if isinstance(message, Set):
                room.meta = message.meta or {}
            elif isinstance(message, Patch):
                room.meta = merge_patch(room.meta or {}, message.meta)
            room.since = answer.since or room.since
            return []
        others = [other for other in self._pending_sets(topic) if other is not flight]
        if room.meta is None and not others:
            del self._rooms[topic]
        if not flight.standing:
            return []
        self._rooms.pop(topic, None)
        return [RefusalHappened(topic, answer.code, answer.message)]

    def _desired_meta(self, topic: str, room: _Room, flights: dict[int, _InFlight]) -> Meta:
        """Return the meta that the room will have once all of `flights` are accepted."""
        meta = room.meta or {}
        for flight in flights.values():
            match flight.message:
                case Set() as message if message.topic == topic:
                    meta = message.meta or {}
                case Patch() as message if message.topic == topic:
                    meta = merge_patch(meta, message.meta)
                case Unset() as message if message.topic == topic:
                    meta = {}
                case _:
                    pass
        return meta

    # --- restating --------------------------------------------------------------------------------

    def _done_by_restating(self, flight: _InFlight) -> Ok | Err | None:
        """Return the answer to a request that has become obsolete, or None to resend it."""
        match flight.message:
            case Unsub():
                # A new connection starts without subscriptions.
                return Ok(id=0)
            case Sub() if not self._still_watched(flight.message):
                return Ok(id=0)
            case Unset(topic=topic) if topic in self._rooms:
                # Left and joined again in the meantime.
                return Ok(id=0)
            case Set(topic=str(topic)) | Patch(topic=topic) if topic not in self._rooms:
                return Err(
                    code=ErrorCode.NOT_JOINED,
                    message=f"{topic} was left before the gateway could answer",
                )
            case _:
                return None

    def _restate_status(
        self, before: dict[int, _InFlight], message: Set, reported_status: str
    ) -> None:
        requests = [
            request
            for flight in before.values()
            if isinstance(flight.message, Set) and flight.message.topic is None
            for request in flight.requests
        ]
        if requests or message.status != reported_status:
            self._enqueue(_InFlight(message, requests))

    def _restate_intent(self, before: dict[int, _InFlight], now: WallMs, at: Instant) -> None:
        """Resend the last status in place of all intents before it, and the texts after it."""
        kept: list[_InFlight] = []
        for flight in before.values():
            message, age_ms = flight.message, at - flight.at
            if isinstance(message, Intent):
                # An intent from before the first welcome has no server time yet.
                made = message.made or now - age_ms
                message = msgspec.structs.replace(message, age_ms=age_ms, made=made)
                replaced, kept = ([], kept) if message.keeps_hiding else (kept, [])
                requests = [request for one in (*replaced, flight) for request in one.requests]
                kept.append(_InFlight(message, requests, at=flight.at))
            elif isinstance(message, Amend):
                flight.message = msgspec.structs.replace(message, age_ms=age_ms)
                kept.append(flight)
        for flight in kept:
            self._enqueue(flight)

    def _restate_room(
        self, topic: str, room: _Room, before: dict[int, _InFlight], *, is_new: bool
    ) -> None:
        requests = [
            request
            for flight in before.values()
            if isinstance(flight.message, Set | Patch) and flight.message.topic == topic
            for request in flight.requests
        ]
        # Omit the status, which belongs to the device and was already sent.
        message = Set(topic=topic, meta=self._desired_meta(topic, room, before), since=room.since)
        standing = room.meta is not None
        self._enqueue(_InFlight(message, requests, repeated=not is_new, standing=standing))

    def _restate_unset(self, flight: _InFlight, unset: Unset, *, resumed: bool) -> None:
        """Leave a room that was joined on an earlier connection.

        The new gateway may not have the entry. If the `unset` was never sent, the old gateway keeps
        the entry for the grace period. The client therefore takes the entry over and ends it at
        once.
        """
        left = flight.left
        if resumed and not flight.repeated and left is not None and left.meta is not None:
            taken = Set(topic=unset.topic, meta=left.meta, since=left.since)
            self._enqueue(_InFlight(taken, []))
        # A new session is in no room, so `not_joined` counts as success.
        flight.repeated, flight.message = True, unset
        self._enqueue(flight)

    def _restate_subs(self, before: dict[int, _InFlight]) -> None:
        topics, users = set(self._presence.topics), set(self._presence.users)
        for flight in before.values():
            message = flight.message
            if not isinstance(message, Sub) or not flight.requests:
                continue
            # It may never have been accepted, so it stays a separate request.
            wanted = self._still_watched(message)
            if wanted is not None:
                topics.difference_update(flight.new_topics)
                users.difference_update(flight.new_users)
                flight.message = wanted
                self._enqueue(flight)
        self._enqueue_subs(topics, users)

    def _enqueue_subs(self, topics: set[str], users: set[str]) -> None:
        by_options: dict[tuple[str | None, bool, KeyRange | None], list[str]] = {}
        for topic in self._presence.topics:
            if topic in topics:
                options = (
                    self._presence.cursor(topic),
                    self._presence.wants_counts(topic),
                    self._presence.keys(topic),
                )
                by_options.setdefault(options, []).append(topic)
        for (cursor, counts, keys), group in by_options.items():
            for part in in_parts(group):
                sub = Sub(topics=part, cursor=cursor, counts=counts, keys=keys)
                self._enqueue(_InFlight(sub, [], standing=True))
        for part in in_parts([user for user in self._presence.users if user in users]):
            self._enqueue(_InFlight(Sub(users=part), [], standing=True))

    # --- helpers ----------------------------------------------------------------------------------

    def _refusal(self, message: Request) -> Err | None:
        """Return the error for a request that can be refused locally, or None."""
        if self.pending >= REQUESTS_PENDING_MAX:
            return TOO_MANY_PENDING
        match message:
            case Set(topic=str(topic)) if (
                topic not in self._rooms and len(self._rooms) >= ROOMS_PER_SESSION_MAX
            ):
                return Err(
                    code=ErrorCode.TOO_MANY,
                    message=f"{topic}: this session is in {ROOMS_PER_SESSION_MAX} rooms: leave one",
                )
            case Patch(topic=topic) | Unset(topic=topic) if topic not in self._rooms:
                return Err(
                    code=ErrorCode.NOT_JOINED, message=f"{topic} is not joined: join it first"
                )
            case Sub(topics=topics, users=users) if not self._presence.has_space(topics, users):
                return Err(
                    code=ErrorCode.TOO_MANY,
                    message="too many rooms and users are watched: stop watching some",
                )
            case _:
                return None

    def _still_watched(self, message: Sub, *, but: str = "") -> Sub | None:
        def is_kept(topic: str) -> bool:
            return topic != but and self._presence.watches(topic)

        topics = [*filter(is_kept, message.topics)]
        users = [user for user in message.users if is_kept(f"user:{user}")]
        if not (topics or users):
            return None
        return Sub(topics=topics, users=users, counts=message.counts, keys=message.keys)

    def _pending_sets(self, topic: str) -> list[_InFlight]:
        return [
            flight
            for flight in self._flights.values()
            if isinstance(flight.message, Set) and flight.message.topic == topic
        ]

    def _enqueue(self, flight: _InFlight) -> int:
        identifier, self._next_id = self._next_id, self._next_id + 1
        self._flights[identifier] = flight
        return identifier

    def _send(self, identifier: int, flight: _InFlight) -> Say:
        flight.sent = True
        return Say(message=msgspec.structs.replace(flight.message, id=identifier))

    def _resolve(self, flight: _InFlight, answer: Ok | Err) -> list[SessionEffect]:
        return [Resolve(request=request, answer=answer) for request in flight.requests]


def _hides(message: Request | None) -> bool:
    return isinstance(message, Intent) and message.status == IntentStatus.INVISIBLE


def in_parts(names: list[str]) -> list[list[str]]:
    """Split names into lists that each fit into one `sub`."""
    return [
        names[start : start + NAMES_PER_SUB_MAX]
        for start in range(0, len(names), NAMES_PER_SUB_MAX)
    ]
