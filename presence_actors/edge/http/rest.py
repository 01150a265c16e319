"""Answers for those who poll, and for those who watch over the gateway: JSON over HTTP.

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
from presence_actors.edge.http.authorization import EVENTS, Authorizer
from presence_actors.edge.http.cors import CorsPolicy
from presence_actors.edge.http.event_streams import EventStreams
from presence_actors.edge.http.openapi import document
from presence_actors.edge.http.parameters import query_options_of, segment, users_of
from presence_actors.edge.http.responses import HEADERS, answer, encode, failure
from presence_actors.errors import Unavailable
from presence_actors.wire.identifiers import room_topic
from presence_actors.wire.refusals import FrameRefused

__all__ = ["RestApi", "answer", "failure"]


def _tag(body: object) -> str:
    """An entity tag, the same at every gateway that sees the same.

    A weak one, since the cursors beside what is seen differ from one gateway to the other.
    """
    return f'W/"{hashlib.blake2b(encode(body), digest_size=12).hexdigest()}"'


def _unless_known(request: web.Request, body: object, tag: str | None) -> web.Response:
    """The answer; or 304 if the client says that it has it already."""
    if tag is None:
        return answer(body)
    headers = {"ETag": tag, "Cache-Control": "private, no-cache", "Vary": "Authorization"}
    known = ",".join(request.headers.getall("If-None-Match", []))
    opaque = tag.removeprefix("W/")
    if known.strip() == "*" or any(
        one.strip().removeprefix("W/") == opaque for one in known.split(",")
    ):
        return web.Response(status=304, headers={**HEADERS, **headers})
    return answer(body, headers=headers)


def _too_stale(what: str, quality: str, as_of: int | None) -> web.Response:
    known = "is not known yet" if as_of is None else f"is known as of {as_of} only"
    return answer(
        {
            "code": ErrorCode.STALE,
            "message": f"part of {what} {known}; ask again, or with a greater max_staleness",
            "quality": quality,
            "as_of": as_of,
        },
        status=503,
        headers={"Retry-After": "1"},
    )


class RestApi:
    """The routes that answer with JSON.

    Args:
        driver: What is asked.
        door: Lets in who may read.
        origins: Whose pages may read.
        gateway_name: What this gateway calls itself.
        beat_ms: How often a silent stream of events gives a sign of life.
    """

    def __init__(
        self,
        driver: GatewayDriver,
        door: Authorizer,
        origins: CorsPolicy,
        *,
        gateway_name: str,
        beat_ms: int,
    ) -> None:
        self._driver = driver
        self._door = door
        self._origins = origins
        self._name = gateway_name
        self._streams = EventStreams(driver, beat_ms=beat_ms)

    def routes(self) -> list[web.RouteDef]:
        """All of them."""
        readers = {
            f"/v1/topics/{segment('topic')}": self._topic,
            "/v1/users": self._users,
            EVENTS: self._streams.serve,
            "/v1/stats": self._stats,
        }
        return [
            web.get("/healthz", self._healthz),
            web.get("/readyz", self._readyz),
            web.get("/v1/openapi.json", self._openapi),
            *(
                # An answer to HEAD has no body, and that of a stream would never end.
                web.get(path, self._door.reading(reader), allow_head=path != EVENTS)
                for path, reader in readers.items()
            ),
            *(web.options(path, self._origins.preflight) for path in readers),
        ]

    async def _healthz(self, _request: web.Request) -> web.Response:
        if self._driver.host.stopped:
            return failure(503, ErrorCode.UNAVAILABLE, "the gateway has stopped")
        return answer({"status": "ok", "gateway": self._name})

    async def _readyz(self, request: web.Request) -> web.Response:
        reason = self._driver.unready
        body: dict[str, object] = {"ready": reason is None, "gateway": self._name, "reason": reason}
        if self._door.may_read(request):
            body["machine"] = self._driver.inspect()
        if reason is None:
            return answer(body)
        return answer(body, status=503, headers={"Retry-After": "1"})

    async def _openapi(self, _request: web.Request) -> web.Response:
        return answer(document())

    async def _query(
        self, identity: Identity, topics: list[str], users: list[UserId], asked: QueryOptions
    ) -> Answer:
        answered = await self._driver.query(identity.namespace, topics, users, asked)
        if answered.refusal is not None:
            raise FrameRefused(answered.refusal.code, answered.refusal.message)
        return answered

    async def _topic(self, request: web.Request, identity: Identity) -> web.Response:
        topic = room_topic(request.match_info["topic"])
        asked = query_options_of(request.query, paged=True)
        answered = await self._query(identity, [topic], [], asked)
        if not answered.topics:
            raise Unavailable(what="no answer", where=topic, retry_after_ms=1_000)
        (room,) = answered.topics
        if answered.stale:
            return _too_stale(topic, room.quality, room.as_of)
        tag = _tag(msgspec.structs.replace(room, cursor=None))
        return _unless_known(request, room, tag if asked.cursor is None else None)

    async def _users(self, request: web.Request, identity: Identity) -> web.Response:
        asked = query_options_of(request.query, paged=False, beside=("ids",))
        users = users_of(request)
        answered = await self._query(identity, [], users, asked)
        if answered.stale:
            oldest = min((user.as_of for user in answered.users if user.as_of), default=None)
            return _too_stale("the users", "partial" if oldest else "starting", oldest)
        body = {"users": answered.users, "cursor": answered.cursor}
        return _unless_known(request, body, _tag(answered.users))

    async def _stats(self, _request: web.Request, _identity: Identity) -> web.Response:
        driver = self._driver
        return answer(
            {
                "gateway": self._name,
                "edge": {
                    "connections": driver.connections,
                    "unauthenticated": driver.unauthenticated,
                    "counts": dict(sorted(driver.counts.items())),
                },
                "machine": driver.inspect(),
            }
        )
