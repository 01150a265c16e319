"""Tracks whether the workers report a silent gateway, at which clients may have resumed."""

from __future__ import annotations

from presence_actors.core.instants import Instant, WallMs

__all__ = ["SilentGateways"]


class SilentGateways:
    """Combines the reports in the workers' answers to beats.

    A silence ends only `linger_ms` after its last report. A gateway that returns must load the
    intents of its new sessions before it can announce them, and those users would look offline.
    """

    def __init__(self, *, linger_ms: int) -> None:
        self._linger_ms = linger_ms
        self._reported_at = Instant(0)
        #: The oldest last contact with a silent gateway, or None if no gateway is silent.
        self.since: WallMs | None = None

    def note(self, since: WallMs | None, now: Instant) -> bool:
        """Record one worker's report, and return whether the silence has ended with it."""
        if since is not None:
            self.since, self._reported_at = min(since, self.since or since), now
            return False
        if self.since is None or now - self._reported_at < self._linger_ms:
            return False
        self.since = None
        return True
