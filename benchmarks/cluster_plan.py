"""The size and duration of a cluster benchmark."""

from __future__ import annotations

from typing import Final

import msgspec

__all__ = ["CLIENTS", "MAIN_RATE", "PARTS", "RATES", "ROOM_SIZE", "Plan"]

CLIENTS: Final = 1_000
ROOM_SIZE: Final = 20
RATES: Final = (50.0, 200.0, 500.0, 2_000.0)
#: The rate that gets detailed figures, and at which the machine's noise is judged.
MAIN_RATE: Final = 500.0
PARTS: Final = ("idle", "changes", "heartbeats")

#: Both idle sections must end before a client has to renew its lease (`load._SILENCE_S_MAX`).
_IDLE_S_MAX: Final = 10.0


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """What to measure, and for how long."""

    clients: int = CLIENTS
    #: Changes per second. Empty if changes are not measured.
    rates: tuple[float, ...] = RATES
    #: The duration of each change section.
    seconds: float = 10.0
    runs: int = 3
    idle: bool = True
    #: Heartbeats per second. None if heartbeats are not measured.
    heartbeats: float | None = 4_000.0
    #: Whether to ask for two workers and two gateways instead of the defaults.
    apart: bool = False
    seed: int = 0

    @property
    def main_rate(self) -> float | None:
        """The rate that gets detailed figures; None if changes are not measured."""
        return MAIN_RATE if MAIN_RATE in self.rates else max(self.rates, default=None)

    @property
    def idle_s(self) -> float:
        """The duration of each idle section."""
        return min(self.seconds, _IDLE_S_MAX)

    @property
    def heartbeat_s(self) -> float:
        """The duration of each heartbeat section."""
        return max(0.25, self.seconds / 4)
