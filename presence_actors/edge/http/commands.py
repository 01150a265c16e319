"""Serves commands over HTTP: those of app servers, and the heartbeats of HTTP sessions."""

from __future__ import annotations

import asyncio
from typing import Final

import msgspec
from aiohttp import web

from presence_actors.core.commands import (
    Choose,
    Forget,
    Hide,
    Kick,
    Privacy,
    Publish,
    ReadPrivacy,
    RevokeToken,
    ShareLastSeen,
    Withdraw,
)
from presence_actors.core.effects import CommandResult
from presence_actors.core.grants import Scope
from presence_actors.core.ids import UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import HTTP_LEASE_MS_MIN
from presence_actors.core.shared.rate_limits import RateLimiter
from presence_actors.core.vocabulary import ErrorCode, Identity, Intent
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.http.authorization import Authorizer, require, run_command
from presence_actors.edge.http.parameters import body_of, flag_of, only, segment, user_of
from presence_actors.edge.http.responses import answer
from presence_actors.errors import GatewayBusy
from presence_actors.runtime.clock import Clock, SystemClock
from presence_actors.wire.http_bodies import (
    BlocksBody,
    HeartbeatBody,
    IntentBody,
    LastSeenFor,
    PresenceBody,
    PrivacyBody,
    RevocationBody,
    blocks_of,
    decode_body,
    heartbeat_of,
    intent_of,
    kick_text,
    presence_of,
    ref_of,
    revocation_of,
    session_named,
    watcher_of,
)
from presence_actors.wire.validation import FrameRefused

__all__ = [
    "AccessRulesApi",
    "Block",
    "BlockList",
    "BlocksChanged",
    "Carried",
    "Chosen",
    "CommandsApi",
    "Ended",
    "ForgettingApi",
    "Forgotten",
    "Kicked",
    "PrivacySettings",
    "Revoked",
]

# Serves commands over HTTP: those of app servers, and the heartbeats of HTTP sessions.
#
# Status 200 means that a replica has the command, and 503 that the outcome is uncertain. Every
# command can be repeated with the same effect as sending it once.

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


# Serves the commands that restrict who sees whom: blocks, last-seen privacy and revocations.


class Block(msgspec.Struct, frozen=True):
    """Whether a user is hidden from a watcher."""

    user: str
    watcher: str
    hidden: bool


class BlockList(msgspec.Struct, frozen=True):
    """All watchers from which a user is hidden, sorted."""

    user: str
    hidden_from: list[UserId]


class BlocksChanged(msgspec.Struct, frozen=True):
    """The watchers that a request named: the user is hidden from `added`, and not `removed`."""

    user: str
    added: list[UserId]
    removed: list[UserId]


class PrivacySettings(msgspec.Struct, frozen=True):
    """The audience of a user's last-seen time."""

    user: str
    last_seen: LastSeenFor


class Revoked(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A stored revocation. Times are seconds since 1970, as in tokens."""

    user: str | None = None
    room: str | None = None
    users: list[UserId] = []
    issued_before: int | None = None
    jti: str | None = None
    exp: int | None = None


class AccessRulesApi:
    """Serves the routes that read and change rules. All of them are for app servers."""

    def __init__(self, driver: GatewayDriver, authorizer: Authorizer) -> None:
        self._driver = driver
        self._authorizer = authorizer

    def routes(self) -> list[web.RouteDef]:
        """Return the routes to serve."""
        for_scope = self._authorizer.for_scope
        user = f"/v1/users/{segment('user')}"
        blocks, privacy = f"{user}/hidden-from", f"{user}/privacy"
        block = f"{blocks}/{segment('watcher')}"
        return [
            web.put(block, for_scope(Scope.PRIVACY, self._change_block)),
            web.delete(block, for_scope(Scope.PRIVACY, self._change_block)),
            web.get(blocks, for_scope(Scope.PRIVACY, self._list_blocks)),
            web.patch(blocks, for_scope(Scope.PRIVACY, self._change_blocks)),
            web.get(privacy, for_scope(Scope.PRIVACY, self._get_privacy)),
            web.put(privacy, for_scope(Scope.PRIVACY, self._set_privacy)),
            web.post("/v1/revocations", for_scope(Scope.REVOKE, self._revoke)),
        ]

    async def _change_block(self, request: web.Request, identity: Identity) -> web.Response:
        only(request.query, known=())
        user, hidden = user_of(request), request.method == "PUT"
        watcher = watcher_of(request.match_info["watcher"], user)
        await run_command(self._driver, identity, Hide(user, [watcher], hidden))
        return answer(Block(user, watcher, hidden))

    async def _change_blocks(self, request: web.Request, identity: Identity) -> web.Response:
        only(request.query, known=())
        user = user_of(request)
        hide, show = blocks_of(decode_body(await body_of(request), BlocksBody), user)
        # Hide first, so that an interrupted request errs on the private side.
        for command in (hide, show):
            if command.watchers:
                await run_command(self._driver, identity, command)
        return answer(BlocksChanged(user, hide.watchers, show.watchers))

    async def _list_blocks(self, request: web.Request, identity: Identity) -> web.Response:
        privacy = await self._privacy(request, identity)
        return answer(BlockList(user_of(request), privacy.hidden_from))

    async def _get_privacy(self, request: web.Request, identity: Identity) -> web.Response:
        privacy = await self._privacy(request, identity)
        last_seen: LastSeenFor = "everybody" if privacy.shares_last_seen else "nobody"
        return answer(PrivacySettings(user_of(request), last_seen))

    async def _set_privacy(self, request: web.Request, identity: Identity) -> web.Response:
        only(request.query, known=())
        user = user_of(request)
        last_seen = decode_body(await body_of(request), PrivacyBody).last_seen
        await run_command(self._driver, identity, ShareLastSeen(user, last_seen == "everybody"))
        return answer(PrivacySettings(user, last_seen))

    async def _privacy(self, request: web.Request, identity: Identity) -> Privacy:
        only(request.query, known=())
        result = await run_command(self._driver, identity, ReadPrivacy(user_of(request)))
        if result.privacy is None:
            raise TypeError(result)
        return result.privacy

    async def _revoke(self, request: web.Request, identity: Identity) -> web.Response:
        only(request.query, known=())
        command = revocation_of(decode_body(await body_of(request), RevocationBody))
        result = await run_command(self._driver, identity, command)
        if isinstance(command, RevokeToken):
            return answer(Revoked(jti=command.token_id, exp=command.expires // 1_000))
        issued_before = (result.at or 0) // 1_000
        return answer(
            Revoked(
                user=command.user,
                room=command.room,
                users=command.watched,
                issued_before=issued_before,
            )
        )


# Serves the routes that forget a user, and that report how far this has come.

#: How often `DELETE` asks again before it answers 202, and the pause before each time.
_POLLS_MAX: Final = 10
_POLL_SECONDS: Final = 0.4


class Forgotten(msgspec.Struct, frozen=True):
    """The state of a user's erasure."""

    user: str
    #: When the user was forgotten, in milliseconds since 1970; null if the user was not.
    at: WallMs | None
    done: bool
    #: The workers, gateways and shards that may still have data of the user.
    awaited: list[str]


class ForgettingApi:
    """Serves the routes of `Forget`, which are for app servers."""

    def __init__(self, driver: GatewayDriver, authorizer: Authorizer) -> None:
        self._driver = driver
        self._authorizer = authorizer

    def routes(self) -> list[web.RouteDef]:
        """Return the routes to serve."""
        for_scope, user = self._authorizer.for_scope, f"/v1/users/{segment('user')}"
        return [
            web.delete(user, for_scope(Scope.FORGET, self._forget)),
            web.get(f"{user}/forgotten", for_scope(Scope.FORGET, self._report)),
        ]

    async def _forget(self, request: web.Request, identity: Identity) -> web.Response:
        only(request.query, known=())
        user = user_of(request)
        first = state = _state(user, await run_command(self._driver, identity, Forget(user)))
        for _ in range(_POLLS_MAX):
            if state.done:
                break
            await asyncio.sleep(_POLL_SECONDS)
            latest = await self._ask(user, identity)
            # Until a replica has the new marker, the report is on an earlier one or on none.
            state = latest if (latest.at or 0) >= (first.at or 0) else state
        return answer(state, status=200 if state.done else 202)

    async def _report(self, request: web.Request, identity: Identity) -> web.Response:
        only(request.query, known=())
        return answer(await self._ask(user_of(request), identity))

    async def _ask(self, user: UserId, identity: Identity) -> Forgotten:
        command = Forget(user, only_reports=True)
        return _state(user, await run_command(self._driver, identity, command))


def _state(user: UserId, result: CommandResult) -> Forgotten:
    return Forgotten(user, result.at, result.at is not None and not result.awaited, result.awaited)
