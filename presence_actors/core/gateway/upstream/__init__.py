"""The gateway's side of its attachments to replicas.

Start with `upstreams`, which keeps the streams to workers and fails over. `shard` has one
attachment, `workers` chooses its replica, and `beats` keeps the contact. `health` says how far one
shard can be trusted, and `zone_health` sums that up, with `restart` for the time after one.
"""
