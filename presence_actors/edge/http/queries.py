"""Serves queries of rooms and users as JSON over HTTP.

Errors are ``{"code": ..., "message": ...}`` with the same codes as on the WebSocket.
"""

from __future__ import annotations

import hashlib

import msgspec
from aiohttp import web

from presence_actors.core.effects import Answer
from presence_actors.core.ids import UserId
from presence_actors.core.vocabulary import ErrorCode, Identity
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.driver.pending_requests import QueryOptions
from presence_actors.edge.http.authorization import (
    EVENTS,
    PERMIT_HEADER,
    Authorizer,
    CorsPolicy,
    raise_refusal,
)
from presence_actors.edge.http.event_streams import EventStreams
from presence_actors.edge.http.openapi import document
from presence_actors.edge.http.parameters import query_options_of, segment, users_of
from presence_actors.edge.http.responses import HEADERS, ErrorResponse, answer, encode
from presence_actors.errors import Unavailable
from presence_actors.wire.validation import room_topic

__all__ = ["RestApi"]


def _tag(body: object) -> str:
    """Return an ETag that is equal on all gateways with the same view.

    The tag is weak, because the cursor in the response differs between gateways.
    """
    return f'W/"{hashlib.blake2b(encode(body), digest_size=12).hexdigest()}"'


def _conditional_response(request: web.Request, body: object, tag: str | None) -> web.Response:
    """Return the body, or 304 if If-None-Match matches the tag."""
    if tag is None:
        return answer(body)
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


class RestApi:
    """Serves the read-only routes.

    Args:
        driver: Runs the queries.
        authorizer: Checks tokens and scopes.
        origins: The CORS policy.
        beat_ms: The heartbeat interval of event streams.
    """

    def __init__(
        self,
        driver: GatewayDriver,
        authorizer: Authorizer,
        origins: CorsPolicy,
        *,
        beat_ms: int,
    ) -> None:
        self._driver = driver
        self._authorizer = authorizer
        self._origins = origins
        self._streams = EventStreams(driver, authorizer, beat_ms=beat_ms)

    def routes(self) -> list[web.RouteDef]:
        """Return the routes to serve."""
        readers = {
            f"/v1/topics/{segment('topic')}": self._topic,
            "/v1/users": self._users,
            EVENTS: self._streams.serve,
        }
        return [
            web.get("/v1/openapi.json", self._openapi),
            *(
                # No HEAD for streams: the response would have no body and never end.
                web.get(path, self._authorizer.for_reads(reader), allow_head=path != EVENTS)
                for path, reader in readers.items()
            ),
            *(web.options(path, self._origins.preflight) for path in readers),
        ]

    async def _openapi(self, _request: web.Request) -> web.Response:
        return answer(document())

    async def _query(
        self,
        request: web.Request,
        identity: Identity,
        topics: list[str],
        users: list[UserId],
        options: QueryOptions,
    ) -> Answer:
        permits = self._authorizer.permits_of(request, identity)
        result = await self._driver.query(
            identity.namespace, topics, users, options, identity=identity, permits=permits
        )
        raise_refusal(result.refusal)
        return result

    async def _topic(self, request: web.Request, identity: Identity) -> web.Response:
        topic = room_topic(request.match_info["topic"])
        options = query_options_of(request.query, paged=True)
        result = await self._query(request, identity, [topic], [], options)
        if not result.topics:
            raise Unavailable(what="no answer", where=topic, retry_after_ms=1_000)
        (room,) = result.topics
        if result.stale:
            return _too_stale(topic, room.quality, room.as_of)
        tag = _tag(msgspec.structs.replace(room, cursor=None))
        return _conditional_response(request, room, tag if options.cursor is None else None)

    async def _users(self, request: web.Request, identity: Identity) -> web.Response:
        options = query_options_of(request.query, paged=False, beside=("ids",))
        users = users_of(request)
        result = await self._query(request, identity, [], users, options)
        if result.stale:
            oldest = min((user.as_of for user in result.users if user.as_of), default=None)
            return _too_stale("the users", "partial" if oldest else "starting", oldest)
        body = {"users": result.users, "cursor": result.cursor}
        return _conditional_response(request, body, _tag(result.users))
