"""Defines what a seat and a zone report while one zone takes over from another."""

from typing import Final

from presence_actors.actors.portable import Portable
from presence_actors.core.ids import NodeName
from presence_actors.core.replica.coverage import Coverage
from presence_actors.core.views import HttpSessionsView

#: The subjects of the inquiries. Other zones get an answer on the second.
SEAT_SUBJECT: Final = "takeover seat"
ZONE_SUBJECT: Final = "takeover zone"


class SeatState(Portable, frozen=True, kw_only=True):
    """The state of a worker or a gateway."""

    is_ready: bool
    #: Workers only.
    replicas: tuple[Coverage, ...] = ()
    #: Gateways only.
    is_draining: bool = False
    connections: int = 0
    sessions: int = 0
    http_sessions: HttpSessionsView | None = None


class ZoneState(Portable, frozen=True, kw_only=True):
    """The state of a zone. Zones of different releases exchange it."""

    #: None for a seat that does not answer.
    seats: dict[NodeName, SeatState | None]
    #: The gateways' public URLs.
    urls: tuple[str, ...] = ()
    #: The fingerprints of the keys that verify tokens, the newest first.
    token_keys: tuple[str, ...] = ()
    has_webhook: bool = False
    has_storage: bool = False
