"""Defines the settings and draws the devices of the scenario `permissions`."""

from __future__ import annotations

from random import Random
from typing import Final

from presence_actors.config import Knobs
from presence_actors.sim.permissions.credentials import USERS
from presence_actors.sim.plan import Behaviour, FaultKind, Persona, Plan, is_gateway

__all__ = ["FAULT_KINDS", "KNOBS", "PERMISSIONS", "draw_watchers"]

PERMISSIONS: Final = "permissions"
FAULT_KINDS: Final = (
    FaultKind.CUT,
    FaultKind.FLAP,
    FaultKind.STAGED,
    FaultKind.CLOG,
    FaultKind.CRASH,
    FaultKind.ROLLING,
    FaultKind.GATEWAY_CRASH,
    FaultKind.PAUSE,
    FaultKind.RESTART,
    FaultKind.OLD_DISK,
)
#: The promise of 5 s needs the default beats and gossip. Leases and grace periods are short.
KNOBS: Final = Knobs(
    heartbeat_ms=2_500,
    client_lease_ms=5_000,
    grace_connection_ms=3_000,
    grace_gateway_ms=4_000,
    unreachable_ms_max=10_000,
    interest_linger_ms=2_000,
    horizon_ms=40_000,
    drift_ms_max=500,
    reconnect_jitter_ms=500,
    reconnect_ms_max=500,
)


def draw_watchers(plan: Plan, random: Random) -> list[Persona]:
    """Draw a socket for each user, and a further socket, an event stream and a poller."""
    gateways = [name for name in plan.hosts if is_gateway(name)]
    devices = [(user, "socket") for user in USERS]
    devices += [(random.choice(USERS), kind) for kind in ("socket", "stream", "poller")]
    random.shuffle(devices)
    return [
        Persona(
            index=index,
            user=user,
            behaviour=Behaviour.WATCHER,
            device=kind,
            gateways=random.sample(gateways, random.randint(1, len(gateways))),
            arrives_ms=random.randrange(3_000),
            pace_ms=random.choice([400, 800, 1_500]),
        )
        for index, (user, kind) in enumerate(devices)
    ]
