"""Decides whether a request may open a WebSocket, and answers the requests that reach aiohttp.

`PortRouter` runs a path's check first, and hands an admitted connection to picows. A refused one
goes to aiohttp, where `Upgrades.serve` runs the check again and sends the refusal.
"""

import asyncio
import math
from typing import Final

import msgspec
from aiohttp import web

from presence_actors.core.vocabulary import CloseCode, Err, ErrorCode
from presence_actors.edge.auth.headers import bearer, is_from_afar, is_loopback_host
from presence_actors.edge.driver.connection import Adapter
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.http.cors import CorsPolicy
from presence_actors.edge.http.responses import failure
from presence_actors.edge.sockets.aiohttp_connection import serve_socket
from presence_actors.edge.sockets.listener import PortRouter
from presence_actors.edge.sockets.websocket import (
    BINARY,
    CLOSE,
    TEXT,
    TOO_MANY,
    Admitted,
    Refused,
    SocketRequest,
    UpgradeCheck,
    UpgradeRequest,
    data_frame,
    offered_protocols,
    upgrade_response,
)
from presence_actors.wire import native, native_msgpack

#: The adapter for each subprotocol of `/ws`.
_NATIVE: Final[dict[str, Adapter]] = {
    native.SUBPROTOCOL: native.NativeAdapter(),
    native_msgpack.SUBPROTOCOL: native_msgpack.MsgpackAdapter(),
}
_BUSY: Final = 503
_BUSY_RESPONSE: Final = (
    b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\n"
    b"Content-Length: 0\r\nConnection: close\r\n\r\n"
)
_FORBIDDEN: Final = 403
_TOO_MANY: Final = 429
#: The version of RFC 6455. aiohttp would also accept two drafts.
_VERSION: Final = "13"
#: The headers of every 426: RFC 9110, sections 7.8 and 15.5.22.
_UPGRADE: Final = {"Connection": "Upgrade", "Upgrade": "websocket"}
FOREIGN_HOST: Final = Refused(
    403,
    "forbidden_host",
    "this gateway has no key and accepts loopback host names such as localhost only",
)
FOREIGN_CLIENT: Final = Refused(
    403,
    "forbidden_host",
    "this gateway has no key, and a proxy has forwarded this request from another machine; "
    "start it with --jwt-key-file",
)


class Upgrades:
    """Checks and serves the upgrades of one gateway.

    Args:
        driver: Receives the admitted connections.
        cors: Knows the allowed origins.
        lease_ms: How long a silent connection stays open. It is pinged before that time is up.
    """

    def __init__(self, driver: GatewayDriver, cors: CorsPolicy, *, lease_ms: int) -> None:
        self._driver = driver
        self._cors = cors
        self._lease_ms = lease_ms
        #: Set if picows serves the WebSockets.
        self.router: PortRouter | None = None
        #: The number of refusals being delayed.
        self._delayed_refusals = 0

    async def serve(self, check: UpgradeCheck, request: web.Request) -> web.StreamResponse:
        """Refuse a request, or serve its connection with aiohttp until it closes."""
        decision, wait_ms = check(request), 0
        if isinstance(decision, Admitted):
            if decision.gate is not None:
                refused = {} if self.router is None else self.router.refused
                wait_ms = refused.pop(request.transport, 0)
                wait_ms = wait_ms or await decision.gate.admit_stock(decision.tenant)
            if not wait_ms:
                return await serve_socket(request, self._driver, decision, lease_ms=self._lease_ms)
            decision = TOO_MANY
        if decision.is_full:
            wait_ms = self._driver.note_refused(request.remote or "")
        if decision.limit:
            self._driver.abuse.report_address(decision.limit, request.remote or "")
        if decision.late:
            await self.delay_refusal()
        headers = decision.headers
        if decision.status == _BUSY:
            # Assign the retry slot here: the check runs twice, since `PortRouter` calls it too.
            wait_ms = wait_ms or self._driver.admission.assign_retry()
            headers = {"Retry-After": str(math.ceil(wait_ms / 1_000))}
        response = failure(decision.status, decision.code, decision.message, headers=headers)
        response.bearer = decision.bearer
        if decision.status == _BUSY:
            response.cause = decision.message
        return response

    def check_native(self, request: UpgradeRequest) -> Admitted | Refused:
        """Admit or refuse a native client. Its token is verified later, with its `hello`."""
        refused = self._refusal(request)
        if refused is not None:
            return refused
        # The client's order of preference decides.
        protocol = next((name for name in offered_protocols(request) if name in _NATIVE), None)
        if protocol is None:
            return Refused(
                400,
                ErrorCode.BAD_VERSION,
                f"this gateway supports the subprotocols {' and '.join(_NATIVE)}; offer one in "
                "Sec-WebSocket-Protocol",
            )
        adapter, address = _NATIVE[protocol], request.remote or ""
        token = bearer(request.headers.get("Authorization"))
        claim = request.query.get(native.NAMESPACE_PARAMETER, "")
        tenant = self._driver.fair_queue.tenants.tenant_of(claim)
        return Admitted(
            protocol=protocol,
            opened=lambda conn: self._driver.opened(
                conn, adapter=adapter, address=address, authorization=token, tenant=tenant
            ),
            is_orderly_close=_never,
            tenant=tenant,
        )

    def turn_away(self, request: SocketRequest | None) -> bytes:
        """Return the whole answer to an overdue handshake, which spares a socket library's work.

        A browser cannot tell a 503 from a dead gateway, so a native client is told in a frame.
        """
        admission = self._driver.admission
        decision = request and self.check_native(request)
        if not (request and isinstance(decision, Admitted) and decision.protocol):
            admission.note_turned_away()
            return _BUSY_RESPONSE
        adapter, retry_ms = _NATIVE[decision.protocol], admission.assign_retry(decision.tenant)
        admission.note_turned_away(retry_ms)
        err = Err(code=ErrorCode.RATE_LIMITED, message=TOO_MANY.message, retry_after_ms=retry_ms)
        return (
            upgrade_response(request.key, decision.protocol)
            + data_frame(BINARY if adapter.binary else TEXT, adapter.encode(err))
            + data_frame(CLOSE, CloseCode.TOO_MANY.to_bytes(2))
        )

    def stock_refusal(self, request: UpgradeRequest) -> Refused | None:
        """Run the common checks, but delay a 403 or 429: stock clients retry at once, forever."""
        refused = self._refusal(request)
        if refused is None or refused.status not in (_FORBIDDEN, _TOO_MANY):
            return refused
        return msgspec.structs.replace(refused, late=True)

    def _refusal(self, request: UpgradeRequest) -> Refused | None:
        """Run the protocol-independent checks of an upgrade. Return the refusal, or None."""
        host = request.headers.get("Host")
        if self._driver.verifier.is_dev and not is_loopback_host(host):
            return FOREIGN_HOST
        if self._driver.verifier.is_dev and is_from_afar(request.headers):
            return FOREIGN_CLIENT
        origin = request.headers.get("Origin")
        if not self._cors.allows(origin, host):
            return Refused(
                403,
                "forbidden_origin",
                f"pages of {origin!r:.80} may not connect; allow them with --origin",
            )
        if request.headers.get("Upgrade", "").lower() != "websocket":
            return Refused(
                426, "bad_request", "this path accepts WebSocket upgrades only", headers=_UPGRADE
            )
        version = request.headers.get("Sec-WebSocket-Version", _VERSION)
        if version != _VERSION:
            return Refused(
                426,
                ErrorCode.BAD_VERSION,
                f"this gateway supports WebSocket version {_VERSION}, and not {version!r:.20}",
                headers={**_UPGRADE, "Sec-WebSocket-Version": _VERSION},
            )
        # The waiting connections include this one.
        waiting = 0 if self.router is None else max(0, len(self.router.waiting) - 1)
        return self._capacity_refusal(request.remote or "", waiting)

    def _capacity_refusal(self, address: str, waiting: int) -> Refused | None:
        full = self._driver.refusal(address, waiting=waiting)
        if full is not None:
            limit = "address_unauthenticated" if self._driver.is_crowded(address) else ""
            return Refused(_BUSY, ErrorCode.UNAVAILABLE, full, limit=limit, is_full=True)
        over = self._driver.abuse.connect(address)
        if over is None:
            return None
        # Not 503: a load balancer would take that for a failure of the gateway.
        headers = {"Retry-After": str(math.ceil((over.err.retry_after_ms or 0) / 1_000))}
        return Refused(_TOO_MANY, over.err.code, over.err.message, headers, limit=over.name)

    async def delay_refusal(self) -> None:
        """Sleep before a refusal, unless too many refusals are already being delayed."""
        limits = self._driver.limits
        if self._delayed_refusals < limits.refusals_max:
            self._delayed_refusals += 1
            try:
                await asyncio.sleep(limits.refusal_ms / 1_000)
            finally:
                self._delayed_refusals -= 1


def _never(_code: int, _reason: str) -> bool:
    return False
