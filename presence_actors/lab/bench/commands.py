"""The commands of a load generator, and their result."""

from __future__ import annotations

import msgspec

__all__ = ["ChangeLoad", "Command", "Connect", "HeartbeatLoad", "Idle", "Result", "Saturate"]


class Connect(msgspec.Struct, frozen=True, tag=True):
    """Connect clients round-robin to `ports`. They join rooms of `room_size`, unless that is 0."""

    ports: list[int]
    clients: int
    room_size: int = 0
    #: Use plain TCP without a WebSocket upgrade, for the echo server.
    plain: bool = False
    #: The number of the first client, which determines its user and its room.
    first: int = 0
    #: For the generator in C: the wire protocol, and the clients' heartbeat interval (0 for none).
    dialect: str = "native"
    heartbeat_s: float = 25.0


class Idle(msgspec.Struct, frozen=True, tag=True):
    """Do nothing for a while."""

    seconds: float


class ChangeLoad(msgspec.Struct, frozen=True, tag=True):
    """Send `rate` meta changes per second, one from each of `senders` in turn."""

    rate: float
    senders: list[int]
    #: For the generator in C: how long a silence ends the wait for missing deliveries.
    patience_s: float = 30.0


class HeartbeatLoad(msgspec.Struct, frozen=True, tag=True):
    """Send `rate` heartbeats per second, round-robin over the clients of one port."""

    port: int
    rate: float
    seconds: float


class Saturate(msgspec.Struct, frozen=True, tag=True):
    """Keep one heartbeat in flight for each client of one port."""

    port: int
    seconds: float


Command = Connect | Idle | ChangeLoad | HeartbeatLoad | Saturate


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a command."""

    seconds: float
    cpu_s: float
    sent: int = 0
    #: The number of replies, or the deliveries of each client's last change.
    received: int = 0
    expected: int = 0
    #: For each change and each member of its room, the nanoseconds from the scheduled send time
    #: until receipt; 0 if the change never arrived.
    latencies: bytes = b""
    #: For each message, the nanoseconds by which it was sent late.
    lags: bytes = b""
