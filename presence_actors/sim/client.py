"""A released path of `Client`."""

from presence_actors.lab.sim.cluster.client import Client

__all__ = ["Client"]
