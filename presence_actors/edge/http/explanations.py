"""Serves the explanation of a user's status to operators."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from aiohttp import web

from presence_actors.core.commands import Explain
from presence_actors.core.ids import NodeName, UserId, user_topic
from presence_actors.core.scopes import Scope
from presence_actors.core.shared.explaining import explain
from presence_actors.core.vocabulary import Identity
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.http.authorization import Authorizer
from presence_actors.edge.http.machine_calls import run_command
from presence_actors.edge.http.parameters import only
from presence_actors.edge.http.responses import answer
from presence_actors.errors import GatewayBusy
from presence_actors.wire.identifiers import identifier
from presence_actors.wire.reports import decode_report, encode_question

__all__ = ["AskSeats", "ExplanationsApi"]

#: Sends a question to every gateway and worker of the zone. A silent one's answer is None.
AskSeats = Callable[[bytes], Awaitable[Mapping[NodeName, bytes | None]]]

#: Explanations under way at one gateway. Each searches the ring of every seat. Beyond: 503.
_PENDING_MAX: Final = 4
_RETRY_MS: Final = 1_000


class ExplanationsApi:
    """Serves ``GET /v1/explain``. Without `ask_seats`, an answer has no recorded history."""

    def __init__(
        self, driver: GatewayDriver, authorizer: Authorizer, ask_seats: AskSeats | None
    ) -> None:
        self._driver = driver
        self._authorizer = authorizer
        self._ask_seats = ask_seats
        self._pending = 0

    def routes(self) -> list[web.RouteDef]:
        """Return the routes to serve."""
        return [web.get("/v1/explain", self._authorizer.for_scope(Scope.EXPLAIN, self._explain))]

    async def _explain(self, request: web.Request, identity: Identity) -> web.Response:
        only(request.query, known=("user", "watcher"))
        user = UserId(identifier(request.query.get("user", ""), what="user"))
        named = request.query.get("watcher")
        watcher = None if named is None else UserId(identifier(named, what="watcher"))
        # The command goes first, because it refuses a revoked token.
        result = await run_command(self._driver, identity, Explain(user, watcher))
        if result.standing is None:
            raise TypeError(result)
        answers = await self._ask(encode_question(user_topic(identity.namespace, user)))
        reports = {name: decode_report(one) for name, one in answers.items()}
        return answer(explain(result.standing, reports))

    async def _ask(self, question: bytes) -> Mapping[NodeName, bytes | None]:
        if self._ask_seats is None:
            return {}
        if self._pending >= _PENDING_MAX:
            what = f"{_PENDING_MAX} explanations are already under way"
            raise GatewayBusy(what=what, where="the gateway", retry_after_ms=_RETRY_MS)
        self._pending += 1
        try:
            return await self._ask_seats(question)
        finally:
            self._pending -= 1
