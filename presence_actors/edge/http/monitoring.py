"""Serves health checks and statistics to load balancers and operators."""

from __future__ import annotations

import contextlib

from aiohttp import web

from presence_actors.core.commands import CheckAccess
from presence_actors.core.scopes import Scope
from presence_actors.core.vocabulary import ErrorCode, Identity
from presence_actors.edge.auth.tokens import TokenRefused
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.http.authorization import Authorizer, require
from presence_actors.edge.http.cors import CorsPolicy
from presence_actors.edge.http.machine_calls import RequestRefused, check_access
from presence_actors.edge.http.responses import answer, failure
from presence_actors.wire.refusals import FrameRefused

__all__ = ["MonitoringApi"]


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
