"""Checks the version and token of a Phoenix client's upgrade, and delays refusals.

Supabase clients use the same code, with a different `Dialect`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final, Protocol

from presence_actors.core.limits import STOCK_FRAME_BYTES_MAX
from presence_actors.core.vocabulary import ErrorCode, Identity
from presence_actors.edge.auth.headers import bearer
from presence_actors.edge.auth.tokens import TokenRefused
from presence_actors.edge.driver.connection import Dialog
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.sockets.upgrade import (
    Admitted,
    Refused,
    UpgradeRequest,
    offered_protocols,
)
from presence_actors.wire.stock.claims import PROTOCOL, bearer_in, is_orderly_close
from presence_actors.wire.stock.dialog import VerifyPermit
from presence_actors.wire.stock.frames import Quirks, Version, quirks_of, version_of
from presence_actors.wire.stock.phoenix import PhoenixDialog
from presence_actors.wire.stock.presence import Rooms
from presence_actors.wire.validation import FrameRefused

__all__ = ["Dialect", "PhoenixDialect", "PhoenixEndpoint"]


class Dialect(Protocol):
    """The differences between Phoenix and Supabase clients."""

    @property
    def token_param(self) -> str:
        """The name of the query parameter that carries the token."""
        ...

    def is_key(self, token: str) -> bool:
        """Return whether the token is an API key, which identifies no user."""
        ...

    def dialog(
        self,
        version: Version,
        identity: Identity | None,
        params: Mapping[str, str],
        *,
        quirks: Quirks,
        verify_permit: VerifyPermit,
    ) -> Dialog:
        """Return a new connection's dialog. `identity` is None if it has no valid token yet.

        Raises:
            FrameRefused: The connection is refused.
        """
        ...


class PhoenixDialect:
    """Phoenix Channels, as implemented by the npm package `phoenix`.

    Args:
        rooms: The views of all rooms of the gateway.
    """

    token_param: Final = "token"  # noqa: S105  # a parameter name

    def __init__(self, rooms: Rooms) -> None:
        self._rooms = rooms

    def is_key(self, _token: str) -> bool:
        """Return False: Phoenix has no API keys."""
        return False

    def dialog(
        self,
        version: Version,
        identity: Identity | None,
        params: Mapping[str, str],
        *,
        quirks: Quirks,
        verify_permit: VerifyPermit,
    ) -> Dialog:
        """Return a new connection's dialog."""
        if identity is None:
            raise FrameRefused(ErrorCode.TOKEN_EXPIRED, "the token has expired")
        return PhoenixDialog(
            version=version,
            namespace=identity.namespace,
            params=params,
            rooms=self._rooms,
            quirks=quirks,
            verify_permit=verify_permit,
        )


class PhoenixEndpoint:
    """Admits or refuses the upgrades at one path, such as ``/socket/websocket``.

    Args:
        driver: Receives the admitted connections.
        dialect: The protocol served at this path.
    """

    def __init__(self, driver: GatewayDriver, dialect: Dialect) -> None:
        self._driver = driver
        self._dialect = dialect
        #: The number of refusals being delayed.
        self._delayed_refusals = 0

    def check_upgrade(self, request: UpgradeRequest) -> Admitted | Refused:
        """Admit or refuse a request that has passed the server's protocol-independent checks."""
        offered = offered_protocols(request)
        token = (
            bearer_in(offered)
            or request.query.get(self._dialect.token_param)
            or bearer(request.headers.get("Authorization"))
        )
        result = self.negotiate(request.query, token, request.headers)
        if isinstance(result, Refused):
            return result
        dialog, identity = result
        address = request.remote or ""
        return Admitted(
            # Never echo the subprotocol that carries the token: responses end up in logs.
            protocol=PROTOCOL if PROTOCOL in offered else None,
            opened=lambda conn: self._driver.opened_dialog(
                conn, dialog=dialog, identity=identity, address=address
            ),
            is_orderly_close=is_orderly_close,
            gate=self._driver.admission,
            frame_bytes_max=STOCK_FRAME_BYTES_MAX,
        )

    def negotiate(
        self, params: Mapping[str, str], token: str | None, headers: Mapping[str, str]
    ) -> tuple[Dialog, Identity | None] | Refused:
        """Check a client's version and token. Return its dialog and identity, or a refusal."""
        version = version_of(params.get("vsn"))
        if version is None:
            return _refused(
                ErrorCode.BAD_VERSION, "this gateway supports vsn 1.0.0 and 2.0.0; request one"
            )
        if token is None:
            message = f"give a token, as the parameter {self._dialect.token_param}"
            return _refused(ErrorCode.UNAUTHORIZED, message)
        try:
            identity = self._bearer(token)
            dialog = self._dialect.dialog(
                version,
                identity,
                params,
                quirks=quirks_of(headers),
                verify_permit=self._driver.new_permit_gate(),
            )
        except (TokenRefused, FrameRefused) as refused:
            return _refused(refused.code, refused.message)
        return dialog, identity

    def _bearer(self, token: str) -> Identity | None:
        try:
            return self._driver.verifier.verify(token)
        except TokenRefused as refused:
            if refused.code is ErrorCode.TOKEN_EXPIRED or self._dialect.is_key(token):
                return None
            raise

    async def delay_refusal(self) -> None:
        """Sleep before a refusal, unless too many refusals are already being delayed."""
        limits = self._driver.limits
        if self._delayed_refusals < limits.refusals_max:
            self._delayed_refusals += 1
            try:
                await asyncio.sleep(limits.refusal_ms / 1_000)
            finally:
                self._delayed_refusals -= 1


def _refused(code: ErrorCode, message: str) -> Refused:
    """Return a delayed refusal: a stock client retries six times in 0.6 s, and then forever."""
    return Refused(503 if code is ErrorCode.UNAVAILABLE else 403, code, message, late=True)
