"""Serves health checks, statistics and explanations to load balancers and operators."""

import contextlib
from collections.abc import Awaitable, Sequence
from typing import Annotated, Literal, Protocol

import msgspec
from aiohttp import web

from presence_actors.core.commands import CheckAccess, Explain
from presence_actors.core.explanation import explain
from presence_actors.core.grants import Scope
from presence_actors.core.ids import UserId, user_topic
from presence_actors.core.vocabulary import ErrorCode
from presence_actors.edge.auth.headers import is_from_afar, is_operator
from presence_actors.edge.http.calls import REFUSALS, Api, Call
from presence_actors.edge.http.responses import answer, failure
from presence_actors.wire.certainty import with_certain
from presence_actors.wire.peer import SUBJECT, decode_report, encode_question
from presence_actors.wire.validation import identifier

# --- this gateway --------------------------------------------------------------------------------


class Health(msgspec.Struct, frozen=True):
    """The result of a successful liveness check."""

    status: str
    gateway: str


class Readiness(msgspec.Struct, frozen=True, omit_defaults=True):
    """Whether the gateway is ready for clients. Includes its state if the caller may read."""

    ready: bool
    gateway: str
    #: Why the gateway is not ready.
    reason: Literal["starting", "draining", "stopped", "unsteady", "lapsed"] | None
    machine: dict[str, object] | None = None


class Edge(msgspec.Struct, frozen=True):
    """Connection counts and event counters."""

    connections: int
    unauthenticated: int
    counts: dict[str, int]
    #: Refusals by limit of abuse.
    limits: dict[str, int]


class Stats(msgspec.Struct, frozen=True):
    """The statistics of the gateway's edge and machine. Without the scope they are blank."""

    gateway: str
    edge: Edge
    machine: dict[str, object]


class Probes:
    """Answers the checks of load balancers, which have no token."""

    def __init__(self, api: Api) -> None:
        self._api = api

    async def health(self, _request: web.Request) -> web.Response:
        """Answer whether the gateway is running."""
        if self._api.driver.host.stopped:
            return failure(503, ErrorCode.UNAVAILABLE, "the gateway has stopped")
        return answer(Health("ok", self._api.gateway_name))

    async def readiness(self, request: web.Request) -> web.Response:
        """Answer whether the gateway is ready for clients."""
        name, reason = self._api.gateway_name, self._api.driver.unready
        body: dict[str, object] = {"ready": reason is None, "gateway": name, "reason": reason}
        if not (self._api.driver.verifier.is_dev and is_from_afar(request.headers)):
            with contextlib.suppress(*REFUSALS):
                call = self._api.identify(request, Scope.READ)
                call.authorize(Scope.READ)
                if await _sees_counters(call):
                    body["machine"] = self._api.driver.inspect()
        if reason is None:
            return answer(body)
        return answer(body, status=503, headers={"Retry-After": "1"})


async def stats(call: Call) -> web.Response:
    """Answer with the counters of the edge and the machine."""
    if not await _sees_counters(call):
        return answer(Stats(call.api.gateway_name, Edge(0, 0, {}, {}), {}))
    driver = call.driver
    edge = Edge(
        driver.connections,
        driver.unauthenticated,
        counts=dict(sorted(driver.counts.items())),
        limits=dict(sorted(driver.abuse.refusals.items())),
    )
    return answer({"gateway": call.api.gateway_name, "edge": edge, "machine": driver.inspect()})


async def _sees_counters(call: Call) -> bool:
    """Return whether a token may see the counters. Refuse one that is limited or revoked.

    They count all tenants, and on a quiet gateway they show when a hidden user comes and goes.
    """
    if call.identity.grants is not None:
        call.require(Scope.READ)
    # A gateway that is starting cannot check revocations, and an operator needs to see why.
    if call.driver.unready != "starting":
        await call.check_access(CheckAccess())
    return call.driver.verifier.is_dev or Scope.READ in call.identity.scopes


# --- the zone ------------------------------------------------------------------------------------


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
        self.keys = keys
        self._survey = survey

    async def serve(self, request: web.Request) -> web.Response:
        """Answer `presence status` or `presence doctor` with the state of the whole zone."""
        header = request.headers.get("Authorization")
        if self._survey is None or not is_operator(header, self.keys):
            message = "this path needs the operators' token; use presence status"
            return failure(401, ErrorCode.UNAUTHORIZED, message)
        try:
            query = msgspec.convert(dict(request.query), _Query, strict=False)
        except msgspec.ValidationError as error:
            return failure(400, "bad_request", f"the query is invalid: {error!s:.200}")
        return answer(await self._survey(digests=query.digests, timeout_s=query.timeout_ms / 1_000))


# --- one user ------------------------------------------------------------------------------------


async def explanation(call: Call) -> web.Response:
    """Explain a user's status. Without `ask_seats`, the answer has no recorded history."""
    user = UserId(identifier(call.request.query.get("user", ""), what="user"))
    named = call.request.query.get("watcher")
    watcher = None if named is None else UserId(identifier(named, what="watcher"))
    # The command goes first, because it refuses a revoked token.
    result = await call.run(Explain(user, watcher))
    if result.standing is None:
        raise TypeError(result)
    question = encode_question(user_topic(call.identity.namespace, user))
    answers = await call.api.ask_zone(SUBJECT, question)
    reports = {name: decode_report(one) for name, one in answers.items()}
    explained = explain(result.standing, reports)
    return answer(msgspec.structs.replace(explained, shown=with_certain(explained.shown)))
