"""Serves Supabase Realtime: its socket dialect, and broadcasts over HTTP."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from aiohttp import web

from presence_actors.core.commands import CheckAccess
from presence_actors.core.events import BroadcastPosted
from presence_actors.core.grants import Action
from presence_actors.core.limits import BROADCASTS_PER_SECOND_MAX, CLIENT_FRAME_BYTES_MAX
from presence_actors.core.shared.rate_limits import RateLimiter
from presence_actors.core.vocabulary import Broadcast, Err, ErrorCode, Identity
from presence_actors.edge.auth.headers import bearer
from presence_actors.edge.auth.tokens import TokenRefused, TokenVerifier
from presence_actors.edge.driver.connection import Dialog
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.http.authorization import (
    Authorizer,
    CorsPolicy,
    RequestRefused,
    run_command,
)
from presence_actors.edge.http.parameters import body_in_time, segment
from presence_actors.edge.http.responses import encode, failure, refusal
from presence_actors.errors import Unavailable
from presence_actors.wire.http_bodies import without_mark
from presence_actors.wire.stock.broadcasts import BroadcastCache, broadcast_of, decode_broadcasts
from presence_actors.wire.stock.dialog import VerifyPermit
from presence_actors.wire.stock.frames import BroadcastPayload, Quirks, Version
from presence_actors.wire.stock.presence import Rooms
from presence_actors.wire.stock.supabase import SupabaseDialog, is_key
from presence_actors.wire.validation import FrameRefused

__all__ = ["SupabaseApi", "SupabaseDialect"]

_BYTES: Final = "application/octet-stream"


class SupabaseDialect:
    """Channels, as implemented by `@supabase/realtime-js`.

    Args:
        rooms: The views of all rooms of the gateway.
        verifier: Verifies tokens that arrive after the upgrade.
    """

    token_param: Final = "apikey"  # noqa: S105  # a parameter name

    def __init__(self, rooms: Rooms, verifier: TokenVerifier) -> None:
        self._rooms = rooms
        self._broadcasts = BroadcastCache()
        self._verifier = verifier

    def is_key(self, token: str) -> bool:
        """Return whether the token is a project's API key."""
        return is_key(token)

    def dialog(
        self,
        version: Version,
        identity: Identity | None,
        params: Mapping[str, str],
        *,
        quirks: Quirks,
        verify_permit: VerifyPermit,
    ) -> Dialog:
        """Return a new connection's dialog.

        The key in the URL may have expired or identify no user. Supabase clients never update it,
        and send tokens with their joins.
        """
        return SupabaseDialog(
            version=version,
            identity=identity,
            params=params,
            rooms=self._rooms,
            broadcasts=self._broadcasts,
            verify=self._verify,
            quirks=quirks,
            verify_permit=verify_permit,
        )

    def _verify(self, token: str) -> Identity:
        try:
            return self._verifier.verify(token)
        except TokenRefused as refused:
            raise FrameRefused(refused.code, refused.message) from refused


class SupabaseApi:
    """Serves ``POST /realtime/v1/api/broadcast`` for clients without a socket.

    Args:
        driver: Receives the broadcasts.
        origins: The CORS policy.
    """

    def __init__(self, driver: GatewayDriver, origins: CorsPolicy) -> None:
        self._driver = driver
        self._origins = origins
        self._authorizer = Authorizer(driver.verifier, reads_need_scope=False)
        self._rate_limiter = RateLimiter(
            per_second=BROADCASTS_PER_SECOND_MAX, burst=BROADCASTS_PER_SECOND_MAX
        )

    def routes(self) -> list[web.RouteDef]:
        """Return the routes to serve."""
        many = "/realtime/v1/api/broadcast"
        one = f"{many}/{segment('topic')}/events/{segment('event')}"
        return [
            web.post(many, self._post_many),
            web.post(one, self._post_one),
            web.options(many, self._origins.preflight),
            web.options(one, self._origins.preflight),
        ]

    async def _post_many(self, request: web.Request) -> web.StreamResponse:
        return await self._handle_post(request, lambda body: decode_broadcasts(without_mark(body)))

    async def _post_one(self, request: web.Request) -> web.StreamResponse:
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
        refused = self._origins.refusal(request)
        if refused is not None:
            return refused
        try:
            async with body_in_time():
                body = await request.read()
        except web.HTTPRequestEntityTooLarge as error:
            return failure(413, ErrorCode.TOO_BIG, error.reason)
        return await self._broadcast(request, read, body)

    async def _broadcast(
        self, request: web.Request, read: Callable[[bytes], list[Broadcast]], body: bytes
    ) -> web.Response:
        try:
            identity = self._identity(request)
            broadcasts = read(body)
        except TokenRefused as refused:
            return refusal(Err(code=refused.code, message=refused.message))
        except FrameRefused as refused:
            return failure(400, refused.code, refused.message)
        if any(len(broadcast.payload) > CLIENT_FRAME_BYTES_MAX for broadcast in broadcasts):
            message = f"a broadcast may have at most {CLIENT_FRAME_BYTES_MAX} bytes"
            return failure(413, ErrorCode.TOO_BIG, message)
        if not self._within_rate(identity, len(broadcasts)):
            message = f"at most {BROADCASTS_PER_SECOND_MAX} broadcasts per second; none was sent"
            return failure(429, ErrorCode.RATE_LIMITED, message, headers={"Retry-After": "1"})
        err = await self._missing_permission(request, identity, broadcasts)
        if err is not None:
            return refusal(err)
        self._driver.host.post(BroadcastPosted(identity.namespace, broadcasts, identity.user))
        return web.Response(status=202)

    async def _missing_permission(
        self, request: web.Request, identity: Identity, broadcasts: list[Broadcast]
    ) -> Err | None:
        """Return the refusal, unless the machine confirms that the caller may send all of these."""
        check = CheckAccess(Action.SAY, [broadcast.topic for broadcast in broadcasts])
        try:
            permits = self._authorizer.permits_of(request, identity)
            await run_command(self._driver, identity, check, permits)
        except (TokenRefused, FrameRefused) as refused:
            return Err(code=refused.code, message=refused.message)
        except RequestRefused as refused:
            return refused.err
        except Unavailable as error:
            code, retry_ms = ErrorCode.UNAVAILABLE, error.retry_after_ms
            return Err(code=code, message=str(error), retry_after_ms=retry_ms)
        return None

    def _identity(self, request: web.Request) -> Identity:
        token = bearer(request.headers.get("Authorization")) or request.headers.get("apikey")
        if not token:
            raise TokenRefused(ErrorCode.UNAUTHORIZED, "give a token, in the header apikey")
        return self._driver.verifier.verify(token)

    def _within_rate(self, identity: Identity, count: int) -> bool:
        name = f"{identity.namespace}/{identity.user}"
        wait_s = self._rate_limiter.wait_s(name, asyncio.get_running_loop().time(), count=count)
        if wait_s:
            self._driver.abuse.report_user("user_http_broadcasts", name)
        return not wait_s
