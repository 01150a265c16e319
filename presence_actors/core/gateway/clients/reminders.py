"""Prompts a client that may be dormant before its token or a permit in use expires.

Such a client renews only when a frame arrives, and the other prompts can be further apart than the
rest of a short credential's life. A punctual client has renewed by the first reminder, unless the
credential lasts less than a minute. Each further reminder comes after half of the remaining time,
since a renewal may fail.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from presence_actors.core.gateway.clients.connection import Connection
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import DUE_AT_ONCE
from presence_actors.core.shared.lease import LeaseTable, Timer
from presence_actors.core.vocabulary import Pong

#: How long before an expiry the first reminder comes. A renewal is due by 90 % of the lifetime.
_LEAD_MS_MAX: Final = 6_000
#: The last reminder comes within this time. Its `server_ms` tells a client whose clocks have stood
#: still that the refusal which follows is an expiry.
_LEAD_MS_MIN: Final = 500


class Reminders:
    """When to look at the credentials of each connection with `DORMANT_CAP`."""

    def __init__(
        self,
        gateway: GatewayState,
        timer: Timer,
        connections: Mapping[ConnectionId, Connection],
        in_use: Callable[[Connection], Iterable[str]],
    ) -> None:
        self._gateway = gateway
        self._connections = connections
        self._in_use = in_use
        self._looks: LeaseTable[ConnectionId] = LeaseTable(timer)

    def note(self, connection: Connection, expiry: WallMs | None) -> None:
        """Plan the next reminder of a credential, unless the connection has an earlier look."""
        if expiry is None or not connection.may_be_dormant:
            return
        left_ms = max(0, expiry - self._gateway.now.wall)
        lead_ms = min(_LEAD_MS_MAX, left_ms // 2)
        if left_ms < _LEAD_MS_MIN:
            lead_ms = 0  # That look finds the credential which expires next.
        due = self._gateway.after(left_ms - lead_ms)
        self._looks.renew(connection.id, min(due, self._looks.expiry_of(connection.id) or due))

    def forget(self, connection_id: ConnectionId) -> None:
        """Release the look at a connection."""
        self._looks.release(connection_id)

    def send_due(self) -> None:
        """Look at up to `DUE_AT_ONCE` connections, and remind those that have not renewed."""
        now = self._gateway.now
        for connection_id in self._looks.take_expired(now.instant, at_most=DUE_AT_ONCE):
            connection = self._connections[connection_id]
            expiry = connection.credentials.next_expiry(self._in_use(connection), now.wall)
            if expiry is not None and expiry - now.wall <= _LEAD_MS_MAX:
                self._gateway.send(connection_id, Pong(t=None, server_ms=now.wall, prompt=True))
            self.note(connection, expiry)
