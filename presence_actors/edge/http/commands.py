"""Serves commands over HTTP: those of app servers, and the heartbeats of HTTP sessions.

Status 200 means that a replica has the command, and 503 that the outcome is uncertain. Every
command can be repeated with the same effect as sending it once.
"""

from __future__ import annotations

import asyncio
from typing import Final

import msgspec
from aiohttp import web

from presence_actors.core.commands import Choose, Kick, Publish, Withdraw
from presence_actors.core.ids import UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import HTTP_LEASE_MS_MIN
from presence_actors.core.scopes import Scope
from presence_actors.core.shared.rate_limit import RateLimiter
from presence_actors.core.vocabulary import ErrorCode, Identity, Intent
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.http.authorization import Authorizer, require
from presence_actors.edge.http.machine_calls import run_command
from presence_actors.edge.http.parameters import body_of, flag_of, only, segment, user_of
from presence_actors.edge.http.responses import answer
from presence_actors.errors import GatewayBusy
from presence_actors.runtime.clock import Clock, SystemClock
from presence_actors.wire.http_bodies import (
    HeartbeatBody,
    IntentBody,
    PresenceBody,
    decode_body,
    heartbeat_of,
    intent_of,
    kick_text,
    presence_of,
    ref_of,
    session_named,
)
from presence_actors.wire.refusals import FrameRefused

__all__ = ["Carried", "Chosen", "CommandsApi", "Ended", "Kicked"]

#: The rate limit for all devices of one user together. Beyond: 429.
_BEATS_PER_SECOND: Final = 2
_BEATS_BURST: Final = 20
#: The default lease, in heartbeat intervals.
_BEATS_MISSED: Final = 3
_RETRY_MS: Final = 1_000


class Kicked(msgspec.Struct, frozen=True):
    """The result of a kick: sessions that started up to `until` end, on every gateway."""

    user: str
    until: WallMs


class Chosen(msgspec.Struct, frozen=True):
    """The user's intent, which applies to all devices."""

    user: str
    status: str
    text: str
    emoji: str
    until: int | None


class Carried(msgspec.Struct, frozen=True):
    """A live HTTP session: the presence of a device without a socket."""

    user: str
    session: str
    since: WallMs
    #: How long the session lasts without a heartbeat, and the heartbeat interval at which the loss
    #: of a gateway goes unnoticed by subscribers.
    lease_ms: int
    beat_ms: int


class Ended(msgspec.Struct, frozen=True):
    """An HTTP session that has ended."""

    user: str
    session: str


class CommandsApi:
    """Serves the routes that change state.

    Args:
        driver: Runs the commands.
        authorizer: Checks tokens and scopes.
        beat_ms: The heartbeat interval recommended to HTTP sessions.
        clock: The source of time.
    """

    def __init__(
        self,
        driver: GatewayDriver,
        authorizer: Authorizer,
        *,
        beat_ms: int,
        clock: Clock | None = None,
    ) -> None:
        self._driver = driver
        self._authorizer = authorizer
        self._beat_ms = beat_ms
        #: The lease of an HTTP session that does not request one.
        self._lease_ms = max(_BEATS_MISSED * beat_ms, HTTP_LEASE_MS_MIN)
        self._clock: Clock = clock if clock is not None else SystemClock()
        self._rate_limiter = RateLimiter(per_second=_BEATS_PER_SECOND, burst=_BEATS_BURST)

    def routes(self) -> list[web.RouteDef]:
        """Return the routes to serve."""
        for_scope = self._authorizer.for_scope
        user = f"/v1/users/{segment('user')}"
        sessions, intent = f"{user}/sessions", f"{user}/intent"
        presence = f"{user}/presence/{segment('session')}"
        return [
            web.delete(sessions, for_scope(Scope.KICK, self._kick)),
            web.delete(f"{sessions}/{segment('ref')}", for_scope(Scope.KICK, self._kick)),
            web.put(intent, for_scope(Scope.INTENT, self._set_intent)),
            web.delete(intent, for_scope(Scope.INTENT, self._clear_intent)),
            web.put(presence, for_scope(Scope.PUBLISH, self._publish)),
            web.delete(presence, for_scope(Scope.PUBLISH, self._withdraw)),
            web.post("/v1/heartbeat", self._authorizer.for_user(self._beat)),
            web.delete("/v1/heartbeat", self._authorizer.for_user(self._end)),
        ]

    async def _kick(self, request: web.Request, identity: Identity) -> web.Response:
        ref = request.match_info.get("ref")
        only(request.query, known=("reason", "revoke"))
        revoke = flag_of(request.query, "revoke")
        if revoke:
            require(Scope.REVOKE, identity)
        if revoke and ref is not None:
            raise FrameRefused(
                ErrorCode.BAD_FRAME, "revoke ends all sessions of the user; leave out the ref"
            )
        user = user_of(request)
        text = kick_text(request.query.get("reason"))
        command = Kick(user, ref=None if ref is None else ref_of(ref), text=text, revoke=revoke)
        result = await run_command(self._driver, identity, command)
        return answer(Kicked(user, result.at or WallMs(0)))

    async def _set_intent(self, request: web.Request, identity: Identity) -> web.Response:
        only(request.query, known=())
        body = decode_body(await body_of(request), IntentBody)
        return await self._apply_intent(
            user_of(request), intent_of(body, self._clock.now().wall), identity
        )

    async def _clear_intent(self, request: web.Request, identity: Identity) -> web.Response:
        only(request.query, known=())
        return await self._apply_intent(user_of(request), Intent(), identity)

    async def _apply_intent(self, user: UserId, intent: Intent, identity: Identity) -> web.Response:
        await run_command(self._driver, identity, Choose(user, intent))
        return answer(Chosen(user, intent.status, intent.text, intent.emoji, intent.until))

    async def _publish(self, request: web.Request, identity: Identity) -> web.Response:
        only(request.query, known=())
        name = request.match_info["session"]
        body = decode_body(await body_of(request), PresenceBody)
        publish = presence_of(body, user_of(request), name, lease_ms=self._lease_ms)
        return await self._renew_session(request, name, publish, identity)

    async def _withdraw(self, request: web.Request, identity: Identity) -> web.Response:
        only(request.query, known=())
        return await self._end_session(request.match_info["session"], user_of(request), identity)

    async def _beat(self, request: web.Request, identity: Identity) -> web.Response:
        only(request.query, known=())
        self._check_rate(identity)
        body = decode_body(await body_of(request), HeartbeatBody)
        publish = heartbeat_of(body, identity.user, lease_ms=self._lease_ms)
        return await self._renew_session(request, body.session, publish, identity)

    async def _end(self, request: web.Request, identity: Identity) -> web.Response:
        only(request.query, known=("session",))
        self._check_rate(identity)
        return await self._end_session(request.query.get("session", ""), identity.user, identity)

    # Shared by the handlers.

    async def _renew_session(
        self, request: web.Request, name: str, publish: Publish, identity: Identity
    ) -> web.Response:
        full = self._driver.refusal("")
        if full is not None:
            raise GatewayBusy(what=full, where="", retry_after_ms=_RETRY_MS)
        permits = self._authorizer.permits_of(request, identity)
        result = await run_command(self._driver, identity, publish, permits)
        since, beat_ms = result.at or WallMs(0), min(publish.lease_ms // 2, self._beat_ms)
        return answer(Carried(publish.user, name, since, publish.lease_ms, beat_ms))

    async def _end_session(self, name: str, user: UserId, identity: Identity) -> web.Response:
        await run_command(self._driver, identity, Withdraw(user, session_named(name)))
        return answer(Ended(user, name))

    def _check_rate(self, identity: Identity) -> None:
        name = f"{identity.namespace}/{identity.user}"
        wait_s = self._rate_limiter.wait_s(name, asyncio.get_running_loop().time())
        if wait_s:
            self._driver.abuse.report_user("user_http_heartbeats", name)
            raise FrameRefused(
                ErrorCode.RATE_LIMITED,
                f"a user's devices may send {_BEATS_PER_SECOND} requests per second in total",
            )
