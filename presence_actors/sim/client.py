"""A released path of `Client`."""

from presence_actors.lab.sim.cluster.client import Client, ClientWorld

__all__ = ["Client", "ClientWorld", "Outside"]

#: An earlier name.
Outside = ClientWorld
