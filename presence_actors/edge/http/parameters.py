"""Parses and validates the parameters of HTTP requests."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Final
from urllib.parse import unquote_plus

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError
from multidict import MultiMapping

from presence_actors.core.ids import UserId
from presence_actors.core.limits import CLIENT_FRAME_BYTES_MAX, QUERY_ENTRIES_MAX, QUERY_TOPICS_MAX
from presence_actors.core.vocabulary import ErrorCode
from presence_actors.edge.driver.pending_requests import QueryOptions
from presence_actors.wire.http_bodies import duration_ms_of, is_ref
from presence_actors.wire.native_messages import CURSOR_CHARACTERS_MAX
from presence_actors.wire.validation import FrameRefused, identifier

__all__ = [
    "body_in_time",
    "body_of",
    "cursor_of",
    "flag_of",
    "named_in",
    "only",
    "query_options_of",
    "segment",
    "user_of",
    "users_of",
]

#: The longest wait of a long poll, shorter than the read timeout of proxies.
WAIT_MS_MAX: Final = 55_000
#: The timeout for a request body. A slower client only ties up a connection.
_BODY_S: Final = 10


def query_options_of(
    query: MultiMapping[str], *, paged: bool, beside: tuple[str, ...] = ()
) -> QueryOptions:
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
    cursor = cursor_of(values.get("cursor"))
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
    return QueryOptions(
        cursor=cursor,
        wait_ms=0
        if "wait" not in values
        else _duration("wait", values["wait"], max_ms=WAIT_MS_MAX),
        max_staleness_ms=None if stale is None else _duration("max_staleness", stale),
        limit=_limit(values.get("limit")),
        after=after,
    )


def segment(name: str) -> str:
    """Return a route segment that matches any name. Plain `{name}` rejects names with braces."""
    return f"{{{name}:[^/]+}}"


def user_of(request: web.Request) -> UserId:
    """Return the user in a request's path.

    Raises:
        FrameRefused: The name is invalid.
    """
    return UserId(identifier(request.match_info["user"], what="user"))


def flag_of(query: MultiMapping[str], name: str) -> bool:
    """Return the value of a parameter that is false by default.

    Raises:
        FrameRefused: The value is neither `true` nor `false`.
    """
    text = query.get(name, "false")
    if text not in ("true", "false"):
        raise FrameRefused(ErrorCode.BAD_FRAME, f"{name} = {text[:40]!r}: give true or false")
    return text == "true"


def users_of(request: web.BaseRequest) -> list[UserId]:
    """Return the users in ``?ids=alice,bob&ids=carol``, without duplicates.

    Raises:
        FrameRefused: There are no users, too many, or an invalid name.
    """
    named = named_in(request, "ids")
    if not named:
        raise FrameRefused(ErrorCode.BAD_FRAME, "name at least one user: ?ids=alice,bob")
    if len(named) > QUERY_TOPICS_MAX:
        raise FrameRefused(
            ErrorCode.TOO_MANY, f"{len(named)} users; at most {QUERY_TOPICS_MAX} are allowed"
        )
    users = [identifier(name, what=f"ids[{index}]") for index, name in enumerate(named)]
    return [UserId(user) for user in dict.fromkeys(users)]


def named_in(request: web.BaseRequest, parameter: str) -> list[str]:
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


def cursor_of(text: str | None, *, what: str = "cursor") -> str | None:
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


async def body_of(request: web.Request) -> bytes:
    """Read the body, stopping as soon as it exceeds the size limit."""
    data = bytearray()
    async with body_in_time():
        while len(data) <= CLIENT_FRAME_BYTES_MAX:
            chunk = await request.content.readany()
            if not chunk:
                break
            data += chunk
    return bytes(data)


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


def _duration(name: str, text: str, *, max_ms: int | None = None) -> int:
    span_ms = duration_ms_of(name, text)
    if max_ms is not None and span_ms > max_ms:
        raise FrameRefused(
            ErrorCode.BAD_FRAME, f"{name} is {span_ms} ms; at most {max_ms} ms are allowed"
        )
    return span_ms


def _limit(text: str | None) -> int:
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
