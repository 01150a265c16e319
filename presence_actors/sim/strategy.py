"""The names for a strategy of one's own. `docs/internals/strategies.md` explains them."""

from presence_actors.lab.experiments.schedule import Status
from presence_actors.lab.experiments.strategies.model import (
    Channel,
    End,
    Frame,
    ModelWorld,
    Session,
    Site,
    belief_in_silence,
    bulk_users_at,
    deciding,
    encode_bulk,
    initial_sessions,
    why_ended,
)

__all__ = [
    "Channel",
    "End",
    "Frame",
    "ModelWorld",
    "Session",
    "Site",
    "Status",
    "belief_in_silence",
    "bulk_users_at",
    "deciding",
    "encode_bulk",
    "initial_sessions",
    "why_ended",
]
