"""Signs each request, and repeats it at one gateway after the other until a deadline.

Neither copy of a repeated command may undo what has happened since the call. So each attempt tells
the gateway its own deadline, and each repeat also when the call was made. Both times are by the
gateway's clock, since ours may be wrong. A message has no time, and so is not repeated once it may
have been sent.
"""

import contextlib
import math
import random
import time
from collections.abc import AsyncIterator, Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from typing import Final, NamedTuple

import msgspec

from presence_actors.core.grants import Scope
from presence_actors.core.ids import BACKEND_USER
from presence_actors.errors import PresenceError, RemoteProtocolError, Unavailable, UsageError
from presence_actors.runtime.gateway_urls import api_root, base_url
from presence_actors.runtime.http_proxy import bypass_proxy
from presence_actors.runtime.transports import NotConnected, Reply, Request, Transport
from presence_actors.signing.slips import slip_in_token_key
from presence_actors.signing.tokens import mint
from presence_actors.wire.http_headers import (
    DEADLINE_HEADER,
    ISSUED_BEFORE_HEADER,
    MADE_HEADER,
    TIME_HEADER,
)
from presence_actors.wire.validation import plain_value

#: After all gateways have failed, the pause before the next round doubles from this.
_PAUSE_S: Final = 0.1
_PAUSE_S_MAX: Final = 2.0
#: A time that is further ahead of another comes from a wrong clock, and not from a late answer.
_SKEW_MS_MAX: Final = 5_000
#: A gateway without the route, which may be of an earlier release than the others.
_NO_ROUTE: Final = (HTTPStatus.NOT_FOUND, HTTPStatus.METHOD_NOT_ALLOWED)
_PASSING: Final = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS)
_WAITED: Final = "the call waited behind others"


class RequestRefused(UsageError):
    """A gateway refused a request, and would refuse it again.

    Attributes:
        status: The HTTP status.
        code: One of the protocol's error codes, such as `unauthorized`; empty from a proxy.
    """

    def __init__(self, reason: str, status: int, code: str, remedy: str = "") -> None:
        super().__init__(reason, remedy=remedy)
        self.status = status
        self.code = code
        self.args = (reason, status, code, remedy)


@dataclass(frozen=True)
class Access:
    """The addresses and keys of a cluster."""

    urls: tuple[str, ...]
    key: bytes | None = field(repr=False)
    webhook_keys: tuple[bytes, ...] = field(repr=False)


class Call(NamedTuple):
    """A request, for any gateway."""

    method: str
    #: Percent-encoded, with the query.
    path: str
    scopes: tuple[Scope, ...]
    body: object = None
    #: How long a gateway may be silent. It answers most routes within 2 s, if only with a 503.
    silence_s: float = 3.0
    token_ms: int = 300_000
    #: For a command that also revokes: the last second of the tokens, by the clock that signs them.
    issued_before: int | None = None
    #: False if a second copy would have an effect of its own.
    is_repeatable: bool = True
    #: Replaces the backend's timeout, and includes all of the wait for a turn.
    timeout_s: float | None = None

    @property
    def queue(self) -> str:
        """Where it waits for its turn. Messages at their rate limit must hold up no other call."""
        if self.method == "GET":
            return "reads"
        return "commands" if self.is_repeatable else "messages"


class _Failure(msgspec.Struct, frozen=True):
    message: str
    code: str = ""


@dataclass
class Gateways:
    """The gateways of a cluster. Calls stay at one until it fails, so that they keep their order.

    Threads may share this object: a race only changes which gateway is tried first.
    """

    access: Access
    namespace: str
    timeout_s: float
    transport: Transport
    #: Looks the cluster up again within a number of seconds, or raises `PresenceError`.
    look_up: Callable[[float], Access] | None = None
    #: Returns the token for each request, in place of one that `access` signs.
    token: Callable[[], str] | None = None
    #: How far the clock of the gateway that answered last is ahead of ours, at least.
    ahead_s: float = 0.0
    #: The latest time that a gateway has told. All finished commands have run by then.
    heard_ms: int = 0
    #: When a call last succeeded, by the monotonic clock.
    _answered_at: float = -math.inf
    _first: str = ""
    #: {URL: where its API is}.
    _roots: dict[str, str] = field(default_factory=dict)

    def __getstate__(self) -> dict[str, object]:
        return {**vars(self), "_answered_at": -math.inf}  # Each machine has its own such clock.

    def note_time(self, wall_ms: int) -> None:
        """Record the time in a gateway's response."""
        self.ahead_s = wall_ms / 1_000 - time.time()
        self.heard_ms = _not_before(self.heard_ms, wall_ms)

    def pass_over(self, url: str) -> None:
        """Let calls begin at the gateway after this one."""
        urls = self.access.urls
        if url in urls:
            self._first = urls[(urls.index(url) + 1) % len(urls)]

    async def ask[T](self, call: Call, kind: type[T]) -> T:
        """Return the decoded answer of the first gateway that gives one.

        The wait for a turn counts against the timeout only while no other call succeeds. So a long
        queue drains, and during an outage all its calls fail after one timeout.

        Raises:
            RequestRefused: A gateway refuses the request.
            Unavailable: No gateway has served the call in time.
            RemoteProtocolError: The answer is not that of a gateway.
        """
        called_at = time.monotonic()
        async with contextlib.AsyncExitStack() as stack:
            try:
                await stack.enter_async_context(self.transport.turn(call.queue, call.timeout_s))
            except TimeoutError:
                raise _no_answer(_WAITED) from None
            if call.timeout_s is None:
                deadline = max(called_at, self._answered_at) + self.timeout_s
            else:
                deadline = called_at + call.timeout_s
            attempts = _Attempts(self, call, deadline)
            while True:
                url, request = await attempts.next()
                try:
                    async with self._open(url, request) as reply:
                        if await attempts.accepts(url, reply):
                            empty = b"{}" if reply.status == HTTPStatus.ACCEPTED else b""
                            body = await reply.body() or empty
                            self._answered_at = time.monotonic()
                            return _decoded(body, kind, url)
                except OSError as error:
                    attempts.note_error(url, error)

    @contextlib.asynccontextmanager
    async def stream(self, call: Call, timeout_s: float) -> AsyncIterator[tuple[str, Reply]]:
        """Yield the first gateway that begins to answer, and its reply. Raises like `ask`."""
        attempts = _Attempts(self, call, time.monotonic() + timeout_s)
        while True:
            url, request = await attempts.next()
            async with contextlib.AsyncExitStack() as stack:
                try:
                    opening = self._open(url, request._replace(silence_s=call.silence_s))
                    reply = await stack.enter_async_context(opening)
                    is_accepted = await attempts.accepts(url, reply)
                except OSError as error:
                    attempts.note_error(url, error)
                    continue
                if is_accepted:
                    yield url, reply
                    return

    @contextlib.asynccontextmanager
    async def _open(self, url: str, request: Request) -> AsyncIterator[Reply]:
        if url not in self._roots:
            self._roots[url] = await api_root(url, self.transport, request.silence_s)
        target = self._roots[url] + request.url.removeprefix(url)
        async with self.transport.open(request._replace(url=target)) as reply:
            yield reply

    def in_order(self) -> list[str]:
        """Return the gateways in the order in which to try them."""
        urls, first = self.access.urls, self._first
        start = urls.index(first) if first in urls else 0
        return [*urls[start:], *urls[:start]]

    async def refresh(self, within_s: float) -> bool:
        """Look the cluster up again, if that is possible. Return False if the answer is to come."""
        try:
            if self.look_up is not None:
                self.access = await self.transport.call(partial(self.look_up, within_s))
        except PresenceError as error:
            return not isinstance(error, Unavailable)
        return True


class _Attempts:
    """The progress of one call through rounds of all gateways."""

    def __init__(self, gateways: Gateways, call: Call, deadline: float) -> None:
        self._gateways = gateways
        self._call = call
        self._began, self._deadline = time.monotonic(), deadline
        self._heard_before_ms = gateways.heard_ms
        #: When the call began, by the clock of each gateway that has responded since.
        self._made_ms: dict[str, int] = {}
        self._untried = gateways.in_order()
        self._failures: dict[str, str] = {}
        self._without_route: set[str] = set()
        self._pause_s = _PAUSE_S
        #: The `Retry-After` of each gateway in this round, or 0.
        self._waits_s: list[int] = []
        #: The key of the latest request.
        self._key: bytes | None = None
        #: Its deadline, if it is a command.
        self._gives_up_at = math.inf

    @property
    def _left_s(self) -> float:
        return self._deadline - time.monotonic()

    async def next(self) -> tuple[str, Request]:
        """Return the next gateway and the request for it, or raise `Unavailable`."""
        gateways, call = self._gateways, self._call
        if not self._untried:
            await self._begin_round()
        left_s = self._left_s
        if left_s <= 0 or not self._untried:
            raise self._unavailable()
        url, self._key = self._untried.pop(0), gateways.access.key
        if gateways.look_up is not None:
            bypass_proxy([url])
        if gateways.token is None:
            token = mint(
                BACKEND_USER,
                key=self._key,
                ttl_ms=call.token_ms,
                namespace=gateways.namespace,
                scopes=call.scopes,
            )
        else:
            token = gateways.token()
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        silence_s = min(call.silence_s, left_s)
        if call.method != "GET":
            headers |= self._date(url, silence_s)
        if call.issued_before is not None:
            headers[ISSUED_BEFORE_HEADER] = str(call.issued_before)
        body = None if call.body is None else _encoded(call.body)
        is_retry = bool(self._failures)
        return url, Request(call.method, url + call.path, headers, body, silence_s, is_retry)

    def _date(self, url: str, silence_s: float) -> dict[str, str]:
        """Set the deadline of an attempt at a command, and return the headers with its times."""
        self._gives_up_at = round((time.time() + self._gateways.ahead_s + silence_s) * 1_000)
        headers = {}
        if self._failures and self._call.is_repeatable:
            if url in self._made_ms:
                headers[MADE_HEADER] = str(self._made_ms[url])
            else:
                self._gives_up_at = 0  # The gateway refuses this, and so tells its time.
        return {**headers, DEADLINE_HEADER: str(self._gives_up_at)}

    async def _begin_round(self) -> None:
        gateways, before = self._gateways, self._gateways.access
        await gateways.refresh(self._left_s / 2)
        if gateways.access == before:
            pause_s = self._pause_s * random.uniform(0.5, 1)  # noqa: S311  # jitter
            pause_s = max(pause_s, min(self._waits_s, default=0))
            if pause_s >= self._left_s:
                raise self._unavailable()
            await gateways.transport.sleep(pause_s)
        self._pause_s, self._waits_s = min(2 * self._pause_s, _PAUSE_S_MAX), []
        self._untried = gateways.in_order()

    async def accepts(self, url: str, reply: Reply) -> bool:
        """Return whether a reply is the answer. Raise `RequestRefused` if no other will be."""
        gateways, status = self._gateways, reply.status
        if wall := _number_in(reply, TIME_HEADER):
            gateways.note_time(wall)
            # This is early by the response's way to us, and so might precede our previous call.
            made_ms = wall - math.ceil((time.monotonic() - self._began) * 1_000)
            self._made_ms[url] = _not_before(self._heard_before_ms, made_ms)
        if status < HTTPStatus.MULTIPLE_CHOICES:
            return True
        try:
            failure = msgspec.json.decode(await reply.body(), type=_Failure)
        except ValueError:
            failure = _Failure(f"HTTP {status}")
        if status == HTTPStatus.SERVICE_UNAVAILABLE and wall > self._gives_up_at:
            # We are still waiting, so the deadline only asked for the time, or `ahead_s` was wrong.
            self._failures[url] = failure.message
            self._untried.insert(0, url)
            return False
        is_final, remedy = status < HTTPStatus.INTERNAL_SERVER_ERROR and status not in _PASSING, ""
        if status in _NO_ROUTE:
            self._without_route.add(url)
            is_final = self._without_route.issuperset(gateways.access.urls)
            remedy = "check the URL, and that the gateways' release has this route"
        elif status == HTTPStatus.UNAUTHORIZED:
            is_final = await gateways.refresh(self._left_s / 2) and gateways.access.key == self._key
            remedy = "" if gateways.token else _key_remedy(self._key)
        if is_final:
            reason = f"{url}: {failure.message}"
            raise RequestRefused(reason, status=status, code=failure.code, remedy=remedy)
        # A gateway refuses a message before it sends it, but a proxy may fail afterwards.
        may_have_run = not wall and status >= HTTPStatus.INTERNAL_SERVER_ERROR
        wait_s = _number_in(reply, "Retry-After")
        self._note_failure(url, failure.message, wait_s, may_have_run=may_have_run)
        return False

    def note_error(self, url: str, error: OSError) -> None:
        """Record why a gateway gave no answer. Raise `Unavailable` if the call must end here."""
        reason = str(error) or "no answer in time"
        if self._left_s <= 0 and self._call.is_repeatable:
            reason = self._failures.get(url, reason)  # Our deadline has cut this attempt short.
        self._note_failure(url, reason, 0, may_have_run=not isinstance(error, NotConnected))

    def _note_failure(self, url: str, reason: str, wait_s: int, *, may_have_run: bool) -> None:
        self._failures[url] = reason
        self._waits_s.append(wait_s)
        self._gateways.pass_over(url)
        if may_have_run and not self._call.is_repeatable:
            what = f"the message may have been sent, and is not repeated ({url}: {reason})"
            raise Unavailable(what=what, where="")

    def _unavailable(self) -> Unavailable:
        reasons = "; ".join(f"{url}: {reason}" for url, reason in self._failures.items())
        untried = _WAITED if self._gateways.access.urls else "none is running"
        return _no_answer(reasons or untried, 1_000 * min(self._waits_s, default=0) or None)


def _no_answer(reasons: str, retry_after_ms: int | None = None) -> Unavailable:
    what = f"no gateway has served the call in time ({reasons})"
    return Unavailable(what=what, where="", retry_after_ms=retry_after_ms)


def _key_remedy(key: bytes | None) -> str:
    if key is None:
        return "the backend has no key; give the one that the gateways were started with"
    if slip := slip_in_token_key(key):
        return f"the key {slip}"
    return "give the key that the gateways were started with"


def _not_before(earlier_ms: int, wall_ms: int) -> int:
    """Return a time, or an earlier one that is greater, unless that came from a wrong clock."""
    return earlier_ms if 0 < earlier_ms - wall_ms <= _SKEW_MS_MAX else wall_ms


def _number_in(reply: Reply, header: str) -> int:
    text = reply.header(header) or ""
    return int(text) if text.isdecimal() else 0


def _encoded(body: object) -> bytes:
    try:
        return msgspec.json.encode(body, enc_hook=plain_value)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise UsageError(f"an argument cannot be written as JSON: {error}") from error


def _decoded[T](body: bytes, kind: type[T], url: str) -> T:
    try:
        return msgspec.json.decode(body, type=kind)
    except ValueError as error:
        raise RemoteProtocolError(
            peer=url,
            code="bad_frame",
            reason=f"the answer cannot be read ({error})",
            remedy="check that this is the URL of a gateway",
        ) from error


def base_urls(urls: str | Iterable[str]) -> tuple[str, ...]:
    """Return `base_url` of one URL or of several, without duplicates."""
    return tuple(dict.fromkeys(map(base_url, [urls] if isinstance(urls, str) else urls)))
