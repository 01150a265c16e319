"""Serves reads of rooms and users: as queries, which may wait for a change, and as event streams.

A stream is a connection on which the client only receives. Its server-sent events go straight to
the transport, as on a WebSocket, so a slow reader delays no other client.
"""

import asyncio
import hashlib
from functools import partial
from typing import Final
from urllib.parse import unquote_plus

import msgspec
from aiohttp import HttpVersion11, web
from multidict import MultiMapping

from presence_actors.core.attention import Attention
from presence_actors.core.commands import CheckAccess
from presence_actors.core.effects import Answer, TopicAnswer
from presence_actors.core.events import QueryReceived
from presence_actors.core.grants import Scope
from presence_actors.core.ids import UserId
from presence_actors.core.limits import (
    QUERY_ENTRIES_MAX,
    QUERY_ROOMS_MAX,
    QUERY_SHARED_ENTRIES_MAX,
    QUERY_TOPICS_MAX,
    SUBSCRIPTIONS_PER_CONNECTION_MAX,
)
from presence_actors.core.vocabulary import CloseCode, Err, ErrorCode, StatusFrame, Sub
from presence_actors.edge.driver.connection import TransportConn
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.http.calls import (
    PERMIT,
    PERMIT_HEADER,
    TOKEN,
    Call,
    RequestRefused,
    flag_of,
    only,
    raise_refusal,
)
from presence_actors.edge.http.responses import HEADERS, ErrorResponse, answer, encode
from presence_actors.errors import Unavailable
from presence_actors.wire.certainty import with_certain
from presence_actors.wire.event_stream import (
    BEAT,
    EventAdapter,
    close_event,
    retry_event,
    retry_later_stream,
)
from presence_actors.wire.http_bodies import duration_ms_of, is_ref
from presence_actors.wire.native_messages import CURSOR_CHARACTERS_MAX
from presence_actors.wire.validation import (
    USER,
    FrameRefused,
    identifier,
    room_topic,
    split_watched,
)

#: The longest wait of a long poll, shorter than the read timeout of proxies.
_WAIT_MS_MAX: Final = 55_000
#: The reconnect delay after a lost stream. Readers add no jitter of their own, so those of a
#: gateway that stops reconnect together.
_RETRY_MS: Final = 2_000
#: The reconnect delay if the gateway is full or draining.
_BUSY_RETRY_MS: Final = 5_000
#: The longest heartbeat interval. A reader that allows 5 s of silence tolerates one late heartbeat.
_BEAT_MS_MAX: Final = 2_000
_MEDIA_TYPE: Final = "text/event-stream"
_STREAM_HEADERS: Final = {
    "Cache-Control": "no-store",
    "Content-Type": f"{_MEDIA_TYPE}; charset=utf-8",
    "X-Accel-Buffering": "no",
    "X-Content-Type-Options": "nosniff",
}
_ADAPTER: Final = EventAdapter()

# --- queries -------------------------------------------------------------------------------------


class Users(msgspec.Struct, frozen=True):
    """The statuses of the requested users, in request order."""

    users: list[StatusFrame]
    cursor: str | None


class Attentions(msgspec.Struct, frozen=True):
    """The attention of the requested users, in request order."""

    users: list[Attention]


class Rooms(msgspec.Struct, frozen=True):
    """The first page of each requested room, in request order."""

    rooms: list[TopicAnswer]


class Stale(msgspec.Struct, frozen=True):
    """An error for data that is too stale or not loaded yet, with its quality and time."""

    code: str
    message: str
    quality: str
    as_of: int | None


async def room(call: Call) -> web.Response:
    """Answer with a page of a room's entries, or with the changes since a cursor."""
    topic = room_topic(call.request.match_info["topic"])
    options = _options_of(call.request.query, paged=True)
    result = await _query(call, [topic], [], options)
    if not result.topics:
        raise Unavailable(what="no answer", where=topic, retry_after_ms=1_000)
    (page,) = result.topics
    if result.stale:
        return _too_stale(topic, page.quality, page.as_of)
    if options.cursor is not None:
        return answer(page)
    return _conditional_response(
        call.request, page, _tag(msgspec.structs.replace(page, cursor=None))
    )


async def rooms(call: Call) -> web.Response:
    """Answer with the first page of several rooms. A large one leaves the others their shares."""
    only(call.request.query, known=("names", "max_staleness"), repeated=("names",))
    topics = _rooms_of(call.request)
    share = min(QUERY_ENTRIES_MAX, QUERY_SHARED_ENTRIES_MAX // len(topics))
    options = _options_of(call.request.query, paged=False, beside=("names",))
    result = await _query(call, topics, [], msgspec.structs.replace(options, limit=share))
    if result.stale:
        oldest = min((page.as_of for page in result.topics if page.as_of), default=None)
        return _too_stale("the rooms", "partial" if oldest else "starting", oldest)
    tag = _tag([msgspec.structs.replace(page, cursor=None) for page in result.topics])
    return _conditional_response(call.request, Rooms(result.topics), tag)


async def statuses(call: Call) -> web.Response:
    """Answer with the statuses of users."""
    options = _options_of(call.request.query, paged=False, beside=("ids",))
    result = await _query(call, [], _users_of(call.request), options)
    if result.stale:
        oldest = min((user.as_of for user in result.users if user.as_of), default=None)
        return _too_stale("the users", "partial" if oldest else "starting", oldest)
    body = Users([*map(with_certain, result.users)], result.cursor)
    return _conditional_response(call.request, body, _tag(result.users))


async def attention(call: Call) -> web.Response:
    """Answer with whether users are using a device. No user may ask that about another."""
    call.require(Scope.READ)
    only(call.request.query, known=("ids", "reveal"), repeated=("ids",))
    reveals = flag_of(call.request.query, "reveal")
    if reveals and Scope.EXPLAIN not in call.identity.scopes:
        call.require(Scope.INTENT)
    options = _Options(attention=True, reveals_invisible=reveals)
    return answer(Attentions((await _query(call, [], _users_of(call.request), options)).attention))


async def _query(call: Call, topics: list[str], users: list[UserId], options: _Options) -> Answer:
    """Return what the caller may see of these rooms and users."""
    event = partial(
        QueryReceived,
        namespace=call.identity.namespace,
        topics=topics,
        users=users,
        identity=call.identity,
        permits=call.permits(),
        **msgspec.structs.asdict(options),
    )
    result = await call.driver.requests.ask(
        Answer, event, tenant=call.identity.namespace, wait_ms=options.wait_ms
    )
    raise_refusal(result.refusal)
    return result


def _tag(body: object) -> str:
    """Return an ETag that is equal on all gateways with the same view.

    The tag is weak, because the cursor in the response differs between gateways.
    """
    return f'W/"{hashlib.blake2b(encode(body), digest_size=12).hexdigest()}"'


def _conditional_response(request: web.Request, body: object, tag: str) -> web.Response:
    """Return the body, or 304 if If-None-Match matches the tag."""
    vary = f"Authorization, {PERMIT_HEADER}"
    headers = {"ETag": tag, "Cache-Control": "private, no-cache", "Vary": vary}
    cached_tags = ",".join(request.headers.getall("If-None-Match", []))
    opaque = tag.removeprefix("W/")
    if cached_tags.strip() == "*" or any(
        one.strip().removeprefix("W/") == opaque for one in cached_tags.split(",")
    ):
        return web.Response(status=304, headers={**HEADERS, **headers})
    return answer(body, headers=headers)


def _too_stale(what: str, quality: str, as_of: int | None) -> web.Response:
    detail = "is not known yet" if as_of is None else f"is known as of {as_of} only"
    return ErrorResponse(
        503,
        {
            "code": ErrorCode.STALE,
            "message": f"part of {what} {detail}; retry, or give a greater max_staleness",
            "quality": quality,
            "as_of": as_of,
        },
        headers={"Retry-After": "1"},
    )


# --- event streams -------------------------------------------------------------------------------


async def stream(call: Call) -> web.StreamResponse:
    """Serve one stream until either side ends it.

    Raises:
        FrameRefused: The request names no topics or users, too many, or invalid ones.
        RequestRefused: The token is revoked, or does not open all topics and users.
        Unavailable: The gateway is refusing connections, and `Accept` lacks text/event-stream.
    """
    request, driver = call.request, call.driver
    sub = _subscription_of(request)
    permits = call.permits()
    # This turns a refusal into an HTTP status. The machine checks the subscription again.
    watched = [*sub.topics, *(USER + user for user in sub.users)]
    await call.check_access(CheckAccess(topics=watched), permits)
    address = request.remote or ""
    full = driver.refusal(address)
    if full is not None:
        return _retry_later(driver, request, ErrorCode.UNAVAILABLE, full)
    over = driver.abuse.connect(address)
    if over is not None:
        driver.abuse.report_address(over.name, address)
        if _MEDIA_TYPE not in request.headers.get("Accept", ""):
            raise RequestRefused(over.err)
        return _retry_later(driver, request, over.err.code, over.err.message)
    response = web.StreamResponse(headers=_STREAM_HEADERS)
    await response.prepare(request)
    transport = request.transport
    if transport is None:
        return response
    conn = _EventConn(transport, chunked=request.version >= HttpVersion11)
    conn.write(retry_event(_RETRY_MS))
    conn.flush()
    connection = driver.opened_watcher(
        conn, adapter=_ADAPTER, identity=call.identity, address=address, sub=sub, permits=permits
    )
    try:
        await _keep_alive(conn, min(call.api.beat_ms, _BEAT_MS_MAX))
    finally:
        driver.closed(connection)
    await _finish(response, conn, driver.limits.close_ms)
    return response


def _retry_later(
    driver: GatewayDriver, request: web.Request, code: ErrorCode, reason: str
) -> web.Response:
    """Return a response that makes the reader reconnect in its own retry slot."""
    if _MEDIA_TYPE not in request.headers.get("Accept", ""):
        raise Unavailable(what=reason, where="", retry_after_ms=_BUSY_RETRY_MS)
    cause = reason if code is ErrorCode.UNAVAILABLE else ""
    driver.refusals.note_error(Err(code=code, message=reason), None, cause=cause)
    retry_ms = _BUSY_RETRY_MS + driver.admission.assign_retry()
    return web.Response(
        body=retry_later_stream(retry_ms, CloseCode.BUSY, reason), headers=_STREAM_HEADERS
    )


async def _keep_alive(conn: _EventConn, beat_ms: int) -> None:
    """Send heartbeats until the gateway ends the stream. A disconnect cancels this."""
    while not conn.ended.is_set():
        try:
            async with asyncio.timeout(beat_ms / 1_000):
                await conn.ended.wait()
        except TimeoutError:
            conn.write(BEAT)
            conn.flush()


async def _finish(response: web.StreamResponse, conn: _EventConn, close_ms: int) -> None:
    try:
        async with asyncio.timeout(close_ms / 1_000):
            await response.write_eof()
    except TimeoutError, ConnectionError:
        conn.abort()


class _EventConn(TransportConn):
    """One client's stream; see `Conn`."""

    def __init__(self, transport: asyncio.Transport, *, chunked: bool) -> None:
        super().__init__(transport)
        self._chunked = chunked
        self._buffered: list[bytes] = []
        #: Set when the stream is to end.
        self.ended = asyncio.Event()

    def write(self, data: bytes, *, binary: bool = False) -> None:  # noqa: ARG002  # text only
        """Buffer an event."""
        self._buffered.append(data)

    def flush(self) -> None:
        """Write the buffered events to the transport as one chunk."""
        buffered, self._buffered = self._buffered, []
        if not buffered or self.ended.is_set() or self._transport.is_closing():
            return
        data = b"".join(buffered)
        self._transport.write(b"%x\r\n%b\r\n" % (len(data), data) if self._chunked else data)

    def close(self, code: int, reason: str) -> None:
        """Send the close code and reason, and end the stream."""
        if code == CloseCode.DRAIN:
            # Otherwise up to 6 s would pass between two heartbeats, and the reader would doubt.
            self.write(BEAT)
        self.write(close_event(code, reason))
        self.flush()
        self.ended.set()


# --- parameters ----------------------------------------------------------------------------------


class _Options(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of `QueryReceived` that the parameters set."""

    cursor: str | None = None
    wait_ms: int = 0
    max_staleness_ms: int | None = None
    limit: int = QUERY_ENTRIES_MAX
    after: str = ""
    attention: bool = False
    reveals_invisible: bool = False


def _options_of(query: MultiMapping[str], *, paged: bool, beside: tuple[str, ...] = ()) -> _Options:
    """Parse the options of a query.

    Args:
        query: The query parameters.
        paged: Whether the response can be paginated.
        beside: Further allowed parameters, which may be repeated and are not parsed here.

    Raises:
        FrameRefused: A parameter is unknown, repeated or invalid.
    """
    known = ("cursor", "wait", "max_staleness", *(("limit", "page") if paged else ()))
    only(query, known=(*beside, *known), repeated=beside)
    values = {name: query[name] for name in known if name in query}
    cursor = _cursor_of(values.get("cursor"))
    if "wait" in values and cursor is None:
        raise FrameRefused(
            ErrorCode.BAD_FRAME,
            "wait requires a cursor: give the last response's cursor, so that nothing is missed",
        )
    if "page" in values and cursor is not None:
        raise FrameRefused(ErrorCode.BAD_FRAME, "give either page or cursor, not both")
    after = values.get("page", "")
    if after and not is_ref(after):
        raise FrameRefused(
            ErrorCode.BAD_FRAME, 'page is invalid; give the value of "next" from a response'
        )
    stale = values.get("max_staleness")
    return _Options(
        cursor=cursor,
        wait_ms=0
        if "wait" not in values
        else _duration("wait", values["wait"], max_ms=_WAIT_MS_MAX),
        max_staleness_ms=None if stale is None else _duration("max_staleness", stale),
        limit=limit_of(values.get("limit")),
        after=after,
    )


def _users_of(request: web.BaseRequest) -> list[UserId]:
    """Return the users in ``?ids=alice,bob&ids=carol``, without duplicates.

    Raises:
        FrameRefused: There are no users, too many, or an invalid name.
    """
    named = _named_in(request, "ids")
    if not named:
        raise FrameRefused(ErrorCode.BAD_FRAME, "name at least one user: ?ids=alice,bob")
    if len(named) > QUERY_TOPICS_MAX:
        raise FrameRefused(
            ErrorCode.TOO_MANY, f"{len(named)} users; at most {QUERY_TOPICS_MAX} are allowed"
        )
    users = [identifier(name, what=f"ids[{index}]") for index, name in enumerate(named)]
    return [UserId(user) for user in dict.fromkeys(users)]


def _rooms_of(request: web.BaseRequest) -> list[str]:
    """Return the topics of the rooms in ``?names=lobby,design``, without duplicates.

    Raises:
        FrameRefused: There are no rooms, too many, or an invalid name.
    """
    named = _named_in(request, "names")
    if not named:
        raise FrameRefused(ErrorCode.BAD_FRAME, "name at least one room: ?names=lobby,design")
    if len(named) > QUERY_ROOMS_MAX:
        raise FrameRefused(
            ErrorCode.TOO_MANY, f"{len(named)} rooms; at most {QUERY_ROOMS_MAX} are allowed"
        )
    topics = (room_topic(name, what=f"names[{index}]") for index, name in enumerate(named))
    return list(dict.fromkeys(topics))


def _subscription_of(request: web.Request) -> Sub:
    query = request.query
    repeated = ("topics", "users", PERMIT)
    only(query, known=(*repeated, "cursor", TOKEN), repeated=repeated)
    topics, users = split_watched(_named_in(request, "topics"), _named_in(request, "users"))
    count = len(topics) + len(users)
    if not count:
        raise FrameRefused(
            ErrorCode.BAD_FRAME,
            "name at least one room or user: ?topics=lobby,design&users=alice",
        )
    if count > SUBSCRIPTIONS_PER_CONNECTION_MAX:
        raise FrameRefused(
            ErrorCode.TOO_MANY,
            f"{count} topics and users; at most {SUBSCRIPTIONS_PER_CONNECTION_MAX} are allowed",
        )
    last = request.headers.get("Last-Event-ID") or query.get("cursor") or None
    return Sub(topics=topics, users=users, cursor=_cursor_of(last, what="Last-Event-ID"))


def _named_in(request: web.BaseRequest, parameter: str) -> list[str]:
    """Return the names in a comma-separated parameter that may be repeated.

    A comma written as `%2C` is part of a name.
    """
    pairs = (pair.partition("=") for pair in request.rel_url.raw_query_string.split("&"))
    return [
        unquote_plus(name)
        for key, _, names in pairs
        if unquote_plus(key) == parameter
        for name in names.split(",")
    ]


def _cursor_of(text: str | None, *, what: str = "cursor") -> str | None:
    """Check the length of a cursor and return the cursor.

    Raises:
        FrameRefused: The cursor is too long.
    """
    if text is not None and len(text) > CURSOR_CHARACTERS_MAX:
        raise FrameRefused(
            ErrorCode.TOO_LONG,
            f"{what} has {len(text)} characters; at most {CURSOR_CHARACTERS_MAX} are allowed",
        )
    return text


def _duration(name: str, text: str, *, max_ms: int | None = None) -> int:
    span_ms = duration_ms_of(name, text)
    if max_ms is not None and span_ms > max_ms:
        raise FrameRefused(
            ErrorCode.BAD_FRAME, f"{name} is {span_ms} ms; at most {max_ms} ms are allowed"
        )
    return span_ms


def limit_of(text: str | None) -> int:
    """Parse the size of a page, or raise `FrameRefused`."""
    if text is None:
        return QUERY_ENTRIES_MAX
    is_short = len(text) <= len(str(QUERY_ENTRIES_MAX))
    if (
        not (is_short and text.isascii() and text.isdigit())
        or not 1 <= int(text) <= QUERY_ENTRIES_MAX
    ):
        raise FrameRefused(
            ErrorCode.BAD_FRAME, f"limit = {text[:40]!r}: must be 1 to {QUERY_ENTRIES_MAX}"
        )
    return int(text)
