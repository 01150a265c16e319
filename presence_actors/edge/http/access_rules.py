"""Serves the commands that restrict who sees whom: blocks, last-seen privacy and revocations."""

from __future__ import annotations

import msgspec
from aiohttp import web

from presence_actors.core.commands import Hide, Privacy, ReadPrivacy, RevokeToken, ShareLastSeen
from presence_actors.core.ids import UserId
from presence_actors.core.scopes import Scope
from presence_actors.core.vocabulary import Identity
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.http.authorization import Authorizer
from presence_actors.edge.http.machine_calls import run_command
from presence_actors.edge.http.parameters import body_of, only, segment, user_of
from presence_actors.edge.http.responses import answer
from presence_actors.wire.http_bodies import (
    BlocksBody,
    LastSeenFor,
    PrivacyBody,
    RevocationBody,
    blocks_of,
    decode_body,
    revocation_of,
    watcher_of,
)

__all__ = ["AccessRulesApi", "Block", "BlockList", "BlocksChanged", "PrivacySettings", "Revoked"]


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
