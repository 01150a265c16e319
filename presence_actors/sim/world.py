"""The released path of `World` and `Client`."""

from presence_actors.lab.sim.cluster.client import Client
from presence_actors.lab.sim.cluster.world import World

__all__ = ["Client", "World"]
