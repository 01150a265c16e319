"""What a gateway keeps for each authenticated connection."""

from __future__ import annotations

from typing import NamedTuple

from presence_actors.core.gateway.sessions import SessionKey
from presence_actors.core.ids import (
    Topic,
)
from presence_actors.core.instants import Instant, Now
from presence_actors.core.limits import (
    REQUESTS_PER_SECOND_MAX,
    REQUESTS_REST_MS,
)
from presence_actors.core.shared.token_bucket import TokenBucket
from presence_actors.core.vocabulary import Identity, Intent, KeyRange, Set, Sub, Unsub

__all__ = ["Connection", "Subscription"]


class Subscription(NamedTuple):
    """What a client wants of a topic that it watches."""

    #: No more than how many are there.
    counts: bool
    #: Only these users.
    keys: KeyRange | None


class Connection:
    """A client's connection that has been let in."""

    __slots__ = (
        "_intent_made",
        "_requests",
        "bad_frames",
        "greeted",
        "identity",
        "lease_ms",
        "listening",
        "session",
        "supports_counts",
        "topics",
    )

    def __init__(
        self, identity: Identity, *, lease_ms: int | None, supports_counts: bool = True
    ) -> None:
        self.identity = identity
        #: Whether it understands how many are in a room, and not only who.
        self.supports_counts = supports_counts
        #: How long it is believed in while it is silent; None if it only watches, and cannot speak.
        self.lease_ms = lease_ms
        #: The session it carries, once it said hello.
        self.session: SessionKey | None = None
        #: When it said so.
        self.greeted: Now | None = None
        #: Topics it watches, and what it wants of each.
        self.topics: dict[Topic, Subscription] = {}
        #: Rooms in which it hears what others say.
        self.listening: dict[Topic, None] = {}
        self.bad_frames = 0
        self._intent_made: Instant | None = None
        #: What it may still ask for; most never ask for much.
        self._requests: TokenBucket | None = None

    def allow_request(self, now: Instant) -> bool:
        """Whether one more request is not too many."""
        if self._requests is None:
            self._requests = TokenBucket(REQUESTS_PER_SECOND_MAX, rest_ms=REQUESTS_REST_MS)
        return self._requests.take(1, now)

    def is_restatement(self, message: object, now: Now, *, drift_ms_max: int) -> bool:
        """Whether it only repeats what did not begin just now, as on a new connection.

        What just began did so by our clock as it is now, or as it was at the hello if that was set
        since. What is to begin later did so by the clock of another gateway.
        """
        if not isinstance(message, Set) or message.since is None or self.greeted is None:
            return False
        since, told = message.since, self.greeted.wall + (now.instant - self.greeted.instant)
        return min(abs(now.wall - since), abs(told - since)) > drift_ms_max

    def date_intent(self, intent: Intent, now: Now, unread_since: Instant) -> Instant:
        """Return when the user made an intent; later than the connection's previous intent.

        The frame arrived between `unread_since` and now, which differ only after a stall. The
        client's `made` picks a time within these bounds. Without it the earliest counts.
        """
        arrived = unread_since if self.greeted is None else max(unread_since, self.greeted.instant)
        made = arrived - intent.age_ms
        if intent.made is not None:
            made = max(made, now.instant - max(intent.age_ms, now.wall - intent.made))
        if self._intent_made is not None:
            made = max(made, self._intent_made + 1)
        self._intent_made = Instant(made)
        return self._intent_made

    def named(self, message: Sub | Unsub) -> list[Topic]:
        """The topics that a client names."""
        names = [*message.topics, *(f"user:{user}" for user in message.users)]
        return [Topic(f"{self.identity.namespace}/{name}") for name in names]
