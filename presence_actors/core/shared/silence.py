"""Tracks whether any server that could hold a session is silent. If so, no `offline` is certain."""

from __future__ import annotations

from collections.abc import Iterable

from presence_actors.core.instants import Instant, WallMs

__all__ = ["Silence"]


class Silence:
    """The silent servers, until `linger_ms` after the last of them has returned.

    A gateway that returns must load the intents of its new sessions before it can announce them.
    Without the delay, those users would be `offline` for certain.

    A silence that returns within `relapse_ms` lingers for that long. Otherwise one stuttering
    server would make the mark blink at every client.
    """

    def __init__(self, *, linger_ms: int, relapse_ms: int = 0) -> None:
        self._relapse_ms = relapse_ms
        #: When the previous silence ended, and whether the present one came soon after that.
        self._ended_at: Instant | None = None
        self._is_relapse = False
        self.linger_ms = linger_ms
        #: When the silence ends. None while a server is silent, and once it has ended.
        self.ends_at: Instant | None = None
        #: The oldest last contact since the silence began, or None if there is no silence.
        self.since: WallMs | None = None
        self.names: list[str] = []

    @property
    def lasts(self) -> bool:
        """Whether a server has yet to return."""
        return self.since is not None and self.ends_at is None

    def note(
        self, contacts: Iterable[tuple[str, WallMs]], now: Instant, *, may_end: bool = True
    ) -> None:
        """Set the silent servers, each with its last contact."""
        if silent := sorted(contacts):
            if self.since is None and self._ended_at is not None:
                self._is_relapse = now - self._ended_at < self._relapse_ms
            oldest = min(at for _, at in silent) or WallMs(1)  # Clients take 0 for no mark.
            self.names = list(dict.fromkeys(name for name, _ in silent))
            self.since, self.ends_at = min(oldest, self.since or oldest), None
        elif self.since is not None:
            linger_ms = self._relapse_ms if self._is_relapse else self.linger_ms
            self.ends_at = self.ends_at or Instant(now + linger_ms)
            if may_end and now >= self.ends_at:
                self.since, self.names, self.ends_at, self._ended_at = None, [], None, now
