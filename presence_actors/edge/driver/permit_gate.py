"""Verifies the permits of one connection, at a limited rate."""

from __future__ import annotations

from typing import Final

from presence_actors.core.grants import Permit
from presence_actors.core.limits import REQUESTS_COOLDOWN_MS
from presence_actors.core.shared.token_bucket import TokenBucket
from presence_actors.core.vocabulary import ErrorCode
from presence_actors.edge.auth.tokens import TokenRefused, TokenVerifier
from presence_actors.runtime.clock import Clock
from presence_actors.wire.refusals import FrameRefused

__all__ = ["PERMITS_PER_SECOND_MAX", "PermitGate"]

#: Permits verified per second and connection. Beyond: `rate_limited`.
PERMITS_PER_SECOND_MAX: Final = 500
#: A long permit counts once more for each of these, since every name in it is checked.
_CHARACTERS_PER_PERMIT: Final = 1024


class PermitGate:
    """Turns the text of a permit into a `Permit`. The machine checks that it is the user's own."""

    __slots__ = ("_bucket", "_clock", "_verifier")

    def __init__(self, verifier: TokenVerifier, clock: Clock) -> None:
        self._verifier = verifier
        self._clock = clock
        self._bucket = TokenBucket(PERMITS_PER_SECOND_MAX)

    def __call__(self, text: str) -> Permit:
        """Return the verified permit.

        Raises:
            FrameRefused: The permit is refused, with a code that leaves the connection open.
        """
        cost = 1 + len(text) // _CHARACTERS_PER_PERMIT
        if not self._bucket.take(cost, self._clock.now().instant):
            reason = f"a client may show {PERMITS_PER_SECOND_MAX} permits a second; slow down"
            raise FrameRefused(ErrorCode.RATE_LIMITED, reason, retry_after_ms=REQUESTS_COOLDOWN_MS)
        try:
            return self._verifier.verify_permit(text)
        except TokenRefused as refused:
            is_temporary = refused.code is ErrorCode.UNAVAILABLE
            code = refused.code if is_temporary else ErrorCode.FORBIDDEN
            raise FrameRefused(code, refused.message) from refused
