"""Checks the version and token of a Phoenix or Supabase client, and creates its dialog."""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import ClassVar

from presence_actors.core.limits import STOCK_FRAME_BYTES_MAX
from presence_actors.core.vocabulary import ErrorCode, Identity
from presence_actors.edge.auth.claims import TokenRefused
from presence_actors.edge.auth.headers import bearer
from presence_actors.edge.driver.connection import Dialog
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.sockets.upgrades import Upgrades
from presence_actors.edge.sockets.websocket import (
    Admitted,
    Refused,
    UpgradeRequest,
    offered_protocols,
)
from presence_actors.wire.stock.broadcasts import BroadcastCache
from presence_actors.wire.stock.claims import PROTOCOL, bearer_in, is_orderly_close
from presence_actors.wire.stock.frames import Quirks, Version, quirks_of, version_of
from presence_actors.wire.stock.phoenix import PhoenixDialog
from presence_actors.wire.stock.presence import Rooms
from presence_actors.wire.stock.supabase import SupabaseDialog, is_key
from presence_actors.wire.validation import FrameRefused


class _Endpoint(ABC):
    """Admits or refuses the clients of one stock protocol.

    Args:
        driver: Receives the admitted connections.
        upgrades: Runs the checks that all protocols share.
        rooms: The views of all rooms of the gateway.
    """

    #: The query parameter that carries the token.
    _parameter: ClassVar[str]

    def __init__(self, driver: GatewayDriver, upgrades: Upgrades, rooms: Rooms) -> None:
        self._driver = driver
        self._upgrades = upgrades
        self._rooms = rooms

    def check_upgrade(self, request: UpgradeRequest) -> Admitted | Refused:
        """Admit or refuse a request for a WebSocket."""
        if (refused := self._upgrades.stock_refusal(request)) is not None:
            return refused
        offered = offered_protocols(request)
        token = (
            bearer_in(offered)
            or request.query.get(self._parameter)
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
            tenant=self._driver.note_verified(identity),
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
            message = f"give a token, as the parameter {self._parameter}"
            return _refused(ErrorCode.UNAUTHORIZED, message)
        try:
            identity = self._bearer(token)
            dialog = self._dialog(version, identity, params, quirks_of(headers))
        except (TokenRefused, FrameRefused) as refused:
            return _refused(refused.code, refused.message, refused.bearer)
        return dialog, identity

    def _bearer(self, token: str) -> Identity | None:
        try:
            return self._driver.verifier.verify(token)
        except TokenRefused as refused:
            if self._admits_without_user(token, refused):
                return None
            raise

    def _admits_without_user(self, _token: str, _refused: TokenRefused, /) -> bool:
        """Return whether a client with this refused token may connect, and name its user later."""
        return False

    @abstractmethod
    def _dialog(
        self, version: Version, identity: Identity | None, params: Mapping[str, str], quirks: Quirks
    ) -> Dialog:
        """Return a new connection's dialog. `identity` is None if it has no valid token yet.

        Raises:
            FrameRefused: The connection is refused.
        """


class PhoenixEndpoint(_Endpoint):
    """Phoenix Channels, as implemented by the npm package `phoenix`."""

    _parameter = "token"

    def _dialog(
        self, version: Version, identity: Identity | None, params: Mapping[str, str], quirks: Quirks
    ) -> Dialog:
        if identity is None:
            raise FrameRefused(ErrorCode.UNAUTHORIZED, "the token names no user")
        return PhoenixDialog(
            version=version,
            namespace=identity.namespace,
            params=params,
            rooms=self._rooms,
            quirks=quirks,
            verify_permit=self._driver.new_permit_gate(),
        )


class SupabaseEndpoint(_Endpoint):
    """Channels, as implemented by `@supabase/realtime-js`.

    The key in the URL may have expired or identify no user. Supabase clients never update it, and
    send tokens with their joins.
    """

    _parameter = "apikey"

    def __init__(self, driver: GatewayDriver, upgrades: Upgrades, rooms: Rooms) -> None:
        super().__init__(driver, upgrades, rooms)
        self._broadcasts = BroadcastCache()

    def _admits_without_user(self, token: str, refused: TokenRefused, /) -> bool:
        return refused.code is ErrorCode.TOKEN_EXPIRED or is_key(token)

    def _dialog(
        self, version: Version, identity: Identity | None, params: Mapping[str, str], quirks: Quirks
    ) -> Dialog:
        return SupabaseDialog(
            version=version,
            identity=identity,
            params=params,
            rooms=self._rooms,
            broadcasts=self._broadcasts,
            verify=self._verify,
            quirks=quirks,
            verify_permit=self._driver.new_permit_gate(),
        )

    def _verify(self, token: str) -> Identity:
        try:
            return self._driver.verifier.verify(token)
        except TokenRefused as refused:
            raise FrameRefused(refused.code, refused.message, bearer=refused.bearer) from refused


def _refused(code: ErrorCode, message: str, user: Identity | None = None) -> Refused:
    """Return a delayed refusal: a stock client retries six times in 0.6 s, and then forever."""
    return Refused(
        503 if code is ErrorCode.UNAVAILABLE else 403, code, message, late=True, bearer=user
    )
