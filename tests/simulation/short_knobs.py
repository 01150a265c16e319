"""Settings for the simulated worlds of these tests."""

from typing import Final

import msgspec

from presence_actors.config import Knobs

__all__ = ["ALL_OVER_MS", "HORIZON_KNOBS", "KNOBS", "RETENTION_MS"]

#: Short timeouts, so that every lease, grace period and silence timeout expires within seconds.
KNOBS: Final = Knobs(
    heartbeat_ms=300,
    client_lease_ms=1_000,
    grace_connection_ms=1_500,
    grace_gateway_ms=2_500,
    gateway_beat_ms=100,
    gateway_lease_ms=400,
    peer_silence_ms=300,
    unreachable_after_ms=900,
    unreachable_ms_max=4_000,
    gossip_interval_ms=20,
    gossip_idle_ms=100,
    resend_ms=150,
    interest_linger_ms=700,
    snapshot_wait_ms=300,
    startup_grace_ms=1_200,
    drift_ms_max=500,
    reconnect_jitter_ms=300,
    reconnect_ms_max=1_000,
)
#: The time after which every timeout has expired.
ALL_OVER_MS: Final = (
    KNOBS.client_lease_ms
    + KNOBS.grace_connection_ms
    + KNOBS.gateway_lease_ms
    + KNOBS.grace_gateway_ms
    + KNOBS.unreachable_ms_max
)
#: `KNOBS` with nearly the shortest horizon that they allow.
HORIZON_KNOBS: Final = msgspec.structs.replace(KNOBS, horizon_ms=12_000).check()
#: How long tombstones are kept with `HORIZON_KNOBS`.
RETENTION_MS: Final = HORIZON_KNOBS.horizon.retention_ms
