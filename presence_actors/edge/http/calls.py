"""A call of the HTTP API: its token, scope, permits and body, and its way to the machine.

`Api.serve` checks the token and the scope, gives the handler a `Call`, and turns the handler's
errors into JSON. Revocations and permissions are the machine's to check, so everything that a
handler asks of the machine carries the caller's identity.
"""

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import msgspec
from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError
from multidict import MultiMapping

from presence_actors.core.commands import CheckAccess, Command
from presence_actors.core.effects import CommandResult
from presence_actors.core.grants import Permit, Scope
from presence_actors.core.ids import DEFAULT_NAMESPACE, NodeName, UserId
from presence_actors.core.limits import CLIENT_FRAME_BYTES_MAX
from presence_actors.core.shared.rate_limits import RateLimiter
from presence_actors.core.views import ZoneSummary
from presence_actors.core.vocabulary import Err, ErrorCode, Identity
from presence_actors.edge.auth.claims import TokenRefused
from presence_actors.edge.auth.console_tokens import CONSOLE_PREFIX, verify_console_token
from presence_actors.edge.auth.headers import bearer
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.http.responses import refusal
from presence_actors.edge.http.turns import Turns
from presence_actors.errors import GatewayBusy, PresenceError, Unavailable
from presence_actors.wire.http_bodies import decode_body
from presence_actors.wire.http_headers import DEADLINE_HEADER, MADE_HEADER, time_in
from presence_actors.wire.validation import FrameRefused, user_id

#: The user id for reads without a token, which only a gateway without a key allows.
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
#: The timeout for a request body. A slower client only ties up a connection.
_BODY_S: Final = 10

_RETRY_MS: Final = 1_000
#: The work of any request, and the bytes of a body that count as one more name; see `Turns`.
_REQUEST_WORK: Final = 5
_BYTES_PER_NAME: Final = 64

#: Questions on one subject to the whole zone that are under way at one gateway. Beyond: 503.
_QUESTIONS_MAX: Final = 4

#: Sends a question to the zone's seats that have its subject. A silent one's answer is None.
AskSeats = Callable[[str, bytes], Awaitable[Mapping[NodeName, bytes | None]]]
#: Asks one worker for a slice of a list, on that list's subject. None stands for no answer.
AskSlice = Callable[[NodeName, str, bytes], Awaitable[bytes | None]]


class RequestRefused(PresenceError):
    """The machine refused a request, which had no effect."""

    definite = True

    def __init__(self, err: Err) -> None:
        super().__init__()
        self.err = err

    def __str__(self) -> str:
        return f"{self.err.code}: {self.err.message}"


#: The errors with which a handler refuses a call.
REFUSALS: Final = (TokenRefused, FrameRefused, RequestRefused, Unavailable)


@dataclass(kw_only=True)
class Api:
    """What the handlers of one gateway share. `EdgeServer` describes the settings."""

    driver: GatewayDriver
    gateway_name: str
    beat_ms: int
    grace_ms: int
    turns: Turns
    reads_need_scope: bool
    ask_seats: AskSeats | None
    ask_slice: AskSlice | None
    #: Limits the requests of each user's HTTP sessions.
    beat_rates: RateLimiter
    gateway_urls: Callable[[], Iterable[str]] = tuple
    #: The keys of the cluster secret.
    operator_keys: Sequence[bytes] = ()
    console_vouchers: Sequence[str] = ()
    summarize_zone: Callable[[], Awaitable[ZoneSummary]] | None = None
    walks: int = 0
    _questions: Counter[str] = field(default_factory=Counter)

    async def serve(
        self,
        handler: Callable[[Call], Awaitable[web.StreamResponse]],
        scope: Scope | None,
        parameters: tuple[str, ...] | None,
        request: web.Request,
        *,
        or_own: bool,
        or_scope: Scope | None,
        work: int,
    ) -> web.StreamResponse:
        """Authorize a request, allow only `parameters` unless that is None, and run the handler."""
        call = None
        try:
            call = self.identify(request, scope)
            call.authorize(scope, or_own=or_own, or_scope=or_scope)
            if parameters is not None:
                only(request.query, known=parameters)
            async with call.turn(work):
                return await handler(call)
        except REFUSALS as error:
            return refusal_of(error, call)

    def identify(self, request: web.Request, scope: Scope | None) -> Call:
        """Verify the token of a request for a route with this scope.

        Development mode requires no token for `Scope.READ`. All other calls need one even there.
        That keeps out cross-origin pages, which cannot send the header without a preflight.

        Raises:
            TokenRefused: The token is missing or invalid.
        """
        token = bearer(request.headers.get("Authorization"))
        if token is not None and token.startswith(CONSOLE_PREFIX):
            if request.method not in ("GET", "HEAD"):
                raise TokenRefused(ErrorCode.UNAUTHORIZED, "the token of a console only reads")
            identity = verify_console_token(token, self.operator_keys, self.console_vouchers)
            return Call(self, request, identity, is_operator=True)
        identity = self._identity(request, token, allow_anonymous=scope is Scope.READ)
        # Without a key, whoever reaches the gateway is everybody.
        is_operator = self.driver.verifier.is_dev and bool(identity.scopes)
        return Call(self, request, identity, is_operator=is_operator)

    async def ask_zone(self, subject: str, question: bytes) -> Mapping[NodeName, bytes | None]:
        """Ask the seats that answer on a subject, or raise `GatewayBusy`."""
        if self.ask_seats is None:
            return {}
        if self._questions[subject] >= _QUESTIONS_MAX:
            what = f"{_QUESTIONS_MAX} such questions are already under way"
            raise GatewayBusy(what=what, where="the gateway", retry_after_ms=_RETRY_MS)
        self._questions[subject] += 1
        try:
            return await self.ask_seats(subject, question)
        finally:
            self._questions[subject] -= 1

    def _identity(
        self, request: web.Request, token: str | None, *, allow_anonymous: bool
    ) -> Identity:
        if token is not None:
            return self.driver.verifier.verify(token)
        allows_url_token = request.path == EVENTS
        if allows_url_token and request.query.get(TOKEN):
            return self._verify_url_token(request.query[TOKEN])
        if allow_anonymous and self.driver.verifier.is_dev:
            return Identity(DEFAULT_NAMESPACE, _ANONYMOUS)
        message = "give a token: Authorization: Bearer TOKEN"
        if allows_url_token:
            message += f", or {TOKEN}=TOKEN in the URL"
        raise TokenRefused(ErrorCode.UNAUTHORIZED, message)

    def _verify_url_token(self, token: str) -> Identity:
        """Verify a token from a URL. It must expire soon, as proxies and browsers may log it."""
        identity = self.driver.verifier.verify(token)
        expires = identity.expires
        if expires is not None and expires / 1_000 > time.time() + _URL_TOKEN_S_MAX + _DRIFT_S:
            raise TokenRefused(
                ErrorCode.UNAUTHORIZED,
                "a token in a URL may end up in logs: give one that expires within an hour",
            )
        return identity


class Call:
    """A request with a verified token. The methods raise `REFUSALS`."""

    def __init__(
        self, api: Api, request: web.Request, identity: Identity, *, is_operator: bool = False
    ) -> None:
        self.api = api
        self.is_operator = is_operator
        self.driver = api.driver
        self.request = request
        self.identity = identity
        self._deadline = time_in(request.headers, DEADLINE_HEADER)
        #: For a repeated command, when it was first made.
        self.made = None if request.method == "GET" else time_in(request.headers, MADE_HEADER)

    def authorize(
        self, scope: Scope | None, *, or_own: bool = False, or_scope: Scope | None = None
    ) -> None:
        """Refuse a token that has neither `scope` nor `or_scope`, unless the first is None.

        `Scope.READ` is required only with `reads_need_scope`. With `or_own`, the user that the path
        names needs no scope, unless that user is ephemeral.
        """
        caller = self.identity
        if scope is None or or_scope in caller.scopes:
            return
        if or_own and scope not in caller.scopes and caller.user == self.user():
            if caller.ephemeral:
                error = "an ephemeral user has no intent or other record; set the device's status"
                raise FrameRefused(ErrorCode.FORBIDDEN, error)
        elif self.api.reads_need_scope or scope is not Scope.READ:
            self.require(scope)

    def turn(self, work_per_name: int = 1) -> contextlib.AbstractAsyncContextManager[None]:
        """Wait for the caller's turn. The size is estimated, since parsing is part of the work."""
        request = self.request
        query = request.rel_url.raw_query_string
        names = 1 + query.count(",") + query.count("&")
        size = min(request.content_length or 0, CLIENT_FRAME_BYTES_MAX)
        work = _REQUEST_WORK + work_per_name * (names + size // _BYTES_PER_NAME)
        if request.method != "GET" and not self.identity.scopes:
            work = _REQUEST_WORK  # Or a user could hold the lane with a body that never comes.
        waits = request.path == EVENTS or "wait=" in query
        return self.api.turns.taken(self.identity, work, waits=waits, reads=request.method == "GET")

    def user(self) -> UserId:
        """Return the user that the path names."""
        return user_id(self.request.match_info["user"], what="user")

    async def body[Body: msgspec.Struct](
        self, kind: type[Body], bytes_max: int = CLIENT_FRAME_BYTES_MAX
    ) -> Body:
        """Decode the body. Stop reading as soon as it exceeds the size limit."""
        data = bytearray()
        async with body_in_time():
            while len(data) <= bytes_max:
                chunk = await self.request.content.readany()
                if not chunk:
                    break
                data += chunk
        return decode_body(bytes(data), kind, bytes_max)

    def require(self, scope: Scope) -> None:
        """Refuse a token without this scope."""
        if scope not in self.identity.scopes:
            raise FrameRefused(
                ErrorCode.FORBIDDEN, f"this requires an app server's token with the scope {scope}"
            )

    def limit_rate(self, rates: RateLimiter, limit: str, message: str, *, count: int = 1) -> None:
        """Count requests of the caller. Beyond the rate, report `limit` and refuse the call."""
        name = f"{self.identity.namespace}/{self.identity.user}"
        if rates.wait_s(name, asyncio.get_running_loop().time(), count=count):
            self.driver.abuse.report_user(limit, name)
            raise FrameRefused(ErrorCode.RATE_LIMITED, message)

    def permits(self) -> tuple[Permit, ...]:
        """Return the verified permits of the request.

        Raises:
            FrameRefused: There are too many permits, or one is invalid or belongs to another user.
        """
        # Browsers and proxies join repeated headers with commas.
        texts = ",".join(self.request.headers.getall(PERMIT_HEADER, [])).split(",")
        if self.request.path == EVENTS:
            texts += self.request.query.getall(PERMIT, [])
        distinct = dict.fromkeys(filter(None, map(str.strip, texts)))
        if len(distinct) > PERMITS_MAX:
            raise FrameRefused(
                ErrorCode.TOO_MANY, f"{len(distinct)} permits; at most {PERMITS_MAX} are allowed"
            )
        return tuple(self._verify_permit(text) for text in distinct)

    def _verify_permit(self, text: str) -> Permit:
        """Verify a permit. A bad one is no 401, since a new login token would not help."""
        try:
            permit = self.driver.verifier.verify_permit(text)
        except TokenRefused as refused:
            if refused.code is ErrorCode.UNAVAILABLE:
                raise
            raise FrameRefused(ErrorCode.FORBIDDEN, refused.message) from refused
        if (permit.namespace, permit.user) != (self.identity.namespace, self.identity.user):
            raise FrameRefused(
                ErrorCode.FORBIDDEN, "a permit must have the same sub and ns as the token"
            )
        return permit

    async def run(
        self, command: Command, permits: tuple[Permit, ...] = (), *, wait_ms: int = 0
    ) -> CommandResult:
        """Run a command for the caller, and return once a replica has it.

        Raises:
            RequestRefused: The machine refused the command or the caller.
            Unavailable: The gateway is busy, or the outcome is unknown.
        """
        # Only the first command has the deadline, so that it never leaves a request half done.
        deadline, self._deadline = self._deadline, None
        result = await self.driver.command(
            self.identity.namespace,
            command,
            identity=self.identity,
            permits=permits,
            deadline=deadline,
            made=self.made,
            wait_ms=wait_ms,
        )
        raise_refusal(result.refusal)
        return result

    async def check_access(self, check: CheckAccess, permits: tuple[Permit, ...] = ()) -> None:
        """Refuse the caller if the machine does. A machine that cannot answer refuses no caller.

        So this alone must not protect presence data. Development mode has nothing to check.

        Raises:
            RequestRefused: The token is revoked, or lacks a permission.
        """
        if not self.driver.verifier.is_dev:
            with contextlib.suppress(Unavailable):
                await self.run(check, permits)


def raise_refusal(err: Err | None) -> None:
    """Raise the machine's refusal, if there is one.

    Raises:
        GatewayBusy: The same request may succeed later.
        RequestRefused: Any other refusal.
    """
    if err is None:
        return
    if err.code is ErrorCode.UNAVAILABLE:
        retry_after_ms = err.retry_after_ms or _RETRY_MS
        raise GatewayBusy(what=err.message, where="", retry_after_ms=retry_after_ms)
    raise RequestRefused(err)


def refusal_of(
    error: TokenRefused | FrameRefused | RequestRefused | Unavailable, call: Call | None
) -> web.Response:
    """Return the response for one of `REFUSALS`. There is no `call` if its token was refused."""
    caller = None if call is None else call.identity
    if isinstance(error, RequestRefused):
        err = error.err
    elif isinstance(error, Unavailable):
        retry_ms = error.retry_after_ms
        err = Err(code=ErrorCode.UNAVAILABLE, message=str(error), retry_after_ms=retry_ms)
    else:
        err, caller = Err(code=error.code, message=error.message), caller or error.bearer
    response = refusal(err)
    response.bearer = caller
    return response


def only(
    query: MultiMapping[str], *, known: tuple[str, ...], repeated: tuple[str, ...] = ()
) -> None:
    """Check that all parameters are in `known`, and that only those in `repeated` repeat.

    Raises:
        FrameRefused: A parameter is unknown or wrongly repeated.
    """
    for name in query:
        if name not in known:
            raise FrameRefused(
                ErrorCode.BAD_FRAME,
                f"unknown parameter {name[:40]!r}; allowed: {', '.join(known) or 'none'}",
            )
        if name not in repeated and len(query.getall(name)) > 1:
            raise FrameRefused(ErrorCode.BAD_FRAME, f"the parameter {name} is given twice")


def flag_of(query: MultiMapping[str], name: str) -> bool:
    """Return the value of a parameter that is false by default.

    Raises:
        FrameRefused: The value is neither `true` nor `false`.
    """
    text = query.get(name, "false")
    if text not in ("true", "false"):
        raise FrameRefused(ErrorCode.BAD_FRAME, f"{name} = {text[:40]!r}: give true or false")
    return text == "true"


@contextlib.asynccontextmanager
async def body_in_time() -> AsyncIterator[None]:
    """Limit the time for reading a request body, and turn read failures into HTTP errors.

    Raises:
        web.HTTPException: The body timed out or is malformed, or the client disconnected.
    """
    try:
        async with asyncio.timeout(_BODY_S):
            yield
    except TimeoutError as error:
        reason = f"the body did not arrive within {_BODY_S} s"
        raise web.HTTPRequestTimeout(reason=reason) from error
    except (web.RequestPayloadError, HttpProcessingError) as error:
        reason = "the body does not match its Content-Encoding or Transfer-Encoding"
        raise web.HTTPBadRequest(reason=reason) from error
    except ConnectionError as error:
        # Mobile clients often disconnect mid-request. This response is never delivered.
        raise web.HTTPBadRequest(reason="the connection was lost") from error
