"""Serves the broadcasts that Supabase clients send over HTTP while they have no socket."""

from collections.abc import Callable
from typing import Final

from aiohttp import web

from presence_actors.core.commands import CheckAccess
from presence_actors.core.events import BroadcastPosted
from presence_actors.core.grants import Action
from presence_actors.core.ids import SERVICE_USERS
from presence_actors.core.limits import BROADCASTS_PER_SECOND_MAX, CLIENT_FRAME_BYTES_MAX
from presence_actors.core.shared.rate_limits import RateLimiter
from presence_actors.core.vocabulary import Broadcast, ErrorCode, Identity
from presence_actors.edge.auth.claims import TokenRefused
from presence_actors.edge.auth.headers import bearer
from presence_actors.edge.http.calls import REFUSALS, Api, Call, body_in_time, refusal_of
from presence_actors.edge.http.cors import CorsPolicy
from presence_actors.edge.http.responses import encode, failure
from presence_actors.wire.http_bodies import without_mark
from presence_actors.wire.stock.broadcasts import broadcast_of, decode_broadcasts
from presence_actors.wire.stock.frames import BroadcastPayload
from presence_actors.wire.validation import FrameRefused

_BYTES: Final = "application/octet-stream"


class Broadcasts:
    """Passes on all broadcasts of a request if the machine confirms the permissions, or none."""

    def __init__(self, api: Api, cors: CorsPolicy) -> None:
        self._api = api
        self._cors = cors
        self._rate_limiter = RateLimiter(
            per_second=BROADCASTS_PER_SECOND_MAX, burst=BROADCASTS_PER_SECOND_MAX
        )

    async def post_many(self, request: web.Request) -> web.StreamResponse:
        """Send the broadcasts that the body lists."""
        return await self._handle_post(request, lambda body: decode_broadcasts(without_mark(body)))

    async def post_one(self, request: web.Request) -> web.StreamResponse:
        """Send the body as one broadcast."""
        topic, event = request.match_info["topic"], request.match_info["event"]
        binary = request.content_type == _BYTES
        # The same options as in a binary frame; `persist[ttl]=60` requests `persist`.
        options = {name.partition("[")[0]: value for name, value in request.query.items()}

        def parse(body: bytes) -> list[Broadcast]:
            body = body if binary else without_mark(body)
            return [
                broadcast_of(topic, BroadcastPayload(event, body, binary, encode(options).decode()))
            ]

        return await self._handle_post(request, parse)

    async def _handle_post(
        self, request: web.Request, read: Callable[[bytes], list[Broadcast]]
    ) -> web.Response:
        refused = self._cors.refusal(request)
        if refused is not None:
            return refused
        try:
            async with body_in_time():
                body = await request.read()
        except web.HTTPRequestEntityTooLarge as error:
            return failure(413, ErrorCode.TOO_BIG, error.reason)
        call = None
        try:
            call = Call(self._api, request, self._identity(request))
            async with call.turn():
                return await self._broadcast(call, read, body)
        except REFUSALS as error:
            return refusal_of(error, call)

    async def _broadcast(
        self, call: Call, read: Callable[[bytes], list[Broadcast]], body: bytes
    ) -> web.Response:
        try:
            broadcasts = read(body)
        except FrameRefused as refused:
            return failure(400, refused.code, refused.message)
        if any(len(broadcast.payload) > CLIENT_FRAME_BYTES_MAX for broadcast in broadcasts):
            message = f"a broadcast may have at most {CLIENT_FRAME_BYTES_MAX} bytes"
            return failure(413, ErrorCode.TOO_BIG, message)
        message = f"at most {BROADCASTS_PER_SECOND_MAX} broadcasts per second; none was sent"
        call.limit_rate(self._rate_limiter, "user_http_broadcasts", message, count=len(broadcasts))
        await call.run(CheckAccess(Action.SAY, [one.topic for one in broadcasts]), call.permits())
        sender = call.identity
        user = None if sender.user in SERVICE_USERS else sender.user
        posted = BroadcastPosted(sender.namespace, broadcasts, user, bool(sender.scopes))
        call.driver.host.post(posted)
        return web.Response(status=202)

    def _identity(self, request: web.Request) -> Identity:
        token = bearer(request.headers.get("Authorization")) or request.headers.get("apikey")
        if not token:
            raise TokenRefused(ErrorCode.UNAUTHORIZED, "give a token, in the header apikey")
        return self._api.driver.verifier.verify(token)
