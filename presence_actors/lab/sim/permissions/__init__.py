"""The scenario `permissions`: who may see whom changes at random, and an oracle judges each frame.

Start with `scenario`. The `oracle` uses no code of the gateway. Its truth is what the workload has
issued and what the replicas store.
"""
