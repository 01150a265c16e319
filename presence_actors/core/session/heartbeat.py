"""When a client says that it lives, and when it finds that its gateway does not answer.

Any frame is a sign of life, in both directions. A client sends a heartbeat when it has said nothing
or heard nothing for about a heartbeat's interval. The heartbeat asks for an answer unless the
gateway spoke within the last half of that interval, so a busy connection costs no answers.

Silence alone says nothing about a gateway: the client may have been suspended. Only a question
without an answer counts.
"""

from __future__ import annotations

from typing import Final

from presence_actors.core.chance import Rng
from presence_actors.core.instants import Instant
from presence_actors.core.vocabulary import Ping

__all__ = ["Heartbeat"]

#: A gateway has so long to answer, or a quarter of the lease if that is less.
_ANSWER_MS_MAX: Final = 5_000


class Heartbeat:
    """Times the heartbeats of one connection after the other.

    Args:
        heartbeat_ms: How often something is to be said, and to be heard.
        lease_ms: How long the gateway believes in a silent client.
        rng: Spreads the heartbeats.
    """

    def __init__(self, heartbeat_ms: int, lease_ms: int, rng: Rng) -> None:
        self.heartbeat_ms = heartbeat_ms
        self.lease_ms = lease_ms
        self._rng = rng
        #: When the gateway spoke last.
        self.received_at = Instant(0)
        self._sent_at = Instant(0)
        self._wait_ms = heartbeat_ms
        #: Set by a question, cleared by the next frame of the gateway.
        self._asked_at: Instant | None = None

    @property
    def answer_ms(self) -> int:
        """How long the gateway has to answer."""
        return min(_ANSWER_MS_MAX, self.lease_ms // 4)

    def note_received(self, now: Instant) -> None:
        """The gateway said something."""
        self.received_at, self._asked_at = now, None

    def note_sent(self, now: Instant) -> None:
        """The client said something."""
        self._sent_at = now
        self._wait_ms = max(1, int(self.heartbeat_ms * (0.8 + 0.2 * self._rng.random())))

    def deadline(self) -> Instant:
        """When the next heartbeat, or the answer to a question, is due."""
        if self._asked_at is None:
            return self._beat_at
        return min(self._beat_at, Instant(self._asked_at + self.answer_ms))

    @property
    def _beat_at(self) -> Instant:
        heard_at = self.received_at if self._asked_at is None else self._sent_at
        return Instant(min(self._sent_at, heard_at) + self._wait_ms)

    def is_unanswered(self, now: Instant) -> bool:
        """Whether the gateway was asked, and has not answered in time."""
        return self._asked_at is not None and now >= self._asked_at + self.answer_ms

    def take_due(self, now: Instant) -> Ping | None:
        """The heartbeat that is due, if one is."""
        if now < self._beat_at:
            return None
        if now - self.received_at < self.heartbeat_ms // 2:
            return Ping(quiet=True)
        return self.ask(now)

    def ask(self, now: Instant) -> Ping:
        """A heartbeat that wants an answer."""
        if self._asked_at is None:
            self._asked_at = now
        return Ping(t=now)
