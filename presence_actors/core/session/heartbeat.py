"""Schedules a client's heartbeats and detects an unresponsive gateway.

Any frame proves liveness, in both directions. A client sends a heartbeat when it has sent nothing
or received nothing for about one interval. The heartbeat requests a pong unless a frame arrived
within the last half interval, so a busy connection needs no pongs.

Only an unanswered ping marks a gateway as unresponsive. Silence alone proves nothing, because the
client may have been suspended.
"""

from __future__ import annotations

from typing import Final

from presence_actors.core.instants import Instant
from presence_actors.core.randomness import Rng
from presence_actors.core.vocabulary import Ping

__all__ = ["Heartbeat"]

#: The timeout for a pong, unless a quarter of the lease is shorter.
_ANSWER_MS_MAX: Final = 5_000


class Heartbeat:
    """Times the heartbeats of a session, across its connections.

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

    @property
    def answer_ms(self) -> int:
        """The time that the gateway has to answer."""
        return min(_ANSWER_MS_MAX, self.lease_ms // 4)

    def note_received(self, now: Instant) -> None:
        """Record that a frame arrived from the gateway."""
        self.received_at, self._pinged_at = now, None

    def note_sent(self, now: Instant) -> None:
        """Record that the client sent a frame."""
        self._sent_at = now
        self._wait_ms = max(1, int(self.heartbeat_ms * (0.8 + 0.2 * self._rng.random())))

    def deadline(self) -> Instant:
        """Return when the next heartbeat or an awaited pong is due."""
        if self._pinged_at is None:
            return self._beat_at
        return min(self._beat_at, Instant(self._pinged_at + self.answer_ms))

    @property
    def _beat_at(self) -> Instant:
        silent_since = self.received_at if self._pinged_at is None else self._sent_at
        return Instant(min(self._sent_at, silent_since) + self._wait_ms)

    def is_unanswered(self, now: Instant) -> bool:
        """Return whether a ping has timed out."""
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
