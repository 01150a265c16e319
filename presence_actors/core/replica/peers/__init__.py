"""The other replicas of a shard, in all zones.

Start with `gossip`, which decides when to send and to which peers. `zones` tracks the other zones.

Two replicas repair a difference in `repair`: `Transfer.next_range` selects the rows that the
peer's version vector does not cover, and the peer applies them in `ShardStore.merge`. After a
partition longer than the horizon, all rows of an origin are replaced instead (`OriginResync`).
"""
