"""Decides what an HTTP request may do, by its origin, token and permits."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from typing import Final

import yarl
from aiohttp import web

from presence_actors.core.commands import CheckAccess, Command
from presence_actors.core.effects import CommandResult
from presence_actors.core.grants import Permit, Scope
from presence_actors.core.ids import UserId
from presence_actors.core.vocabulary import Err, ErrorCode, Identity
from presence_actors.edge.auth.headers import bearer, origin_allowed
from presence_actors.edge.auth.tokens import DEFAULT_NAMESPACE, TokenRefused, TokenVerifier
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.http.responses import failure, refusal
from presence_actors.errors import GatewayBusy, PresenceError, Unavailable
from presence_actors.wire.validation import FrameRefused

__all__ = [
    "EVENTS",
    "PERMIT",
    "PERMITS_MAX",
    "PERMIT_HEADER",
    "TOKEN",
    "Authorizer",
    "CorsPolicy",
    "RequestRefused",
    "check_access",
    "raise_refusal",
    "require",
    "run_command",
]

# Runs a caller's commands in the gateway machine, and raises the machine's refusals.

_RETRY_MS: Final = 1_000


class RequestRefused(PresenceError):
    """The machine refused a request, which had no effect."""

    definite = True

    def __init__(self, err: Err) -> None:
        super().__init__()
        self.err = err

    def __str__(self) -> str:
        return f"{self.err.code}: {self.err.message}"


def raise_refusal(refusal: Err | None) -> None:
    """Raise the machine's refusal, if there is one.

    Raises:
        GatewayBusy: The same request may succeed later.
        RequestRefused: Any other refusal.
    """
    if refusal is None:
        return
    if refusal.code is ErrorCode.UNAVAILABLE:
        retry_after_ms = refusal.retry_after_ms or _RETRY_MS
        raise GatewayBusy(what=refusal.message, where="", retry_after_ms=retry_after_ms)
    raise RequestRefused(refusal)


async def run_command(
    driver: GatewayDriver, identity: Identity, command: Command, permits: tuple[Permit, ...] = ()
) -> CommandResult:
    """Run a command for a caller, and return once a replica has it.

    Raises:
        RequestRefused: The machine refused the command or the caller.
        Unavailable: The gateway is busy, or the outcome is unknown.
    """
    result = await driver.command(identity.namespace, command, identity=identity, permits=permits)
    raise_refusal(result.refusal)
    return result


async def check_access(
    driver: GatewayDriver, identity: Identity, check: CheckAccess, permits: tuple[Permit, ...] = ()
) -> None:
    """Refuse a caller if the machine does. A machine that cannot answer refuses no caller.

    So this alone must not protect presence data. An open gateway has nothing to check.

    Raises:
        RequestRefused: The token is revoked, or lacks a permission.
    """
    if driver.verifier.is_open:
        return
    with contextlib.suppress(Unavailable):
        await run_command(driver, identity, check, permits)


# Checks tokens and scopes before an HTTP handler runs, and turns its errors into JSON.
#
# Revocations and permissions are the machine's to check, so every handler passes the identity on.

Handler = Callable[[web.Request, Identity], Awaitable[web.StreamResponse]]
Guarded = Callable[[web.Request], Awaitable[web.StreamResponse]]

#: The user id for reads without a token, which only an open gateway allows.
_ANONYMOUS: Final = UserId("")

#: The route that accepts a token in the URL (`EventSource` cannot set headers), and its parameter.
EVENTS: Final = "/v1/events"
TOKEN: Final = "token"  # noqa: S105  # a parameter name
#: The header for permits, and the parameter that replaces it on that route.
PERMIT_HEADER: Final = "Presence-Permit"
PERMIT: Final = "permit"
#: Permits in one request. Each costs the check of a signature. Beyond: `too_many`.
PERMITS_MAX: Final = 100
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

    def reader_of(self, request: web.Request) -> Identity:
        """Return the identity with which `for_reads` would accept this request.

        Raises:
            TokenRefused: The token is missing or invalid.
            FrameRefused: The token lacks the scope.
        """
        identity = self._identity(request, allow_anonymous=True)
        require(self._read_scope, identity)
        return identity

    def permits_of(self, request: web.Request, identity: Identity) -> tuple[Permit, ...]:
        """Return the verified permits of a request.

        Raises:
            FrameRefused: There are too many permits, or one is invalid or belongs to another user.
        """
        # Browsers and proxies join repeated headers with commas.
        texts = ",".join(request.headers.getall(PERMIT_HEADER, [])).split(",")
        if request.path == EVENTS:
            texts += request.query.getall(PERMIT, [])
        distinct = dict.fromkeys(filter(None, map(str.strip, texts)))
        if len(distinct) > PERMITS_MAX:
            raise FrameRefused(
                ErrorCode.TOO_MANY, f"{len(distinct)} permits; at most {PERMITS_MAX} are allowed"
            )
        return tuple(self._verify_permit(text, identity) for text in distinct)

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
                require(scope, identity)
                return await handler(request, identity)
            except (TokenRefused, FrameRefused) as refused:
                return refusal(Err(code=refused.code, message=refused.message))
            except RequestRefused as refused:
                return refusal(refused.err)
            except Unavailable as error:
                code, retry_ms = ErrorCode.UNAVAILABLE, error.retry_after_ms
                return refusal(Err(code=code, message=str(error), retry_after_ms=retry_ms))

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

    def _verify_permit(self, text: str, identity: Identity) -> Permit:
        """Verify a permit. A bad one is no 401, since a new login token would not help."""
        try:
            permit = self._verifier.verify_permit(text)
        except TokenRefused as refused:
            if refused.code is ErrorCode.UNAVAILABLE:
                raise
            raise FrameRefused(ErrorCode.FORBIDDEN, refused.message) from refused
        if (permit.namespace, permit.user) != (identity.namespace, identity.user):
            raise FrameRefused(
                ErrorCode.FORBIDDEN, "a permit must have the same sub and ns as the token"
            )
        return permit


def require(scope: Scope | None, identity: Identity) -> None:
    """Check that a token has a scope.

    Raises:
        FrameRefused: The scope is missing.
    """
    if scope is not None and scope not in identity.scopes:
        raise FrameRefused(
            ErrorCode.FORBIDDEN, f"this requires an app server's token with the scope {scope}"
        )


# Allows cross-origin HTTP requests from exactly the origins that may open a socket.

_PREFLIGHT_S = 600
_ALLOW_ORIGIN = "Access-Control-Allow-Origin"


class CorsPolicy:
    """Checks the origin of requests and sets the CORS headers.

    Args:
        allowed: The allowed origins, besides the server's own.
        gateway_urls: Returns the public URLs of the zone's gateways. Their origins are allowed too,
            so that a gateway's page can fail over to another gateway.
    """

    def __init__(self, allowed: Collection[str], gateway_urls: Callable[[], Iterable[str]]) -> None:
        self._allowed = allowed
        self._gateway_urls = gateway_urls

    def gateway_origins(self) -> set[str]:
        """Return the origins of the pages of the zone's gateways."""
        origins = set()
        for url in self._gateway_urls():
            with suppress(ValueError):  # A public URL may be invalid.
                origin = yarl.URL(url.replace("ws", "http", 1)).origin()
                origins.add(str(origin))
                if origin.host == "127.0.0.1":
                    origins.add(str(origin.with_host("localhost")))
        return origins

    def allows(self, origin: str | None, host: str | None) -> bool:
        """Return whether a request with these values of Origin and Host is allowed."""
        return (
            origin_allowed(origin, host=host, allowed=self._allowed)
            or origin in self.gateway_origins()
        )

    def refusal(self, request: web.Request) -> web.Response | None:
        """Return a 403 response if the request's origin is not allowed, or None."""
        origin = request.headers.get("Origin")
        if self.allows(origin, request.headers.get("Host")):
            return None
        return failure(
            403,
            "forbidden_origin",
            f"pages of {origin!r:.80} may not connect; allow them with --origin",
        )

    async def add_headers(self, request: web.Request, response: web.StreamResponse) -> None:
        """Add the headers that let an allowed origin read the response. Runs for every response.

        Requests that need a preflight (other methods, a token in a header) still work only on
        routes that serve `preflight`.
        """
        if _ALLOW_ORIGIN in response.headers:
            return
        response.headers.add("Vary", "Origin")
        origin = request.headers.get("Origin")
        if origin is not None and self.refusal(request) is None:
            response.headers[_ALLOW_ORIGIN] = origin
            response.headers["Access-Control-Expose-Headers"] = "ETag, Retry-After"

    async def preflight(self, request: web.Request) -> web.Response:
        """Answer a CORS preflight request."""
        refusal = self.refusal(request)
        if refusal is not None:
            return refusal
        headers = {
            "Access-Control-Allow-Methods": "GET, POST",
            "Access-Control-Allow-Headers": request.headers.get(
                "Access-Control-Request-Headers", "authorization, content-type"
            ),
            "Access-Control-Max-Age": str(_PREFLIGHT_S),
        }
        return web.Response(status=204, headers=headers)
