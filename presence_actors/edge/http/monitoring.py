"""Serves health checks, statistics and explanations to load balancers and operators."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Annotated, Final, Protocol

import msgspec
from aiohttp import web

from presence_actors.core.commands import CheckAccess, Explain
from presence_actors.core.explanation import explain
from presence_actors.core.grants import Scope
from presence_actors.core.ids import NodeName, UserId, user_topic
from presence_actors.core.vocabulary import ErrorCode, Identity
from presence_actors.edge.auth.headers import is_operator
from presence_actors.edge.auth.tokens import TokenRefused
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.http.authorization import (
    Authorizer,
    CorsPolicy,
    RequestRefused,
    check_access,
    require,
    run_command,
)
from presence_actors.edge.http.parameters import only
from presence_actors.edge.http.responses import answer, failure
from presence_actors.errors import GatewayBusy
from presence_actors.wire.peer import decode_report, encode_question
from presence_actors.wire.validation import FrameRefused, identifier

__all__ = ["AskSeats", "ExplanationsApi", "MonitoringApi", "StatusApi"]

# Serves health checks and statistics to load balancers and operators.


class MonitoringApi:
    """Reports the condition of one gateway."""

    def __init__(
        self,
        driver: GatewayDriver,
        authorizer: Authorizer,
        origins: CorsPolicy,
        *,
        gateway_name: str,
    ) -> None:
        self._driver = driver
        self._authorizer = authorizer
        self._origins = origins
        self._name = gateway_name

    def routes(self) -> list[web.RouteDef]:
        """Return the routes to serve."""
        return [
            web.get("/healthz", self._healthz),
            web.get("/readyz", self._readyz),
            web.get("/v1/stats", self._authorizer.for_reads(self._stats)),
            web.options("/v1/stats", self._origins.preflight),
        ]

    async def _healthz(self, _request: web.Request) -> web.Response:
        if self._driver.host.stopped:
            return failure(503, ErrorCode.UNAVAILABLE, "the gateway has stopped")
        return answer({"status": "ok", "gateway": self._name})

    async def _readyz(self, request: web.Request) -> web.Response:
        reason = self._driver.unready
        body: dict[str, object] = {"ready": reason is None, "gateway": self._name, "reason": reason}
        with contextlib.suppress(TokenRefused, FrameRefused, RequestRefused):
            await self._check_reader(self._authorizer.reader_of(request))
            body["machine"] = self._driver.inspect()
        if reason is None:
            return answer(body)
        return answer(body, status=503, headers={"Retry-After": "1"})

    async def _stats(self, _request: web.Request, identity: Identity) -> web.Response:
        await self._check_reader(identity)
        driver = self._driver
        return answer(
            {
                "gateway": self._name,
                "edge": {
                    "connections": driver.connections,
                    "unauthenticated": driver.unauthenticated,
                    "counts": dict(sorted(driver.counts.items())),
                    "limits": dict(sorted(driver.abuse.refusals.items())),
                },
                "machine": driver.inspect(),
            }
        )

    async def _check_reader(self, identity: Identity) -> None:
        """Refuse a token that may not see the counters.

        They count all users, so on a quiet gateway they show when a hidden user comes and goes.
        """
        if identity.grants is not None:
            require(Scope.READ, identity)
        # A gateway that is starting cannot check revocations, and an operator needs to see why.
        if self._driver.unready != "starting":
            await check_access(self._driver, identity, CheckAccess())


# Serves the state of the whole zone to `presence status` and `presence doctor`.


class MakeSurvey(Protocol):
    """Gathers the state of all seats."""

    def __call__(self, *, digests: bool, timeout_s: float) -> Awaitable[object]:
        """Return a body for the response."""
        ...


class _Query(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    digests: bool = False
    timeout_ms: Annotated[int, msgspec.Meta(gt=0, le=60_000)] = 300


class StatusApi:
    """Answers operators, also while the gateway is starting, full or draining.

    Args:
        keys: The keys of the cluster secret. Without any, every request is refused.
        survey: Gathers the state.
    """

    def __init__(self, keys: Sequence[bytes] = (), survey: MakeSurvey | None = None) -> None:
        self._keys = keys
        self._survey = survey

    def routes(self) -> list[web.RouteDef]:
        """Return the routes to serve."""
        return [web.get("/v1/status", self._status)]

    async def _status(self, request: web.Request) -> web.Response:
        header = request.headers.get("Authorization")
        if self._survey is None or not is_operator(header, self._keys):
            message = "this path needs the operators' token; use presence status"
            return failure(401, ErrorCode.UNAUTHORIZED, message)
        try:
            query = msgspec.convert(dict(request.query), _Query, strict=False)
        except msgspec.ValidationError as error:
            return failure(400, "bad_request", f"the query is invalid: {error!s:.200}")
        return answer(await self._survey(digests=query.digests, timeout_s=query.timeout_ms / 1_000))


# Serves the explanation of a user's status to operators.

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
