"""The gateway's side of its attachments to replicas.

`shard` has one attachment. `failover` chooses the replicas, and keeps the streams to their workers.
"""
