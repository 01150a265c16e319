"""The released path of `Faults` and the simulated network."""

from presence_actors.lab.sim.cluster.network import (
    Clog,
    Cut,
    Disturbed,
    Faults,
    Frame,
    Impairment,
    Network,
    Pair,
    Throttle,
)

__all__ = [
    "Clog",
    "Cut",
    "Disturbed",
    "Faults",
    "Frame",
    "Impairment",
    "Network",
    "Pair",
    "Throttle",
]
