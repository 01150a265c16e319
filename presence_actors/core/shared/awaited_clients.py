"""Tracks until when clients that a gateway of the zone has turned away may still return.

A gateway tells each worker of its own refusals in `Beat`, and a worker tells each gateway of all of
them in `BeatAck`. No gateway repeats what it was told, so an echo prolongs nothing.
"""

from __future__ import annotations

from presence_actors.core.instants import Instant

__all__ = ["AwaitedClients"]


class AwaitedClients:
    """The latest time by which a refused client tries again.

    >>> awaited = AwaitedClients()
    >>> awaited.note(500, Instant(0))
    >>> awaited.note(100, Instant(200))
    >>> awaited.left_ms(Instant(200)), awaited.left_ms(Instant(600))
    (300, 0)
    """

    def __init__(self) -> None:
        self._until: Instant | None = None

    def note(self, within_ms: int, now: Instant) -> None:
        """Record that a client may take this long to return."""
        if within_ms > self.left_ms(now):
            self._until = Instant(now + within_ms)

    def left_ms(self, now: Instant) -> int:
        """Return how much longer clients are awaited, or 0."""
        return 0 if self._until is None else max(0, self._until - now)
