"""Checks tokens and scopes before an HTTP handler runs, and turns its errors into JSON."""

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

#: The user id for reads without a token, which only an open gateway allows.
_ANONYMOUS: Final = UserId("")

#: The HTTP status for each error code. All other codes map to 400.
_STATUSES: Final = {
    ErrorCode.FORBIDDEN: 403,
    ErrorCode.TOO_BIG: 413,
    ErrorCode.RATE_LIMITED: 429,
}


_TOO_MANY_REQUESTS: Final = 429

#: The route that accepts a token in the URL (`EventSource` cannot set headers), and its parameter.
EVENTS: Final = "/v1/events"
TOKEN: Final = "token"  # noqa: S105  # a parameter name
#: The longest remaining lifetime of a token in a URL, and how far the issuer's clock may be ahead.
_URL_TOKEN_S_MAX: Final = 3_600
_DRIFT_S: Final = 60


class Authorizer:
    """Wraps handlers with authentication and authorization.

    Args:
        verifier: Verifies tokens.
        reads_need_scope: Whether reads require an app server's token with `Scope.READ`.
    """

    def __init__(self, verifier: TokenVerifier, *, reads_need_scope: bool) -> None:
        self._verifier = verifier
        self._read_scope = Scope.READ if reads_need_scope else None

    def for_reads(self, handler: Handler) -> Guarded:
        """Wrap a handler that reads. An open gateway requires no token for it."""
        return self._guarded(handler, scope=self._read_scope, allow_anonymous=True)

    def may_read(self, request: web.Request) -> bool:
        """Return whether `for_reads` would accept this request."""
        try:
            _require(self._read_scope, self._identity(request, allow_anonymous=True))
        except (TokenRefused, FrameRefused):
            return False
        return True

    def for_scope(self, scope: Scope, handler: Handler) -> Guarded:
        """Wrap a handler for app servers with this scope. Even an open gateway requires a token.

        That keeps out cross-origin pages, which cannot send the header without a preflight.
        """
        return self._guarded(handler, scope=scope, allow_anonymous=False)

    def for_user(self, handler: Handler) -> Guarded:
        """Wrap a handler that acts for the token's own user, and needs no scope."""
        return self._guarded(handler, scope=None, allow_anonymous=False)

    def _guarded(self, handler: Handler, *, scope: Scope | None, allow_anonymous: bool) -> Guarded:
        async def guarded(request: web.Request) -> web.StreamResponse:
            try:
                identity = self._identity(request, allow_anonymous=allow_anonymous)
                _require(scope, identity)
                return await handler(request, identity)
            except TokenRefused as refused:
                return failure(401, refused.code, refused.message)
            except FrameRefused as refused:
                status = _STATUSES.get(refused.code, 400)
                headers = {"Retry-After": "1"} if status == _TOO_MANY_REQUESTS else None
                return failure(status, refused.code, refused.message, headers=headers)
            except Unavailable as unavailable:
                retry_s = -(-(unavailable.retry_after_ms or 1_000) // 1_000)
                return failure(
                    503,
                    ErrorCode.UNAVAILABLE,
                    str(unavailable),
                    headers={"Retry-After": str(retry_s)},
                )

        return guarded

    def _identity(self, request: web.Request, *, allow_anonymous: bool) -> Identity:
        token = bearer(request.headers.get("Authorization"))
        if token is not None:
            return self._verifier.verify(token)
        allows_url_token = request.path == EVENTS
        if allows_url_token and request.query.get(TOKEN):
            return self._verify_url_token(request.query[TOKEN])
        if allow_anonymous and self._verifier.is_open:
            return Identity(DEFAULT_NAMESPACE, _ANONYMOUS)
        message = "give a token: Authorization: Bearer TOKEN"
        if allows_url_token:
            message += f", or {TOKEN}=TOKEN in the URL"
        raise TokenRefused(ErrorCode.UNAUTHORIZED, message)

    def _verify_url_token(self, token: str) -> Identity:
        """Verify a token from a URL. It must expire soon, as proxies and browsers may log it."""
        identity = self._verifier.verify(token)
        expires = identity.expires
        if expires is not None and expires / 1_000 > time.time() + _URL_TOKEN_S_MAX + _DRIFT_S:
            raise TokenRefused(
                ErrorCode.UNAUTHORIZED,
                "a token in a URL may end up in logs: give one that expires within an hour",
            )
        return identity


def _require(scope: Scope | None, identity: Identity) -> None:
    if scope is not None and scope not in identity.scopes:
        raise FrameRefused(
            ErrorCode.FORBIDDEN, f"this requires an app server's token with the scope {scope}"
        )
