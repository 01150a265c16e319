"""The gateway's side of its attachments to replicas.

`shard` has one attachment. `upstreams` chooses the replicas, and keeps the streams to workers.
"""
