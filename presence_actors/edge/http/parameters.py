"""What a request over HTTP asks for: its parameters, checked, and refused with a sentence."""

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
from presence_actors.core.limits import QUERY_ENTRIES_MAX, QUERY_TOPICS_MAX
from presence_actors.core.vocabulary import ErrorCode
from presence_actors.edge.driver.pending_requests import QueryOptions
from presence_actors.wire.identifiers import identifier
from presence_actors.wire.native_messages import CURSOR_CHARACTERS_MAX
from presence_actors.wire.refusals import FrameRefused
from presence_actors.wire.requests import is_ref, span_of

__all__ = [
    "body_in_time",
    "cursor_of",
    "named_in",
    "only",
    "query_options_of",
    "segment",
    "users_of",
]

#: How long a poll may wait for news: less than proxies wait for an answer.
WAIT_MS_MAX: Final = 55_000
#: Who sends a body more slowly keeps a connection for nothing.
_BODY_S: Final = 10


def query_options_of(
    query: MultiMapping[str], *, paged: bool, beside: tuple[str, ...] = ()
) -> QueryOptions:
    """How a poll wants its answer.

    Args:
        query: The parameters of the address.
        paged: Whether the answer may come in pages.
        beside: Parameters that are not read here, and may come several times.

    Raises:
        FrameRefused: A parameter is unknown, comes twice, or has a value that it cannot have.
    """
    known = ("cursor", "wait", "max_staleness", *(("limit", "page") if paged else ()))
    only(query, known=(*beside, *known), repeated=beside)
    values = {name: query[name] for name in known if name in query}
    cursor = cursor_of(values.get("cursor"))
    if "wait" in values and cursor is None:
        raise FrameRefused(
            ErrorCode.BAD_FRAME,
            "wait wants a cursor: give that of the last answer, so that nothing is missed",
        )
    if "page" in values and cursor is not None:
        raise FrameRefused(
            ErrorCode.BAD_FRAME, "page and cursor are two things: give page, or cursor, not both"
        )
    after = values.get("page", "")
    if after and not is_ref(after):
        raise FrameRefused(
            ErrorCode.BAD_FRAME, 'page is no page of ours; give what "next" of an answer says'
        )
    stale = values.get("max_staleness")
    return QueryOptions(
        cursor=cursor,
        wait_ms=0 if "wait" not in values else _duration("wait", values["wait"], most=WAIT_MS_MAX),
        max_staleness_ms=None if stale is None else _duration("max_staleness", stale),
        limit=_limit(values.get("limit")),
        after=after,
    )


def segment(name: str) -> str:
    """The part of a route that takes any name; `{name}` alone takes none with a brace in it."""
    return f"{{{name}:[^/]+}}"


def users_of(request: web.BaseRequest) -> list[UserId]:
    """Who is asked about: ``?ids=alice,bob&ids=carol``, each once.

    Raises:
        FrameRefused: Nobody, too many, or somebody who cannot be called so.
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
    """The names in a parameter that may come several times, each time with a list.

    A comma ends a name; one that is written as `%2C` is part of it.
    """
    pairs = (pair.partition("=") for pair in request.rel_url.raw_query_string.split("&"))
    return [
        unquote_plus(name)
        for known, _, names in pairs
        if unquote_plus(known) == parameter
        for name in names.split(",")
    ]


def cursor_of(text: str | None, *, what: str = "cursor") -> str | None:
    """A cursor, if it may be one.

    Raises:
        FrameRefused: It is longer than any.
    """
    if text is not None and len(text) > CURSOR_CHARACTERS_MAX:
        raise FrameRefused(
            ErrorCode.TOO_LONG,
            f"{what} has {len(text)} characters; at most {CURSOR_CHARACTERS_MAX} are allowed",
        )
    return text


@contextlib.asynccontextmanager
async def body_in_time() -> AsyncIterator[None]:
    """Around what reads the body of a request: it comes soon and whole, or is refused.

    Raises:
        web.HTTPException: It did not come in time, is damaged, or whoever sent it has gone.
    """
    try:
        async with asyncio.timeout(_BODY_S):
            yield
    except TimeoutError as error:
        words = f"the body did not come within {_BODY_S} s"
        raise web.HTTPRequestTimeout(reason=words) from error
    except (web.RequestPayloadError, HttpProcessingError) as error:
        words = "the body is not what Content-Encoding or Transfer-Encoding says"
        raise web.HTTPBadRequest(reason=words) from error
    except ConnectionError as error:
        # Phones go in the middle of a word. Nobody reads this.
        raise web.HTTPBadRequest(reason="the connection was lost") from error


def only(
    query: MultiMapping[str], *, known: tuple[str, ...], repeated: tuple[str, ...] = ()
) -> None:
    """Nothing but these parameters, each once unless it may be repeated.

    Raises:
        FrameRefused: A parameter is unknown, or comes twice.
    """
    for name in query:
        if name not in known:
            raise FrameRefused(
                ErrorCode.BAD_FRAME,
                f"no parameter {name[:40]!r} here; known are {', '.join(known) or 'none'}",
            )
        if name not in repeated and len(query.getall(name)) > 1:
            raise FrameRefused(ErrorCode.BAD_FRAME, f"the parameter {name} comes twice")


def _duration(name: str, text: str, *, most: int | None = None) -> int:
    span_ms = span_of(name, text)
    if most is not None and span_ms > most:
        raise FrameRefused(
            ErrorCode.BAD_FRAME, f"{name} is {span_ms} ms; at most {most} ms are allowed"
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
