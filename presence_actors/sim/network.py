"""The released path of `Faults`."""

from presence_actors.lab.sim.cluster.network import Faults

__all__ = ["Faults"]
