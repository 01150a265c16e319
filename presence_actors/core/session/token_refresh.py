"""Schedules when a client sends its gateway a newer token or permit.

A refresh is due after 80 to 90% of the token's remaining validity. If no token is available then,
the next attempt follows after the same share of the rest.
"""

from __future__ import annotations

from typing import Final

from presence_actors.core.instants import Instant
from presence_actors.core.randomness import Rng

__all__ = ["TokenRefresh"]

#: With less validity left, no refresh is tried. The next connection sends a new token.
_REMAINING_MS_MIN: Final = 500


class TokenRefresh:
    """Times the token refreshes of one session.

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

    def note(self, token_ms: int | None, now: Instant) -> None:
        """Record the token's remaining validity. None means that it never expires."""
        self._expires_at = Instant(now + (token_ms or 0))
        self._plan(now)

    def take_due(self, now: Instant) -> bool:
        """Return whether a refresh is due, and if so schedule the next attempt."""
        if self.due_at is None or now < self.due_at:
            return False
        self._plan(now)
        return True

    def _plan(self, now: Instant) -> None:
        remaining_ms = self._expires_at - now
        self.due_at = None
        if self._is_possible and remaining_ms >= _REMAINING_MS_MIN:
            self.due_at = Instant(now + int(remaining_ms * (0.8 + 0.1 * self._rng.random())))
