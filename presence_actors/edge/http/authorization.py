"""Who may ask what over HTTP: tokens and scopes before a handler, refusals as JSON behind it."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import Final

from aiohttp import web

from presence_actors.core.ids import UserId
from presence_actors.core.scopes import Scope
from presence_actors.core.vocabulary import ErrorCode, Identity
from presence_actors.edge.auth.origins import bearer
from presence_actors.edge.auth.tokens import DEFAULT_NAMESPACE, TokenRefused, TokenVerifier
from presence_actors.edge.http.responses import failure
from presence_actors.errors import Unavailable
from presence_actors.wire.refusals import FrameRefused

__all__ = ["EVENTS", "TOKEN", "Authorizer"]

Handler = Callable[[web.Request, Identity], Awaitable[web.StreamResponse]]
Guarded = Callable[[web.Request], Awaitable[web.StreamResponse]]

#: Whoever reads at an open gateway without a token.
_NOBODY: Final = UserId("")

#: All others are 400.
_STATUSES: Final = {
    ErrorCode.FORBIDDEN: 403,
    ErrorCode.TOO_BIG: 413,
    ErrorCode.RATE_LIMITED: 429,
}


_TOO_OFTEN: Final = 429

#: Where a token may stand in the address, since `EventSource` can send no header; and as what.
EVENTS: Final = "/v1/events"
TOKEN: Final = "token"  # noqa: S105  # a name
#: How long such a token is good at most; and how far ahead the clock of its maker may be.
_ADDRESS_TOKEN_S_MAX: Final = 3_600
_DRIFT_S: Final = 60


class Authorizer:
    """Lets requests in to handlers.

    Args:
        verifier: Tells whose a token is.
        reads_need_scope: Whether only app servers may read, by `Scope.READ`.
    """

    def __init__(self, verifier: TokenVerifier, *, reads_need_scope: bool) -> None:
        self._verifier = verifier
        self._to_read = Scope.READ if reads_need_scope else None

    def reading(self, handler: Handler) -> Guarded:
        """For whoever may read; at an open gateway without a token, too."""
        return self._guarded(handler, scope=self._to_read, may_be_nobody=True)

    def may_read(self, request: web.Request) -> bool:
        """Whether `reading` would let this request in."""
        try:
            _require(self._to_read, self._identity(request, may_be_nobody=True))
        except (TokenRefused, FrameRefused):
            return False
        return True

    def acting(self, scope: Scope, handler: Handler) -> Guarded:
        """For app servers with this scope; at an open gateway with a token, too.

        So no page of elsewhere can act there: it cannot send the header without being asked.
        """
        return self._guarded(handler, scope=scope, may_be_nobody=False)

    def speaking(self, handler: Handler) -> Guarded:
        """For whoever has a token and speaks for himself."""
        return self._guarded(handler, scope=None, may_be_nobody=False)

    def _guarded(self, handler: Handler, *, scope: Scope | None, may_be_nobody: bool) -> Guarded:
        async def guarded(request: web.Request) -> web.StreamResponse:
            try:
                identity = self._identity(request, may_be_nobody=may_be_nobody)
                _require(scope, identity)
                return await handler(request, identity)
            except TokenRefused as refused:
                return failure(401, refused.code, refused.message)
            except FrameRefused as refused:
                status = _STATUSES.get(refused.code, 400)
                later = {"Retry-After": "1"} if status == _TOO_OFTEN else None
                return failure(status, refused.code, refused.message, headers=later)
            except Unavailable as unavailable:
                retry_s = -(-(unavailable.retry_after_ms or 1_000) // 1_000)
                return failure(
                    503,
                    ErrorCode.UNAVAILABLE,
                    str(unavailable),
                    headers={"Retry-After": str(retry_s)},
                )

        return guarded

    def _identity(self, request: web.Request, *, may_be_nobody: bool) -> Identity:
        token = bearer(request.headers.get("Authorization"))
        if token is not None:
            return self._verifier.verify(token)
        in_address = request.path == EVENTS
        if in_address and request.query.get(TOKEN):
            return self._brief(request.query[TOKEN])
        if may_be_nobody and self._verifier.is_open:
            return Identity(DEFAULT_NAMESPACE, _NOBODY)
        words = "give a token: Authorization: Bearer TOKEN"
        if in_address:
            words += f", or {TOKEN}=TOKEN in the address"
        raise TokenRefused(ErrorCode.UNAUTHORIZED, words)

    def _brief(self, token: str) -> Identity:
        """The bearer of a token in an address, which proxies and browsers may write down."""
        identity = self._verifier.verify(token)
        ends = identity.expires
        if ends is not None and ends / 1_000 > time.time() + _ADDRESS_TOKEN_S_MAX + _DRIFT_S:
            raise TokenRefused(
                ErrorCode.UNAUTHORIZED,
                "a token in an address may end up in logs: give one that ends within an hour",
            )
        return identity


def _require(scope: Scope | None, identity: Identity) -> None:
    if scope is not None and scope not in identity.scopes:
        raise FrameRefused(
            ErrorCode.FORBIDDEN, f"this wants the token of an app server with the scope {scope}"
        )
