"""The names for a scripted run. `docs/internals/simulator.md` explains them."""

from presence_actors.lab.sim.cluster.client import Client
from presence_actors.lab.sim.cluster.network import Faults
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.shape import SimConfig

__all__ = ["Client", "Faults", "SimConfig", "World"]
