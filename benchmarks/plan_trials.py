"""The clusters and workloads that calibrate the capacity model, and the two that check it."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from benchmarks.plan_samples import Trial
from presence_actors.capacity.inputs import Size, Workload

__all__ = ["CALIBRATION", "CHECKS"]

_SECONDS: Final = 2.5

# Each of these stresses other terms: connections, entries, views of users, and deliveries.
_BARE: Final = Workload(users=2_500)
_PAIRS: Final = Workload(users=400, rooms=12, room_size=2)
_WATCHING: Final = Workload(users=500, watched=40)
_ROOMS: Final = Workload(users=600, rooms=4, room_size=20)
_HALL: Final = Workload(users=200, rooms=1, room_size=200)


def _at(clients: Workload, *, changes: int = 0, connects: int = 0, heartbeats: int = 0) -> Workload:
    """Return a workload with these totals per second."""
    return replace(
        clients,
        changes_per_s=changes / clients.users,
        session_s=clients.users / connects if connects else None,
        heartbeat_s=clients.users / heartbeats if heartbeats else None,
    )


CALIBRATION: Final = (
    Trial(
        Size(nodes=1, shards=16, replicas=1),
        [
            _at(_BARE, heartbeats=2_500),
            _at(_BARE, connects=200),
            _at(_PAIRS, changes=60),
            _at(_PAIRS, changes=1_200),
            _at(_ROOMS, changes=700),
            _at(_WATCHING, connects=40),
            _at(_HALL, changes=300),
            _at(_HALL, connects=25),
        ],
        _SECONDS,
    ),
    Trial(
        Size(nodes=2, shards=16, replicas=2),
        [
            _at(_PAIRS, connects=70),
            _at(_PAIRS, changes=1_000),
            _at(_BARE, heartbeats=2_500),
            _at(_ROOMS, changes=50),
            _at(_ROOMS, changes=300),
            _at(_ROOMS, changes=1_000),
            _at(_ROOMS, connects=30),
        ],
        _SECONDS,
    ),
    Trial(
        Size(nodes=2, shards=256, replicas=2),
        [_at(_PAIRS, changes=1_000), _at(_ROOMS, changes=500)],
        _SECONDS,
    ),
    Trial(
        Size(nodes=6, shards=4, replicas=2),
        [
            _at(_PAIRS, changes=100),
            _at(_PAIRS, changes=1_000),
            _at(_ROOMS, changes=400),
            _at(_WATCHING, connects=20),
            _at(_HALL, changes=200),
        ],
        _SECONDS,
    ),
    Trial(
        Size(nodes=6, shards=128, replicas=2),
        [_at(_PAIRS, changes=300), _at(_ROOMS, changes=40), _at(_ROOMS, changes=200)],
        _SECONDS,
    ),
    # Frequent beats stand for the mesh of a larger cluster.
    Trial(Size(nodes=7, shards=1, replicas=2), [], _SECONDS, beat_ms=40),
)

#: No number of nodes, shards, users or rooms per user, and no rate, is one of the calibration.
CHECKS: Final = (
    Trial(
        Size(nodes=3, shards=32, replicas=2),
        [
            Workload(
                users=1_500,
                rooms=2,
                room_size=10,
                devices=2,
                watched=3,
                changes_per_s=12 / 60,
                status_changes_per_s=1 / 60,
                session_s=600,
                heartbeat_s=22.5,
            )
        ],
        seconds=8,
    ),
    Trial(
        Size(nodes=4, shards=64, replicas=2),
        [
            Workload(
                users=6_000,
                rooms=5,
                room_size=20,
                changes_per_s=0.2 / 60,
                session_s=1_800,
                heartbeat_s=22.5,
            )
        ],
        seconds=8,
    ),
)
