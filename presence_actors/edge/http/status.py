"""Serves the state of the whole zone to `presence status` and `presence doctor`."""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from typing import Annotated, Protocol

import msgspec
from aiohttp import web

from presence_actors.core.vocabulary import ErrorCode
from presence_actors.edge.auth.operators import is_operator
from presence_actors.edge.http.responses import answer, failure

__all__ = ["StatusApi"]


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
