"""The inputs of the model: what the clients do, the machines, and the size of a cluster."""

from __future__ import annotations

import msgspec

__all__ = ["Hardware", "Size", "Workload"]


class Workload(msgspec.Struct, frozen=True, kw_only=True):
    """The clients of all zones. Each device has a connection, and follows all its rooms."""

    #: Users online at once.
    users: int
    #: Rooms per user, and online users per room.
    rooms: float = 0.0
    room_size: float = 20.0
    devices: float = 1.0
    #: The online users whose status each user watches.
    watched: float = 0.0
    #: Per user: changes of the meta in one room, and of a device's status in all its rooms.
    changes_per_s: float = 0.0
    status_changes_per_s: float = 0.0
    #: The mean length of a session, and the interval of heartbeats. None means never.
    session_s: float | None = None
    heartbeat_s: float | None = None
    #: The offline users that each user watches, and all those that they are chosen from.
    offline_watched: float = 0.0
    offline_users: int = 0
    #: The users with a last seen, online or not.
    stored_users: int = 0

    def part(self, users: int) -> Workload:
        """Return the workload of some online users, with their share of the other users."""
        return msgspec.structs.replace(
            self,
            users=users,
            offline_users=self.offline_users * users // self.users,
            stored_users=self.stored_users * users // self.users,
        )

    @property
    def connections(self) -> float:
        """The open connections."""
        return self.users * self.devices

    @property
    def connects_per_s(self) -> float:
        """The sessions that start per second. As many end."""
        return 0.0 if self.session_s is None else self.connections / self.session_s


class Hardware(msgspec.Struct, frozen=True, kw_only=True):
    """One machine, and the share of each of its resources that stays free."""

    cores: int
    memory_bytes: float
    #: In each direction.
    network_bits_per_s: float
    headroom: float


class Size(msgspec.Struct, frozen=True, kw_only=True):
    """A cluster of equal zones. `nodes` and `replicas` are per zone."""

    nodes: int
    shards: int
    replicas: int
    zones: int = 1
