"""Takes in the heartbeats of connected clients.

A heartbeat renews one lease and goes no further: replicas never see it. Any other frame renews the
lease, too. The driver delivers heartbeats that need no `pong` in batches, and the others singly.
`Connections.close_expired` closes silent connections. A session without a socket sends its
heartbeats as HTTP commands, which `core.gateway.commands` handles.

How leases are stored and batched is free to change. A heartbeat must only move a deadline further
away, because `GatewayMachine.handle` does not look for new deadlines after one.
"""

from __future__ import annotations

from presence_actors.core.gateway.connection_state import Connection
from presence_actors.core.gateway.event_context import EventContext
from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import Instant
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.vocabulary import ErrorCode, Ping, Pong

__all__ = ["Heartbeats"]


class Heartbeats:
    """The leases of all connections that can send frames."""

    def __init__(self, context: EventContext, *, lease_ms: int) -> None:
        self._context = context
        self._lease_ms = lease_ms
        self.leases: LeaseTable[ConnectionId] = LeaseTable(context.agenda)
        #: Heartbeats received so far, for metrics.
        self.count = 0

    def renew(self, connection_id: ConnectionId, connection: Connection) -> None:
        """Grant or renew the lease of a connection. Event streams have none."""
        if connection.lease_ms is not None:
            self.leases.renew(connection_id, self._context.after(connection.lease_ms))

    def last_frame_at(self, connection_id: ConnectionId, connection: Connection) -> Instant:
        """Return when a connection last renewed its lease, which may have expired just now."""
        expiry = self.leases.expiry_of(connection_id) or self._context.now.instant
        return Instant(expiry - (connection.lease_ms or 0))

    def on_batch(self, connections: list[ConnectionId]) -> None:
        """Renew leases for heartbeats that need no answer.

        Only clients of our own protocol are batched, and all of those have the default lease.
        """
        self.leases.prolong(connections, self._context.after(self._lease_ms))
        self.count += len(connections)

    def on_ping(self, connection_id: ConnectionId, connection: Connection, ping: Ping) -> None:
        """Renew one lease, and send a `pong` unless the heartbeat is quiet."""
        self.renew(connection_id, connection)
        if connection.session is None:
            self._context.refuse(connection_id, None, ErrorCode.BAD_FRAME, "send hello first")
            return
        self.count += 1
        if not ping.quiet:
            self._context.send(connection_id, Pong(t=ping.t, server_ms=self._context.now.wall))
