"""The input and the results of an upgrade check, independent of the socket library."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

import msgspec
from multidict import CIMultiDictProxy, MultiMapping

from presence_actors.core.ids import ConnectionId
from presence_actors.core.limits import CLIENT_FRAME_BYTES_MAX
from presence_actors.core.vocabulary import ErrorCode
from presence_actors.edge.driver.admission_gate import AdmissionGate
from presence_actors.edge.driver.connection import Conn

__all__ = ["TOO_MANY", "Admitted", "Refused", "UpgradeCheck", "UpgradeRequest", "offered_protocols"]


class UpgradeRequest(Protocol):
    """The parts of a request that an upgrade check needs."""

    @property
    def headers(self) -> CIMultiDictProxy[str]:
        """The headers, with case-insensitive names."""
        ...

    @property
    def query(self) -> MultiMapping[str]:
        """The query parameters."""
        ...

    @property
    def remote(self) -> str | None:
        """The client's address."""
        ...


class Admitted(msgspec.Struct, frozen=True):
    """An admitted upgrade."""

    #: The subprotocol to answer with, if any.
    protocol: str | None
    #: Passes the open connection to the driver.
    opened: Callable[[Conn], ConnectionId]
    #: Returns whether a client that closes with this code and reason has left for good.
    is_orderly_close: Callable[[int, str], bool]
    #: Where the upgrade waits for its turn, if the client accepts no retry delay afterwards.
    gate: AdmissionGate | None = None
    #: The largest accepted frame, in bytes. Beyond: close 1009.
    frame_bytes_max: int = CLIENT_FRAME_BYTES_MAX


class Refused(msgspec.Struct, frozen=True):
    """A refused upgrade, with its HTTP response."""

    status: int
    code: str
    message: str
    headers: dict[str, str] = {}
    #: Whether to delay the response, because the client would retry at once.
    late: bool = False
    #: The limit of abuse that the client's address has exceeded, if any.
    limit: str = ""
    #: Whether the gateway takes no connection from this address, whatever its token.
    is_full: bool = False


#: The refusal for a client that would wait too long for admission.
TOO_MANY: Final = Refused(503, ErrorCode.UNAVAILABLE, "too many clients are connecting", late=True)

UpgradeCheck = Callable[[UpgradeRequest], Admitted | Refused]


def offered_protocols(request: UpgradeRequest) -> list[str]:
    """Return the subprotocols that a client offers, in its order of preference."""
    header = ",".join(request.headers.getall("Sec-WebSocket-Protocol", []))
    return [name.strip() for name in header.split(",")]
