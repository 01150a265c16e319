"""When a client shows its gateway a newer token.

After four fifths and more of the time for which the present token is still good. If no token can be
had then, again after as much of what is left.
"""

from __future__ import annotations

from typing import Final

from presence_actors.core.chance import Rng
from presence_actors.core.instants import Instant

__all__ = ["TokenRefresh"]

#: With less time left it is too late: the next connection shows a new token.
_REST_MS_MIN: Final = 500


class TokenRefresh:
    """Times the renewals of one session.

    Args:
        rng: Spreads them: tokens of many may have been made at the same moment.
        is_possible: Whether there are newer tokens.
    """

    def __init__(self, rng: Rng, *, is_possible: bool) -> None:
        self._rng = rng
        self._is_possible = is_possible
        self._ends_at = Instant(0)
        #: When the next one is due, if any is.
        self.due_at: Instant | None = None

    def note(self, token_ms: int | None, now: Instant) -> None:
        """The gateway says for how long the token is good; None: for ever."""
        self._ends_at = Instant(now + (token_ms or 0))
        self._plan(now)

    def take_due(self, now: Instant) -> bool:
        """Whether to show a newer token now."""
        if self.due_at is None or now < self.due_at:
            return False
        self._plan(now)
        return True

    def _plan(self, now: Instant) -> None:
        rest_ms = self._ends_at - now
        self.due_at = None
        if self._is_possible and rest_ms >= _REST_MS_MIN:
            self.due_at = Instant(now + int(rest_ms * (0.8 + 0.1 * self._rng.random())))
