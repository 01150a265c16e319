"""What the benchmark needs to know about a system under test."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

import msgspec

__all__ = ["DaySystem", "Heartbeat", "Running", "Setup", "System"]


class Setup(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments of one start."""

    #: A temporary folder for this system alone.
    build_dir: Path
    #: The interval of a heartbeat that the server starts. Other systems ignore it.
    heartbeat_s: float


class Running(msgspec.Struct, frozen=True, kw_only=True):
    """A system that accepts clients on loopback."""

    ports: list[int]
    #: All its processes, apart from Ray's own.
    process_ids: list[int]
    ray_process_ids: list[int] = []
    #: The process behind each port. Only the day needs them.
    server_ids: list[int] = []
    #: By the name of a program or library.
    versions: dict[str, str] = {}


class Heartbeat(msgspec.Struct, frozen=True, kw_only=True):
    """How a system detects dead connections."""

    description: str
    #: The system's default.
    interval_s: float
    #: Whether the server starts each heartbeat. Otherwise the client does.
    from_server: bool


class System(msgspec.Struct, frozen=True, kw_only=True):
    """A presence service that the benchmark can start."""

    #: The value of `--only`.
    name: str
    #: The head of its column.
    title: str
    #: A sentence about its processes and settings, and one about what it does not provide.
    setup: str
    lacks: str
    #: The name of its wire protocol in `raw/change_load/dialects.c`.
    dialect: str
    heartbeat: Heartbeat
    #: Starts it, and stops it on exit. Raises `Skipped` if it cannot start on this machine.
    run: Callable[[Setup], AbstractContextManager[Running]]

    def start(
        self, build_dir: Path, *, heartbeat_s: float | None = None
    ) -> AbstractContextManager[Running]:
        """Run the system, by default with its usual heartbeat interval."""
        interval_s = heartbeat_s or self.heartbeat.interval_s
        return self.run(Setup(build_dir=build_dir, heartbeat_s=interval_s))


class DaySystem(msgspec.Struct, frozen=True, kw_only=True):
    """A service with friend lists on two servers, which speaks the native protocol."""

    #: As in `System`.
    name: str
    title: str
    setup: str
    #: Like `System.run`. It takes a temporary folder and the key that signs the clients' tokens.
    run: Callable[[Path, bytes], AbstractContextManager[Running]]
