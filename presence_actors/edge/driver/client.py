"""The driver's state for one connection."""

from __future__ import annotations

import asyncio

from presence_actors.core.ids import ConnectionId
from presence_actors.core.vocabulary import Identity
from presence_actors.edge.driver.connection import Adapter, Conn, Dialog
from presence_actors.edge.driver.permit_gate import PermitGate

__all__ = ["Client"]


class Client:
    """A connection and its state in the driver."""

    __slots__ = (
        "adapter",
        "address",
        "authorization",
        "awaits_admission",
        "backlog_min",
        "bad_frames",
        "batched",
        "closing",
        "conn",
        "deadline",
        "dialog",
        "dirty",
        "heartbeat",
        "id",
        "identity",
        "lagging",
        "limited_address",
        "pending",
        "permit_gate",
        "queued_frames",
        "registered",
    )

    def __init__(
        self,
        id: ConnectionId,  # noqa: A002  # the attribute's name
        conn: Conn,
        *,
        address: str,
        adapter: Adapter | None = None,
        authorization: str | None = None,
        dialog: Dialog | None = None,
        identity: Identity | None = None,
    ) -> None:
        self.id = id
        self.conn = conn
        #: The protocol: either an adapter shared between connections, or a dialog for this one.
        self.adapter = adapter
        self.dialog = dialog
        self.address = address
        #: The address if its limits apply, or else empty. Kept until the connection closes.
        self.limited_address = ""
        #: The token of the Authorization header, until `hello` has used it.
        self.authorization = authorization
        #: The identity, if the token was verified before the first frame.
        self.identity = identity
        self.bad_frames = 0
        #: The number of frames that wait for the next batch.
        self.batched = 0
        #: Created for the first permit of a native client. A dialog has its own.
        self.permit_gate: PermitGate | None = None
        #: The timeout for `hello`, until it arrives.
        self.deadline: asyncio.TimerHandle | None = None
        #: Whether the connection counts as unauthenticated.
        self.pending = identity is None
        #: Whether a valid `hello` waits for its turn.
        self.awaits_admission = False
        #: Received frames that wait in the fair queue, or behind that `hello`.
        self.queued_frames: list[str | bytes] | None = None
        #: Whether the connection is registered with the machine.
        self.registered = False
        #: The protocol's heartbeat frame, once the connection is registered.
        self.heartbeat: str | bytes | None = None
        #: Whether the connection is closing. No further frame is read or written.
        self.closing = False
        #: Whether the client was reported to the machine as lagging, and has not caught up yet.
        self.lagging = False
        #: While there is a backlog: its smallest size since the last snapshot, in bytes.
        self.backlog_min: int | None = None
        #: Whether the connection has buffered frames and is in the write queue.
        self.dirty = False

    @property
    def shared(self) -> Adapter:
        """The adapter of a connection without a dialog."""
        if self.adapter is None:
            raise TypeError("a connection with a dialog has no adapter")
        return self.adapter
