"""Renews a session's token and permits before they expire."""

from collections.abc import Callable
from dataclasses import dataclass
from itertools import repeat
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.contract import Rng
from presence_actors.core.ids import RequestId
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.session.interface import (
    FetchPermit,
    PermitFetched,
    PermitOffered,
    PermitsReleased,
    Resolve,
    Say,
    SessionEffect,
)
from presence_actors.core.vocabulary import Err, ErrorCode, Ok, Pong, ShowPermit

#: With less validity left, no refresh is tried. The next connection sends a new token.
_REMAINING_MS_MIN: Final = 500
#: How long restated requests wait for permits. It leaves most of the grace period.
_HOLD_MS_MAX: Final = 5_000
_RETRY_MS_MIN: Final = 1_000
_TEMPORARY: Final = (ErrorCode.UNAVAILABLE, ErrorCode.RATE_LIMITED)
#: The minimum wait before a function is asked again. A revocation covers the rest of its second.
AGAIN_MS: Final = 1_000
_AGAIN_JITTER_MS: Final = 250
#: The owner of a permit that any later permit for its topic replaces.
NO_OWNER: Final = 0


def again_jitter_ms(attempts: int, knobs: Knobs, rng: Rng) -> int:
    """Return the wait on top of `AGAIN_MS`. Its range doubles with each attempt in vain."""
    return int(rng.random() * min(_AGAIN_JITTER_MS << min(attempts, 30), knobs.reconnect_ms_max))


class ServerClock:
    """Converts instants to server time, so that the device's own time of day never matters."""

    def __init__(self) -> None:
        self._offset_ms: int | None = None
        #: The round-trip time of the last answered heartbeat.
        self.rtt_ms: int | None = None

    def note(self, server_ms: WallMs, now: Instant) -> None:
        """Record the time in a frame that has just arrived."""
        self._offset_ms = server_ms - now

    def note_pong(self, pong: Pong, now: Instant) -> None:
        """Record the answer to a heartbeat."""
        self.note(pong.server_ms, now)
        if isinstance(pong.t, int):
            self.rtt_ms = now - pong.t

    def at(self, instant: Instant) -> WallMs | None:
        """Return the server time of an instant, or None before the first welcome."""
        return None if self._offset_ms is None else WallMs(instant + self._offset_ms)


class TokenRefresh:
    """Schedules when a client sends its gateway a newer token or permit.

    A refresh is due after 80 to 90% of the token's remaining validity. If no token is available
    then, the next attempt follows after the same share of the rest.

    Args:
        rng: The source of jitter, since many tokens may have been issued at the same moment.
        is_possible: Whether the driver can get new tokens.
    """

    def __init__(self, rng: Rng, *, is_possible: bool) -> None:
        self._rng = rng
        self._is_possible = is_possible
        self._expires_at = Instant(0)
        #: When the next refresh is due, if any.
        self.due_at: Instant | None = None
        #: The application's requests that wait for the next refresh, and for the last one's answer.
        self._asked: list[RequestId] = []
        self._sent: list[RequestId] = []

    def ask(self, request: RequestId, now: Instant) -> list[SessionEffect]:
        """Make a refresh due at once. One that has begun may have fetched its token too early."""
        if not self._is_possible:
            return [Resolve(request, Ok(id=0))]
        self._asked.append(request)
        self._plan(now)
        return []

    def answer(self, answer: Ok | Err) -> list[SessionEffect]:
        """Answer the requests for the refresh that has begun."""
        requests, self._sent = self._sent, []
        return [Resolve(request, answer) for request in requests]

    def end(self, error: Err) -> list[SessionEffect]:
        """Fail all pending requests, because the session has ended."""
        return [*self.answer(error), *(Resolve(request, error) for request in self._asked)]

    def note(self, token_ms: int | None, now: Instant) -> None:
        """Record the token's remaining validity. None means that it never expires."""
        self._expires_at = Instant(now + (token_ms or 0))
        self._plan(now)

    def take_due(self, now: Instant) -> bool:
        """Return whether a refresh is due, and if so schedule the next attempt."""
        if self.due_at is None or now < self.due_at:
            return False
        self._sent += self._asked
        self._asked = []
        self._plan(now)
        return True

    def _plan(self, now: Instant) -> None:
        remaining_ms = self._expires_at - now
        self.due_at = None
        if self._asked:
            self.due_at = now
        elif self._is_possible and remaining_ms >= _REMAINING_MS_MIN:
            self.due_at = Instant(now + int(remaining_ms * (0.8 + 0.1 * self._rng.random())))


@dataclass(slots=True)
class _Permit:
    """A permit and its renewals."""

    offer: PermitOffered
    refresh: TokenRefresh
    #: The text and expiry that wait for an answer, and those that a gateway accepted last.
    pending: tuple[str, WallMs | None] | None
    accepted: tuple[str, WallMs | None] | None = None
    #: The id of the frame with `pending`, once it is sent on the current connection.
    frame: str | None = None
    #: When to send `pending` after a temporary refusal.
    retry_at: Instant | None = None
    #: Set by `FetchPermit`, cleared by `PermitFetched`.
    is_fetching: bool = False
    #: Set by a reconnect, cleared by `FetchPermit`.
    is_from_earlier_connection: bool = False
    #: The fetches that have failed in a row, and when the next one follows.
    failures: int = 0
    fetch_at: Instant | None = None


class Permits:
    """Shows a session's permits on each connection, and renews them before they expire.

    After a reconnect the restated requests wait until the gateway has answered the permits. The
    last permit is shown first, so that a reconnect works while the app server is down. A new one is
    fetched only if that one is of no use. A fetch that fails is repeated with backoff, for as long
    as the permit is needed.

    Args:
        clock: Gives the server's time, by which permits expire.
        knobs: Has the longest wait between two fetches.
        rng: The source of jitter for renewals.
        is_in_use: Returns whether the session has joined or watches a topic.
    """

    def __init__(
        self, clock: ServerClock, knobs: Knobs, rng: Rng, is_in_use: Callable[[str], bool]
    ) -> None:
        self._knobs = knobs
        self._clock = clock
        self._rng = rng
        self._is_in_use = is_in_use
        #: Keyed by the request that offered the permit.
        self._permits: dict[RequestId, _Permit] = {}
        #: The permit that was accepted last for each topic, by owner.
        self._by_topic: dict[str, dict[int, RequestId]] = {}
        self._last_frame = 0
        #: Set by a reconnect. Cleared when all permits are settled, or at that time.
        self._hold_until: Instant | None = None

    @property
    def offers(self) -> list[RequestId]:
        """The offers whose permits are in use or wait for an answer."""
        return list(self._permits)

    @property
    def needed(self) -> list[RequestId]:
        """The offers whose topics the session has joined or watches."""
        return sorted({key for topic, _, key in self._uses() if self._is_in_use(topic)})

    @property
    def is_holding(self) -> bool:
        """Whether the restated requests must wait."""
        return self._hold_until is not None

    def is_awaited(self, topic: str) -> bool:
        """Return whether a newer permit is on its way, so that a refusal is not yet final."""
        permits = map(self._permits.__getitem__, self._by_topic.get(topic, {}).values())
        return any(one.failures or one.is_fetching or one.pending for one in permits)

    def deadline(self) -> Instant | None:
        """Return when to call `advance`, while the session is connected."""
        due = [
            at
            for one in self._permits.values()
            for at in (one.refresh.due_at, one.retry_at, one.fetch_at)
        ]
        return min(filter(None, [self._hold_until, *due]), default=None)

    def take(self, event: PermitOffered | PermitsReleased | PermitFetched, now: Instant) -> None:
        """Record what the application has given or released. `advance` acts on it."""
        if isinstance(event, PermitOffered):
            refresh = TokenRefresh(self._rng, is_possible=event.is_renewable)
            self._permits[event.request] = _Permit(event, refresh, (event.permit, event.expires))
        elif isinstance(event, PermitsReleased):
            for owners in filter(None, map(self._by_topic.get, event.topics)):
                key = owners.pop(event.owner, None)
                if key is not None and not owners:
                    owners[NO_OWNER] = key  # A watch without a permit may rely on this one.
        elif (permit := self._permits.get(event.offer)) is not None:
            permit.is_fetching = False
            if event.permit is not None:
                permit.pending, permit.frame = (event.permit, event.expires), None
            permit.failures = 0 if event.permit or event.is_refused else permit.failures + 1
            if permit.failures:
                jitter_ms = again_jitter_ms(permit.failures, self._knobs, self._rng)
                permit.fetch_at = Instant(now + AGAIN_MS + jitter_ms)

    def wake(self, now: Instant) -> None:
        """End the backoff of the functions that have failed, perhaps for lack of a network."""
        for permit in self._permits.values():
            if permit.fetch_at is not None:
                permit.fetch_at = now

    def restate(self, now: Instant) -> list[SessionEffect]:
        """Show all needed permits on a new connection."""
        self._drop_unused(list(self._permits))
        for permit in self._permits.values():
            permit.pending, permit.frame = permit.pending or permit.accepted, None
            permit.is_from_earlier_connection = True
        self._hold_until = Instant(now + _HOLD_MS_MAX)
        return self.advance(now)

    def advance(self, now: Instant) -> list[SessionEffect]:
        """Send the queued permits, start the due renewals, and end the hold if it is over."""
        effects: list[SessionEffect] = []
        due = [
            key
            for key, permit in self._permits.items()
            if permit.refresh.take_due(now)
            or (permit.fetch_at is not None and now >= permit.fetch_at)
        ]
        self._drop_unused(due)
        for key, permit in self._permits.items():
            if key in due:
                effects += self._fetch(permit)
            if permit.retry_at is not None and now >= permit.retry_at:
                permit.retry_at = None
            if permit.pending and permit.frame is None and permit.retry_at is None:
                self._last_frame += 1
                permit.frame = f"permit-{self._last_frame}"
                effects.append(Say(message=ShowPermit(id=permit.frame, permit=permit.pending[0])))
        is_settled = not any(one.pending or one.is_fetching for one in self._permits.values())
        if self._hold_until is not None and (is_settled or now >= self._hold_until):
            self._hold_until = None
        return effects

    def answer(self, answer: Ok | Err, now: Instant) -> list[SessionEffect]:
        """Apply the answer to a permit."""
        permit = next((one for one in self._permits.values() if one.frame == answer.id), None)
        if permit is None or permit.pending is None:
            return []
        permit.frame = None
        if isinstance(answer, Err) and answer.code in _TEMPORARY:
            permit.retry_at = Instant(now + max(answer.retry_after_ms or 0, _RETRY_MS_MIN))
            return []
        shown, permit.pending = permit.pending, None
        is_first, key = permit.accepted is None, permit.offer.request
        # The same permit keeps its plan. A share of its rest could be too short for a fetch.
        if isinstance(answer, Ok) and shown != permit.accepted:
            permit.accepted, expires, wall = shown, shown[1], self._clock.at(now)
            permit.refresh.note(None if expires is None or wall is None else expires - wall, now)
        if is_first:
            if isinstance(answer, Ok):
                self._assign(permit.offer)
                self._merge(permit.offer.source)
                self._drop_outdated(now)
            else:
                del self._permits[key]
            return [Resolve(request=key, answer=answer)]
        is_useless = isinstance(answer, Err) or permit.refresh.due_at is None
        return self._fetch(permit) if is_useless and permit.is_from_earlier_connection else []

    def end(self, code: ErrorCode, message: str) -> list[SessionEffect]:
        """Drop the permits that no gateway has accepted, and fail their offers."""
        offers = [key for key, permit in self._permits.items() if permit.accepted is None]
        for key in offers:
            del self._permits[key]
        return [Resolve(request=key, answer=Err(code=code, message=message)) for key in offers]

    def _fetch(self, permit: _Permit) -> list[SessionEffect]:
        if permit.is_fetching or not permit.offer.is_renewable:
            return []
        permit.is_fetching, permit.is_from_earlier_connection = True, False
        permit.fetch_at = None
        return [FetchPermit(offer=permit.offer.request)]

    def _assign(self, offer: PermitOffered) -> None:
        for topic, owner in zip(offer.topics, offer.owners or repeat(NO_OWNER), strict=False):
            owners = self._by_topic.setdefault(topic, {})
            owners.pop(NO_OWNER, None)
            owners[owner] = offer.request

    def _uses(self) -> list[tuple[str, int, RequestId]]:
        return [(topic, *use) for topic, owners in self._by_topic.items() for use in owners.items()]

    def _merge(self, source: int | None) -> None:
        """Give all topics of a source to its newest permit, so that only one is renewed."""
        if source is None:
            return
        newest = max(
            key for key, one in self._permits.items() if one.accepted and one.offer.source == source
        )
        for topic, owner, key in self._uses():
            if self._permits[key].offer.source == source:
                self._by_topic[topic][owner] = newest

    def _drop_outdated(self, now: Instant) -> None:
        """Drop replaced permits, and unused ones that have expired.

        A valid one may only seem unused: the request that needs it follows the permit's answer.
        """
        wall = self._clock.at(now) or 0
        current = {key for _, _, key in self._uses()}
        self._drop_unused(
            [
                key
                for key, permit in self._permits.items()
                if key not in current or (permit.offer.expires or wall) < wall
            ]
        )

    def _drop_unused(self, offers: list[RequestId]) -> None:
        if not offers:
            return
        uses, needed = self._uses(), set(self.needed)
        for key in offers:
            if key not in needed and self._permits[key].accepted is not None:
                del self._permits[key]
        self._by_topic = {}
        for topic, owner, key in uses:
            if key in self._permits:
                self._by_topic.setdefault(topic, {})[owner] = key
