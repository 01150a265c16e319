"""The systems that `presence bench` compares, in the order of its columns."""

from __future__ import annotations

from typing import Final

from presence_actors.lab.bench import node_redis, ours, phoenix, socket_io
from presence_actors.lab.bench.system import DaySystem, System

__all__ = ["BASELINE", "DAY_SYSTEMS", "SYSTEMS"]

#: The system to which ratios refer.
BASELINE: Final = node_redis.SYSTEM

SYSTEMS: Final[tuple[System, ...]] = (
    ours.DEFAULT,
    ours.SMALLEST,
    node_redis.SYSTEM,
    socket_io.SYSTEM,
    phoenix.DEFAULT,
    phoenix.TUNED,
)

DAY_SYSTEMS: Final[tuple[DaySystem, ...]] = (ours.DAY, node_redis.DAY)
