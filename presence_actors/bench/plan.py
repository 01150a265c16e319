"""The work that `presence bench` gives to every system."""

from __future__ import annotations

from typing import Final

import msgspec

__all__ = ["CHANGES_PER_CLIENT_MAX", "FULL", "P99_MS_MAX", "QUICK", "Plan"]

P99_MS_MAX: Final = 250.0
#: The limit per client and second. Beyond it, a service that keeps up would merge changes too.
CHANGES_PER_CLIENT_MAX: Final = 4
_HEARTBEATS_PER_SECOND_MAX: Final = 5_000


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The size and the duration of each section."""

    seed: int = 0
    clients: int = 5_000
    room_size: int = 20
    #: Changes per second, in ascending order.
    rates: tuple[float, ...] = (200.0, 500.0, 2_000.0)
    #: The duration of a section at one rate.
    seconds: float = 6.0
    #: The duration of every other section, and of a step of the search.
    short_s: float = 3.0
    #: Whether to measure silent clients, which takes another start and a heartbeat interval.
    silent: bool = True
    #: Additional clients in large rooms, where deliveries outweigh the rest of a change's cost.
    large_clients: int = 1_000
    large_room_size: int = 200
    large_rate: float = 100.0
    #: The most steps of the search for the highest rate.
    search_steps: int = 5
    #: How long a wrong state may last without a delivery.
    patience_s: float = 10.0
    #: The load ends this long after the start of the run. None for no limit.
    run_s_max: float | None = None

    @property
    def rate_max(self) -> float:
        """The highest rate that the clients can send."""
        return float(self.clients * CHANGES_PER_CLIENT_MAX)

    @property
    def short_heartbeat_s(self) -> float:
        """The heartbeat interval of the section that measures heartbeats."""
        return max(min(1.0, self.short_s), self.clients / _HEARTBEATS_PER_SECOND_MAX)


FULL: Final = Plan()
QUICK: Final = Plan(
    clients=2_000,
    rates=(200.0, 2_000.0),
    seconds=2.0,
    short_s=2.0,
    silent=False,
    search_steps=3,
    run_s_max=270.0,
)
