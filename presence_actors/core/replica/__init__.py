"""The replica: stores one shard, gossips with its peers, and serves attached gateways."""

from presence_actors.core.replica.machine import ReplicaMachine

__all__ = ["ReplicaMachine"]
