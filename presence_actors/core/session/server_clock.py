"""Estimates the gateway's wall clock from the client's monotonic clock."""

from __future__ import annotations

from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.vocabulary import Pong

__all__ = ["ServerClock"]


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
