"""Serves the routes that forget a user, and that report how far this has come."""

from __future__ import annotations

import asyncio
from typing import Final

import msgspec
from aiohttp import web

from presence_actors.core.commands import Forget
from presence_actors.core.effects import CommandResult
from presence_actors.core.ids import UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.scopes import Scope
from presence_actors.core.vocabulary import Identity
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.http.authorization import Authorizer
from presence_actors.edge.http.machine_calls import run_command
from presence_actors.edge.http.parameters import only, segment, user_of
from presence_actors.edge.http.responses import answer

__all__ = ["ForgettingApi", "Forgotten"]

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
