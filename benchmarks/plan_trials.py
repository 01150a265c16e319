"""The clusters and workloads that calibrate the capacity model, and those that check it."""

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
# Records, views without rows, views with a last seen, and lists of users that are already loaded.
_STORED: Final = Workload(users=100, stored_users=40_000)
_UNSEEN: Final = Workload(users=400, offline_watched=100, offline_users=60_000)
_SEEN: Final = Workload(users=400, offline_watched=100, offline_users=19_600, stored_users=20_000)
_POPULAR: Final = Workload(users=800, offline_watched=200, offline_users=1_000)
#: Lets a section include the closing of the views that it opens.
_LINGER_MS: Final = 500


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
    *(
        Trial(
            size,
            [
                _at(_STORED, connects=20),
                _at(_UNSEEN, connects=20),
                _at(_SEEN, connects=20),
                _at(_POPULAR, connects=40),
            ],
            _SECONDS,
            linger_ms=_LINGER_MS,
        )
        for size in (Size(nodes=2, shards=16, replicas=2), Size(nodes=5, shards=16, replicas=1))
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
    Trial(
        Size(nodes=3, shards=32, replicas=2),
        [
            Workload(
                users=2_000,
                rooms=2,
                watched=6,
                changes_per_s=0.1 / 60,
                status_changes_per_s=0.1 / 60,
                session_s=300,
                heartbeat_s=22.5,
                offline_watched=70,
                offline_users=23_000,
                stored_users=25_000,
            )
        ],
        seconds=8,
        linger_ms=_LINGER_MS,
    ),
)
