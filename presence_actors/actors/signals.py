"""Defines what each seat reports about its health, beyond the view of its machine.

The package `health` measures, gathers and judges them.
Two releases run side by side during a rolling restart, so a new field needs a default.
"""

from typing import Final

import msgspec

from presence_actors.core.ids import NodeName
from presence_actors.core.instants import WallMs

#: The span over which `Signals.recent` counts.
RECENT_MS: Final = 10_000


class PeerClock(msgspec.Struct, frozen=True):
    """A peer's answer to the question for its time."""

    #: How far the peer's clock is at least ahead of the asker's; negative if it is behind.
    offset_ms: int
    machine: str
    process_id: int


class FolderSpace(msgspec.Struct, frozen=True, kw_only=True):
    """A folder that a process writes to."""

    path: str
    #: Why the process cannot write there; None if it can.
    trouble: str | None = None
    free_bytes: int = 0
    total_bytes: int = 0
    #: The permission bits.
    mode: int = 0


class Environment(msgspec.Struct, frozen=True, kw_only=True):
    """The versions and limits that a process runs with, for `presence doctor`."""

    release: str = ""
    ray: str = ""
    python: str = ""
    #: The newest version of peer frames.
    protocol: int = 0
    descriptors_max: int = 0
    #: The kernel's limit on connections that wait to be accepted; None if it is unknown.
    backlog_max: int | None = None
    memory_free_bytes: int = 0
    memory_total_bytes: int = 0
    #: By purpose, such as `data`.
    folders: dict[str, FolderSpace] = {}
    #: {path: `judged_mode`} of the files with keys that exist on the machine.
    key_files: dict[str, int] = {}


class Signals(msgspec.Struct, frozen=True, kw_only=True):
    """One seat's signals."""

    wall: WallMs
    #: The latest clock reading of each peer, including peers that have become silent since.
    peers: dict[NodeName, PeerClock] = {}
    #: The growth of each counter of refusals within `RECENT_MS`, if it has grown.
    recent: dict[str, int] = {}
    #: The address of Ray's control service, and how long it has been silent; 0 if it answers.
    ray_address: str = ""
    ray_silent_ms: int = 0
    ray_has_token: bool = False
    #: The time since the supervisor's latest call.
    supervisor_silent_ms: int = 0
    #: Gateways: why new connections are refused, or None; and the limit on connections.
    refusing: str | None = None
    connections_max: int | None = None
    #: Gateways: the cause for each source of public keys that has given none.
    missing_keys: list[str] = []
    #: None until the first measurement has finished.
    environment: Environment | None = None
