"""The other replicas of a shard. Start with `gossip`."""
